//! Peer connections over TCP and TLS: binds the peer port, and connects to those of other members.

use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use dqlited_etcd::server::{ConnectionLimit, Refusals, tls_failure};
use dqlited_raft::environment::{AcceptedPeer, PeerAddress, PeerError, PeerNetwork, PeerStream};
use futures::future::BoxFuture;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::sync::{Mutex, mpsc};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::admin::Admin;
use crate::config::Config;
use crate::failure::Failure;
use crate::start::listeners;
use crate::start::peer_port::PeerPort;
use crate::tls;
use crate::tls::pinned::{self, Expected, MEMBER_PROTOCOL};
use crate::urls::{self, Address, Url};

/// Accepted connections that can wait until the member serves them.
const WAITING_MAX: usize = 64;
/// Members retry many times a second. The same warning is logged at most once per interval.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The time of the last warning for each reason.
#[derive(Clone, Default)]
struct Warnings(Arc<std::sync::Mutex<HashMap<String, Instant>>>);

impl Warnings {
    fn is_due(&self, reason: &str) -> bool {
        let (now, mut logged) = (Instant::now(), self.0.lock().expect("no holder of this lock panics"));
        logged.retain(|_, last| now.duration_since(*last) < WARNING_INTERVAL);
        let is_due = !logged.contains_key(reason);
        if is_due {
            logged.insert(reason.to_string(), now);
        }
        is_due
    }
}

/// How this member checks the members to which it connects.
#[derive(Clone)]
enum Connector {
    /// By their host names, and the CA that the user has brought.
    ByName(TlsConnector),
    /// By their registered keys.
    ByKey(pinned::Connector),
}

/// The network between members.
pub struct TcpNetwork {
    connector: Option<Connector>,
    local_address: Option<IpAddr>,
    warnings: Warnings,
    incoming: Mutex<mpsc::Receiver<AcceptedPeer>>,
}

impl TcpNetwork {
    /// Binds the peer listeners.
    pub fn bind(config: &Config, admin: &Arc<Admin>, connections_max: usize) -> Result<TcpNetwork, Failure> {
        let (acceptor, connector) = match (&admin.own, &config.cluster.tls) {
            (Some(own), _) => {
                Some((pinned::acceptor(own), Connector::ByKey(pinned::Connector::new(own, MEMBER_PROTOCOL))))
            }
            (None, Some(files)) => {
                Some((tls::server(files)?.into(), Connector::ByName(tls::peer_client(files)?.into())))
            }
            (None, None) => None,
        }
        .unzip();
        let (accepted, incoming) = mpsc::channel(WAITING_MAX);
        let refusals = Refusals::of("peer");
        let limit = ConnectionLimit::new("peers", connections_max);
        tokio::spawn(limit.clone().close_late());
        for url in &config.cluster.listen_peer {
            let listener = listeners::bind_peer(config, url)?;
            let acceptor = acceptor.clone().filter(|_| url.is_secure);
            let port = PeerPort {
                acceptor,
                accepted: accepted.clone(),
                refusals: refusals.clone(),
                admin: admin.clone(),
            };
            tokio::spawn(port.accept(listener, limit.clone()));
        }
        let (local_address, warnings) = (config.cluster.local_address, Warnings::default());
        Ok(TcpNetwork { connector, local_address, warnings, incoming: Mutex::new(incoming) })
    }
}

/// Connects to the first address that answers. Each gets an equal share of the time, so that one which drops
/// all packets does not use up the time of the others.
async fn connect_one(
    from: Option<IpAddr>,
    addresses: &[SocketAddr],
    within: Duration,
) -> io::Result<TcpStream> {
    let each = within / u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for address in addresses {
        match tokio::time::timeout(each, connect_from(from, *address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last = error,
            Err(_elapsed) => last = io::Error::new(io::ErrorKind::TimedOut, format!("{address}: no answer")),
        }
    }
    Err(last)
}

/// Connects from this address, if it can reach the other one.
async fn connect_from(from: Option<IpAddr>, to: SocketAddr) -> io::Result<TcpStream> {
    let can_reach =
        |from: &IpAddr| from.is_ipv4() == to.is_ipv4() && from.is_loopback() == to.ip().is_loopback();
    let Some(from) = from.filter(can_reach) else { return TcpStream::connect(to).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(from, 0))?;
    socket.connect(to).await
}

async fn connect(
    from: Option<IpAddr>,
    url: &Url,
    public_key: &[u8],
    connector: Option<Connector>,
    warnings: &Warnings,
    within: Duration,
) -> Result<Box<dyn PeerStream>, String> {
    let Address::Tcp(host, port) = &url.address else {
        return Err(format!("{url}: expected http:// or https://"));
    };
    let failure = |error: io::Error| format!("{url}: {error}");
    // Resolved for each connection, because the address of a member may change.
    let addresses: Vec<SocketAddr> = lookup_host((host.as_str(), *port)).await.map_err(failure)?.collect();
    let stream = connect_one(from, &addresses, within).await.map_err(failure)?;
    stream.set_nodelay(true).map_err(failure)?;
    // In a cluster with its own CA, no URL in the member list turns TLS off.
    if !url.is_secure && !matches!(connector, Some(Connector::ByKey(_))) {
        return Ok(Box::new(stream));
    }
    let connector = connector.ok_or_else(|| format!("{url}: this member has no --peer-cert-file"))?;
    let name = ServerName::try_from(host.clone()).map_err(|error| format!("{url}: {error}"))?;
    let connected = match connector {
        Connector::ByName(connector) => connector.connect(name, stream).await,
        Connector::ByKey(connector) if public_key.is_empty() => {
            connector.connect(stream, Expected::OwnAuthority).await
        }
        Connector::ByKey(connector) => connector.connect(stream, Expected::Key(public_key)).await,
    };
    match connected {
        Ok(stream) => Ok(Box::new(ClientStream { stream, url: url.to_string(), warnings: warnings.clone() })),
        Err(error) => {
            let reason = format!("{url}: {}", tls_failure::describe(&error));
            // Logged here, because the consensus only notices that the peer is unreachable.
            if warnings.is_due(&reason) {
                tracing::warn!(reason, "TLS handshake with peer failed");
            }
            Err(reason)
        }
    }
}

/// A TLS connection to a peer. With TLS 1.3 the handshake succeeds before the peer has checked this member's
/// certificate; if the peer rejects it, the first read fails.
struct ClientStream {
    stream: TlsStream<TcpStream>,
    url: String,
    warnings: Warnings,
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if let Poll::Ready(Err(error)) = &read
            && let Some(rustls::Error::AlertReceived(_)) =
                error.get_ref().and_then(|inner| inner.downcast_ref())
        {
            let reason = format!("{}: {error}", self.url);
            if self.warnings.is_due(&reason) {
                tracing::warn!(reason, "peer rejected this member's certificate, check --peer-cert-file");
            }
        }
        read
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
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

impl PeerNetwork for TcpNetwork {
    fn connect(
        &self,
        to: PeerAddress,
        within: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn PeerStream>, PeerError>> {
        let (from, connector, warnings) = (self.local_address, self.connector.clone(), self.warnings.clone());
        Box::pin(async move {
            let member = to.member;
            let attempts = async {
                let mut reasons = Vec::new();
                // Each URL gets an equal share of the time, as in `connect_one`.
                let each = within / u32::try_from(to.urls.len()).unwrap_or(u32::MAX).max(1);
                for text in &to.urls {
                    let attempt = match urls::list(text).map(|mut urls| urls.pop()) {
                        Ok(Some(url)) => tokio::time::timeout(
                            each,
                            connect(from, &url, &to.public_key, connector.clone(), &warnings, each),
                        )
                        .await
                        .unwrap_or_else(|_elapsed| Err(format!("{url}: no answer within {each:?}"))),
                        Ok(None) => Err("empty URL".to_string()),
                        Err(error) => Err(error),
                    };
                    match attempt {
                        Ok(stream) => return Ok(stream),
                        Err(reason) => reasons.push(reason),
                    }
                }
                Err(PeerError::Unreachable { member, reason: reasons.join("; ") })
            };
            tokio::time::timeout(within, attempts)
                .await
                .unwrap_or(Err(PeerError::TimedOut { member, within }))
        })
    }

    fn accept(&self) -> BoxFuture<'_, AcceptedPeer> {
        Box::pin(async move {
            match self.incoming.lock().await.recv().await {
                Some(stream) => stream,
                None => std::future::pending().await,
            }
        })
    }
}
