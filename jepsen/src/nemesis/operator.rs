//! What operators do with a running cluster: leadership transfers, defragmentation, backups, and new members.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dqlited_proto::etcdserverpb::cluster_client::ClusterClient;
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_proto::etcdserverpb::{
    DefragmentRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MoveLeaderRequest, SnapshotRequest,
};
use tonic::transport::Channel;

use crate::client::{connect, within};
use crate::cluster::Cluster;
use crate::nemesis::{Effect, names};
use crate::retry::{retry, retry_change};

/// How long each step of a task may take with all its attempts, while the links work.
const STEP_MAX: Duration = Duration::from_secs(30);
/// How long one request may take. The removal of a leader needs several round trips.
const REQUEST_MAX: Duration = Duration::from_secs(15);

/// What the operator does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Transfers the leadership while another follower is cut off.
    Transfer,
    /// Defragments all members, one after the other.
    Defragment,
    /// Takes a backup of each member.
    Backup,
    /// Removes a member, and adds it again with an empty disk.
    Replace,
}

impl Task {
    /// Its name in statistics.
    pub fn name(self) -> &'static str {
        match self {
            Task::Transfer => "leadership transfer during a partition",
            Task::Defragment => "defragmentation",
            Task::Backup => "backup",
            Task::Replace => "replacement of a member",
        }
    }
}

/// Carries out a task. Some of its requests may fail, as others' do under load.
///
/// # Errors
/// If a member cannot be replaced.
pub async fn inflict(
    task: Task,
    cluster: &mut Cluster,
    length: Duration,
    random: &mut fastrand::Rng,
) -> Result<Effect> {
    let leader = cluster.leader().await.unwrap_or(0);
    let followers: Vec<usize> = (0..cluster.members.len()).filter(|member| *member != leader).collect();
    let place = random.usize(..followers.len());
    let (chosen, other) = (followers[place], followers[(place + 1) % followers.len()]);
    let (mut lost_at, mut must_change_leader) = (None, false);
    let (members, has_happened) = match task {
        Task::Transfer => {
            let links = cluster.links().clone();
            [(leader, other), (other, leader)].into_iter().for_each(|(from, to)| links.cut(from, to));
            let moved = transfer(cluster, leader, chosen).await;
            tokio::time::sleep(length).await;
            links.heal();
            (vec![leader, chosen], moved.is_ok())
        }
        Task::Defragment => {
            let mut done = 0;
            for member in &cluster.members {
                done += usize::from(defragment(&member.url).await.is_ok());
            }
            ((0..cluster.members.len()).collect(), done > 0)
        }
        Task::Backup => {
            let mut bytes = 0;
            for member in &cluster.members {
                bytes += backup(&member.url).await?;
            }
            ((0..cluster.members.len()).collect(), bytes > 0)
        }
        Task::Replace => {
            must_change_leader = random.u8(..3) == 0;
            let (victim, through) = if must_change_leader { (leader, chosen) } else { (chosen, leader) };
            lost_at = Some(replace(cluster, victim, through, length, random.bool()).await?);
            (vec![victim], true)
        }
    };
    Ok(Effect {
        description: format!("{}: {}", task.name(), names(cluster, &members)),
        members,
        has_happened,
        must_change_leader,
        lost_at,
    })
}

async fn defragment(url: &str) -> Result<()> {
    let mut maintenance = MaintenanceClient::new(connect(url, None).await?);
    maintenance.defragment(within(REQUEST_MAX, DefragmentRequest {})).await?;
    Ok(())
}

/// Takes a backup, and returns its size. Once it has begun, it must not fail.
async fn backup(url: &str) -> Result<usize> {
    let begin =
        async || Ok(MaintenanceClient::new(connect(url, None).await?).snapshot(SnapshotRequest {}).await?);
    let mut backup = retry("begin a backup", STEP_MAX, begin).await?.into_inner();
    let mut bytes = 0;
    while let Some(part) = backup.message().await? {
        bytes += part.blob.len();
    }
    Ok(bytes)
}

/// The entry of one member in the member list, which is read and changed through another member.
struct Entry {
    peer_url: String,
    through: String,
}

impl Entry {
    fn of(cluster: &Cluster, member: usize, through: usize) -> Entry {
        Entry { peer_url: cluster.members[member].peer_url(), through: cluster.members[through].url.clone() }
    }

    async fn client(&self) -> Result<ClusterClient<Channel>> {
        Ok(ClusterClient::new(connect(&self.through, None).await?))
    }

    async fn read(&self) -> Result<Option<Member>> {
        let request = within(REQUEST_MAX, MemberListRequest { linearizable: true });
        let listed = self.client().await?.member_list(request).await?.into_inner();
        Ok(listed.members.into_iter().find(|listed| listed.peer_ur_ls.contains(&self.peer_url)))
    }

    async fn id(&self) -> Result<u64> {
        let found = retry("list the members", STEP_MAX, async || self.read().await).await?;
        Ok(found.with_context(|| format!("{} is not in the member list", self.peer_url))?.id)
    }

    async fn remove(&self, id: u64) -> Result<()> {
        self.client().await?.member_remove(within(REQUEST_MAX, MemberRemoveRequest { id })).await?;
        Ok(())
    }

    async fn add(&self, is_learner: bool) -> Result<()> {
        let request = MemberAddRequest { peer_ur_ls: vec![self.peer_url.clone()], is_learner };
        self.client().await?.member_add(within(REQUEST_MAX, request)).await?;
        Ok(())
    }

    async fn promote(&self, id: u64) -> Result<()> {
        self.client().await?.member_promote(within(REQUEST_MAX, MemberPromoteRequest { id })).await?;
        Ok(())
    }
}

async fn transfer(cluster: &Cluster, leader: usize, to: usize) -> Result<()> {
    let target_id = Entry::of(cluster, to, leader).id().await?;
    let mut maintenance = MaintenanceClient::new(connect(&cluster.members[leader].url, None).await?);
    maintenance.move_leader(within(REQUEST_MAX, MoveLeaderRequest { target_id })).await?;
    Ok(())
}

/// Removes a member, and adds it again after `length`, as a learner first if asked for. Returns when it was gone.
async fn replace(
    cluster: &mut Cluster,
    victim: usize,
    through: usize,
    length: Duration,
    is_learner: bool,
) -> Result<Instant> {
    let entry = Entry::of(cluster, victim, through);
    // The first attempts may fail because of bad links. Time limits apply only once the links work again.
    let id = match entry.read().await {
        Ok(Some(listed)) => listed.id,
        _ => {
            cluster.links().heal();
            entry.id().await?
        }
    };
    if entry.remove(id).await.is_err() {
        cluster.links().heal();
        let is_removed = async || Ok(entry.read().await?.is_none());
        retry_change("remove the member", STEP_MAX, async || entry.remove(id).await, is_removed).await?;
    }
    let member = &mut cluster.members[victim];
    member.kill()?;
    std::fs::remove_dir_all(&member.data_dir)?;
    let lost_at = Instant::now();
    tokio::time::sleep(length).await;
    // What follows needs the others, so the time that it may take begins when the links work again.
    cluster.links().heal();
    let member = &mut cluster.members[victim];
    let is_added = async || Ok(entry.read().await?.is_some());
    retry_change("add the member", STEP_MAX, async || entry.add(is_learner).await, is_added).await?;
    member.set_flag("--initial-cluster-state", "existing");
    if !is_learner {
        member.start_again().await.context("start the new member")?;
        return Ok(lost_at);
    }
    // A learner serves no linearizable reads, so it is not ready before it votes.
    member.spawn()?;
    let id = entry.id().await?;
    let is_promoted = async || Ok(entry.read().await?.is_some_and(|listed| !listed.is_learner));
    retry_change("promote the learner", STEP_MAX, async || entry.promote(id).await, is_promoted).await?;
    Ok(lost_at)
}
