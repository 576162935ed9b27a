//! Random bit flips in all files of a data directory: a member refuses to start, refuses what is damaged, or repairs
//! itself, but never serves wrong data.
//!
//! `FLIPS` sets the number of flips and chooses a new seed, `FLIP_SEED` repeats a run.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_proto::etcdserverpb::{PutRequest, RangeRequest};
use dqlited_tests::cluster::{Member, MemberOptions, start_members};
use fastrand::Rng;
use futures::future::try_join_all;
use tonic::Code;
use tonic::transport::Channel;

const KEYS: usize = 400;
/// Flips in the files of one member before it is restarted.
const FLIPS_AT_ONCE: usize = 10;
/// How long a write may wait while another member leads. It includes the time that a busy machine takes.
const WRITE_MAX: Duration = Duration::from_secs(5);
/// Writes while a member is damaged.
const WRITES: usize = 200;
/// How long a member may take to replace its store.
const REPAIR_MAX: Duration = Duration::from_secs(60);

/// The keys that a member must have, with their values.
type Data = BTreeMap<Vec<u8>, Vec<u8>>;

fn flips(default: usize) -> usize {
    std::env::var("FLIPS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

fn random(test: &str) -> Rng {
    let seed = std::env::var("FLIP_SEED").ok().and_then(|text| text.parse().ok());
    let is_long = std::env::var_os("FLIPS").is_some();
    let seed = seed.unwrap_or_else(|| if is_long { fastrand::u64(..) } else { 1 });
    println!("{test}: FLIP_SEED={seed}");
    Rng::with_seed(seed)
}

async fn fill(channel: Channel, random: &mut Rng) -> Result<Data> {
    let value = |random: &mut Rng| (0..300).map(|_| random.alphanumeric() as u8).collect::<Vec<u8>>();
    let data: Data = (0..KEYS).map(|number| (format!("k/{number:04}").into_bytes(), value(random))).collect();
    try_join_all(data.iter().map(|(key, value)| {
        let put = PutRequest { key: key.clone().into(), value: value.clone().into(), ..Default::default() };
        let mut kv = KvClient::new(channel.clone());
        async move { kv.put(put).await }
    }))
    .await?;
    // A log cannot tell damage to its last batch from a torn write. It may lack this key, but none of the others.
    let last = PutRequest { key: "last".into(), ..Default::default() };
    KvClient::new(channel).put(last).await?;
    Ok(data)
}

/// All files below a folder that have contents and survive the process.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let (path, metadata) = (entry.path(), entry.metadata()?);
        // The index of SQLite's WAL is shared memory: SQLite makes it again at each start.
        let is_memory = path.extension().is_some_and(|name| name == "db-shm");
        if metadata.is_dir() {
            found.append(&mut files(&path)?);
        } else if metadata.len() > 0 && !is_memory {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Flips one bit in a random file, and returns where.
fn flip(folder: &Path, random: &mut Rng) -> Result<String> {
    let files = files(folder)?;
    let path = &files[random.usize(..files.len())];
    let file = File::options().read(true).write(true).open(path)?;
    let (offset, bit) = (random.u64(..file.metadata()?.len()), random.u8(..8));
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ 1 << bit], offset)?;
    Ok(format!("{} byte {offset} bit {bit}", path.strip_prefix(folder)?.display()))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()? {
            kind if kind.is_dir() => copy(&entry.path(), &target)?,
            kind if kind.is_file() => drop(std::fs::copy(entry.path(), target)?),
            // The admin socket of a killed member.
            _ => {}
        }
    }
    Ok(())
}

/// Reads all keys. `None` if the member does not serve now, `Some(None)` if it refuses to read damaged data.
async fn list(kv: &mut KvClient<Channel>) -> Result<Option<Option<Data>>> {
    let list = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    match kv.range(list).await {
        Ok(found) => {
            let found = found.into_inner().kvs.into_iter();
            Ok(Some(Some(found.map(|kv| (kv.key.into(), kv.value.into())).collect())))
        }
        Err(error) => match error.code() {
            Code::DataLoss => Ok(Some(None)),
            Code::Unavailable => Ok(None),
            // The process has ended.
            Code::Cancelled => Ok(None),
            Code::Unknown if error.message() == "transport error" => Ok(None),
            _ => bail!("{error:?}"),
        },
    }
}

/// What a member does after its start.
enum FirstAnswer {
    /// The process has ended with an error.
    StartRefused,
    ReadRefused,
    Data(Data),
}

async fn first_answer(member: &mut Member) -> Result<FirstAnswer> {
    let begun = Instant::now();
    while begun.elapsed() < REPAIR_MAX {
        if let Ok(channel) = member.connect().await
            && let Some(answer) = list(&mut KvClient::new(channel)).await?
        {
            return Ok(answer.map_or(FirstAnswer::ReadRefused, FirstAnswer::Data));
        }
        if let Ok(status) = member.wait_for_end(Duration::from_millis(20)).await {
            ensure!(
                status.code() == Some(1) && member.log().contains("error: "),
                "{status}: {}",
                member.log()
            );
            return Ok(FirstAnswer::StartRefused);
        }
    }
    bail!("no answer after {REPAIR_MAX:?}: {}", member.log())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bit_flip_in_any_file_of_a_stopped_member_is_never_served() -> Result<()> {
    let mut random = random("stopped member");
    let mut original = Member::start(MemberOptions::dqlited()).await?;
    let data = fill(original.connect().await?, &mut random).await?;
    let folder = tempfile::tempdir()?;
    let (killed, stopped) = (folder.path().join("killed"), folder.path().join("stopped"));
    original.kill()?;
    copy(&original.data_dir, &killed)?;
    original.start_again().await?;
    ensure!(original.stop().await?.success(), "a clean stop");
    copy(&original.data_dir, &stopped)?;

    let (mut refused_starts, mut refused_reads, mut served) = (0, 0, 0);
    for round in 0..flips(60) {
        let data_dir = folder.path().join("flipped");
        copy([&killed, &stopped][round % 2], &data_dir)?;
        let place = flip(&data_dir, &mut random)?;
        let options = MemberOptions { data_dir: Some(data_dir.clone()), ..MemberOptions::dqlited() };
        let mut member = Member::prepared(options)?;
        member.spawn()?;
        match first_answer(&mut member).await.with_context(|| place.clone())? {
            FirstAnswer::StartRefused => refused_starts += 1,
            FirstAnswer::ReadRefused => refused_reads += 1,
            FirstAnswer::Data(found) => {
                ensure!(found == data, "{place}: wrong data was served");
                served += 1;
            }
        }
        member.kill()?;
        std::fs::remove_dir_all(&data_dir)?;
    }
    println!(
        "{refused_starts} starts refused, {refused_reads} lists refused, {served} times served as it was"
    );
    Ok(())
}

/// Writes one key after another through any of the members, and returns the longest time that a write took.
async fn write(members: &[&Member], count: usize) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for number in 0..count {
        let begun = Instant::now();
        let put =
            PutRequest { key: format!("while/{number}").into(), value: "v".into(), ..Default::default() };
        for attempt in 0.. {
            ensure!(begun.elapsed() < WRITE_MAX, "no write for {WRITE_MAX:?}");
            let Ok(channel) = members[attempt % members.len()].connect().await else { continue };
            // The same value again does no harm.
            if KvClient::new(channel).put(put.clone()).await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        longest = longest.max(begun.elapsed());
    }
    Ok(longest)
}

/// Whether a member has everything that [`write`] has written.
async fn has_all_writes(member: &Member) -> Result<bool> {
    let written = RangeRequest {
        key: "while/".into(),
        range_end: "while0".into(),
        count_only: true,
        ..Default::default()
    };
    let count = KvClient::new(member.connect().await?).range(written).await?.into_inner().count;
    Ok(count == WRITES as i64)
}

/// Waits until a member serves all data. Returns false if it refuses to run.
async fn is_repaired(member: &mut Member, data: &Data) -> Result<bool> {
    match first_answer(member).await? {
        FirstAnswer::StartRefused => Ok(false),
        FirstAnswer::ReadRefused => {
            bail!("a member of a cluster refuses damaged data instead of replacing its store")
        }
        FirstAnswer::Data(found) => {
            ensure!(found == *data, "wrong data was served");
            Ok(true)
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bit_flips_in_a_running_cluster_lose_no_write_and_stop_none() -> Result<()> {
    let mut random = random("running cluster");
    let (mut repaired, mut refused, mut longest) = (0, 0, Duration::ZERO);
    for _ in 0..flips(20).div_ceil(FLIPS_AT_ONCE) {
        let mut members = start_members(3, &[]).await?;
        let data = fill(members[0].connect().await?, &mut random).await?;
        let mut damaged = members.swap_remove(random.usize(..3));
        let mut places = Vec::new();
        for _ in 0..FLIPS_AT_ONCE {
            places.push(flip(&damaged.data_dir, &mut random)?);
        }
        let others: Vec<&Member> = members.iter().collect();
        let damage = async {
            let first = is_repaired(&mut damaged, &data).await?;
            // Now everything is read from the disk.
            damaged.kill()?;
            damaged.spawn()?;
            Ok::<_, anyhow::Error>(is_repaired(&mut damaged, &data).await? && first)
        };
        let (outcome, wrote) = tokio::join!(damage, write(&others, WRITES));
        longest = longest.max(wrote.with_context(|| places.join(", "))?);
        match outcome.with_context(|| places.join(", "))? {
            true => {
                ensure!(has_all_writes(&damaged).await?, "{places:?}: the repaired member lacks a write");
                repaired += 1;
            }
            false => refused += 1,
        }
        for member in others {
            ensure!(has_all_writes(member).await?, "{places:?}: another member lacks a write");
            let found = list(&mut KvClient::new(member.connect().await?)).await?;
            ensure!(found.flatten().as_ref() == Some(&data), "{places:?}: another member has other data");
        }
    }
    println!(
        "{repaired} members serve again, {refused} refused to start; the longest write took {longest:?}"
    );
    Ok(())
}
