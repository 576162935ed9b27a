//! The only connection that changes the database. It applies log entries within an open SQLite transaction.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::apply_error::ApplyError;
use crate::bounds;
use crate::change::{Change, lease_keys, lease_ttl};
use crate::command::{Alarm, AlarmKind, Command, Compact, Kind, LeaseGrant, LeaseRevoke};
use crate::compact::{self, CompactProgress};
use crate::entry::{AppliedState, Entry, EntryBody};
use crate::error::StoreError;
use crate::event::{Event, Interest};
use crate::ids::{LogId, ProposalId, Revision};
use crate::members;
use crate::meta::Meta;
use crate::planted::{Planted, PlantedBug};
use crate::proposals::AppliedProposals;
use crate::range::Revisions;
use crate::response::{AlarmRecord, Applied, CommandError, Response};
use crate::sql::{CHANGES_PER_REVISION_MAX, DATABASE_FILE, failed, prepare};
use crate::txn::{check_put, count_delete, has_put, run_txn};

/// Tables mirrored in memory, as the open SQLite transaction will leave them. Everything is loaded again if
/// that transaction is lost (rule D5, `docs/consistency.md`).
#[derive(Debug)]
struct Memory {
    meta: Meta,
    alarms: BTreeSet<AlarmRecord>,
    proposals: AppliedProposals,
}

impl Memory {
    fn load(connection: &Connection) -> Result<Memory, StoreError> {
        Ok(Memory {
            meta: Meta::load(connection)?,
            alarms: load_alarms(connection)?.into_iter().collect(),
            proposals: AppliedProposals::load(connection)?,
        })
    }

    fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.alarms.iter().any(|record| record.is(kind))
    }

    fn revisions(&self) -> Revisions {
        Revisions { current: self.meta.revision, compact: self.meta.compact_revision }
    }
}

/// The raised alarms.
pub(crate) fn load_alarms(connection: &Connection) -> Result<Vec<AlarmRecord>, StoreError> {
    const CONTEXT: &str = "read the alarms";
    prepare(connection, "SELECT member, alarm FROM alarm", CONTEXT)?
        .query_map([], |row| Ok(AlarmRecord { member: row.get::<_, i64>(0)? as u64, alarm: row.get(1)? }))
        .and_then(|rows| rows.collect())
        .map_err(failed(CONTEXT))
}

/// The only connection that changes the database. It belongs to the apply thread.
#[derive(Debug)]
pub struct Writer {
    connection: Connection,
    memory: Memory,
    uncommitted_bytes: usize,
    planted: Planted,
}

impl Writer {
    pub(crate) fn new(connection: Connection, planted: Planted) -> Result<Writer, StoreError> {
        let memory = Memory::load(&connection)?;
        Ok(Writer { connection, memory, uncommitted_bytes: 0, planted })
    }

    /// Limits the database to this many pages, to simulate a full disk; 0 keeps the current size.
    #[cfg(any(test, feature = "testing"))]
    pub fn limit_pages(&mut self, pages: u32) -> Result<(), StoreError> {
        self.connection
            .query_row(&format!("PRAGMA max_page_count={}", pages.max(1)), [], |row| row.get::<_, i64>(0))
            .map_err(failed("limit the pages"))?;
        Ok(())
    }

    /// The current state, including the open SQLite transaction.
    pub fn state(&self) -> AppliedState {
        let meta = &self.memory.meta;
        AppliedState {
            log_id: meta.applied,
            membership: meta.membership.clone(),
            revision: Revision(meta.revision),
            compact_revision: Revision(meta.compact_revision),
        }
    }

    /// Applies entries within the open SQLite transaction, and begins one if there is none. Readers see the
    /// changes after [`Writer::commit`]. The entries must directly follow the last applied one; anything else
    /// is a `Gap` error.
    ///
    /// After an error the writer has rolled back to the last commit. `state()` says where that is, and the
    /// caller can apply the entries after it again (rule D5, "loss of the transaction").
    pub fn apply(&mut self, entries: &[Entry], interest: &dyn Interest) -> Result<Vec<Applied>, StoreError> {
        let mut applied = Vec::with_capacity(entries.len());
        if self.planted.has(PlantedBug::ProposalsAfterCommit) {
            self.begin()?;
            self.memory.proposals.write(&self.connection)?;
        }
        for entry in entries {
            match self.begin().and_then(|()| self.apply_one(entry, interest)) {
                Ok(one) => applied.push(one),
                Err(error) => return Err(self.roll_back(error)),
            }
        }
        Ok(applied)
    }

    /// Commits the open SQLite transaction, if there is one, and so makes its changes visible to readers. An
    /// error rolls back to the last commit, as in [`Writer::apply`].
    pub fn commit(&mut self) -> Result<(), StoreError> {
        if self.connection.is_autocommit() {
            return Ok(());
        }
        match self.write_memory().and_then(|()| {
            prepare(&self.connection, "COMMIT", "commit")?.execute([]).map_err(failed("commit"))
        }) {
            Ok(_) => {
                self.uncommitted_bytes = 0;
                Ok(())
            }
            Err(error) => Err(self.roll_back(error)),
        }
    }

    /// Estimated size of the open SQLite transaction.
    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Deletes compacted records within the open SQLite transaction, after looking at up to `records_max`
    /// history records. Progress is saved, and no read or HashKV sees a difference. An error rolls back to
    /// the last commit, as in [`Writer::apply`].
    pub fn compact_step(&mut self, records_max: usize) -> Result<CompactProgress, StoreError> {
        let meta = &self.memory.meta;
        if compact::is_finished(meta.compact_revision, meta.compact_next_id) {
            return Ok(CompactProgress { deleted: 0, finished: true });
        }
        match self.begin().and_then(|()| compact::step(&self.connection, &mut self.memory.meta, records_max))
        {
            Ok(progress) => Ok(progress),
            Err(error) => Err(self.roll_back(error)),
        }
    }

    /// Returns up to `pages_max` free pages to the file system, within the open SQLite transaction. The
    /// result says whether free pages are left. An error rolls back to the last commit, as in
    /// [`Writer::apply`].
    pub fn vacuum_step(&mut self, pages_max: usize) -> Result<bool, StoreError> {
        match self.begin().and_then(|()| self.vacuum(pages_max)) {
            Ok(left) => Ok(left),
            Err(error) => Err(self.roll_back(error)),
        }
    }

    fn vacuum(&self, pages_max: usize) -> Result<bool, StoreError> {
        const CONTEXT: &str = "free pages";
        // The pragma frees one page for each row that is read.
        let mut statement = self
            .connection
            .prepare(&format!("PRAGMA incremental_vacuum({})", pages_max.max(1)))
            .map_err(failed(CONTEXT))?;
        let mut rows = statement.query([]).map_err(failed(CONTEXT))?;
        while rows.next().map_err(failed(CONTEXT))?.is_some() {}
        let left: i64 = self
            .connection
            .query_row("PRAGMA freelist_count", [], |row| row.get(0))
            .map_err(failed(CONTEXT))?;
        Ok(left > 0)
    }

    fn begin(&self) -> Result<(), StoreError> {
        if self.connection.is_autocommit() {
            prepare(&self.connection, "BEGIN IMMEDIATE", "begin")?.execute([]).map_err(failed("begin"))?;
        }
        Ok(())
    }

    fn write_memory(&mut self) -> Result<(), StoreError> {
        if !self.planted.has(PlantedBug::ProposalsAfterCommit) {
            self.memory.proposals.write(&self.connection)?;
        }
        self.memory.meta.write(&self.connection)
    }

    /// Rolls back to the last commit, in the database and in memory. Returns the given error; if that one is
    /// not fatal and the rollback fails too, the error of the rollback.
    fn roll_back(&mut self, error: StoreError) -> StoreError {
        match self.load_last_commit() {
            // A damaged page does not keep the caller from continuing at the last commit, but this does.
            Err(worse) if matches!(error, StoreError::Damaged(_)) => {
                let detail = format!("the last commit cannot be loaded: {worse}");
                StoreError::Corrupt { path: DATABASE_FILE.into(), detail }
            }
            Err(worse) if !error.is_fatal() => worse,
            _ => error,
        }
    }

    fn load_last_commit(&mut self) -> Result<(), StoreError> {
        if !self.connection.is_autocommit() {
            self.connection.execute_batch("ROLLBACK").map_err(failed("roll back"))?;
        }
        self.uncommitted_bytes = 0;
        let memory = Memory::load(&self.connection)?;
        if self.planted.has(PlantedBug::MemoryOutlivesTransaction) {
            self.memory.meta = memory.meta;
        } else {
            self.memory = memory;
        }
        Ok(())
    }

    fn apply_one(&mut self, entry: &Entry, interest: &dyn Interest) -> Result<Applied, StoreError> {
        check_order(self.memory.meta.applied, entry.log_id)?;
        let mut events = Vec::new();
        let mut proposal_id = None;
        let result = match &entry.body {
            EntryBody::Blank => Ok(Response::Done),
            EntryBody::Membership(bytes) => {
                self.memory.meta.membership = Some((entry.log_id, bytes.clone()));
                Ok(Response::Done)
            }
            EntryBody::Command(proposal, command) => {
                proposal_id = Some(*proposal);
                match self.apply_command(entry.log_id, proposal, command, interest, &mut events) {
                    Ok(response) => Ok(response),
                    Err(ApplyError::Refused(refusal)) => Err(refusal),
                    Err(ApplyError::Failed(error)) => return Err(error),
                }
            }
        };
        self.memory.meta.applied = Some(entry.log_id);
        Ok(Applied {
            log_id: entry.log_id,
            proposal_id,
            result,
            revision: Revision(self.memory.meta.revision),
            compact_revision: Revision(self.memory.meta.compact_revision),
            events,
        })
    }

    fn apply_command(
        &mut self,
        log_id: LogId,
        proposal: &ProposalId,
        command: &Command,
        interest: &dyn Interest,
        events: &mut Vec<Event>,
    ) -> Result<Response, ApplyError> {
        let kind = command.kind.as_ref().ok_or(StoreError::UnknownCommand(log_id))?;
        bounds::check_command(proposal, kind).map_err(|_| CommandError::OutOfBounds)?;
        self.settle(proposal, kind)?;
        self.check_alarms(kind)?;
        let revisions = self.memory.revisions();
        let mut change = Change::new(&self.connection, interest, proposal, revisions);
        let mut response = match kind {
            Kind::Put(put) => {
                check_put(&self.connection, put)?;
                Response::Put { previous: change.put(put)? }
            }
            Kind::DeleteRange(delete) => {
                if count_delete(&self.connection, delete)? > CHANGES_PER_REVISION_MAX {
                    return Err(CommandError::TooManyChanges.into());
                }
                let (deleted, previous) = change.delete_range(delete)?;
                Response::DeleteRange { deleted, previous }
            }
            Kind::Txn(txn) => Response::Txn(run_txn(&self.connection, revisions, txn, &mut change)?),
            Kind::LeaseRevoke(revoke) => {
                self.check_revoke(log_id, revoke)?;
                revoke_lease(&self.connection, revoke.id, &mut change)?
            }
            Kind::LeaseGrant(grant) => grant_lease(&self.connection, grant)?,
            Kind::Compact(compact) => {
                raise_compact_revision(&mut self.memory.meta, compact)?;
                Response::Compact
            }
            Kind::Alarm(alarm) => {
                Response::Alarm(set_alarm(&self.connection, &mut self.memory.alarms, alarm)?)
            }
            Kind::RegisterMember(start) => {
                members::register(&self.connection, start)?;
                Response::Done
            }
            Kind::AddMember(add) => {
                members::add(&self.connection, add)?;
                Response::Done
            }
            Kind::UpdateMember(update) => {
                members::update(&self.connection, update)?;
                Response::Done
            }
            Kind::PromoteMember(promote) => {
                members::promote(&self.connection, promote.member)?;
                Response::Done
            }
            Kind::RemoveMember(remove) => {
                members::remove(&self.connection, remove.member)?;
                self.memory.proposals.remove(remove.member);
                Response::Done
            }
            Kind::EnrolMember(enrol) => {
                members::enrol(&self.connection, enrol)?;
                Response::Done
            }
            Kind::WithdrawMember(remove) => {
                members::withdraw(&self.connection, remove.member)?;
                self.memory.proposals.remove(remove.member);
                Response::Done
            }
            Kind::SetCredentials(next) => {
                crate::credentials::set(&self.connection, next)?;
                Response::Done
            }
            Kind::Noop(_) => Response::Done,
        };
        if change.answer.is_over {
            response.drop_records();
        }
        self.memory.meta.revision = change.revision();
        self.uncommitted_bytes += change.bytes;
        *events = change.events;
        Ok(response)
    }

    /// Records that a proposal is being applied, or refuses it (rule W1). The first entry of a member's start
    /// registers the boot that its proposals must have.
    fn settle(&mut self, proposal: &ProposalId, kind: &Kind) -> Result<(), ApplyError> {
        if let Kind::RegisterMember(register) = kind {
            if members::is_removed(&self.connection, register.member)? {
                return Err(CommandError::MemberRemoved.into());
            }
            self.memory.proposals.register(register.member, register.boot);
        }
        let settled = self.memory.proposals.settle(proposal);
        let is_forgotten = self.planted.has(PlantedBug::ProposalsAreForgotten);
        if is_forgotten && settled == Err(CommandError::AlreadyApplied) { Ok(()) } else { Ok(settled?) }
    }

    /// Refuses commands because of raised alarms. CORRUPT refuses everything that changes keys or leases.
    /// NOSPACE refuses what needs space, including every transaction with a put in any branch.
    fn check_alarms(&self, kind: &Kind) -> Result<(), CommandError> {
        if self.memory.alarms.is_empty() {
            return Ok(());
        }
        let is_refused_when_corrupt = match kind {
            Kind::Put(_)
            | Kind::DeleteRange(_)
            | Kind::Txn(_)
            | Kind::Compact(_)
            | Kind::LeaseGrant(_)
            | Kind::LeaseRevoke(_) => true,
            Kind::Alarm(_)
            | Kind::RegisterMember(_)
            | Kind::AddMember(_)
            | Kind::RemoveMember(_)
            | Kind::UpdateMember(_)
            | Kind::PromoteMember(_)
            | Kind::EnrolMember(_)
            | Kind::WithdrawMember(_)
            | Kind::SetCredentials(_)
            | Kind::Noop(_) => false,
        };
        if is_refused_when_corrupt && self.memory.has_alarm(AlarmKind::Corrupt) {
            return Err(CommandError::Corrupt);
        }
        let needs_space = match kind {
            Kind::Put(_) | Kind::LeaseGrant(_) => true,
            Kind::Txn(txn) => has_put(txn),
            _ => false,
        };
        if needs_space && self.memory.has_alarm(AlarmKind::NoSpace) {
            return Err(CommandError::NoSpace);
        }
        Ok(())
    }

    /// An expiry is only valid under the leader that proposed it, because a new leader starts by extending
    /// all leases to their full TTL (rule W3).
    fn check_revoke(&self, log_id: LogId, revoke: &LeaseRevoke) -> Result<(), ApplyError> {
        if let Some(under) = &revoke.expired_under
            && (under.term, under.node) != (log_id.leader.term, log_id.leader.node.0)
            && !self.planted.has(PlantedBug::ExpiryUnderAnyLeader)
        {
            return Err(CommandError::StaleExpiry.into());
        }
        if lease_ttl(&self.connection, revoke.id)?.is_none() {
            return Err(CommandError::LeaseNotFound.into());
        }
        Ok(())
    }
}

/// The log starts at index 0 or 1. Each entry follows the previous one, under the same leader or a later one.
fn check_order(applied: Option<LogId>, found: LogId) -> Result<(), StoreError> {
    let follows = match applied {
        Some(applied) => found.index == applied.index + 1 && found.leader >= applied.leader,
        None => found.index <= 1,
    };
    if follows { Ok(()) } else { Err(StoreError::Gap { applied: applied.unwrap_or_default(), found }) }
}

fn grant_lease(connection: &Connection, grant: &LeaseGrant) -> Result<Response, ApplyError> {
    const CONTEXT: &str = "grant a lease";
    // The order of these checks is that of etcd (`Grant` in `server/lease/lessor.go`).
    if grant.id == 0 {
        return Err(CommandError::LeaseNotFound.into());
    }
    if grant.ttl > bounds::LEASE_TTL_MAX {
        return Err(CommandError::LeaseTtlTooLarge.into());
    }
    if lease_ttl(connection, grant.id)?.is_some() {
        return Err(CommandError::LeaseExists.into());
    }
    prepare(connection, "INSERT INTO lease VALUES(?1, ?2)", CONTEXT)?
        .execute([grant.id, grant.ttl])
        .map_err(failed(CONTEXT))?;
    Ok(Response::LeaseGrant { id: grant.id, ttl: grant.ttl })
}

/// Deletes a lease and its keys.
fn revoke_lease(connection: &Connection, id: i64, change: &mut Change<'_>) -> Result<Response, ApplyError> {
    const CONTEXT: &str = "delete a lease";
    let names = lease_keys(connection, id)?;
    if names.len() as i64 > CHANGES_PER_REVISION_MAX {
        return Err(CommandError::TooManyChanges.into());
    }
    change.delete_all(names)?;
    prepare(connection, "DELETE FROM lease WHERE id = ?1", CONTEXT)?
        .execute([id])
        .map_err(failed(CONTEXT))?;
    Ok(Response::LeaseRevoke { id })
}

fn raise_compact_revision(meta: &mut Meta, compact: &Compact) -> Result<(), CommandError> {
    if compact.revision <= meta.compact_revision {
        return Err(CommandError::Compacted);
    }
    if compact.revision > meta.revision {
        return Err(CommandError::FutureRevision);
    }
    meta.compact_next_id = compact::next_id_after_raise(meta);
    meta.compact_revision = compact.revision;
    Ok(())
}

/// Returns what etcd returns: a raised alarm, even if it was raised before, or a cleared alarm, if it was
/// raised. Kind 0 does nothing.
fn set_alarm(
    connection: &Connection,
    alarms: &mut BTreeSet<AlarmRecord>,
    command: &Alarm,
) -> Result<Vec<AlarmRecord>, StoreError> {
    const CONTEXT: &str = "set an alarm";
    if command.alarm == 0 {
        return Ok(Vec::new());
    }
    let record = AlarmRecord { member: command.member, alarm: command.alarm };
    let row = (record.member as i64, record.alarm);
    if command.activate {
        if alarms.insert(record) {
            prepare(connection, "INSERT INTO alarm VALUES(?1, ?2)", CONTEXT)?
                .execute(row)
                .map_err(failed(CONTEXT))?;
        }
        return Ok(vec![record]);
    }
    if !alarms.remove(&record) {
        return Ok(Vec::new());
    }
    prepare(connection, "DELETE FROM alarm WHERE member = ?1 AND alarm = ?2", CONTEXT)?
        .execute(row)
        .map_err(failed(CONTEXT))?;
    Ok(vec![record])
}

#[cfg(test)]
mod tests;
