//! Accepts the connections of other members and answers the gRPC calls on them.

use std::convert::Infallible;
use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::sync::watch;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use crate::environment::{AcceptedPeer, PeerCertificate, PeerNetwork, PeerPlace};
use crate::transport::peers::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, WINDOW_BYTES};
use crate::transport::receive_limit::{LimitedStream, ReceiveLimit};
use crate::transport::traffic::{CountedStream, TrafficSlot};

/// The connection on which a call has come. Each request carries it as an extension.
#[derive(Clone)]
pub(crate) struct Connection {
    /// The caller's certificate. `None` without TLS.
    pub certificate: Option<Arc<PeerCertificate>>,
    pub limit: Arc<ReceiveLimit>,
    pub traffic: TrafficSlot,
    place: Option<Arc<dyn PeerPlace>>,
}

impl Connection {
    /// The caller has proven to be a member: it may send without limit, and the connection stays. Returns false if
    /// this member has too many connections already.
    pub(crate) fn is_of_member(&self) -> bool {
        let is_kept = self.place.as_ref().is_none_or(|place| place.keep());
        if is_kept {
            self.limit.lift();
        }
        is_kept
    }

    /// Reports a call that was refused.
    pub(crate) fn refused(&self, reason: &str) {
        match &self.place {
            Some(place) => place.refused(reason),
            None => tracing::warn!(reason, "rejected peer call"),
        }
    }
}

/// Serves other members until `stopping` becomes true or its sender is dropped. Calls that are running then
/// may finish.
pub(crate) async fn serve<S>(network: Arc<dyn PeerNetwork>, service: S, mut stopping: watch::Receiver<bool>)
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    loop {
        let accepted = tokio::select! {
            biased;
            _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
            accepted = network.accept() => accepted,
        };
        tokio::spawn(serve_connection(accepted, service.clone(), stopping.clone()));
    }
}

async fn serve_connection<S>(accepted: AcceptedPeer, service: S, mut stopping: watch::Receiver<bool>)
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    let mut builder = auto::Builder::new(TokioExecutor::new()).http2_only();
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        // hyper would limit the calls on one connection to 200. Votes and heartbeats would then wait behind
        // lease renewals that other members forward.
        .max_concurrent_streams(None)
        .max_local_error_reset_streams(None)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    let place = accepted.place;
    let caller = Connection {
        certificate: accepted.certificate.map(Arc::new),
        limit: Arc::new(ReceiveLimit::default()),
        traffic: TrafficSlot::default(),
        place: place.clone(),
    };
    let stream = Box::new(CountedStream { stream: accepted.stream, traffic: caller.traffic.clone() });
    let stream = LimitedStream { stream, limit: caller.limit.clone() };
    let service = TowerToHyperService::new(service.map_request(move |request: Request<_>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(caller.clone());
        request
    }));
    let connection = builder.serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let must_end = async {
        tokio::select! {
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            () = of_place(&place, |place| place.must_end()) => {}
        }
    };
    let must_close = of_place(&place, |place| place.must_close());
    tokio::pin!(must_end, must_close);
    let mut is_ending = false;
    loop {
        tokio::select! {
            biased;
            // A caller that reads nothing would keep the connection from ending.
            () = must_close.as_mut() => return,
            result = connection.as_mut() => {
                if let Err(error) = result {
                    tracing::debug!(%error, "peer connection failed");
                }
                return;
            }
            () = must_end.as_mut(), if !is_ending => {
                is_ending = true;
                connection.as_mut().graceful_shutdown();
            }
        }
    }
}

/// Waits for what the connection's place says. Without a place, nothing does.
async fn of_place<'a>(
    place: &'a Option<Arc<dyn PeerPlace>>,
    wait: impl FnOnce(&'a dyn PeerPlace) -> BoxFuture<'a, ()>,
) {
    match place {
        Some(place) => wait(&**place).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::try_join_all;
    use tokio::sync::{Barrier, Mutex, mpsc};

    use super::*;
    use crate::environment::{PeerAddress, PeerError, PeerStream};
    use crate::transport::peers::channel;

    /// Connects a member to itself.
    struct Loopback {
        connect: mpsc::UnboundedSender<AcceptedPeer>,
        accept: Mutex<mpsc::UnboundedReceiver<AcceptedPeer>>,
    }

    impl PeerNetwork for Loopback {
        fn connect(
            &self,
            _to: PeerAddress,
            _within: Duration,
        ) -> BoxFuture<'static, Result<Box<dyn PeerStream>, PeerError>> {
            let (near, far) = tokio::io::duplex(1 << 16);
            self.connect.send(far.into()).unwrap();
            Box::pin(async move { Ok(Box::new(near) as Box<dyn PeerStream>) })
        }

        fn accept(&self) -> BoxFuture<'_, AcceptedPeer> {
            Box::pin(async move { self.accept.lock().await.recv().await.unwrap() })
        }
    }

    #[tokio::test]
    async fn a_call_does_not_wait_for_hundreds_of_others_on_its_connection() {
        const CALLS: usize = 500;
        let (connect, accept) = mpsc::unbounded_channel();
        let network = Arc::new(Loopback { connect, accept: Mutex::new(accept) });
        // No call is answered before all have arrived.
        let all = Arc::new(Barrier::new(CALLS));
        let service = tower::service_fn(move |_: Request<Body>| {
            let all = all.clone();
            async move {
                all.wait().await;
                Ok(Response::new(Body::empty()))
            }
        });
        let (_stop, stopping) = watch::channel(false);
        tokio::spawn(serve(network.clone(), service, stopping));
        let channel = channel(network, PeerAddress::default(), Duration::from_secs(5));
        let calls = (0..CALLS).map(|_| channel.clone().oneshot(Request::new(Body::empty())));
        let answered = tokio::time::timeout(Duration::from_secs(20), try_join_all(calls)).await;
        assert_eq!(answered.expect("all calls run at once").unwrap().len(), CALLS);
    }
}
