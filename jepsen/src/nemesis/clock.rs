//! Wall clocks that jump. Members are started with libfaketime, which reads their offset from a file. The machine's own
//! clock is never changed.

use std::time::Duration;

use anyhow::Result;
use dqlited_tests::fake_clock::set_offset;

use crate::cluster::Cluster;
use crate::nemesis::{Effect, names};

/// The name in statistics.
pub const NAME: &str = "jump of the clock";
/// The range of a jump in seconds, forwards or back.
const JUMP: std::ops::Range<i64> = 5..5000;

/// Moves the clock of a random member, and back after `length`.
///
/// # Errors
/// Those of the disk.
pub async fn inflict(cluster: &Cluster, length: Duration, random: &mut fastrand::Rng) -> Result<Effect> {
    let victim = random.usize(..cluster.members.len());
    let seconds = random.i64(JUMP) * if random.bool() { 1 } else { -1 };
    set_offset(cluster.folder(victim), seconds)?;
    tokio::time::sleep(length).await;
    set_offset(cluster.folder(victim), 0)?;
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", cluster.members[victim].pid()?))?;
    Ok(Effect {
        description: format!("{NAME} by {seconds:+} s: {}", names(cluster, &[victim])),
        members: vec![victim],
        has_happened: maps.contains("libfaketime"),
        must_change_leader: false,
        lost_at: None,
    })
}
