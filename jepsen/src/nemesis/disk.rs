//! Disks that are full, slow, broken or damaged.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dqlited_proto::etcdserverpb::AlarmRequest;
use dqlited_proto::etcdserverpb::alarm_request::AlarmAction;
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_tests::cluster::Member;

use crate::client::{connect, with_deadline};
use crate::cluster::Cluster;
use crate::nemesis::{Effect, names};
use crate::retry::retry;

/// What is wrong with the disk of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// It has no space left. The alarm is disarmed once it has again.
    Full,
    /// Each sync takes 100 ms and more.
    Slow,
    /// Every access fails.
    Broken,
    /// While the member is stopped, bits flip in its store.
    Flipped,
}

/// Bits that flip at once.
const BITS: u64 = 20;
/// How long the restart and the end of the alarm may take after there is space again.
const ALARM_MAX: Duration = Duration::from_secs(30);
/// Time for an alarm to come back after it was disarmed.
const ALARM_PAUSE: Duration = Duration::from_millis(500);
/// How long a member may take to notice that its disk fails.
const END_MAX: Duration = Duration::from_secs(20);

impl Defect {
    /// Its name in statistics.
    pub fn name(self) -> &'static str {
        match self {
            Defect::Full => "full disk",
            Defect::Slow => "slow disk",
            Defect::Broken => "broken disk",
            Defect::Flipped => "flipped bits",
        }
    }
}

/// Damages the disk of a random member, and repairs it after `length`.
///
/// # Errors
/// If the member does not start again, or the alarm remains.
pub async fn inflict(
    defect: Defect,
    cluster: &mut Cluster,
    length: Duration,
    random: &mut fastrand::Rng,
) -> Result<Effect> {
    let count = cluster.members.len();
    let victim = random.usize(..count);
    let mut victims = vec![victim];
    let mut lost_at = None;
    let links = cluster.links().clone();
    let (disk, member) = (&mut cluster.disks[victim], &mut cluster.members[victim]);
    let has_happened = match defect {
        Defect::Full => {
            let balloon = disk.fill()?;
            tokio::time::sleep(length).await;
            std::fs::remove_file(balloon)?;
            links.heal();
            recover_from_full_disk(member).await?
        }
        Defect::Slow => {
            let mut slowing = disk.slow_down(length.as_secs().max(1) as u32)?;
            tokio::task::spawn_blocking(move || slowing.wait()).await??.success()
        }
        Defect::Broken => {
            disk.cut()?;
            member.wait_for_end(END_MAX).await.context("it continues on a broken disk")?;
            lost_at = Some(Instant::now());
            tokio::time::sleep(length).await;
            disk.restore()?;
            links.heal();
            member.start_again().await?;
            true
        }
        Defect::Flipped => {
            // Of a minority, since a majority needs one sound store.
            victims = (0..(count - 1) / 2).map(|place| (victim + place) % count).collect();
            for victim in &victims {
                flip(&mut cluster.members[*victim], random)?;
            }
            lost_at = Some(Instant::now());
            tokio::time::sleep(length).await;
            true
        }
    };
    Ok(Effect {
        description: format!("{}: {}", defect.name(), names(cluster, &victims)),
        members: victims,
        has_happened,
        must_change_leader: false,
        lost_at,
    })
}

/// Flips bits in the store of a member while it is stopped.
fn flip(member: &mut Member, random: &mut fastrand::Rng) -> Result<()> {
    member.kill()?;
    let store = File::options().read(true).write(true).open(member.data_dir.join("store/store.db"))?;
    for _ in 0..BITS {
        let (offset, bit) = (random.u64(..store.metadata()?.len()), random.u8(..8));
        let mut byte = [0];
        store.read_exact_at(&mut byte, offset)?;
        store.write_all_at(&[byte[0] ^ 1 << bit], offset)?;
    }
    // It may need a copy of the store before it answers.
    member.spawn()
}

/// Disarms all alarms, and restarts the member once if it ends. Returns whether either was necessary.
async fn recover_from_full_disk(member: &mut Member) -> Result<bool> {
    let (mut has_ended, mut had_alarm) = (false, false);
    let attempt = async || {
        // If the space vanishes faster than the member can notice, it ends. It may still be doing so.
        if !has_ended && member.has_ended()? {
            has_ended = true;
            member.start_again().await?;
        }
        let mut maintenance = MaintenanceClient::new(connect(&member.url, None).await?);
        loop {
            let alarms = maintenance.alarm(with_deadline(AlarmRequest::default())).await?.into_inner().alarms;
            if alarms.is_empty() {
                return Ok(());
            }
            had_alarm = true;
            for alarm in alarms {
                let action = AlarmAction::Deactivate.into();
                let disarm = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
                maintenance.alarm(with_deadline(disarm)).await?;
            }
            tokio::time::sleep(ALARM_PAUSE).await;
        }
    };
    retry("end the alarms after a full disk", ALARM_MAX, attempt).await?;
    Ok(has_ended || had_alarm)
}
