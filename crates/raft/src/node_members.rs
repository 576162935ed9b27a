//! The methods of [`Node`] about the cluster's members and the connections with them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlited_store::MemberId;
use dqlited_store::read::MemberRecord;

use crate::membership::check_change::{MemberChange, Objection};
use crate::membership::overview::MemberOverview;
use crate::node::Node;
use crate::read::error::ReadFailure;
use crate::status::PeerStatus;

impl Node {
    /// The records of the cluster's members, as published here.
    ///
    /// # Errors
    /// [`ReadFailure`].
    pub async fn members(&self) -> Result<Vec<MemberRecord>, ReadFailure> {
        Ok(self.parts.reads.member_records(self.local_barrier()).await?.0)
    }

    /// The members that vote.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.parts.consensus.quorum().voters()
    }

    /// Asks the leader and the members with these records about their state, until the deadline.
    pub async fn overview(&self, records: Vec<MemberRecord>, deadline: Instant) -> Vec<MemberOverview> {
        self.parts.members.overview(records, deadline).await
    }

    /// Sets when this member's certificate expires, in seconds since 1970, for the overview.
    pub fn set_certificate_expiry(&self, expires: u64) {
        self.parts.members.certificate_expires.store(expires, Ordering::Relaxed);
    }

    /// Whether the cluster chooses its voters. Otherwise every promoted member votes.
    pub fn chooses_voters(&self) -> bool {
        self.parts.members.voters_max.load(Ordering::Relaxed) > 0
    }

    /// The connections with the other members.
    pub fn peers(&self) -> Vec<PeerStatus> {
        self.parts.consensus.peers().statuses()
    }

    /// The least time that the network adds to a write at this member. `None` without a leader or measurements.
    pub fn quorum_round_trip(&self) -> Option<Duration> {
        self.parts.members.quorum_round_trip()
    }

    /// Whether other members can connect to this one. If not, none can be added.
    pub fn has_peer_network(&self) -> bool {
        self.parts.context.environment.network.is_open()
    }

    /// Asks the leader whether it objects to a membership change.
    ///
    /// # Errors
    /// [`ReadFailure::TimedOut`] if no leader has answered before the deadline.
    pub async fn check_change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Option<Objection>, ReadFailure> {
        self.parts.members.check_change(change, deadline).await
    }

    /// Waits until no decision depends on the vote of a removed member any more. Only then may it be switched
    /// off.
    ///
    /// # Errors
    /// [`ReadFailure::TimedOut`] if it still has its vote at the deadline.
    pub async fn removal_finished(&self, member: MemberId, deadline: Instant) -> Result<(), ReadFailure> {
        self.parts.members.removal_finished(member, deadline).await
    }
}
