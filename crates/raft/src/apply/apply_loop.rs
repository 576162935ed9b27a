//! The only thread that changes the store. It executes committed entries, publishes them, and commits lazily.
//!
//! Rules in `docs/consistency.md`: An entry is executed only once this member's own log has synced it (C4). A
//! write is answered when it was executed. It is committed to SQLite when a read needs it, or by time or
//! size. If SQLite loses the open transaction, its entries are read from the log and executed again, but not
//! published a second time (D5).

use std::sync::Arc;
use std::time::Instant;

use dqlited_log::{Log, LogError};
use dqlited_store::command::{Command, Kind};
use dqlited_store::{
    Applied, AppliedState, CompactProgress, Entry, EntryBody, Interest, LeaderId, LogId, ProposalId,
    Revision, StoreError, Writer,
};
use tokio::sync::{Notify, oneshot};

use crate::apply::checkpoint::CHECKPOINT_BYTES;
use crate::apply::control::{ApplyControl, End};
use crate::apply::durable::DurableState;
use crate::apply::listener::ApplyListener;
use crate::apply::queue::{ApplyQueue, Committed};
use crate::environment::Observer;
use crate::environment::context::Context;
use crate::environment::worker::{Next, Worker};
use crate::planted::Bug;
use crate::proposal::proposals::Proposals;
use crate::protocol::entry;
use crate::protocol::types::from_stored_log_id;
use crate::read::visibility::Visibility;

/// Limits of a batch, whose proposers are answered together.
const BATCH_ENTRIES_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 4 << 20;
/// An open SQLite transaction of this size is committed. A larger one would not fit into SQLite's cache of 8
/// MiB.
const UNCOMMITTED_BYTES_MAX: usize = 4 << 20;
/// History records deleted, or free pages returned, in one slice between two batches. A slice takes some
/// milliseconds.
const COMPACT_RECORDS: usize = 250;
const VACUUM_PAGES: usize = 500;
/// Bytes of these pages.
const VACUUM_BYTES: u64 = VACUUM_PAGES as u64 * 4096;
/// While entries are waiting, slices may use this fraction of the thread's time: one in eight.
const SLICE_SHARE: u32 = 8;
/// After this many lost transactions in a row, without a commit between them, the member fails.
const LOSSES_MAX: u32 = 3;
const REAPPLY_READ_BYTES: usize = 1 << 20;

/// Executes entries: the store's writer, or a test double.
pub(crate) trait Executor: Send + 'static {
    fn state(&self) -> AppliedState;
    fn apply(&mut self, entries: &[Entry], interest: &dyn Interest) -> Result<Vec<Applied>, StoreError>;
    fn commit(&mut self) -> Result<(), StoreError>;
    fn uncommitted_bytes(&self) -> usize;
    fn compact_step(&mut self, records_max: usize) -> Result<CompactProgress, StoreError>;
    fn vacuum_step(&mut self, pages_max: usize) -> Result<bool, StoreError>;
}

impl Executor for Writer {
    fn state(&self) -> AppliedState {
        Writer::state(self)
    }
    fn apply(&mut self, entries: &[Entry], interest: &dyn Interest) -> Result<Vec<Applied>, StoreError> {
        Writer::apply(self, entries, interest)
    }
    fn commit(&mut self) -> Result<(), StoreError> {
        Writer::commit(self)
    }
    fn uncommitted_bytes(&self) -> usize {
        Writer::uncommitted_bytes(self)
    }
    fn compact_step(&mut self, records_max: usize) -> Result<CompactProgress, StoreError> {
        Writer::compact_step(self, records_max)
    }
    fn vacuum_step(&mut self, pages_max: usize) -> Result<bool, StoreError> {
        Writer::vacuum_step(self, pages_max)
    }
}

/// The member's own log, as far as the apply loop uses it.
pub(crate) trait OwnLog: Send + 'static {
    /// The last synced entry.
    fn durable(&self) -> Option<LogId>;
    /// Reads the entries `from..to`, at least one and about `bytes_max` bytes.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Committed>, LogError>;
}

impl OwnLog for Log {
    fn durable(&self) -> Option<LogId> {
        Log::durable(self).map(from_stored_log_id)
    }
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Committed>, LogError> {
        let found = Log::read(self, from, to, bytes_max)?;
        let committed = |entry: dqlited_log::Entry| Committed {
            log_id: from_stored_log_id(entry.id),
            entry: entry.payload,
            committed_at: None,
        };
        Ok(found.into_iter().map(committed).collect())
    }
}

/// Who is told about applied entries, in this order.
#[derive(Clone)]
pub(crate) struct Subscribers {
    pub listener: Arc<dyn ApplyListener>,
    /// Called with each leader whose first entry was applied.
    pub on_new_leader: Arc<dyn Fn(LeaderId) + Send + Sync>,
    pub proposals: Arc<Proposals>,
}

impl Subscribers {
    pub(crate) fn new(
        listener: Arc<dyn ApplyListener>,
        on_new_leader: Arc<dyn Fn(LeaderId) + Send + Sync>,
        proposals: Arc<Proposals>,
    ) -> Subscribers {
        Subscribers { listener, on_new_leader, proposals }
    }
}

impl Interest for Subscribers {
    fn wants_previous(&self, key: &[u8]) -> bool {
        self.listener.wants_previous(key)
    }

    fn is_awaited(&self, proposal: &ProposalId) -> bool {
        self.proposals.is_awaited(proposal)
    }

    fn has_room(&self, proposal: &ProposalId, bytes: usize) -> bool {
        self.proposals.has_room(proposal, bytes)
    }
}

/// What the apply loop shares with the rest of the member.
#[derive(Clone)]
pub(crate) struct ApplyShared {
    pub context: Context,
    pub queue: Arc<ApplyQueue>,
    pub control: Arc<ApplyControl>,
    pub visibility: Arc<Visibility>,
    pub durable: Arc<DurableState>,
    /// Notified when the members' records have changed.
    pub members_changed: Arc<Notify>,
    pub subscribers: Subscribers,
}

/// The apply loop.
pub(crate) struct ApplyLoop<E, L> {
    pub(super) executor: E,
    log: L,
    pub(super) shared: ApplyShared,
    batch: Vec<Committed>,
    /// When each entry of the batch was committed and durable here.
    pub(super) logged: Vec<Instant>,
    /// The last entry of the log when the loop started. Earlier processes may have answered up to it.
    pub(crate) logged_at_start: Option<LogId>,
    /// Damage keeps the next entry from being applied.
    pub(super) is_read_only: bool,
    /// Damage was met by background work, which is given up until the next start.
    pub(super) are_slices_off: bool,
    /// The first entry of the queue is not durable here yet.
    waits_for_log: bool,
    /// The last executed entry. It never decreases, although the executor goes back when it loses a
    /// transaction.
    executed: Option<LogId>,
    /// The leader of the last published entry.
    published_leader: Option<LeaderId>,
    uncommitted_since: Option<Instant>,
    losses: u32,
    compact_revision: Revision,
    is_compacting: bool,
    /// When the entry of the compaction was executed. `None` if an earlier start has executed it.
    compacting_since: Option<Instant>,
    vacuums: Vec<oneshot::Sender<()>>,
    /// Requests whose pages are all free, until the file was truncated.
    vacuums_to_truncate: Vec<oneshot::Sender<()>>,
    next_slice: Option<Instant>,
}

impl<E: Executor, L: OwnLog> ApplyLoop<E, L> {
    pub(crate) fn new(executor: E, log: L, shared: ApplyShared) -> Self {
        let state = executor.state();
        let logged_at_start = log.durable();
        ApplyLoop {
            executor,
            log,
            shared,
            batch: Vec::new(),
            logged: Vec::new(),
            logged_at_start,
            is_read_only: false,
            are_slices_off: false,
            waits_for_log: false,
            executed: state.log_id,
            published_leader: None,
            uncommitted_since: None,
            losses: 0,
            compact_revision: state.compact_revision,
            // An earlier start may have been interrupted.
            is_compacting: true,
            compacting_since: None,
            vacuums: Vec::new(),
            vacuums_to_truncate: Vec::new(),
            next_slice: None,
        }
    }

    pub(super) fn now(&self) -> Instant {
        self.shared.context.now()
    }

    fn observer(&self) -> &dyn Observer {
        &*self.shared.context.environment.observer
    }

    fn try_turn(&mut self) -> Result<Next, String> {
        let ending = self.shared.control.ending();
        if ending == Some(End::Abrupt) {
            return Ok(Next::End);
        }
        if self.shared.control.is_pause_requested() {
            self.commit()?;
            self.shared.control.paused();
            return Ok(Next::Signal);
        }
        if self.is_read_only {
            return Ok(if ending.is_some() { Next::End } else { Next::Signal });
        }
        let has_entries = self.take_batch();
        if has_entries {
            self.execute_batch()?;
        }
        if self.is_commit_due() {
            self.commit()?;
        }
        if has_entries {
            self.slice_in_turn()?;
            return Ok(Next::Now);
        }
        if ending == Some(End::Clean) {
            self.commit()?;
            return Ok(Next::End);
        }
        if self.slice()? {
            return Ok(Next::Now);
        }
        Ok(match self.uncommitted_since {
            Some(since) => Next::At(since + self.shared.context.options.commit_interval),
            None => Next::Signal,
        })
    }

    /// Takes the queued entries that are durable here. Returns whether there are any.
    fn take_batch(&mut self) -> bool {
        self.batch.clear();
        let queue = &self.shared.queue;
        if self.shared.context.has(Bug::ApplyBeforeFlush) {
            queue.take(&mut self.batch, BATCH_ENTRIES_MAX, BATCH_BYTES_MAX, |_| true);
            return !self.batch.is_empty();
        }
        // Twice, because an entry may become durable between the first check and the announcement.
        for announces in [false, true] {
            if announces {
                queue.announce_wait_for_flush();
            }
            let durable = self.log.durable();
            queue.take(&mut self.batch, BATCH_ENTRIES_MAX, BATCH_BYTES_MAX, |id| Some(id) <= durable);
            if !self.batch.is_empty() || queue.is_empty() {
                break;
            }
        }
        if self.batch.is_empty() {
            self.waits_for_log = !queue.is_empty();
        }
        !self.batch.is_empty()
    }

    fn execute_batch(&mut self) -> Result<(), String> {
        let started = self.now();
        self.note_logged(started);
        let entries = decode(self.batch.drain(..))?;
        let applied = loop {
            match self.executor.apply(&entries, &self.shared.subscribers) {
                Ok(applied) => break applied,
                Err(error) => match self.shared.context.damage.tolerated(&error) {
                    Some(damage) => return self.become_read_only(entries, damage),
                    None => self.recover(error)?,
                },
            }
        };
        self.complete_batch(&entries, applied, started)
    }

    /// These entries were executed. Publishes them.
    pub(super) fn complete_batch(
        &mut self,
        entries: &[Entry],
        applied: Vec<Applied>,
        started: Instant,
    ) -> Result<(), String> {
        let Some(last) = entries.last().map(|entry| entry.log_id) else { return Ok(()) };
        assert_eq!(applied.len(), entries.len(), "each entry has one outcome");
        let have_members_changed = self.note_membership(entries)?;
        self.executed = Some(last);
        self.uncommitted_since.get_or_insert(started);
        // From now on reads wait for these entries. This must happen before anybody is told about them or can
        // see them.
        self.shared.visibility.set_applied(last);
        if self.shared.context.options.commit_interval.is_zero() {
            self.commit()?;
        }
        let executed = self.now();
        self.publish(applied, last, executed);
        if have_members_changed {
            self.shared.members_changed.notify_one();
        }
        let took = self.now().saturating_duration_since(started);
        self.observer().batch_applied(entries.len(), took);
        if took > self.shared.context.options.warning_apply_duration {
            tracing::warn!(entries = entries.len(), took_ms = took.as_millis() as u64, "slow apply");
        }
        Ok(())
    }

    /// Notes when each entry was committed and durable, without reading the clock for each one. If the loop
    /// has waited for the log, the entries became durable just now.
    fn note_logged(&mut self, started: Instant) {
        let has_waited = std::mem::take(&mut self.waits_for_log);
        let logged = |committed: &Committed| match committed.committed_at {
            Some(at) if !has_waited => at,
            _ => started,
        };
        self.logged.clear();
        self.logged.extend(self.batch.iter().map(logged));
    }

    fn publish(&mut self, applied: Vec<Applied>, last: LogId, executed: Instant) {
        if let Some(newest) = applied.last() {
            let (revision, compact_revision) = (newest.revision, newest.compact_revision);
            if compact_revision != self.compact_revision {
                self.compact_revision = compact_revision;
                self.is_compacting = true;
                self.compacting_since.get_or_insert(executed);
            }
            let applied = Arc::new(applied);
            let subscribers = &self.shared.subscribers;
            subscribers.listener.applied(&applied);
            self.shared.visibility.set_revision(revision, compact_revision);
            if self.published_leader.replace(last.leader) != Some(last.leader) {
                (subscribers.on_new_leader)(last.leader);
            }
            subscribers.proposals.applied(&applied, &self.logged, executed);
        }
    }

    /// Notes membership entries. Returns whether the members' records may have changed.
    fn note_membership(&self, entries: &[Entry]) -> Result<bool, String> {
        let mut have_changed = false;
        for entry in entries {
            match &entry.body {
                EntryBody::Membership(bytes) => {
                    let membership = entry::decode_stored_membership(Some(&(entry.log_id, bytes.clone())))
                        .map_err(|error| format!("entry {}: {error}", entry.log_id))?;
                    let context = &self.shared.context;
                    context.damage.set_voters(context.member, membership.membership().voter_ids());
                    self.shared.durable.set_membership(membership);
                }
                EntryBody::Command(_, Command { kind: Some(kind) }) => {
                    have_changed |= matches!(
                        kind,
                        Kind::RegisterMember(_)
                            | Kind::AddMember(_)
                            | Kind::RemoveMember(_)
                            | Kind::UpdateMember(_)
                            | Kind::PromoteMember(_)
                            | Kind::EnrolMember(_)
                            | Kind::WithdrawMember(_)
                    );
                }
                _ => {}
            }
        }
        Ok(have_changed)
    }

    fn is_commit_due(&self) -> bool {
        let Some(since) = self.uncommitted_since else { return false };
        self.shared.visibility.is_commit_wanted()
            || self.executor.uncommitted_bytes() >= UNCOMMITTED_BYTES_MAX
            || self.now().saturating_duration_since(since) >= self.shared.context.options.commit_interval
    }

    pub(super) fn commit(&mut self) -> Result<(), String> {
        if self.uncommitted_since.is_none() {
            return Ok(());
        }
        let started = self.now();
        let bytes = self.executor.uncommitted_bytes();
        while let Err(error) = self.executor.commit() {
            self.recover(error)?;
        }
        self.losses = 0;
        self.uncommitted_since = None;
        self.shared.visibility.set_visible(self.executed.unwrap_or_default());
        self.observer().store_committed(self.now().saturating_duration_since(started));
        self.shared.control.add_committed_bytes(bytes as u64, CHECKPOINT_BYTES);
        Ok(())
    }

    /// The executor has rolled back to its last commit. Executes the lost entries again, or returns why it
    /// cannot.
    pub(super) fn recover(&mut self, error: StoreError) -> Result<(), String> {
        self.count_loss(error)?;
        self.execute_lost()
    }

    /// Executes the entries again that the executor had not committed.
    pub(super) fn execute_lost(&mut self) -> Result<(), String> {
        // The records that the last slices have deleted are back.
        self.is_compacting = true;
        if self.shared.context.has(Bug::NoReapply) {
            return Ok(());
        }
        while self.executor.state().log_id < self.executed {
            let from = self.executor.state().log_id.map_or(0, |id| id.index + 1);
            let to = self.executed.map_or(0, |id| id.index + 1);
            let found = self
                .log
                .read(from, to, REAPPLY_READ_BYTES)
                .map_err(|error| format!("cannot read the log to execute entry {from} again: {error}"))?;
            if found.is_empty() {
                return Err(format!("the log lacks entry {from}, which must be executed again"));
            }
            let entries = decode(found.into_iter())?;
            // The outcomes were published when the entries were executed for the first time.
            if let Err(error) = self.executor.apply(&entries, &dqlited_store::NoInterest) {
                self.count_loss(error)?;
            }
        }
        Ok(())
    }

    fn count_loss(&mut self, error: StoreError) -> Result<(), String> {
        // After damage or a disk error, nothing is retried.
        let may_heal = matches!(error, StoreError::Full | StoreError::Sqlite { .. });
        self.losses += 1;
        if !may_heal || self.losses > LOSSES_MAX {
            self.shared.context.damage.is_replaced_after(&error);
            return Err(format!("the store has failed: {error}"));
        }
        tracing::warn!(%error, losses = self.losses, "SQLite transaction lost, executing its entries again");
        Ok(())
    }

    /// While entries are waiting: runs a slice of background work if its share of the time allows it.
    fn slice_in_turn(&mut self) -> Result<(), String> {
        let started = self.now();
        if self.next_slice.is_none_or(|next| next <= started) && self.slice()? {
            let ended = self.now();
            self.next_slice = Some(ended + ended.saturating_duration_since(started) * SLICE_SHARE);
        }
        Ok(())
    }

    /// Runs one slice of background work. Returns whether there was any.
    fn slice(&mut self) -> Result<bool, String> {
        if self.are_slices_off {
            // Ends the waits for them.
            self.vacuums.clear();
            self.vacuums_to_truncate.clear();
            drop(self.shared.control.take_vacuums());
            return Ok(false);
        }
        if self.is_compacting {
            self.compact()?;
            return Ok(true);
        }
        if self.shared.control.is_truncation_due() {
            // The checkpointer truncates the file, and then signals.
            return Ok(false);
        }
        for done in self.vacuums_to_truncate.drain(..) {
            // The caller may have gone.
            let _ = done.send(());
        }
        self.vacuums.extend(self.shared.control.take_vacuums());
        if self.vacuums.is_empty() {
            return Ok(false);
        }
        self.vacuum()?;
        Ok(true)
    }

    fn compact(&mut self) -> Result<(), String> {
        let started = self.now();
        match self.executor.compact_step(COMPACT_RECORDS) {
            Ok(progress) => {
                let ended = self.now();
                self.observer().compaction_slice(progress.deleted, ended.saturating_duration_since(started));
                // Even if it has deleted nothing, it has begun a transaction, which delays checkpoints.
                self.uncommitted_since.get_or_insert(ended);
                if progress.finished {
                    if let Some(executed) = self.compacting_since.take() {
                        self.observer().compacted(ended.saturating_duration_since(executed));
                    }
                    self.is_compacting = false;
                    self.shared.visibility.set_deleted(self.compact_revision);
                }
                if self.shared.context.options.commit_interval.is_zero() {
                    self.commit()?;
                }
                Ok(())
            }
            Err(error) => self.slice_failed(error),
        }
    }

    fn vacuum(&mut self) -> Result<(), String> {
        match self.executor.vacuum_step(VACUUM_PAGES) {
            Ok(is_more_left) => {
                let now = self.now();
                self.uncommitted_since.get_or_insert(now);
                // Commit each slice: a single transaction for all of them would take long to commit.
                self.commit()?;
                self.shared.control.add_freed(VACUUM_BYTES, !is_more_left);
                if !is_more_left {
                    self.vacuums_to_truncate.append(&mut self.vacuums);
                }
                Ok(())
            }
            Err(error) => self.slice_failed(error),
        }
    }
}

impl<E: Executor, L: OwnLog> Worker for ApplyLoop<E, L> {
    fn turn(&mut self) -> Next {
        if self.shared.context.failure.has_happened() {
            return Next::End;
        }
        self.try_turn().unwrap_or_else(|reason| {
            let context = &self.shared.context;
            if !context.damage.is_unusable() {
                context.failure.report(reason);
            }
            Next::End
        })
    }
}

fn decode(committed: impl Iterator<Item = Committed>) -> Result<Vec<Entry>, String> {
    committed
        .map(|committed| {
            let body = entry::decode_body(committed.entry)
                .map_err(|error| format!("entry {}: {error}", committed.log_id))?;
            Ok(Entry { log_id: committed.log_id, body })
        })
        .collect()
}
