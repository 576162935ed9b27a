//! One run: starts a cluster, applies load and faults, and records everything.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dqlited_tests::power::{is_root, isolate_mounts};
use dqlited_wan::network::Network;
use dqlited_wan::{Links, Topology};

use crate::client::{ask_within, connect};
use crate::cluster::{Cluster, ClusterOptions, Place};
use crate::differences;
use crate::interrupt;
use crate::load::Load;
use crate::nemesis::{self, Kind, Nemesis};
use crate::observer::{Course, Observers};
use crate::retry::retry;
use crate::temporary;
use crate::workload::Workload;
use dqlited_checker::history::{Fault, History, Operation, Outcome, Request, Settings, Step, Txn};
use dqlited_checker::{Violation, recovery};

/// Load before the first fault and after the last one.
const QUIET: Duration = Duration::from_secs(3);
/// How long anything may take after the last fault.
const RECOVERY_MAX: Duration = Duration::from_secs(60);
/// How long one request of the runner may take. Unlike a client, the runner needs the answer.
const REQUEST_MAX: Duration = Duration::from_secs(15);
/// The range of the length of a fault and of the pause after it, in milliseconds.
const FAULT_MILLIS: std::ops::Range<u64> = 2000..5000;

/// What to run.
#[derive(Clone)]
pub struct Plan {
    /// The load.
    pub workload: &'static Workload,
    /// The faults.
    pub nemesis: Nemesis,
    /// The members and their distances.
    pub topology: &'static Topology,
    /// Length of the load.
    pub time: Duration,
    /// Decides all random choices.
    pub seed: u64,
    /// The program under test.
    pub program: PathBuf,
    /// The planted bug to switch on, or an empty string.
    pub bug: String,
}

impl Plan {
    fn settings(&self) -> Settings {
        Settings {
            workload: self.workload.name.into(),
            nemesis: self.nemesis.name.to_string(),
            seed: self.seed,
            seconds: self.time.as_secs(),
            topology: self.topology.name.into(),
            members: self.topology.members.iter().map(|name| name.to_string()).collect(),
            bug: self.bug.clone(),
        }
    }
}

/// Runs the plan in a new thread with a network of its own, and puts the members' logs into `folder`.
///
/// # Errors
/// If the cluster could not be started.
pub fn run(plan: Plan, folder: &Path) -> Result<History> {
    ensure!(
        is_root()
            || plan.nemesis.kinds.is_empty()
            || plan.nemesis.kinds.iter().any(|kind| !kind.needs_root()),
        "the nemesis {} needs root",
        plan.nemesis.name
    );
    interrupt::catch();
    temporary::prepare()?;
    let folder = folder.to_owned();
    let thread = std::thread::spawn(move || {
        let links = Arc::new(Links::new(plan.topology));
        let place = match is_root() {
            true => {
                // The disks of the members disappear with this thread, even if the process is killed.
                isolate_mounts().context("create a mount namespace")?;
                let network = Network::start(links, plan.seed);
                Place::Network(network.context("start the network between the members")?)
            }
            false => {
                println!("without root: links are only delayed and cut, and disks do not fail");
                Place::Loopback(links)
            }
        };
        // Its threads must be in the namespace that the network has created.
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(at_place(&plan, place, &folder))
    });
    thread.join().map_err(|_| anyhow::anyhow!("the run has panicked"))?
}

async fn at_place(plan: &Plan, place: Place, folder: &Path) -> Result<History> {
    let has_clocks = plan.nemesis.kinds.contains(&Kind::Clock);
    let options = ClusterOptions { program: &plan.program, bug: &plan.bug, has_clocks };
    let running = async {
        let mut cluster = Cluster::start(place, options).await?;
        let recorded = record(plan, &mut cluster).await;
        cluster.save_logs(folder)?;
        recorded
    };
    tokio::select! {
        recorded = running => recorded,
        () = interrupt::pressed() => Err(Interrupted.into()),
    }
}

/// The user has pressed Ctrl-C.
#[derive(Debug)]
pub struct Interrupted;

impl std::fmt::Display for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("interrupted")
    }
}

impl std::error::Error for Interrupted {}

async fn record(plan: &Plan, cluster: &mut Cluster) -> Result<History> {
    let mut random = fastrand::Rng::with_seed(plan.seed);
    let (start, last) = (Instant::now(), Arc::new(AtomicI64::new(i64::MAX)));
    let course = Course { start, first: revision(&cluster.members[0].url).await?, last };
    let observers = Observers::start(&cluster.urls(), &course);
    let mut operations = Vec::new();
    if let Some(txn) = (plan.workload.setup)() {
        operations.push(ask_once(&cluster.members[0].url, txn, start).await?);
    }
    let mut load = Load::start(plan.workload, cluster, &course, &observers.positions, &mut random);
    let mut faults = Vec::new();
    let inflicted = inflict_all(plan, cluster, &load, &mut random, start, &mut faults).await;
    let (asked, compactions) = load.stop().await?;
    operations.extend(asked);
    let mut history = History {
        settings: plan.settings(),
        first: course.first,
        operations,
        faults,
        compactions,
        ..History::default()
    };
    let finished = match inflicted {
        Ok(()) => finish(cluster, observers, load, &course, &mut history).await,
        Err(error) => Err(error),
    };
    history.operations.sort_by_key(|operation| operation.ended);
    history.disagreements.extend(cluster.panics().into_iter().map(|what| Violation { what, at: None }));
    match finished {
        Ok(()) => {}
        Err(error) if is_of_runner(&error) => return Err(error),
        // A cluster that does not answer any more, or a member that does not start again, is a result.
        Err(error) => {
            let at = history.operations.last().map(|operation| operation.ended);
            history.disagreements.push(Violation { what: format!("{error:#}"), at });
            history.is_broken_off = true;
        }
    }
    Ok(history)
}

/// Whether this program could not do something on its own machine, whatever the cluster does.
fn is_of_runner(error: &anyhow::Error) -> bool {
    let is_of_cluster = |cause: &(dyn std::error::Error + 'static)| {
        cause.is::<tonic::Status>() || cause.is::<tonic::transport::Error>()
    };
    error.chain().any(|cause| cause.is::<std::io::Error>()) && !error.chain().any(is_of_cluster)
}

/// Waits until everything has arrived, and compares the members.
async fn finish(
    cluster: &mut Cluster,
    observers: Observers,
    load: Load,
    course: &Course,
    history: &mut History,
) -> Result<()> {
    let end = write_end(&cluster.members[0].url, &mut history.operations, course).await?;
    let observed = observers.finish(RECOVERY_MAX).await?;
    history.leaders = observed.leaders;
    history.watches = load.watches(RECOVERY_MAX).await?;
    history.watches.iter_mut().for_each(|watch| watch.forget_after(end));
    let mut seen: BTreeMap<i64, u64> = BTreeMap::new();
    for (revision, at) in observed.followed.iter().flat_map(|followed| &followed.seen) {
        let first = seen.entry(*revision).or_insert(*at);
        *first = *at.min(first);
    }
    history.seen = seen.into_iter().collect();
    history.disagreements.extend(differences::of_watches(history, &observed.followed));
    let hashes = async |revision| differences::hashes(&cluster.urls(), revision).await;
    let different = differences::of_hashes(history, end, hashes).await?;
    history.disagreements.extend(different);
    let at = history.time_of(end);
    history.disagreements.extend(cluster.different_tables().await?.map(|what| Violation { what, at }));
    history.changes =
        observed.followed.into_iter().next().map(|followed| followed.changes).unwrap_or_default();
    Ok(())
}

/// Makes the last change of the run, and tells its revision to all watches. Requests whose clients have given up were carried out
/// before it, or may still be.
async fn write_end(url: &str, operations: &mut Vec<Operation>, course: &Course) -> Result<i64> {
    let start = course.start;
    let put = |id: String| Txn::of(vec![Step::Put("end".into(), id, 0)]);
    let begun = Instant::now();
    let mut attempts = 0;
    let end = loop {
        attempts += 1;
        match ask_once(url, put(format!("#end{attempts}")), start).await {
            Ok(end) => break end,
            Err(error) if begun.elapsed() > RECOVERY_MAX => return Err(error.context("the last write")),
            Err(_) => {
                // It may have been carried out, so the history needs it.
                let (request, now) =
                    (Request::Txn(put(format!("#end{attempts}"))), start.elapsed().as_nanos() as u64);
                let outcome = Outcome::Unknown("no answer".into());
                operations.push(Operation {
                    client: u32::MAX,
                    member: 0,
                    begun: 0,
                    ended: now,
                    request,
                    outcome,
                });
            }
        }
    };
    let revision = end.answer().context("an answer without a revision")?.revision;
    operations.push(end);
    course.last.store(revision, Ordering::Relaxed);
    // One more event, after which the watches notice that they are complete.
    retry("write after the end", RECOVERY_MAX, async || ask_once(url, put("#after".into()), start).await)
        .await?;
    Ok(revision)
}

/// Inflicts the faults of the nemesis in random order, each at least once if the time is long enough.
async fn inflict_all(
    plan: &Plan,
    cluster: &mut Cluster,
    load: &Load,
    random: &mut fastrand::Rng,
    start: Instant,
    faults: &mut Vec<Fault>,
) -> Result<()> {
    let possible =
        plan.nemesis.kinds.iter().copied().filter(|kind| cluster.is_emulated() || !kind.needs_root());
    let possible: Vec<Kind> = possible.collect();
    let mut kinds = Vec::new();
    tokio::time::sleep(QUIET).await;
    while !possible.is_empty() && start.elapsed() + 2 * QUIET < plan.time {
        if kinds.is_empty() {
            kinds.clone_from(&possible);
            random.shuffle(&mut kinds);
        }
        let Some(kind) = kinds.pop() else { break };
        let length = Duration::from_millis(random.u64(FAULT_MILLIS));
        let trouble = plan.nemesis.has_bad_links.then(|| nemesis::links::disturb(cluster, random)).flatten();
        let mut fault = nemesis::inflict(kind, cluster, length, random, start).await?;
        cluster.links().heal();
        if let Some(trouble) = trouble {
            fault.description += &format!(", with {trouble} on all links");
        }
        println!("  {:5.1} s  {}", fault.begun as f64 / 1e9, fault.description);
        let healed = fault.healed;
        faults.push(fault);
        tokio::time::sleep(Duration::from_millis(random.u64(FAULT_MILLIS))).await;
        // Otherwise the next fault would count as time of this recovery. The checker reports one that takes too long.
        if !load.last_writes.wait_for_recovery(healed, recovery::RECOVERY_MAX).await {
            break;
        }
    }
    tokio::time::sleep(plan.time.saturating_sub(start.elapsed()).max(QUIET)).await;
    Ok(())
}

async fn revision(url: &str) -> Result<i64> {
    let read = async || ask_once(url, Txn::of(vec![Step::Get("probe".into())]), Instant::now()).await;
    let probe = retry("read the first revision", RECOVERY_MAX, read).await?;
    Ok(probe.answer().context("a read was not answered")?.revision)
}

/// Sends a request of the runner. Unlike those of the clients, it must succeed.
async fn ask_once(url: &str, txn: Txn, start: Instant) -> Result<Operation> {
    let channel = retry("connect", REQUEST_MAX, async || connect(url, None).await).await?;
    let (begun, request) = (start.elapsed().as_nanos() as u64, Request::Txn(txn));
    let outcome = ask_within(REQUEST_MAX, &channel, &request).await?;
    ensure!(matches!(outcome, Outcome::Done(_)), "{request}: {outcome}");
    let ended = start.elapsed().as_nanos() as u64;
    Ok(Operation { client: u32::MAX, member: 0, begun, ended, request, outcome })
}
