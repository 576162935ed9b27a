//! Counts the bytes and failures on the connections with each member, and ends those of a removed one.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::environment::PeerStream;

/// The traffic with one member, over all connections in both directions.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub sent_bytes: AtomicU64,
    pub received_bytes: AtomicU64,
    /// Failed writes and unanswered probes.
    pub send_failures: AtomicU64,
    pub receive_failures: AtomicU64,
    /// The member was removed. Calls are checked only when they begin, so its open streams must end as well.
    pub is_cut_off: AtomicBool,
}

/// The traffic to which a connection belongs. For an accepted one, that is known once the caller has proven who it is.
pub(crate) type TrafficSlot = Arc<OnceLock<Arc<Traffic>>>;

/// A connection that counts its traffic.
pub(super) struct CountedStream {
    pub stream: Box<dyn PeerStream>,
    pub traffic: TrafficSlot,
}

impl CountedStream {
    fn count_write(&self, written: io::Result<usize>) -> Poll<io::Result<usize>> {
        if let Some(traffic) = self.traffic.get() {
            match written {
                Ok(bytes) => traffic.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed),
                Err(_) => traffic.send_failures.fetch_add(1, Ordering::Relaxed),
            };
        }
        Poll::Ready(written)
    }
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.traffic.get().is_some_and(|traffic| traffic.is_cut_off.load(Ordering::Relaxed)) {
            return Poll::Ready(Err(io::Error::other("the member was removed")));
        }
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(traffic) = self.traffic.get() {
            match read {
                Ok(()) => traffic
                    .received_bytes
                    .fetch_add((buffer.filled().len() - before) as u64, Ordering::Relaxed),
                Err(_) => traffic.receive_failures.fetch_add(1, Ordering::Relaxed),
            };
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        self.count_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts));
        self.count_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_are_counted_and_nothing_is_read_from_a_removed_member() {
        let ((near, mut far), traffic) = (tokio::io::duplex(64), Arc::new(Traffic::default()));
        let mut near = CountedStream { stream: Box::new(near), traffic: Arc::new(traffic.clone().into()) };
        near.write_all(b"abc").await.unwrap();
        far.write_all(b"de").await.unwrap();
        near.read_u8().await.unwrap();
        assert_eq!(traffic.sent_bytes.load(Ordering::Relaxed), 3);
        assert_eq!(traffic.received_bytes.load(Ordering::Relaxed), 1);
        traffic.is_cut_off.store(true, Ordering::Relaxed);
        assert!(near.read_u8().await.is_err());
    }
}
