//! The commands that a running member takes on its Unix socket, in JSON.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::failure::Failure;

/// The version of these messages. After an upgrade, the command may be newer than the running member.
pub const VERSION: u32 = 1;
/// The longest time limit of a command, and the longest life of a token.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// A request as it is sent.
#[derive(Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// [`VERSION`].
    pub version: u32,
    /// How long the member may work on it.
    pub timeout: Duration,
    /// The command.
    pub request: Request,
}

/// A command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// `dqlited status`.
    Status,
    /// `dqlited stop`. After the answer, the connection stays open until the process ends.
    Stop,
    /// `dqlited add-node`.
    AddNode(NewToken),
    /// `dqlited remove-node`, with a name or an id.
    RemoveNode(String),
    /// `dqlited token list`.
    ListTokens,
    /// `dqlited token revoke`, with an id or the token itself.
    RevokeToken(String),
    /// `dqlited cert client`.
    SignClient { name: String, folder: String, public_key: Vec<u8> },
    /// `dqlited cert renew-ca`.
    RenewAuthority { distrusts_old: bool },
}

/// The limits of a new join token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// `--uses`.
    pub uses: u32,
    /// `--ttl` in seconds.
    pub ttl_seconds: u32,
    /// `--site`; may be empty.
    pub site: String,
    /// `--new-site`.
    pub is_new_site: bool,
}

/// The result of a command, as `--output json` prints it.
pub type Answer = Result<serde_json::Value, Failure>;
