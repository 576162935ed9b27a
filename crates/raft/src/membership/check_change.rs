//! Checks a removal or a promotion before it is proposed. Only the leader can decide whether the change is
//! safe.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dqlited_proto::peer::{self, CheckChangeRequest};
use dqlited_store::MemberId;

use crate::consensus::raft::CHANGE_TIMEOUT;
use crate::membership::members::Members;
use crate::protocol::quorum::Quorum;
use crate::read::error::ReadFailure;
use crate::read::reads::Barrier;
use crate::transport::peers::Lane;

/// Pause before the leader is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After this time, an allowed removal is in the leader's log or was given up.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often it is checked whether a removed member still has a vote.
const VOTE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A membership change that the leader must check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// The member is to be removed.
    Remove(MemberId),
    /// The member is to get a vote.
    Promote(MemberId),
}

/// Why a membership change is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// No voter would be left.
    LastVoter,
    /// The leader has no contact with a quorum of the voters that would be left.
    LosesQuorum,
    /// The member lags too much, or has not joined yet.
    NotCaughtUp,
}

impl Objection {
    pub(crate) fn to_wire(objection: Option<Objection>) -> peer::Objection {
        match objection {
            None => peer::Objection::None,
            Some(Objection::LastVoter) => peer::Objection::LastVoter,
            Some(Objection::LosesQuorum) => peer::Objection::LosesQuorum,
            Some(Objection::NotCaughtUp) => peer::Objection::NotCaughtUp,
        }
    }

    fn from_wire(objection: peer::Objection) -> Option<Objection> {
        match objection {
            peer::Objection::None => None,
            peer::Objection::LastVoter => Some(Objection::LastVoter),
            peer::Objection::LosesQuorum => Some(Objection::LosesQuorum),
            peer::Objection::NotCaughtUp => Some(Objection::NotCaughtUp),
        }
    }
}

impl Members {
    /// Asks the leader whether it objects to a change.
    ///
    /// # Errors
    /// [`ReadFailure::TimedOut`] if no leader has answered before the deadline.
    pub(crate) async fn check_change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<Option<Objection>, ReadFailure> {
        let view = self.elections.view();
        let mut leader = view.subscribe();
        loop {
            leader.borrow_and_update();
            let check = async {
                match view.leader_id()?.node {
                    leader if leader == self.context.member => self.check_as_leader(change).await,
                    leader => self.query_check(leader, change).await,
                }
            };
            let left = deadline.saturating_duration_since(self.context.now());
            match tokio::time::timeout(left.min(CHANGE_TIMEOUT), check).await {
                Ok(Some(objection)) => return Ok(objection),
                _ if self.context.now() >= deadline => return Err(ReadFailure::TimedOut),
                // Retry after the pause, or as soon as the leader changes.
                _ => drop(tokio::time::timeout(RETRY_PAUSE, leader.changed()).await),
            }
        }
    }

    async fn query_check(&self, leader: MemberId, change: MemberChange) -> Option<Option<Objection>> {
        let (member, is_promotion) = match change {
            MemberChange::Remove(member) => (member, false),
            MemberChange::Promote(member) => (member, true),
        };
        let mut client = self.peers.client(leader, Lane::Urgent)?;
        let answer = client.check_change(CheckChangeRequest { member: member.0, is_promotion }).await;
        Some(Objection::from_wire(answer.ok()?.into_inner().objection()))
    }

    /// Checks a change as the leader. `None` if this member cannot confirm that it leads.
    pub(crate) async fn check_as_leader(&self, change: MemberChange) -> Option<Option<Objection>> {
        if let MemberChange::Remove(member) = change {
            let until = self.context.now() + REMOVAL_TIMEOUT;
            *self.leaving.lock().expect("no holder of this lock panics") = Some((member, until));
        }
        let read_index = self.elections.leader_read_index().await.ok()?;
        let removed = self.reads.member_records(Barrier(read_index)).await.ok()?.1;
        let current = self.consensus.membership().await.ok()?;
        // A removed member may still vote for a moment, but must not be relied on.
        let staying = current.membership.voter_ids().map(MemberId).filter(|id| !removed.contains(id));
        let mut voters: BTreeSet<MemberId> = staying.collect();
        Some(match change {
            MemberChange::Promote(member) => {
                let has_caught_up = self.has_caught_up(member, current.log_id.as_ref());
                (!has_caught_up).then_some(Objection::NotCaughtUp)
            }
            MemberChange::Remove(member) if !voters.remove(&member) => None,
            MemberChange::Remove(_) if voters.is_empty() => Some(Objection::LastVoter),
            MemberChange::Remove(_) => {
                let quorum = Quorum::of_voters(voters);
                // They are called again, because one may have stopped since its last heartbeat.
                let has_contact = quorum.is_reached_by(|member| member == self.context.member)
                    || (self.elections.has_contact_with(&quorum)
                        && self.elections.is_quorum_reachable(&quorum).await);
                (!has_contact).then_some(Objection::LosesQuorum)
            }
        })
    }

    /// Waits until no decision depends on the vote of a removed member any more. Only then may it be switched
    /// off.
    ///
    /// # Errors
    /// [`ReadFailure::TimedOut`] if it still has its vote at the deadline.
    pub(crate) async fn removal_finished(
        &self,
        member: MemberId,
        deadline: Instant,
    ) -> Result<(), ReadFailure> {
        // If this member was removed itself, it fails once its vote is revoked.
        while !self.context.failure.has_happened() {
            let Ok(current) = self.consensus.membership().await else { break };
            let mut voters = current.membership.voter_ids().chain(current.committed.voter_ids());
            if !voters.any(|voter| voter == member.0) {
                break;
            }
            if self.context.now() >= deadline {
                return Err(ReadFailure::TimedOut);
            }
            tokio::time::sleep(VOTE_CHECK_INTERVAL).await;
        }
        Ok(())
    }
}
