//! Faults: each is planned by a seed, inflicted for a few seconds, and healed completely.

pub mod clock;
pub mod disk;
pub mod links;
pub mod operator;
pub mod partition;
pub mod process;
pub mod snapshot;

use std::borrow::Cow;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::cluster::Cluster;
use dqlited_checker::history::Fault;

/// A fault that can be inflicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Members are cut off from each other.
    Partition(partition::Shape),
    /// All links between members get worse.
    Links(links::Trouble),
    /// Processes or their machines fail.
    Process(process::Failure),
    /// The disk of a member fails.
    Disk(disk::Defect),
    /// An operator is at work.
    Operator(operator::Task),
    /// A follower needs a snapshot, and its links are cut meanwhile.
    Snapshot,
    /// The wall clock of a member jumps.
    Clock,
}

/// A set of faults.
#[derive(Clone)]
pub struct Nemesis {
    /// Its name on the command line.
    pub name: Cow<'static, str>,
    /// What it does, for `--help`.
    pub about: &'static str,
    /// Its faults.
    pub kinds: Cow<'static, [Kind]>,
    /// Whether the links are also bad during half of the faults.
    pub has_bad_links: bool,
}

use disk::Defect::{Broken, Flipped, Full, Slow as SlowDisk};
use links::Trouble::{Bursts, Delay, Jitter, Reordering, Slow};
use operator::Task::{Backup, Defragment, Replace, Transfer};
use partition::Shape::{Bridge, Clients, Halves, Leader, LeaderDeaf, LeaderMute, Minority, Ring, Site};
use process::Failure::{Kill, KillAll, KillLeader, Pause, PauseLeader, Power, PowerAll, Stop};

const PARTITIONS: &[Kind] = &[
    Kind::Partition(Leader),
    Kind::Partition(Minority),
    Kind::Partition(Halves),
    Kind::Partition(Ring),
    Kind::Partition(Bridge),
    Kind::Partition(LeaderMute),
    Kind::Partition(LeaderDeaf),
    Kind::Partition(Clients),
    Kind::Partition(Site),
];
const LINKS: &[Kind] = &[
    Kind::Links(Delay),
    Kind::Links(Jitter),
    Kind::Links(Bursts),
    Kind::Links(Slow),
    Kind::Links(Reordering),
];
const PAUSES: &[Kind] = &[Kind::Process(PauseLeader), Kind::Process(Pause)];
const KILLS: &[Kind] =
    &[Kind::Process(KillLeader), Kind::Process(Kill), Kind::Process(KillAll), Kind::Process(Stop)];
const POWER: &[Kind] = &[Kind::Process(Power), Kind::Process(PowerAll)];

const DISKS: &[Kind] = &[Kind::Disk(Full), Kind::Disk(SlowDisk), Kind::Disk(Broken), Kind::Disk(Flipped)];
const OPERATOR: &[Kind] = &[Kind::Operator(Transfer), Kind::Operator(Defragment), Kind::Operator(Backup)];
const MEMBERS: &[Kind] = &[Kind::Operator(Replace)];

/// Different faults in one run.
const MIXED: &[Kind] = &[
    Kind::Partition(Leader),
    Kind::Partition(Halves),
    Kind::Partition(LeaderDeaf),
    Kind::Process(KillLeader),
    Kind::Process(PauseLeader),
    Kind::Process(Power),
    Kind::Disk(SlowDisk),
    Kind::Operator(Transfer),
    Kind::Operator(Replace),
    Kind::Snapshot,
];

const fn nemesis(name: &'static str, about: &'static str, kinds: &'static [Kind]) -> Nemesis {
    Nemesis { name: Cow::Borrowed(name), about, kinds: Cow::Borrowed(kinds), has_bad_links: false }
}

/// All nemeses.
pub const ALL: &[Nemesis] = &[
    nemesis("none", "no fault", &[]),
    nemesis("partition", "members are cut off, in one direction or both", PARTITIONS),
    nemesis("links", "delay, jitter, losses in bursts, 1 Mbit/s, reordering", LINKS),
    nemesis("pause", "members are stopped with SIGSTOP and continue", PAUSES),
    nemesis("kill", "members are killed or stopped, and start again", KILLS),
    nemesis("power", "members lose power, and with it everything that was not synced", POWER),
    nemesis("disk", "the disk of a member is full, slow, broken or damaged", DISKS),
    nemesis("clock", "the wall clock of a member jumps", &[Kind::Clock]),
    nemesis("operator", "leadership transfers, defragmentation, backups", OPERATOR),
    nemesis("members", "members are removed, and added again with an empty disk", MEMBERS),
    nemesis("snapshot", "a lagging member is cut off while it receives a snapshot", &[Kind::Snapshot]),
    Nemesis {
        name: Cow::Borrowed("mixed"),
        about: "different faults, often with bad links as well",
        kinds: Cow::Borrowed(MIXED),
        has_bad_links: true,
    },
];

/// The nemesis of this name.
pub fn find(name: &str) -> Option<Nemesis> {
    ALL.iter().find(|nemesis| nemesis.name == name).cloned()
}

/// One nemesis with the faults of all of these.
pub fn together(names: &[String]) -> Option<Nemesis> {
    let (first, others) = names.split_first()?;
    others.iter().try_fold(find(first)?, |mut all, name| {
        let other = find(name)?;
        all.name = Cow::Owned(format!("{}+{}", all.name, other.name));
        all.kinds.to_mut().extend_from_slice(&other.kinds);
        all.has_bad_links |= other.has_bad_links;
        Some(all)
    })
}

/// Whether faults with this name in the statistics only hit the network.
pub fn is_of_network(kind: &str) -> bool {
    PARTITIONS.iter().chain(LINKS).any(|one| one.name() == kind)
}

impl Kind {
    /// Its name in statistics.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Partition(shape) => shape.name(),
            Kind::Links(trouble) => trouble.name(),
            Kind::Process(failure) => failure.name(),
            Kind::Disk(defect) => defect.name(),
            Kind::Operator(task) => task.name(),
            Kind::Snapshot => snapshot::NAME,
            Kind::Clock => clock::NAME,
        }
    }

    /// Whether it needs an emulated network, or disks.
    pub fn needs_root(self) -> bool {
        match self {
            Kind::Partition(shape) => shape == Clients,
            Kind::Links(trouble) => trouble != Delay,
            Kind::Process(failure) => matches!(failure, Power | PowerAll),
            Kind::Disk(_) | Kind::Snapshot => true,
            Kind::Operator(_) | Kind::Clock => false,
        }
    }
}

/// What a fault has done, apart from its times.
pub struct Effect {
    /// What exactly happened.
    pub description: String,
    /// The members that it hit.
    pub members: Vec<usize>,
    /// Whether it took effect.
    pub has_happened: bool,
    /// Whether another member had to become leader.
    pub must_change_leader: bool,
    /// When the members had lost something that they had answered, if they did.
    pub lost_at: Option<Instant>,
}

/// Inflicts a fault, heals it after `length`, and describes it.
///
/// # Errors
/// If the fault cannot be made or healed. That is a fault of the test, not of the cluster, except if a member does not
/// start again.
pub async fn inflict(
    kind: Kind,
    cluster: &mut Cluster,
    length: Duration,
    random: &mut fastrand::Rng,
    start: Instant,
) -> Result<Fault> {
    let begun = start.elapsed().as_nanos() as u64;
    let effect = match kind {
        Kind::Partition(shape) => partition::inflict(shape, cluster, length, random).await,
        Kind::Links(trouble) => links::inflict(trouble, cluster, length).await,
        Kind::Process(failure) => process::inflict(failure, cluster, length, random).await?,
        Kind::Disk(defect) => disk::inflict(defect, cluster, length, random).await?,
        Kind::Operator(task) => operator::inflict(task, cluster, length, random).await?,
        Kind::Snapshot => snapshot::inflict(cluster, length, random).await,
        Kind::Clock => clock::inflict(cluster, length, random).await?,
    };
    Ok(Fault {
        kind: kind.name().into(),
        description: effect.description,
        members: effect.members.into_iter().map(|member| member as u32).collect(),
        begun,
        healed: start.elapsed().as_nanos() as u64,
        has_happened: effect.has_happened,
        must_change_leader: effect.must_change_leader,
        lost_at: effect.lost_at.map(|at| at.saturating_duration_since(start).as_nanos() as u64),
    })
}

/// The names of these members.
fn names(cluster: &Cluster, members: &[usize]) -> String {
    let names = members.iter().map(|member| cluster.topology().members[*member]);
    names.collect::<Vec<_>>().join(", ")
}
