//! The state and the counters of a member, which can be read without waiting.

use std::time::Duration;

use dqlited_store::{MemberId, Revision};

/// The leader, as this member sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaderState {
    /// The Raft term.
    pub term: u64,
    /// The leader, if there is one.
    pub leader: Option<MemberId>,
    /// This member leads and may serve: its first entry is applied.
    pub is_ready_leader: bool,
}

/// The state of a member at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The id of the member.
    pub member_id: MemberId,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The Raft term.
    pub term: u64,
    /// The leader, if there is one.
    pub leader: Option<MemberId>,
    /// The last index in the member's own log.
    pub logged_index: u64,
    /// The last index that a quorum has.
    pub committed_index: u64,
    /// The last index that was executed here.
    pub applied_index: u64,
    /// The last index that reads can see here.
    pub visible_index: u64,
    /// The last index that is synced in SQLite's file. The log may be purged up to it.
    pub durable_index: u64,
    /// The revision of the last published entry.
    pub revision: Revision,
    /// The compact revision of the last published entry.
    pub compact_revision: Revision,
    /// The member was added without a vote.
    pub is_learner: bool,
    /// The member votes. One without a vote is a learner or a stand-by.
    pub is_voter: bool,
    /// The number of voters. A member whose vote is just being given or revoked does not count.
    pub voters: usize,
    /// What is wrong with the store, while the member replaces it by a copy from another one. It serves no clients
    /// then, but votes and acknowledges entries.
    pub store_fault: Option<String>,
    /// The damage that keeps an only voter from applying writes. It still serves everything that is sound.
    pub read_only: Option<String>,
    /// The number of damaged pages that an only voter has met since its start. Requests that need them fail.
    pub damaged_pages: usize,
}

/// What a member has counted since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounters {
    /// The index of the last committed entry, as in etcd's `proposals_committed_total`.
    pub proposals_committed: u64,
    /// Entries that were applied here.
    pub proposals_applied: u64,
    /// Proposals of this member without a known outcome.
    pub proposals_pending: u64,
    /// Proposals of this member that ended with an error.
    pub proposals_failed: u64,
    /// Checkpoints of SQLite's WAL.
    pub checkpoints: u64,
    /// Views of SQLite that are open now.
    pub open_reads: usize,
    /// Calls of fdatasync for the log.
    pub log_syncs: u64,
    /// Bytes written to the log.
    pub log_bytes_written: u64,
}

/// This member's connections with another one. Counters begin at this member's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The other member.
    pub member: MemberId,
    /// Whether it answers probes.
    pub is_active: bool,
    /// Time since it last answered a probe.
    pub silent: Duration,
    /// The shortest measured round trip.
    pub round_trip: Option<Duration>,
    /// How often it has become unreachable.
    pub disconnections: u64,
    /// Bytes sent to it, before encryption.
    pub sent_bytes: u64,
    /// Bytes received from it, after decryption.
    pub received_bytes: u64,
    /// Failed writes and unanswered probes.
    pub send_failures: u64,
    /// Failed reads.
    pub receive_failures: u64,
}
