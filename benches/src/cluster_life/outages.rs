//! How long writes pause in the cloud when the leader on premises is lost.

use std::time::{Duration, Instant};

use anyhow::Result;
use dqlited_tests::four_machines::{DATACENTER1, DATACENTER2, DO1, DO2, FourMachines, Host, Loss};
use futures::future::try_join_all;

use crate::times::Times;
use crate::writes::{self, Writes};

/// The longest round trip that the default timers are meant for.
const FAR: Duration = Duration::from_millis(300);
/// How long a cluster without faults is watched for needless elections.
const UNDISTURBED: Duration = Duration::from_secs(15);

/// Loses and restores the datacenter several times.
pub async fn lose_datacenter(machines: &mut FourMachines, loss: Loss, rounds: u32) -> Result<()> {
    machines.form().await?;
    machines.settle().await?;
    let mut all = Vec::new();
    for _ in 0..rounds {
        all.push(round(machines, loss).await?);
    }
    let gaps: Times = all.iter().map(|writes| writes.gap).collect();
    let slowest: Times = all.iter().map(|writes| writes.latencies.percentile(100)).collect();
    let failed: usize = all.iter().map(|writes| writes.failed).sum();
    println!("| {loss}: gap in writes | {gaps} |");
    println!("| {loss}: slowest put | {slowest}, {failed} failed |");
    machines.compare_stores().await
}

async fn round(machines: &mut FourMachines, loss: Loss) -> Result<Writes> {
    machines.lead_on_premises().await?;
    let channel = machines.hosts[DO1].connect().await?;
    let (writes, ()) = writes::during(channel, machines.lose_datacenter(loss)).await?;
    machines.restore_datacenter(loss).await?;
    Ok(writes)
}

/// Goes through the life of a cluster in which all members are [`FAR`] from each other.
pub async fn far_apart(machines: &mut FourMachines) -> Result<()> {
    let all = [DATACENTER1, DATACENTER2, DO1, DO2];
    machines.change_links(&all, &all, |link| link.delay = FAR / 2);
    let begun = Instant::now();
    machines.form().await?;
    machines.settle().await?;
    println!("| far: from fresh machines to a settled cluster | {:.1?} |", begun.elapsed());

    let host = &machines.hosts[DO1];
    let term = host.read().await?.raft_term;
    let failed = writes::undisturbed(host.connect().await?, UNDISTURBED).await?.failed;
    let elections = host.read().await?.raft_term - term;
    println!("| far: {UNDISTURBED:?} without faults | {elections} elections, {failed} puts failed |");

    for loss in [Loss::Kill, Loss::Cut] {
        let Writes { gap, failed, .. } = round(machines, loss).await?;
        println!("| far: {loss}: gap in writes | {gap:.1?}, {failed} puts failed |");
    }

    machines.hosts.iter_mut().try_for_each(|host| host.member.kill())?;
    let begun = Instant::now();
    try_join_all(machines.hosts.iter_mut().map(Host::start)).await?;
    println!("| far: ready after a restart of all members | {:.1?} |", begun.elapsed());
    machines.settle().await?;
    machines.compare_stores().await
}
