//! Elections that this member starts: a pre-vote, which changes nothing, and then openraft's vote (rule E1).

use std::sync::Arc;
use std::time::Duration;

use dqlited_proto::peer::PreVoteRequest;
use dqlited_store::{LogId, MemberId};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::consensus::raft::Ended;
use crate::election::elections::Elections;
use crate::election::timing::Timers;
use crate::protocol::message::to_log_id;
use crate::protocol::quorum::Quorum;
use crate::transport::peers::{Lane, Peers};

/// Longest round trip that is measured.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);

/// One attempt to become leader.
pub(super) struct Campaign<'a> {
    pub elections: &'a Elections,
    pub quorum: &'a Quorum,
    /// The end of this member's log.
    pub last: Option<LogId>,
    /// The leader that was silent for the election timeout.
    pub silent_leader: Option<MemberId>,
}

impl Campaign<'_> {
    /// Runs a pre-vote, and starts the vote if it was successful. Returns whether the vote was started.
    pub(super) async fn run(&self) -> Result<bool, Ended> {
        let Elections { guard, consensus, .. } = self.elections;
        // Read this first: after any later contact or vote, the answers are void.
        let events = guard.events();
        if !self.wins_pre_vote().await {
            return Ok(false);
        }
        let Some(vote) = guard.open_candidacy(events) else { return Ok(false) };
        consensus.elect().await?;
        self.elections.close_candidacy(vote).await?;
        Ok(true)
    }

    async fn wins_pre_vote(&self) -> bool {
        let (peers, timers) = (&self.elections.peers, self.elections.timers);
        let own = peers.local().id;
        let request = PreVoteRequest { last: self.last.map(to_log_id) };
        let others = self.quorum.voters().into_iter().filter(|member| *member != own);
        let mut answers: FuturesUnordered<_> =
            others.map(|member| request_pre_vote(peers, member, request)).collect();
        let mut granted = vec![own];
        let mut unanswered = self.quorum.voters();
        unanswered.remove(&own);
        let farthest = unanswered.iter().filter_map(|member| peers.round_trip(own, *member)).max();
        let mut deadline = Instant::now() + timers.pre_vote_timeout(farthest.unwrap_or_default());
        let mut is_cut_short = false;
        while let Ok(Some((member, is_granted))) = tokio::time::timeout_at(deadline, answers.next()).await {
            unanswered.remove(&member);
            if is_granted {
                granted.push(member);
                if self.quorum.is_reached_by(|member| granted.contains(&member)) {
                    return true;
                }
            }
            if unanswered.iter().all(|member| Some(*member) == self.silent_leader) {
                // Only the silent leader has not answered, so a long wait is useless. Another member may be
                // far away.
                deadline = deadline.min(Instant::now() + 2 * timers.heartbeat_interval());
                is_cut_short = true;
            }
        }
        drop(answers);
        // If the wait was cut short, a member without an answer need not be unreachable.
        for member in unanswered.into_iter().filter(|_| !is_cut_short) {
            peers.drop_connections(member);
        }
        false
    }
}

async fn request_pre_vote(peers: &Peers, member: MemberId, request: PreVoteRequest) -> (MemberId, bool) {
    let Some(mut client) = peers.client(member, Lane::Urgent) else { return (member, false) };
    match client.pre_vote(request).await {
        Ok(answer) => (member, answer.into_inner().is_granted),
        Err(status) => {
            peers.note_refusal(member, &status);
            tracing::debug!(%member, error = status.message(), "no answer to the pre-vote");
            (member, false)
        }
    }
}

/// Whether a quorum, including this member, answers a call within `timeout`. Changes nothing.
pub(super) async fn is_quorum_reachable(peers: &Peers, quorum: &Quorum, timeout: Duration) -> bool {
    let own = peers.local().id;
    let others = quorum.voters().into_iter().filter(|member| *member != own);
    let mut answers: FuturesUnordered<_> = others
        .map(|member| async move {
            let answer = peers.client(member, Lane::Urgent)?.pre_vote(PreVoteRequest::default()).await;
            answer.inspect_err(|status| peers.note_refusal(member, status)).is_ok().then_some(member)
        })
        .collect();
    let mut reached = vec![own];
    let deadline = Instant::now() + timeout;
    while let Ok(Some(answer)) = tokio::time::timeout_at(deadline, answers.next()).await {
        reached.extend(answer);
        if quorum.is_reached_by(|member| reached.contains(&member)) {
            return true;
        }
    }
    false
}

/// Finds members that answer, but too late for the election timeout. An election cannot distinguish them from
/// silent ones.
pub(super) async fn find_slow_links(peers: Arc<Peers>, quorum: Quorum, timers: Timers) {
    let own = peers.local().id;
    let others = quorum.voters().into_iter().filter(|member| *member != own);
    let measured = others.map(|member| {
        let peers = peers.clone();
        async move {
            // A connection of its own, since elections drop the others. The first call opens it.
            let mut client = peers.client(member, Lane::Snapshots)?;
            client.pre_vote(PreVoteRequest::default()).await.ok()?;
            let started = Instant::now();
            client.pre_vote(PreVoteRequest::default()).await.ok()?;
            timers.warn_if_too_short(member, started.elapsed());
            Some(())
        }
    });
    // A member that needs longer is as good as silent.
    let _ = tokio::time::timeout(ROUND_TRIP_MAX, futures::future::join_all(measured)).await;
}
