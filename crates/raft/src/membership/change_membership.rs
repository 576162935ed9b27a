//! Keeps the membership in step with the members' published records. Every member updates what it knows about
//! the others; the leader also changes openraft's membership, one change at a time.
//!
//! A member that was added is unknown to openraft until it joins (rule D4). It gets its vote once it has
//! caught up, so that it never raises the quorum while it learns. A removed member first loses its vote. It
//! is removed from openraft's membership only afterwards, so that it learns of the change.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dqlited_store::command::{AddMember, Kind};
use dqlited_store::{Command, LogId, MemberId};
use openraft::ChangeMembers;
use tokio::sync::Notify;

use crate::consensus::raft::{CHANGE_TIMEOUT, CurrentMembership};
use crate::data_dir::identity::KnownMember;
use crate::membership::known_members;
use crate::membership::members::Members;
use crate::membership::plan::{Change, Desired, next_change};
use crate::planted::Bug;
use crate::protocol::quorum::Quorum;
use crate::read::error::ReadFailure;
use crate::read::reads::Barrier;
use crate::transport::access::Exclusion;

/// How often it is checked whether a pending change has become possible.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often a leader that chooses the voters checks who answers.
const PRESENCE_INTERVAL: Duration = Duration::from_secs(1);
/// `--voters` of a cluster that grows by `dqlited join`.
const VOTERS_DEFAULT: u32 = 3;
/// How long a removed member continues, so that its last callers get their answers.
const LAST_ANSWERS: Duration = Duration::from_millis(200);

/// Runs until the member ends.
pub(super) async fn run(members: Weak<Members>, changed: Arc<Notify>) {
    // The records that the store has at the start.
    let mut unread = Some(LogId::default());
    loop {
        let Some(running) = members.upgrade() else { return };
        if let Some(barrier) = unread.take() {
            match running.read_records(barrier).await {
                Ok(read) => running.set_desired(read),
                Err(error) => {
                    tracing::warn!(%error, "cannot read the members' records");
                    unread = Some(barrier);
                }
            }
        }
        let pause = match (running.reconcile(&running.desired()).await, &unread) {
            (pause, None) => pause,
            (_, Some(_)) => Some(CHECK_INTERVAL),
        };
        let mut leader = running.elections.view().subscribe();
        leader.borrow_and_update();
        let visibility = running.reads.visibility.clone();
        drop(running);
        tokio::select! {
            biased;
            () = changed.notified() => unread = Some(visibility.watermarks().applied),
            _ = leader.changed() => {}
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

impl Members {
    /// Reads the records, and updates what this member knows about the others.
    async fn read_records(&self, barrier: LogId) -> Result<Desired, ReadFailure> {
        let (records, removed) = self.reads.member_records(Barrier(barrier)).await?;
        for record in &records {
            self.peers.set_record(record);
            self.presence().note_boot(record.id, record.boot);
        }
        self.peers.set_removed(&removed);
        known_members::save(&self.context, &records).await;
        let own = records.iter().find(|record| record.id == self.context.member);
        self.is_learner.store(own.is_some_and(|own| own.is_learner), Ordering::Relaxed);
        let recorded = records.iter().map(|record| record.id).collect();
        let sites = records.iter().map(|record| (record.id, record.site.clone())).collect();
        let voters_max = records.iter().map(|record| record.voters_max).max().unwrap_or_default();
        let voters_max = if voters_max == 0 && self.peers.uses_keys { VOTERS_DEFAULT } else { voters_max };
        self.voters_max.store(voters_max, Ordering::Relaxed);
        // A member gets no vote before it has registered a boot. From then on, its data directory notices a
        // lost log.
        let voters = records.into_iter().filter(|record| !record.is_learner && record.has_started());
        let voters = voters.map(|record| record.id).collect();
        let removed = removed.into_iter().collect();
        Ok(Desired { voters, removed, recorded, voters_max: voters_max as usize, sites })
    }

    /// Makes the next change, if one is due. Returns when to look again; `None`: once something has happened.
    async fn reconcile(self: &Arc<Self>, desired: &Desired) -> Option<Duration> {
        let own = self.context.member;
        let current = self.consensus.membership().await.ok()?;
        let is_removed = desired.removed.contains(&own);
        if is_removed && !current.committed.voter_ids().any(|id| id == own.0) {
            self.fail_as_removed();
            return None;
        }
        if !self.elections.leads() {
            if is_removed {
                // Perhaps no member calls this one any more to tell it that its vote is revoked. So it calls
                // the others: those that know refuse the call.
                self.elections.is_quorum_reachable(&Quorum::of(&current.membership)).await;
            }
            return is_removed.then_some(CHECK_INTERVAL);
        }
        let voters: BTreeSet<MemberId> = current.membership.voter_ids().map(MemberId).collect();
        if let Some(founder) = unrecorded_founder(&self.founders, own, desired, &voters) {
            self.publish_record(founder).await;
            return Some(CHECK_INTERVAL);
        }
        let has_caught_up =
            |member| self.has_caught_up(member, current.log_id.as_ref()) && !self.is_leaving(member);
        let has_contact =
            |voters: &BTreeSet<MemberId>| self.elections.has_contact_with(&Quorum::of_voters(voters.clone()));
        let change = match self.better_voters(desired, &current) {
            Some(better) if self.context.has(Bug::PromoteFirst) && !better.is_subset(&voters) => {
                Some(Change::SetVoters(&better | &voters))
            }
            Some(better) => Some(Change::SetVoters(better)),
            None => next_change(desired, &current.membership, own, has_caught_up, has_contact),
        };
        if let Some(change) = change {
            self.apply_change(change, &current).await;
            return Some(CHECK_INTERVAL);
        }
        if desired.voters_max > 0 {
            return Some(PRESENCE_INTERVAL);
        }
        let is_pending = |id| match voters.contains(&id) {
            true => desired.removed.contains(&id),
            false => desired.voters.contains(&id),
        };
        current.membership.nodes().any(|(id, _)| is_pending(MemberId(*id))).then_some(CHECK_INTERVAL)
    }

    /// This member was removed and has no vote any more.
    fn fail_as_removed(&self) {
        let failure = self.context.failure.clone();
        // Later and in a task of its own, because the removal may have been requested from this very member.
        tokio::spawn(async move {
            tokio::time::sleep(LAST_ANSWERS).await;
            failure.report(Exclusion::Removed.to_string());
        });
    }

    /// Publishes a record for a founder that has none.
    async fn publish_record(&self, founder: &KnownMember) {
        let peer_urls = founder.peer_urls.clone();
        let add = AddMember { member: founder.member, peer_urls, is_learner: false };
        let deadline = self.context.now() + CHANGE_TIMEOUT;
        let published = self.proposer.propose(Command { kind: Some(Kind::AddMember(add)) }, deadline).await;
        // The founder may have published its record itself meanwhile.
        if let Err(error) = published {
            tracing::info!(member = %MemberId(founder.member), %error, "record of a founder not published yet");
        }
    }

    async fn apply_change(&self, change: Change, current: &CurrentMembership) {
        let only = |member: &MemberId| BTreeSet::from([member.0]);
        let changes = match &change {
            Change::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Change::Demote(member) => ChangeMembers::RemoveVoters(only(member)),
            Change::Remove(member) => ChangeMembers::RemoveNodes(only(member)),
            Change::Promote(member) => ChangeMembers::AddVoterIds(only(member)),
            Change::SetVoters(voters) => {
                ChangeMembers::ReplaceAllVoters(voters.iter().map(|member| member.0).collect())
            }
            Change::TransferLeadership => {
                let deadline = self.context.now() + CHANGE_TIMEOUT;
                if let Err(error) = self.elections.transfer(None, deadline).await {
                    tracing::warn!(%error, "this leader was removed, but nobody has taken over yet");
                }
                return;
            }
        };
        match self.consensus.change_membership(changes, current.log_id).await {
            Ok(()) => tracing::info!(%change, "membership changed"),
            Err(error) => tracing::info!(%change, error, "membership not changed yet"),
        }
    }
}

/// A founder that votes but has no record. Founders vote from the first entry on, also if they never get so
/// far as to publish their record. Without one, nobody could see or remove such a member. This leader has
/// published its own record.
fn unrecorded_founder<'f>(
    founders: &'f [KnownMember],
    own: MemberId,
    desired: &Desired,
    voters: &BTreeSet<MemberId>,
) -> Option<&'f KnownMember> {
    founders.iter().find(|founder| {
        let id = MemberId(founder.member);
        let is_known = desired.recorded.contains(&id) || desired.removed.contains(&id);
        id != own && voters.contains(&id) && !is_known
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<MemberId> {
        ids.iter().copied().map(MemberId).collect()
    }

    #[test]
    fn a_founder_that_has_never_published_its_record_gets_one() {
        let founders = [1, 2, 3].map(|member| KnownMember { member, ..KnownMember::default() });
        let found = |recorded: &[u64], removed: &[u64], voters: &[u64]| {
            let desired = Desired { removed: ids(removed), recorded: ids(recorded), ..Desired::default() };
            unrecorded_founder(&founders, MemberId(1), &desired, &ids(voters)).map(|founder| founder.member)
        };
        assert_eq!(found(&[1, 2], &[], &[1, 2, 3]), Some(3));
        assert_eq!(found(&[1, 2, 3], &[], &[1, 2, 3]), None);
        assert_eq!(found(&[2, 3], &[], &[1, 2, 3]), None, "its own record was not read yet");
        assert_eq!(found(&[1, 2], &[3], &[1, 2, 3]), None, "it was removed and votes for a moment longer");
        assert_eq!(found(&[1, 2], &[], &[1, 2]), None);
    }
}
