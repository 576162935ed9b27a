//! Leadership transfer: before a leader stops, and when an operator asks for it (rule L5).
//!
//! New writes wait only during the last step, and go to the next leader. The successor is asked to take over
//! once it has the whole log, so it wins its election at once. It is asked again until another member leads.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlited_proto::peer::TransferRequest;
use dqlited_store::{LogId, MemberId};

use crate::election::elections::Elections;
use crate::election::leader_view::LeaderView;
use crate::election::quorum_contact::QuorumContact;
use crate::protocol::message::{to_leader, to_log_id};
use crate::transport::peers::Lane;

/// How often it is checked whether the successor has the whole log.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// Writes start to wait when the successor lags at most this many committed entries: it will catch up in a
/// moment.
const LAG_MAX: u64 = 1000;
/// How long a stopping leader may look for a successor.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Why leadership was not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This member does not lead.
    #[error("this member does not lead")]
    NotLeader,
    /// The requested successor is not a voter.
    #[error("member {0} has no vote")]
    NoVoter(MemberId),
    /// No member has taken over in time.
    #[error("no member has taken over in time")]
    TimedOut,
}

/// New writes wait while this value lives.
struct WritePause<'a> {
    view: &'a LeaderView,
    ends: Instant,
}

impl<'a> WritePause<'a> {
    fn begin(view: &'a LeaderView, ends: Instant) -> WritePause<'a> {
        view.set_transferring(true);
        WritePause { view, ends }
    }
}

impl Drop for WritePause<'_> {
    fn drop(&mut self) {
        self.view.set_transferring(false);
    }
}

/// The member that is to lead next.
struct Successor {
    member: MemberId,
    /// The end of this leader's log.
    last: LogId,
    /// The successor has the whole log.
    has_all: bool,
    /// Committed entries that the successor lacks. Uncommitted ones do not count: under load there are always
    /// some.
    lag: u64,
}

impl Elections {
    /// Transfers leadership to `to`, or to the voter that lags least. Returns once another member leads.
    pub(crate) async fn transfer(
        &self,
        to: Option<MemberId>,
        deadline: Instant,
    ) -> Result<(), TransferError> {
        let own = self.context.member;
        if to == Some(own) && self.view.leader_id().is_some_and(|leader| leader.node == own) {
            return Ok(());
        }
        if let Some(to) = to.filter(|to| !self.consensus.quorum().voters().contains(to)) {
            return Err(TransferError::NoVoter(to));
        }
        let contact = self.quorum_contact().ok_or(TransferError::NotLeader)?;
        let mut pause: Option<WritePause> = None;
        let mut asked: BTreeMap<MemberId, u32> = BTreeMap::new();
        let mut next_request = self.context.now();
        let retry = self.timers.transfer_retry();
        loop {
            let now = self.context.now();
            match self.view.leader_id() {
                Some(leader) if leader.node != own => return Ok(()),
                _ if now >= deadline || pause.as_ref().is_some_and(|pause| now >= pause.ends) => {
                    return Err(TransferError::TimedOut);
                }
                _ => {}
            }
            match self.successor(&contact, to, &asked, now) {
                Some(successor) => {
                    let pause_ends = now + self.timers.call_timeout();
                    pause.get_or_insert_with(|| WritePause::begin(&self.view, pause_ends));
                    if successor.has_all && now >= next_request {
                        next_request = now + retry;
                        *asked.entry(successor.member).or_default() += 1;
                        self.request_takeover(&contact, &successor, retry).await;
                    }
                }
                // No candidate is close enough. Writes continue until one is.
                None => pause = None,
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn request_takeover(&self, contact: &QuorumContact, successor: &Successor, timeout: Duration) {
        let member = successor.member;
        let Some(mut client) = self.peers.client(member, Lane::Urgent) else { return };
        tracing::info!(%member, "transferring leadership");
        let request = TransferRequest {
            leader: Some(to_leader(contact.leader())),
            last: Some(to_log_id(successor.last)),
        };
        match tokio::time::timeout(timeout, client.transfer(request)).await {
            Ok(Ok(_)) => {}
            Ok(Err(status)) => {
                tracing::info!(%member, error = status.message(), "leadership transfer refused");
            }
            Err(_elapsed) => tracing::info!(%member, "no answer to the leadership transfer"),
        }
    }

    /// The next leader, if one is reachable and close enough. Without a requested member: the one that was
    /// asked least often, and of those the one that lags least and is nearest.
    fn successor(
        &self,
        contact: &QuorumContact,
        to: Option<MemberId>,
        asked: &BTreeMap<MemberId, u32>,
        now: Instant,
    ) -> Option<Successor> {
        let last = self.consensus.last_log_id()?;
        let committed = self.consensus.committed_index();
        let candidates = self.consensus.quorum().voters().into_iter().filter(|member| {
            let is_wanted = to.is_none_or(|to| to == *member);
            *member != self.context.member && is_wanted && contact.has_answer_of(*member, now)
        });
        let candidates = candidates.filter_map(|member| {
            let matched = self.consensus.matched(member)?;
            let lag = committed.saturating_sub(matched.index);
            Some(Successor { member, last, has_all: matched == last, lag })
        });
        let close = candidates.filter(|successor| successor.lag <= LAG_MAX);
        close.min_by_key(|successor| {
            let round_trip = contact.of_member(successor.member, now).1;
            (asked.get(&successor.member).copied(), successor.lag, round_trip)
        })
    }

    /// Finds a successor if this member leads others, because it is about to stop. It continues to serve
    /// meanwhile. Only the first call has an effect: a second attempt would fail as well.
    pub(crate) async fn transfer_before_stop(&self, timeout: Duration) {
        let has_others = self.quorum_contact().is_some_and(|contact| contact.has_other_voters());
        if !has_others
            || self.context.failure.has_happened()
            || self.has_transferred.swap(true, Ordering::Relaxed)
        {
            return;
        }
        let deadline = self.context.now() + STOP_TIMEOUT.min(timeout);
        if let Err(error) = self.transfer(None, deadline).await {
            tracing::warn!(%error, "stopping without a successor");
        }
    }
}
