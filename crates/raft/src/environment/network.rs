//! The network between members, which a simulation replaces.

use std::sync::Arc;
use std::time::Duration;

use dqlited_store::MemberId;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::protocol::member::PeerAddress;

/// A connection: bytes in both directions, in order and unchanged. Dropping it closes both sides.
pub trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for T {}

/// What the certificate of a connecting peer says. The network has already checked that a trusted CA has
/// signed it, unless members are recognised by their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCertificate {
    /// The DNS names and IP addresses that it names (subject alternative name).
    pub hosts: Vec<String>,
    /// Whether it is valid for servers: its extended key usage has `serverAuth`, or there is none.
    pub is_for_servers: bool,
    /// Its public key. The caller has proven that it has the private one.
    pub public_key: Vec<u8>,
}

/// The place of an accepted connection among all connections to this member.
pub trait PeerPlace: Send + Sync {
    /// The caller has proven to be a member, so the connection stays until it ends. Returns false if there is no place
    /// for it.
    fn keep(&self) -> bool;

    /// A call was refused, because its caller has not proven to be a member.
    fn refused(&self, reason: &str);

    /// Completes when the connection must end, after the calls that it has received.
    fn must_end(&self) -> BoxFuture<'_, ()>;

    /// Completes when the connection must be closed at once.
    fn must_close(&self) -> BoxFuture<'_, ()>;
}

/// A connection that was accepted.
pub struct AcceptedPeer {
    /// The connection.
    pub stream: Box<dyn PeerStream>,
    /// The caller's certificate. `None` without TLS.
    pub certificate: Option<PeerCertificate>,
    /// `None` if the number of connections is not limited.
    pub place: Option<Arc<dyn PeerPlace>>,
}

impl<T: PeerStream + 'static> From<T> for AcceptedPeer {
    /// A connection without TLS.
    fn from(stream: T) -> AcceptedPeer {
        AcceptedPeer { stream: Box::new(stream), certificate: None, place: None }
    }
}

/// Opens and accepts the connections between members.
///
/// `connect` opens a new connection at each call, sends nothing on it and returns within the given time.
/// Dropping its future cancels the attempt. Several tasks may call it at once. It does not retry: the caller
/// decides when to. An open connection proves nothing about who is at the other end.
pub trait PeerNetwork: Send + Sync + 'static {
    /// Connects to a member.
    ///
    /// # Errors
    /// [`PeerError::Unreachable`] if the connection was refused or there is no route, [`PeerError::TimedOut`]
    /// if nothing answered.
    fn connect(
        &self,
        to: PeerAddress,
        within: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn PeerStream>, PeerError>>;

    /// Whether other members can connect to this one.
    fn is_open(&self) -> bool {
        true
    }

    /// Waits for the next connection from another member. Only one task at a time may call this.
    fn accept(&self) -> BoxFuture<'_, AcceptedPeer>;
}

/// Why a connection could not be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The connection was refused, or there is no route to the member.
    #[error("member {member} is unreachable: {reason}")]
    Unreachable {
        /// The member.
        member: MemberId,
        /// The reason.
        reason: String,
    },
    /// The member did not answer in time.
    #[error("member {member} did not answer within {within:?}")]
    TimedOut {
        /// The member.
        member: MemberId,
        /// The time limit.
        within: Duration,
    },
}

/// No network, for the only member of a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoPeers;

impl PeerNetwork for NoPeers {
    fn is_open(&self) -> bool {
        false
    }

    fn connect(
        &self,
        to: PeerAddress,
        _within: Duration,
    ) -> BoxFuture<'static, Result<Box<dyn PeerStream>, PeerError>> {
        let reason = "this member was started without a peer listener".to_string();
        Box::pin(async move { Err(PeerError::Unreachable { member: to.member, reason }) })
    }

    fn accept(&self) -> BoxFuture<'_, AcceptedPeer> {
        Box::pin(std::future::pending())
    }
}
