//! Bootstrap of a new cluster: no founder votes before all founders know each other's data directories.
//!
//! Each founder repeatedly asks all others which founders they know. It writes the first log entry, which
//! contains the incarnations of all data directories, once every other founder has answered that it knows
//! exactly the same ones. Each of these answers must belong to a question that was asked after this member's
//! own list had last changed.
//!
//! So no two founders ever write different first entries, also if one of them loses its disk meanwhile, and a
//! member with an empty disk never passes for its former self (rule D4). Proof: assume that A had written a
//! list with S and C one with S', two incarnations of the same founder. Then A knew S' before S, because it
//! told C so, and C knew S before S', because it told A so, each while the other one still knew the same
//! list. Both orders cannot be true.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dqlited_proto::peer::{BootstrapRequest, BootstrapResponse, Founder};
use dqlited_store::MemberId;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;
use tonic::Request;

use crate::consensus::log_store::LogStore;
use crate::data_dir::DataDir;
use crate::data_dir::error::DataDirError;
use crate::data_dir::identity::KnownMember;
use crate::environment::context::Context;
use crate::options::InitialMember;
use crate::planted::Bug;
use crate::protocol::types::{Incarnation, Membership};
use crate::transport::peers::{Lane, Peers};

/// Time limit for one answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before all founders are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Pause after a founder has refused this member.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// How often a waiting founder logs for whom it waits.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The first log line comes earlier. By then, all founders that were started together should be up.
const FIRST_LOG_AFTER: Duration = Duration::from_secs(2);

/// Why this member cannot found the cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The cluster exists and knows this member with another data directory.
    #[error(
        "the cluster exists already and member {member} was in it with another data directory: this one lacks what that one \
         had acknowledged, so the member may not vote; put the old data directory back, or remove the member and add it again"
    )]
    Wiped {
        /// This member.
        member: MemberId,
    },
    /// The data directory belongs to a member of a cluster, but its log and store are empty.
    #[error(
        "the data directory of member {member} has lost its log and its store, and with them what the member had acknowledged: \
         put them back, or start on an empty directory, for which a member of several must be removed and added again"
    )]
    Emptied {
        /// This member.
        member: MemberId,
    },
    /// The cluster exists, and its members have changed since it was founded.
    #[error(
        "the cluster exists already, with other members than --initial-cluster names, and member {member} did not take part in \
         its bootstrap: remove it, and add it again with an empty data directory"
    )]
    Late {
        /// This member.
        member: MemberId,
    },
    /// The cluster exists without this member.
    #[error(
        "the cluster exists already and member {member} is not in it: add it there (member add), and start it on an empty data \
         directory with --initial-cluster-state=existing"
    )]
    NotAMember {
        /// This member.
        member: MemberId,
    },
    /// The first log entry cannot be written.
    #[error("cannot write the first log entry: {0}")]
    Log(String),
}

/// The founders' incarnations.
pub(crate) type Incarnations = BTreeMap<MemberId, String>;

/// What a founder knows about the others so far.
pub(crate) struct Bootstrap {
    own: MemberId,
    incarnation: String,
    inner: Mutex<Inner>,
}

struct Inner {
    founders: BTreeSet<MemberId>,
    known: Incarnations,
    /// The founders that have answered with the same list.
    agreed: BTreeSet<MemberId>,
    /// Counts the changes of `known`. An answer to a question from before the last change is void.
    changes: u64,
    is_finished: bool,
    /// Planted bug M22: a majority is enough.
    is_hasty: bool,
}

impl Bootstrap {
    /// Starts with the only thing that this member knows: itself.
    pub(crate) fn new(
        own: MemberId,
        incarnation: &str,
        founders: BTreeSet<MemberId>,
        is_hasty: bool,
    ) -> Bootstrap {
        // An only founder has nobody to ask.
        let is_finished = founders.len() == 1;
        let known = Incarnations::from([(own, incarnation.to_string())]);
        let inner = Inner { founders, known, agreed: BTreeSet::new(), changes: 0, is_finished, is_hasty };
        Bootstrap { own, incarnation: incarnation.to_string(), inner: Mutex::new(inner) }
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no holder of this lock panics")
    }

    /// Answers another founder. Who has asked does not matter: without TLS it could be anybody, so this member learns only
    /// from the answers that founders give at their own URLs.
    pub(crate) fn answer(&self) -> BootstrapResponse {
        let inner = self.lock();
        let known = inner.known.iter();
        BootstrapResponse {
            known: known
                .map(|(member, incarnation)| Founder {
                    member: member.0,
                    incarnation: incarnation.clone(),
                    ..Founder::default()
                })
                .collect(),
            is_founded: inner.is_finished,
        }
    }

    /// Identifies a question. It is passed back with the answer.
    fn question(&self) -> u64 {
        self.lock().changes
    }

    /// Another founder has answered.
    fn answered(
        &self,
        question: u64,
        from: MemberId,
        response: BootstrapResponse,
    ) -> Result<(), BootstrapError> {
        let theirs: Incarnations = response
            .known
            .into_iter()
            .map(|founder| (MemberId(founder.member), founder.incarnation))
            .collect();
        let mut inner = self.lock();
        // The answer may be older than what this member has learnt since, and may come from a disk that is
        // lost.
        if inner.is_finished || inner.changes != question {
            return Ok(());
        }
        if response.is_founded {
            // All founders had agreed, including this one, which was stopped before it had written the first
            // entry.
            let member = self.own;
            match theirs.get(&member) {
                None => return Err(BootstrapError::NotAMember { member }),
                Some(mine) if *mine != self.incarnation => return Err(BootstrapError::Wiped { member }),
                Some(_) => {}
            }
            if !theirs.keys().eq(inner.founders.iter()) {
                return Err(BootstrapError::Late { member });
            }
            inner.known = theirs;
            inner.is_finished = true;
            return Ok(());
        }
        if let Some(incarnation) = theirs.get(&from) {
            inner.learn(from, incarnation);
        }
        if theirs == inner.known {
            inner.agreed.insert(from);
        }
        // Once it is finished, this member's answer never changes again.
        inner.is_finished = inner.missing().is_empty();
        Ok(())
    }

    /// The founders' incarnations, once all founders have agreed on them.
    fn result(&self) -> Option<Incarnations> {
        let inner = self.lock();
        inner.is_finished.then(|| inner.known.clone())
    }

    fn missing(&self) -> Vec<MemberId> {
        self.lock().missing()
    }
}

impl Inner {
    fn learn(&mut self, member: MemberId, incarnation: &str) {
        if self.is_finished || !self.founders.contains(&member) {
            return;
        }
        let before = self.known.insert(member, incarnation.to_string());
        if before.as_deref() != Some(incarnation) {
            self.agreed.clear();
            self.changes += 1;
        }
    }

    /// The founders that have not agreed yet.
    fn missing(&self) -> Vec<MemberId> {
        let others = self.founders.len() - 1;
        if self.known.len() == self.founders.len() && self.agreed.len() == others {
            return Vec::new();
        }
        if self.is_hasty && 2 * (self.agreed.len() + 1) > self.founders.len() {
            return Vec::new();
        }
        let missing = self.founders.iter().filter(|member| !self.agreed.contains(member));
        missing.copied().collect()
    }
}

/// Prepares the bootstrap of a member whose data directory has no cluster yet. `None` if it has one.
pub(crate) fn prepare(context: &Context, data_dir: &DataDir, is_fresh: bool) -> Option<Bootstrap> {
    let founders = context.options.founders().into_keys().collect();
    (is_fresh && data_dir.joined().is_empty()).then(|| {
        let is_hasty = context.has(Bug::BootstrapWithMajority);
        Bootstrap::new(context.member, data_dir.incarnation(), founders, is_hasty)
    })
}

/// Waits until all founders agree, and writes the first log entry. Does nothing if the member has a cluster
/// already.
pub(crate) async fn run(
    context: &Context,
    bootstrap: Option<&Bootstrap>,
    peers: &Peers,
    log: &LogStore,
) -> Result<(), BootstrapError> {
    let Some(bootstrap) = bootstrap else { return Ok(()) };
    let incarnations = agree(bootstrap, peers, &context.options.founders()).await?;
    let written = log.write_first_entry(first_membership(incarnations)).await;
    written.map_err(|error| BootstrapError::Log(error.to_string()))
}

/// Records in the data directory that the cluster was founded. From then on, an empty log in this directory
/// is a loss.
pub(crate) async fn record(context: &Context, mut data_dir: DataDir) -> Result<DataDir, DataDirError> {
    if data_dir.is_bootstrapped() {
        return Ok(data_dir);
    }
    let founders = context.options.founders().into_iter().map(|(member, founder)| KnownMember {
        member: member.0,
        peer_urls: founder.peer_urls,
        ..KnownMember::default()
    });
    let (disks, founders) = (context.environment.disks.clone(), founders.collect());
    let recording = move || data_dir.record_bootstrap(&*disks, founders).map(|()| data_dir);
    context.environment.threads.run(recording).await
}

/// The membership in the first log entry, which is the same on each founder.
fn first_membership(incarnations: Incarnations) -> Membership {
    let voters = incarnations.keys().map(|member| member.0).collect();
    let nodes: BTreeMap<u64, Incarnation> =
        incarnations.into_iter().map(|(member, incarnation)| (member.0, Incarnation(incarnation))).collect();
    Membership::new(vec![voters], nodes).expect("each voter has its incarnation")
}

/// Asks the other founders until all agree.
async fn agree(
    bootstrap: &Bootstrap,
    peers: &Peers,
    founders: &BTreeMap<MemberId, InitialMember>,
) -> Result<Incarnations, BootstrapError> {
    let others: Vec<MemberId> = founders.keys().copied().filter(|member| *member != bootstrap.own).collect();
    let started = Instant::now();
    let mut next_log = started + FIRST_LOG_AFTER;
    loop {
        if let Some(incarnations) = bootstrap.result() {
            return Ok(incarnations);
        }
        let question = bootstrap.question();
        let mut answers: FuturesUnordered<_> = others.iter().map(|other| ask(peers, *other)).collect();
        while let Some((from, response)) = answers.next().await {
            if let Some(response) = response {
                bootstrap.answered(question, from, response)?;
            }
        }
        if Instant::now() >= next_log {
            next_log = Instant::now() + LOG_INTERVAL;
            let missing = bootstrap.missing().into_iter().filter(|member| *member != bootstrap.own);
            let names = missing.filter_map(|member| founders.get(&member));
            let names: Vec<&str> = names.map(|founder| founder.name.as_str()).collect();
            tracing::info!(
                waits_for = names.join(", "),
                seconds = started.elapsed().as_secs(),
                "waiting for the other founding members"
            );
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Asks another founder. After a refusal it is left alone for a while.
async fn ask(peers: &Peers, other: MemberId) -> (MemberId, Option<BootstrapResponse>) {
    let Some(mut client) = peers.client(other, Lane::Urgent) else { return (other, None) };
    let mut request = Request::new(BootstrapRequest {});
    request.set_timeout(ANSWER_TIMEOUT);
    match tokio::time::timeout(ANSWER_TIMEOUT, client.meet(request)).await {
        Ok(Ok(response)) => (other, Some(response.into_inner())),
        Ok(Err(status)) => {
            // A refusal stays until somebody fixes its cause. A member that is not up yet will be soon.
            match status.code() {
                tonic::Code::FailedPrecondition => {
                    tracing::warn!(member = %other, error = status.message(), "founder refused this member");
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
                _ => tracing::debug!(member = %other, error = status.message(), "no answer from a founder"),
            }
            (other, None)
        }
        Err(_elapsed) => (other, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn founder(member: u64, incarnation: &str) -> Bootstrap {
        Bootstrap::new(MemberId(member), incarnation, [1, 2, 3].map(MemberId).into(), false)
    }

    /// `one` asks `other`.
    fn asks(one: &Bootstrap, other: &Bootstrap) -> Result<(), BootstrapError> {
        one.answered(one.question(), other.own, other.answer())
    }

    #[test]
    fn bootstrap_finishes_when_all_founders_know_the_same() {
        let all = [founder(1, "a"), founder(2, "b"), founder(3, "c")];
        asks(&all[0], &all[1]).unwrap();
        assert_eq!(all[0].result(), None, "the third founder has not answered");
        for _ in 0..3 {
            for one in &all {
                for other in all.iter().filter(|other| other.own != one.own) {
                    asks(one, other).unwrap();
                }
            }
        }
        let expected =
            Incarnations::from([(1, "a"), (2, "b"), (3, "c")].map(|(m, i)| (MemberId(m), i.into())));
        for one in &all {
            assert_eq!(one.result().as_ref(), Some(&expected));
        }
        assert_eq!(asks(&founder(2, "wiped"), &all[0]), Err(BootstrapError::Wiped { member: MemberId(2) }));
        let stranger = Bootstrap::new(MemberId(4), "d", [1, 2, 3, 4].map(MemberId).into(), false);
        assert_eq!(asks(&stranger, &all[0]), Err(BootstrapError::NotAMember { member: MemberId(4) }));
        let restarted = founder(2, "b");
        asks(&restarted, &all[0]).unwrap();
        assert_eq!(restarted.result(), Some(expected), "it had agreed before it was stopped");
    }

    /// Lets three founders ask each other in an order that depends on the seed, while one of them loses its
    /// disk at some step. Returns the different first entries that they write in the end.
    fn first_entries(seed: u64, is_hasty: bool) -> BTreeSet<Incarnations> {
        let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut next = |below: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            random % below
        };
        let founder = |member, incarnation| {
            Bootstrap::new(MemberId(member), incarnation, [1, 2, 3].map(MemberId).into(), is_hasty)
        };
        let mut all = [founder(1, "a"), founder(2, "b"), founder(3, "c")];
        let loses_disk_at = next(40);
        // Answers that have not arrived yet.
        let mut in_flight: Vec<(usize, u64, MemberId, BootstrapResponse)> = Vec::new();
        for step in 0..60 {
            if step == loses_disk_at {
                all[1] = founder(2, "wiped");
                in_flight.retain(|(to, ..)| *to != 1);
            }
            let (one, other) = (next(3) as usize, next(3) as usize);
            if one != other {
                let question = all[one].question();
                let answer = all[other].answer();
                in_flight.push((one, question, all[other].own, answer));
            }
            if !in_flight.is_empty() && next(3) > 0 {
                let place = next(in_flight.len() as u64) as usize;
                let (to, question, from, answer) = in_flight.remove(place);
                // A refused founder stops.
                let _ = all[to].answered(question, from, answer);
            }
        }
        all.iter().filter_map(Bootstrap::result).collect()
    }

    #[test]
    fn no_two_founders_ever_write_different_first_entries() {
        let (mut founded, mut wiped_runs) = (0, 0);
        for seed in 0..4000 {
            let written = first_entries(seed, false);
            assert!(written.len() <= 1, "seed {seed}: {written:?}");
            founded += written.len();
            let is_wiped = |incarnation: &String| incarnation == "wiped";
            wiped_runs += usize::from(written.iter().flat_map(BTreeMap::values).any(is_wiped));
        }
        assert!(founded > 1000 && wiped_runs > 50, "{founded} founded, {wiped_runs} with a wiped disk");
    }

    #[test]
    fn m22_a_bootstrap_with_a_majority_is_found() {
        let is_seen = |seed| first_entries(seed, true).len() > 1;
        assert!((0..100).any(is_seen), "no order shows the bug");
    }
}
