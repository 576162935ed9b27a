//! The loop that drives elections and heartbeats. openraft's own timers are off.

use std::sync::Weak;
use std::time::{Duration, Instant};

use dqlited_store::{LeaderId, MemberId};
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;

use crate::consensus::raft::Ended;
use crate::election::campaign::{Campaign, find_slow_links};
use crate::election::elections::Elections;
use crate::election::leading::Leading;
use crate::protocol::quorum::Quorum;
use crate::protocol::types::{TypeConfig, log_id};

/// Pause of an only voter without a leader before it tries again.
const ELECTION_RETRY: Duration = Duration::from_millis(50);
/// After this many elections in a row without a winner, the round trips are measured: the election timeout
/// may be too short.
const ELECTIONS_BEFORE_MEASURING: u32 = 10;
/// How often the last remaining voter checks whether it has applied the entry that made it the only one.
const ONLY_VOTER_INTERVAL: Duration = Duration::from_millis(5);
/// Members become candidates one after another, with this distance: usually the first one has won before the
/// second one starts.
const CANDIDATE_DISTANCE: Duration = Duration::from_millis(30);

/// What the loop remembers between its turns.
#[derive(Default)]
struct Pacemaker {
    /// While this member leads others.
    leading: Option<Leading>,
    /// Elections in a row without a winner.
    failed_elections: u32,
    /// Delay of the next candidacy after the election timeout.
    delay: Duration,
    /// The next candidacy does not start before this time.
    next_attempt: Option<Instant>,
}

/// Runs until the member ends.
pub(super) async fn run(elections: Weak<Elections>) {
    let Some(started) = elections.upgrade() else { return };
    let mut metrics = started.consensus.server_metrics();
    let (guard, failure) = (started.guard.clone(), started.context.failure.clone());
    drop(started);
    let mut pacemaker = Pacemaker::default();
    loop {
        let seen = metrics.borrow_watched().clone();
        let Some(running) = elections.upgrade() else { return };
        let Ok(wait) = pacemaker.turn(&running, &seen).await else { break };
        drop(running);
        let has_ended = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_err(),
            () = guard.leader_suspected() => false,
            () = sleep(wait) => false,
        };
        if has_ended {
            break;
        }
    }
    failure.report("openraft has ended".to_string());
}

async fn sleep(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

impl Pacemaker {
    /// Does what is due. Returns how long nothing will be due unless something happens.
    async fn turn(
        &mut self,
        elections: &Elections,
        seen: &RaftServerMetrics<TypeConfig>,
    ) -> Result<Option<Duration>, Ended> {
        let membership = seen.membership_config.membership();
        // A joining member knows the others before its log has an entry that names them.
        if membership.nodes().next().is_some() {
            let members = membership.nodes().map(|(id, node)| (MemberId(*id), node.0.as_str()));
            elections.peers.set_membership(members);
        }
        let quorum = Quorum::of(membership);
        let voters = quorum.voters();
        // Without its store, a member votes for others, but could not serve as leader.
        let may_lead = elections.context.damage.replaced().is_none();
        let is_voter = may_lead && voters.contains(&elections.context.member);
        let is_only_voter = is_voter && voters.len() == 1;
        let leads = seen.state == ServerState::Leader;
        // Learners need heartbeats as well.
        if leads && (!is_only_voter || membership.nodes().count() > 1) {
            return self.lead(elections, seen, quorum).await;
        }
        self.stop_leading(elections);
        // Members that were removed may have answered reads with entries that are not applied here yet.
        let only_voter_since = seen.membership_config.log_id().as_ref().map(log_id);
        let applied = elections.reads.visibility.watermarks().applied;
        let may_serve_alone = is_only_voter && Some(applied) >= only_voter_since;
        update_view(elections, seen, may_serve_alone);
        match (leads, is_only_voter, is_voter) {
            (true, ..) => Ok((!may_serve_alone).then_some(ONLY_VOTER_INTERVAL)),
            (false, true, _) => self.elect_only_voter(elections).await,
            (false, false, true) => self.elect(elections, seen, &quorum).await,
            (false, false, false) => {
                // A member without a vote elects nobody. If it hears no leader, it may have been removed
                // while it was away. Nobody calls it then, so it calls the others, which tell it.
                if elections.has_timed_out() {
                    let known = elections.peers.incarnations().into_keys().collect();
                    elections.is_quorum_reachable(&Quorum::of_voters(known)).await;
                }
                Ok(Some(elections.timers.election_timeout()))
            }
        }
    }

    async fn lead(
        &mut self,
        elections: &Elections,
        seen: &RaftServerMetrics<TypeConfig>,
        quorum: Quorum,
    ) -> Result<Option<Duration>, Ended> {
        let leader = LeaderId { term: seen.vote.leader_id.term, node: elections.context.member };
        if self.leading.as_ref().is_none_or(|leading| leading.leader() != leader) {
            self.stop_leading(elections);
            *self = Pacemaker::default();
        }
        let leading = self.leading.get_or_insert_with(|| Leading::begin(elections, leader, &quorum));
        let members = seen.membership_config.membership().nodes().map(|(id, _)| MemberId(*id));
        leading.turn(elections, members.collect(), quorum).await?;
        Ok(Some(elections.timers.heartbeat_interval()))
    }

    /// This member does not lead, or leads no others.
    fn stop_leading(&mut self, elections: &Elections) {
        if let Some(leading) = self.leading.take() {
            leading.end(elections);
        }
        elections.view.set_muted(false);
    }

    async fn elect_only_voter(&mut self, elections: &Elections) -> Result<Option<Duration>, Ended> {
        let now = elections.context.now();
        if self.next_attempt.is_none_or(|next| now >= next) {
            self.next_attempt = Some(now + ELECTION_RETRY);
            // The guard must know this vote like any other: later members will ask whom this one follows.
            if let Some(vote) = elections.guard.open_candidacy(elections.guard.events()) {
                elections.consensus.elect().await?;
                elections.close_candidacy(vote).await?;
            }
        }
        Ok(Some(ELECTION_RETRY))
    }

    async fn elect(
        &mut self,
        elections: &Elections,
        seen: &RaftServerMetrics<TypeConfig>,
        quorum: &Quorum,
    ) -> Result<Option<Duration>, Ended> {
        let (timers, own) = (elections.timers, elections.context.member);
        let now = elections.context.now();
        let silent_leader = seen.current_leader.map(MemberId);
        let timeout_at = elections.guard.election_timeout_at(now);
        if timeout_at > now {
            (self.failed_elections, self.next_attempt) = (0, None);
            // The members that may follow the leader become candidates in the order of their ids.
            let before = quorum.voters().into_iter().filter(|member| Some(*member) != silent_leader);
            let rank = before.take_while(|member| *member != own).count() as u32;
            self.delay = CANDIDATE_DISTANCE * rank;
            return Ok(Some(timeout_at - now));
        }
        let next = *self.next_attempt.get_or_insert(now + self.delay);
        if next > now {
            return Ok(Some((next - now).min(timers.heartbeat_interval())));
        }
        let last = elections.consensus.last_log_id();
        let has_started = Campaign { elections, quorum, last, silent_leader }.run().await?;
        // Without a quorum this happens several times a second, so it is logged less and less often.
        let attempt = self.failed_elections + 1;
        if has_started || attempt.is_power_of_two() {
            let term = seen.vote.leader_id.term;
            tracing::info!(term, voted = has_started, attempt, "election timeout, pre-vote finished");
        }
        // After a vote for itself, the member waits for another election timeout. If the others did not grant
        // the pre-vote, they may soon, because they have just noticed the silence. A random pause keeps two
        // candidates apart. It is never longer than the election timeout, so that a healed partition is
        // noticed soon.
        self.failed_elections += 1;
        if self.failed_elections.is_multiple_of(ELECTIONS_BEFORE_MEASURING) {
            tokio::spawn(find_slow_links(elections.peers.clone(), quorum.clone(), timers));
        }
        let spread = (CANDIDATE_DISTANCE * 2u32.saturating_pow(self.failed_elections))
            .min(timers.election_timeout().max(CANDIDATE_DISTANCE));
        let random = elections.context.environment.random.next();
        let pause = Duration::from_millis(1 + random % spread.as_millis() as u64);
        self.next_attempt = Some(elections.context.now() + pause);
        // If a leader is heard meanwhile, it must be published before the next attempt.
        Ok(Some(pause.min(timers.heartbeat_interval())))
    }
}

/// Publishes the leader that openraft reports, if it is still alive.
fn update_view(elections: &Elections, seen: &RaftServerMetrics<TypeConfig>, is_only_voter: bool) {
    let leader_id = seen.vote.leader_id;
    // After a restart, the vote on disk may still name this member as the leader. Another leader counts only
    // as long as it is heard.
    let is_alive = |node: u64| match node == elections.context.member.0 {
        true => seen.state == ServerState::Leader,
        false => !elections.has_timed_out(),
    };
    let leader = seen
        .current_leader
        .filter(|node| seen.vote.is_committed() && is_alive(*node))
        .map(|node| LeaderId { term: leader_id.term, node: MemberId(node) });
    elections.view.update(leader_id.term, leader, is_only_voter);
}
