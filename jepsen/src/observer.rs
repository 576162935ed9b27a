//! Watches a cluster during a run, past all faults of the network: its own history, and which member leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dqlited_proto::etcdserverpb::WatchCreateRequest;
use dqlited_proto::mvccpb::event::EventType;
use dqlited_tests::api::WatchStream;
use tokio::task::JoinHandle;

use crate::client::{connect, record};
use crate::cluster::standing;
use dqlited_checker::history::{Change, Leader};

/// How long a watch may get nothing although changes are missing. A cut during a snapshot can last 90 s, and its
/// recovery 30 s.
const SILENCE_MAX: Duration = Duration::from_secs(150);
/// Pause after a failed connection.
const CONNECT_PAUSE: Duration = Duration::from_millis(20);
/// How long a paused member may delay the question for the leader.
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Pause between two questions for the leader.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// What one member's watch has delivered.
pub struct Followed {
    /// All changes, in the order of their revisions and keys.
    pub changes: Vec<Change>,
    /// When each revision arrived, in nanoseconds since the start of the run.
    pub seen: Vec<(i64, u64)>,
}

/// How far a watch may and must go.
#[derive(Clone)]
pub struct Course {
    /// When the run began.
    pub start: Instant,
    /// The revision before the first change.
    pub first: i64,
    /// The last revision of the run, once it is known.
    pub last: Arc<AtomicI64>,
}

/// Watches the history of a member from its beginning, across all its failures, up to the last revision of the run.
/// `position` is the revision that it has reached.
///
/// # Errors
/// If the history does not continue.
async fn follow(url: String, course: Course, position: Arc<AtomicI64>) -> Result<Followed> {
    let Course { start, first, last } = course;
    let mut seen: Vec<(i64, u64)> = Vec::new();
    let mut changes: Vec<Change> = Vec::new();
    let next = |changes: &[Change]| changes.last().map_or(first, |change| change.revision) + 1;
    let is_complete = |changes: &[Change]| next(changes) > last.load(Ordering::Relaxed);
    let mut quiet_since = Instant::now();
    while !is_complete(&changes) {
        ensure!(quiet_since.elapsed() < SILENCE_MAX, "{url}: no event since revision {}", next(&changes) - 1);
        tokio::time::sleep(CONNECT_PAUSE).await;
        let Ok(channel) = connect(&url, None).await else { continue };
        let Ok(mut watch) = WatchStream::open(channel).await else { continue };
        let everything = WatchCreateRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            start_revision: next(&changes),
            ..Default::default()
        };
        if watch.create(everything).await.is_err() {
            continue;
        }
        while !is_complete(&changes) {
            let Ok(answer) = watch.next().await else { break };
            for event in answer.events {
                let is_deleted = event.r#type() == EventType::Delete;
                let record = record(event.kv.unwrap_or_default());
                let (revision, key) = (record.changed, record.key.clone());
                if seen.last().is_none_or(|(last, _)| *last < revision) {
                    seen.push((revision, start.elapsed().as_nanos() as u64));
                }
                changes.push(Change { revision, key, record: (!is_deleted).then_some(record) });
                position.store(revision, Ordering::Relaxed);
                quiet_since = Instant::now();
            }
        }
    }
    // Requests that were in flight at the end may have been carried out after that revision.
    changes.retain(|change| change.revision <= last.load(Ordering::Relaxed));
    // The order of the revisions is promised, that of the keys of one revision is not.
    changes
        .chunk_by_mut(|one, next| one.revision == next.revision)
        .for_each(|changes| changes.sort_by(|one, other| one.key.cmp(&other.key)));
    Ok(Followed { changes, seen })
}

/// Everything that watches a cluster during a run.
pub struct Observers {
    stop: Arc<AtomicBool>,
    followers: Vec<JoinHandle<Result<Followed>>>,
    leaders: JoinHandle<Vec<Leader>>,
    /// The revision that the watch of each member has reached.
    pub positions: Vec<Arc<AtomicI64>>,
}

/// What the observers have seen.
pub struct Observed {
    /// What the watch of each member has delivered.
    pub followed: Vec<Followed>,
    /// The leaders.
    pub leaders: Vec<Leader>,
}

impl Observers {
    /// Begins to watch these members.
    pub fn start(urls: &[String], course: &Course) -> Observers {
        let stop = Arc::new(AtomicBool::new(false));
        let positions: Vec<_> = urls.iter().map(|_| Arc::new(AtomicI64::new(course.first))).collect();
        let followers = urls
            .iter()
            .zip(&positions)
            .map(|(url, position)| tokio::spawn(follow(url.clone(), course.clone(), position.clone())));
        let followers = followers.collect();
        let leaders = tokio::spawn(leaders(urls.to_vec(), course.start, stop.clone()));
        Observers { stop, followers, leaders, positions }
    }

    /// Waits until all watches have reached the last revision of the run, which must be known.
    ///
    /// # Errors
    /// If that takes too long.
    pub async fn finish(self, within: Duration) -> Result<Observed> {
        self.stop.store(true, Ordering::Relaxed);
        let mut followed = Vec::new();
        for follower in self.followers {
            let one = tokio::time::timeout(within, follower).await;
            followed.push(one.context("a watch does not reach the end of the history")???);
        }
        Ok(Observed { followed, leaders: self.leaders.await? })
    }
}

/// Notes each leader that a member reports about itself, until `stop` is set.
async fn leaders(urls: Vec<String>, start: Instant, stop: Arc<AtomicBool>) -> Vec<Leader> {
    let mut leaders: Vec<Leader> = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let standings = futures::future::join_all(urls.iter().map(|url| standing(url, LOOK_MAX))).await;
        for (member, standing) in standings.into_iter().enumerate() {
            let Some(standing) = standing.filter(|standing| standing.is_leader) else { continue };
            let (member, term) = (member as u32, standing.term);
            // A member that does not know of a later leader yet is no news. Two leaders of one term would be.
            let is_new = |last: &Leader| last.term < term || (last.term == term && last.member != member);
            if leaders.last().is_none_or(is_new) {
                leaders.push(Leader { at: start.elapsed().as_nanos() as u64, member, term });
            }
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    leaders
}
