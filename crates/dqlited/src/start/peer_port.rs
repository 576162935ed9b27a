//! Accepts connections on the peer port, and passes each to the member or to the enrolment of a joining machine.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dqlited_credentials::enrolment::{PROTOCOL, Request};
use dqlited_etcd::server::{ConnectionLimit, Place, Refusals, source_of, tls_failure};
use dqlited_raft::environment::{AcceptedPeer, PeerPlace};
use futures::future::BoxFuture;
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

use crate::admin::{Admin, enrolment};
use crate::frame;
use crate::start::peer_certificate;

/// How long a connecting peer may take for its TLS handshake, or for its first bytes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two reads of a connection whose first bytes are still incomplete.
const PEEK_PAUSE: Duration = Duration::from_millis(5);
/// Pause after a failed accept. If file descriptors have run out, the next accept would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The place of a connection on the peer port. Somebody who only connects to it must not keep members out, so the
/// connection may be closed for another one until its caller has proven to be a member.
struct PlaceOfPeer {
    place: Place,
    from: SocketAddr,
    refusals: Refusals,
}

impl PeerPlace for PlaceOfPeer {
    fn keep(&self) -> bool {
        self.place.call().is_ok()
    }

    fn refused(&self, reason: &str) {
        self.refusals.log(Some(self.from), reason);
    }

    fn must_end(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.place.must_end())
    }

    fn must_close(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.place.must_close())
    }
}

/// One listener of the peer port.
#[derive(Clone)]
pub(super) struct PeerPort {
    pub acceptor: Option<TlsAcceptor>,
    /// Takes the connections of members.
    pub accepted: mpsc::Sender<AcceptedPeer>,
    pub refusals: Refusals,
    pub admin: Arc<Admin>,
}

impl PeerPort {
    /// Runs until the member stops.
    pub(super) async fn accept(self, listener: TcpListener, limit: Arc<ConnectionLimit>) {
        loop {
            let connection = tokio::select! {
                () = self.accepted.closed() => return,
                connection = listener.accept() => connection,
            };
            match connection {
                Ok((stream, from)) => {
                    let place = limit.admit(source_of(from.ip())).await;
                    let place = PlaceOfPeer { place, from, refusals: self.refusals.clone() };
                    // In a task of its own, so that a slow handshake does not delay other connections.
                    tokio::spawn(self.clone().pass_on(stream, place));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept peer connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn pass_on(self, stream: TcpStream, place: PlaceOfPeer) {
        let opened = tokio::select! {
            opened = self.open(stream) => opened,
            // Logged with its port's limit.
            () = place.must_close() => return,
        };
        match opened {
            // Sending fails only when the member stops.
            Ok(Some(peer)) => {
                drop(self.accepted.send(AcceptedPeer { place: Some(Arc::new(place)), ..peer }).await)
            }
            Ok(None) => {}
            Err(reason) => place.refused(&reason),
        }
    }

    /// Returns the connection of a member. That of a joining machine is answered here.
    async fn open(&self, stream: TcpStream) -> Result<Option<AcceptedPeer>, String> {
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let Some(acceptor) = &self.acceptor else { return plain(stream).await.map(Some) };
        let mut stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream))
            .await
            .map_err(|_elapsed| format!("no TLS handshake within {HANDSHAKE_TIMEOUT:?}"))?
            .map_err(|error| tls_failure::describe(&error))?;
        let session = stream.get_ref().1;
        let certificate = peer_certificate::read(session.peer_certificates().and_then(<[_]>::first));
        if session.alpn_protocol() != Some(PROTOCOL) {
            return Ok(Some(AcceptedPeer { certificate: Some(certificate), ..stream.into() }));
        }
        let answering = async {
            let request = Request::decode(&*frame::receive(&mut stream, frame::REQUEST_BYTES_MAX).await?)?;
            let response = enrolment::answer(&self.admin, &certificate.public_key, request).await;
            frame::send(&mut stream, &response.encode_to_vec()).await.map(|()| response.error)
        };
        let error = answering.await.unwrap_or_else(|error| error.to_string());
        if error.is_empty() { Ok(None) } else { Err(format!("join refused: {error}")) }
    }
}

/// Checks that a connection without TLS begins like HTTP/2, so that a client of another protocol is reported.
async fn plain(stream: TcpStream) -> Result<AcceptedPeer, String> {
    /// The first bytes of each HTTP/2 connection.
    const PREFACE: &[u8] = b"PRI * HTTP/2.0";
    let mut first = [0; PREFACE.len()];
    let reading = async {
        loop {
            let len = stream.peek(&mut first).await.map_err(|error| error.to_string())?;
            if len == 0 {
                return Err("closed before any data was sent".to_string());
            }
            if first[..len] != PREFACE[..len] {
                return Err("not an HTTP/2 connection".to_string());
            }
            if len == PREFACE.len() {
                return Ok(());
            }
            // `peek` returns immediately while some bytes are there, even if they are the same as before.
            tokio::time::sleep(PEEK_PAUSE).await;
        }
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, reading).await {
        Ok(read) => read.map(|()| stream.into()),
        Err(_elapsed) => Err(format!("no HTTP/2 preface within {HANDSHAKE_TIMEOUT:?}")),
    }
}
