//! A follower that was away for so long that it needs a snapshot, and loses its connections while it receives one.

use std::time::{Duration, Instant};

use dqlited_wan::Links;

use crate::cluster::Cluster;
use crate::nemesis::{Effect, names};

/// The name in statistics.
pub const NAME: &str = "cut during a snapshot";
/// Entries after which the log does not go back far enough, with the `--snapshot-count` of these clusters.
const MISSED_ENTRIES: i64 = 1000;
/// How long anything may take that must happen.
const PATIENCE: Duration = Duration::from_secs(20);
const CHECK_PAUSE: Duration = Duration::from_millis(50);
/// So slow that the transfer takes some seconds, in bytes per second.
const RATE: u64 = 20_000;
/// How long a transfer runs until its link is cut, in milliseconds.
const BEGUN: std::ops::Range<u64> = 20..400;
/// How often the transfer is interrupted.
const CUTS: usize = 2;
/// What a member logs when it begins to send a snapshot, and when one has arrived.
const SENDING: &str = "sending a snapshot";
const RECEIVED: &str = "snapshot received";

/// Isolates a follower until it has missed enough, and then again for `length` whenever a snapshot is on its way.
pub async fn inflict(cluster: &Cluster, length: Duration, random: &mut fastrand::Rng) -> Effect {
    let leader = cluster.leader().await.unwrap_or(0);
    let count = cluster.members.len();
    let followers: Vec<usize> = (0..count).filter(|member| *member != leader).collect();
    let victim = followers[random.usize(..followers.len())];
    let links = cluster.links();
    let others = || (0..count).filter(|other| *other != victim);
    let sent = || cluster.members.iter().map(|member| member.log().matches(SENDING).count()).sum::<usize>();
    let received = || cluster.members[victim].log().matches(RECEIVED).count();
    let (before, first) = (received(), cluster.revision(leader).await);
    isolate(links, victim);
    let begun = Instant::now();
    while begun.elapsed() < PATIENCE && cluster.revision(leader).await < first + MISSED_ENTRIES {
        tokio::time::sleep(CHECK_PAUSE).await;
    }
    let mut cuts = 0;
    for _ in 0..CUTS {
        let begun = sent();
        links.heal();
        others().for_each(|other| links.change(other, victim, |link| link.rate = Some(RATE)));
        let is_on_its_way = until(|| sent() > begun || received() > before).await;
        tokio::time::sleep(Duration::from_millis(random.u64(BEGUN))).await;
        if received() > before {
            break;
        }
        let has_lost_packets = interrupt(links, victim, length).await;
        cuts += usize::from(is_on_its_way && has_lost_packets && received() == before);
    }
    links.heal();
    let has_arrived = until(|| received() > before).await;
    Effect {
        description: format!("{NAME}, {cuts} times: {}", names(cluster, &[victim])),
        members: vec![victim],
        has_happened: cuts > 0 && has_arrived,
        must_change_leader: false,
        lost_at: None,
    }
}

fn isolate(links: &Links, victim: usize) {
    for other in (0..links.topology().members.len()).filter(|other| *other != victim) {
        links.cut(victim, other);
        links.cut(other, victim);
    }
}

/// Isolates a member, and waits for `length`. Returns whether a packet was lost.
async fn interrupt(links: &Links, victim: usize, length: Duration) -> bool {
    isolate(links, victim);
    let before = links.disturbed();
    tokio::time::sleep(length).await;
    links.disturbed() > before
}

/// Waits until something has happened. Returns whether it has.
async fn until(has_happened: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !has_happened() {
        if begun.elapsed() > PATIENCE {
            return false;
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
    true
}

#[cfg(test)]
mod tests {
    use dqlited_wan::Topology;

    use super::*;

    #[tokio::test]
    async fn a_cut_lasts_and_counts_only_if_it_loses_a_packet() {
        let (links, begun) = (Links::new(Topology::find("lan").unwrap()), Instant::now());
        assert!(!interrupt(&links, 1, CHECK_PAUSE).await);
        assert!(begun.elapsed() >= CHECK_PAUSE);
    }
}
