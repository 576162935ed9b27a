//! The messages between `dqlited join` and a member: one request and one response on a TLS connection to the peer port.
//!
//! The machine's key is not in the messages. It is that of the client certificate, so the handshake proves it.

use crate::authority::Certificates;

/// The name and version of this protocol in the TLS handshake (ALPN).
pub const PROTOCOL: &[u8] = b"dqlited-join/1";

/// The request of a machine.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Request {
    /// `None` withdraws an earlier application, because the join has failed.
    #[prost(message, optional, tag = "1")]
    pub application: Option<Application>,
}

/// A machine asks to become a member.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Application {
    /// The secret of the token.
    #[prost(bytes = "vec", tag = "1")]
    pub secret: Vec<u8>,
    /// `--name`.
    #[prost(string, tag = "2")]
    pub name: String,
    /// `HOST:PORT` of its peer port. While it waits, it sends its public key to everybody who connects there.
    #[prost(string, tag = "3")]
    pub address: String,
    /// `--site`; may be empty.
    #[prost(string, tag = "4")]
    pub site: String,
    /// `--new-site`.
    #[prost(bool, tag = "5")]
    pub is_new_site: bool,
    /// `--no-start`.
    #[prost(bool, tag = "6")]
    pub starts_later: bool,
    /// The time on the machine.
    #[prost(uint64, tag = "7")]
    pub now: u64,
}

/// The answer of the member.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Response {
    /// Why the request has failed. If it is not empty, only `hint` is set besides.
    #[prost(string, tag = "1")]
    pub error: String,
    /// What to do about the error.
    #[prost(string, optional, tag = "2")]
    pub hint: Option<String>,
    /// The id of the new member.
    #[prost(uint64, tag = "3")]
    pub member: u64,
    /// Its site, which the token may have set.
    #[prost(string, tag = "4")]
    pub site: String,
    /// Its certificates.
    #[prost(message, required, tag = "5")]
    pub certificates: Certificates,
    /// The peer URLs of the members that can admit it.
    #[prost(string, repeated, tag = "6")]
    pub peer_urls: Vec<String>,
    /// When it must have started.
    #[prost(uint64, tag = "7")]
    pub starts_by: u64,
}
