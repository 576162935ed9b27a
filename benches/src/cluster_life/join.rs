//! A member joins a large database over a slow link, compared with a plain transfer of the same bytes.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dqlited_proto::etcdserverpb::PutRequest;
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_tests::four_machines::{DATACENTER1, DATACENTER2, DO1, DO2, FourMachines, Host};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::task::spawn_blocking;

use crate::writes;

/// The round trip between the new member and all others.
const ROUND_TRIP: Duration = Duration::from_millis(80);
/// 50 Mbit/s.
const BYTES_PER_SECOND: u64 = 50_000_000 / 8;
/// Long enough for a thousand puts, so that their p99 means something.
const IDLE: Duration = Duration::from_secs(10);
/// Puts in flight while the database is filled.
const FILLERS: usize = 200;

/// From what the new member catches up.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The leader's log, as in a young cluster.
    Log,
    /// A copy of the leader's store.
    Snapshot,
}

/// Joins `datacenter2` last: it becomes a stand-by, so the quorum and its distances stay the same.
pub async fn measure(machines: &mut FourMachines, source: Source, bytes: usize) -> Result<()> {
    if source == Source::Snapshot {
        machines.hosts.iter_mut().for_each(|host| host.member.set_flag("--snapshot-count", "5000"));
    }
    machines.found().await?;
    machines.join(DATACENTER1).await?;
    machines.join(DO2).await?;
    machines.settle().await?;
    machines.lead_on_premises().await?;
    fill(&machines.hosts[DATACENTER1], bytes).await?;
    machines.change_links(&[DATACENTER2], &[DATACENTER1, DO1, DO2], |link| {
        (link.delay, link.rate) = (ROUND_TRIP / 2, Some(BYTES_PER_SECOND));
    });
    let plain = plain_transfer(machines, bytes as u64).await?;

    machines.lead_on_premises().await?;
    let channel = machines.hosts[DO1].connect().await?;
    let idle = writes::undisturbed(channel.clone(), IDLE).await?;
    let (busy, took) = writes::during(channel, async {
        let begun = Instant::now();
        machines.join(DATACENTER2).await.map(|()| begun.elapsed())
    })
    .await?;

    let row = if source == Source::Log { "join-log" } else { "join-snapshot" };
    let ratio = took.div_duration_f64(plain);
    println!("| {row}: until it serves | {took:.1?}, plain TCP {plain:.1?}: {ratio:.2} times |");
    let (failed, [busy, idle]) = (busy.failed, [busy, idle].map(|writes| writes.latencies.percentile(99)));
    let ratio = busy.div_duration_f64(idle);
    println!("| {row}: p99 of puts | {busy:.1?}, idle {idle:.1?}: {ratio:.2} times, {failed} failed |");
    machines.compare_stores().await
}

/// Stores incompressible values of 1 to 4 KiB, `bytes` in all.
async fn fill(host: &Host, mut bytes: usize) -> Result<()> {
    let client = KvClient::new(host.connect().await?);
    let mut random = fastrand::Rng::with_seed(1);
    let requests = (0..).map_while(|number: u32| {
        let mut value = vec![0; random.usize(1024..=4096).min(bytes)];
        random.fill(&mut value);
        bytes -= value.len();
        let key = format!("/registry/secrets/{number:08}").into();
        (!value.is_empty()).then(|| PutRequest { key, value: value.into(), ..Default::default() })
    });
    let puts = stream::iter(requests).map(async |request| client.clone().put(request).await.map(drop));
    Ok(puts.buffer_unordered(FILLERS).try_collect().await?)
}

/// The time that one TCP connection needs for `bytes`, from the leader's machine to the new one.
async fn plain_transfer(machines: &FourMachines, bytes: u64) -> Result<Duration> {
    let (from, to) = (&machines.hosts[DATACENTER1], &machines.hosts[DATACENTER2]);
    let address = to.address;
    let listener = to.namespace.run(move || TcpListener::bind((address, 0)))?;
    let (target, begun) = (listener.local_addr()?, Instant::now());
    let mut stream = from.namespace.run(move || TcpStream::connect(target))?;
    let sending = spawn_blocking(move || io::copy(&mut io::repeat(0).take(bytes), &mut stream));
    let received = spawn_blocking(move || io::copy(&mut listener.accept()?.0, &mut io::sink())).await??;
    ensure!(received == sending.await??, "only {received} of {bytes} bytes arrived");
    Ok(begun.elapsed())
}
