//! A member that is about to stop gives its vote to a stand-by, if the cluster is safer with that one.
//!
//! The leader decides, in one joint change: at no time do fewer members vote, or two of one site in place of one.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlited_proto::peer::ReleaseVoteRequest;
use dqlited_store::MemberId;
use tonic::{Code, Status};

use crate::membership::members::Members;
use crate::planted::Bug;
use crate::protocol::types::Membership;
use crate::transport::peers::Lane;

/// How long a stopping member waits for it. Without an answer it stops with its vote, as if it was killed.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping voter stays for the other members to catch up. They may be down.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before the leader is asked again. It may have been elected just now.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How often the leader checks whether the change is done.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

impl Members {
    /// Asks the leader to release this member from its vote, because it is about to stop. A stand-by says it once, so
    /// that it is not given a vote.
    pub(crate) async fn release_vote_before_stop(&self, timeout: Duration) {
        let has_stand_bys = self.voters_max.load(Ordering::Relaxed) > 0;
        let votes = self.consensus.quorum().voters().contains(&self.context.member);
        if !has_stand_bys || self.context.failure.has_happened() {
            return;
        }
        let asking = async {
            loop {
                match self.ask_for_release().await {
                    Err(status) if votes && status.code() != Code::Unimplemented => {
                        tracing::debug!(error = status.message(), "vote not released yet");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                    // A leader of an earlier version has no stand-bys.
                    _ => return,
                }
            }
        };
        if tokio::time::timeout(TIMEOUT.min(timeout), asking).await.is_err() && votes {
            tracing::warn!("stopping with a vote: no leader has released it in time");
        }
    }

    async fn ask_for_release(&self) -> Result<(), Status> {
        let leader = self.elections.view().leader_id().ok_or_else(|| Status::unavailable("no leader"))?.node;
        // Nobody has taken over, so nobody can take this seat either.
        if leader == self.context.member {
            return Ok(());
        }
        let client = self.peers.client(leader, Lane::Urgent);
        let mut client = client.ok_or_else(|| Status::unavailable("the leader's peer URLs are unknown"))?;
        client.release_vote(ReleaseVoteRequest {}).await.map(drop)
    }

    /// Releases another member from its vote, as the leader. Returns once that is done, or once it is clear that no other
    /// choice of voters is better.
    pub(crate) async fn release_vote(&self, member: MemberId) -> Result<(), Status> {
        if !self.elections.leads() {
            return Err(Status::unavailable("this member does not lead"));
        }
        let until = self.context.now() + TIMEOUT;
        if !self.context.has(Bug::StopIsNotNoted) {
            self.presence().note_stop(member, self.context.now());
        }
        if !self.consensus.quorum().voters().contains(&member) && !self.will_lose_vote(member).await {
            return Ok(());
        }
        self.wait_for_others(member).await;
        // The change itself is made where all changes are made.
        self.changed.notify_one();
        while self.elections.leads() && self.will_lose_vote(member).await && self.context.now() < until {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the voters and stand-bys that remain answer heartbeats and have the present log.
    ///
    /// A new leader needs several round trips to find the end of each log. Until then no stand-by could take the seat, and
    /// commits would pause without the member that stops.
    async fn wait_for_others(&self, stopping: MemberId) {
        let Some(contact) = self.elections.quorum_contact() else { return };
        let (last, until) = (self.consensus.last_log_id(), self.context.now() + CATCH_UP_TIMEOUT);
        let is_awaited = |&member: &MemberId| {
            let remains =
                ![stopping, self.context.member].contains(&member) && !self.presence().is_stopping(member);
            remains
                && !(contact.has_answer_of(member, self.context.now())
                    && self.consensus.matched(member) >= last)
        };
        while self.desired().voters.iter().any(is_awaited) && self.context.now() < until {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether a member has a vote that this leader is about to take from it.
    async fn will_lose_vote(&self, member: MemberId) -> bool {
        let Ok(current) = self.consensus.membership().await else { return false };
        let votes = |membership: &Membership| membership.voter_ids().any(|voter| voter == member.0);
        match votes(&current.membership) {
            true if current.membership.get_joint_config().len() > 1 => true,
            true => {
                self.better_voters(&self.desired(), &current).is_some_and(|voters| !voters.contains(&member))
            }
            // Until the change is committed, a decision may still depend on this vote.
            false => votes(&current.committed),
        }
    }
}
