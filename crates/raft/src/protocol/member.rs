//! How members identify themselves and each other: member id, incarnation of the data directory, and boots.

use dqlited_proto::peer;
use dqlited_store::MemberId;

/// One start of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Boot {
    /// Counts the starts on a data directory from 1. Zero means that no boot is known.
    pub number: u64,
    /// Random, so that a copied data directory does not repeat a boot.
    pub nonce: u64,
}

/// The present boot of a data directory, and the earlier ones by which the cluster may know it.
///
/// A directory that was copied or rolled back lacks some of them. Boot numbers alone would not show that: a
/// few starts later they would have caught up (rule D4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Boots {
    pub present: Boot,
    /// By boot number, from the last boot that is known to be registered.
    pub earlier: Vec<Boot>,
}

impl Boots {
    /// Whether this data directory does not know the boot that its member registered last: it is an older
    /// copy.
    pub(crate) fn lack(&self, registered: Boot) -> bool {
        let first = self.earlier.first().unwrap_or(&self.present);
        registered.number >= first.number && registered != self.present && !self.earlier.contains(&registered)
    }
}

impl From<Boot> for peer::Boot {
    fn from(boot: Boot) -> peer::Boot {
        peer::Boot { number: boot.number, nonce: boot.nonce }
    }
}

impl From<peer::Boot> for Boot {
    fn from(boot: peer::Boot) -> Boot {
        Boot { number: boot.number, nonce: boot.nonce }
    }
}

/// This process's own member.
#[derive(Clone, Debug)]
pub(crate) struct LocalMember {
    pub cluster_id: u64,
    pub id: MemberId,
    /// Random number of the data directory.
    pub incarnation: String,
    pub boots: Boots,
}

/// The address of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerAddress {
    /// The member's id.
    pub member: MemberId,
    /// The peer URLs that it advertises, at least one. Host names are resolved for each connection.
    pub urls: Vec<String>,
    /// The key that must answer there. Empty if the member has no registered key.
    pub public_key: Vec<u8>,
}
