//! What the cluster keeps of a join token: its hash, its limits, and the machines that have used it.

use crate::key::Fingerprint;

/// A token as the cluster knows it.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct TokenRecord {
    /// The fingerprint of its secret.
    #[prost(bytes = "vec", tag = "1")]
    pub hash: Vec<u8>,
    /// The first second in which it is no longer valid.
    #[prost(uint64, tag = "2")]
    pub expires: u64,
    /// How many machines may use it.
    #[prost(uint32, tag = "3")]
    pub uses_max: u32,
    /// The site of these machines; empty if they may choose.
    #[prost(string, tag = "4")]
    pub site: String,
    /// Whether an operator has revoked it.
    #[prost(bool, tag = "5")]
    pub is_revoked: bool,
    /// The machines that have tried to join with it.
    #[prost(message, repeated, tag = "6")]
    pub uses: Vec<TokenUse>,
}

/// One use of a token, bound to one machine.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct TokenUse {
    /// The machine's key.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
    /// The member ids that the machine was given, without those of failed joins.
    #[prost(uint64, repeated, tag = "2")]
    pub members: Vec<u64>,
    /// If its member has not started by then, its join has failed.
    #[prost(uint64, tag = "3")]
    pub starts_by: u64,
}

/// Why a token does not admit a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenRefusal {
    /// The cluster has no record of it.
    #[error("the cluster does not know this token: it was not made here, or expired more than a month ago")]
    Unknown,
    /// Its time is over.
    #[error("the token has expired")]
    Expired,
    /// An operator has revoked it.
    #[error("the token was revoked")]
    Revoked,
    /// Other machines have all its uses.
    #[error("the token was already used by another machine")]
    Used,
}

impl TokenRecord {
    /// The short name by which operators list and revoke it. It is no secret.
    pub fn id(&self) -> String {
        Fingerprint::of(&self.hash).to_string()
    }

    /// Checks whether the machine with this key may use the token now.
    ///
    /// # Errors
    /// [`TokenRefusal`].
    pub fn check(&self, public_key: &[u8], now: u64) -> Result<(), TokenRefusal> {
        if self.is_revoked {
            Err(TokenRefusal::Revoked)
        } else if self.use_of(public_key).is_none() && self.uses.len() >= self.uses_max as usize {
            Err(TokenRefusal::Used)
        } else if now >= self.expires {
            Err(TokenRefusal::Expired)
        } else {
            Ok(())
        }
    }

    /// The use that is bound to this key.
    pub fn use_of(&self, public_key: &[u8]) -> Option<&TokenUse> {
        self.uses.iter().find(|bound| bound.public_key == public_key)
    }
}
