//! Connections for reading. A view is one SQLite read transaction, so all its answers show the same state.

use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use rusqlite::Connection;

use crate::change::{lease_keys, lease_ttl};
use crate::command::{RangeQuery, StoredCredentials, Txn};
use crate::error::StoreError;
use crate::events::events;
use crate::fatal::{OnFatal, ReportingView};
use crate::hash::hash_kv;
use crate::ids::{LeaseId, LogId, MemberId, Revision};
use crate::members;
use crate::meta::ViewPoint;
use crate::options::StoreOptions;
use crate::planted::{Planted, PlantedBug};
use crate::range::{Revisions, range, range_collected};
use crate::read::{
    DatabaseSize, EventBatch, EventsQuery, HistoryRecord, Keep, KeyValueRef, KvHash, LeaseRecord,
    MemberRecord, RangeSummary, ReadError, ReadView,
};
use crate::record::{HISTORY_COLUMNS, borrowed, retained};
use crate::response::{AlarmRecord, RangeResponse, TxnResponse};
use crate::retained::Retained;
use crate::schema::open_other;
use crate::sql::{failed, last_id, prepare, revision_of, sub_of};
use crate::txn::read_only_txn;
use crate::writer::load_alarms;

/// Number of steps of SQLite's virtual machine between two checks whether a read is still wanted; a few
/// hundred rows.
const STEPS_BETWEEN_CHECKS: i32 = 10_000;

/// A connection for reading. It keeps reading the database file that it was opened with.
#[derive(Debug)]
pub struct Reader {
    connection: Connection,
    /// The view that is kept open between calls.
    cached: Option<ViewPoint>,
    on_fatal: OnFatal,
    planted: Planted,
}

impl Reader {
    pub(crate) fn open(
        folder: &Path,
        options: &StoreOptions,
        shared_bytes: usize,
        on_fatal: OnFatal,
    ) -> Result<Reader, StoreError> {
        let connection = open_other(folder, options.reader_cache_bytes)?;
        // Our VFS maps nothing, but gives SQLite checked pages in memory (`checksums/copies.rs`).
        connection
            .execute_batch(&format!("PRAGMA query_only=1; PRAGMA mmap_size={shared_bytes}"))
            .map_err(failed("configure a reader"))?;
        Ok(Reader { connection, cached: None, on_fatal, planted: options.planted() })
    }

    /// Opens a view, passes it to `read`, and ends it afterwards. A cached view is ended first.
    pub fn with_view<T>(&mut self, read: impl FnOnce(&dyn ReadView) -> T) -> Result<T, StoreError> {
        self.release();
        let point = self.begin()?;
        let answer = read(&self.view(point));
        self.end();
        Ok(answer)
    }

    /// Like [`Reader::with_view`], but once `is_wanted` returns false, all further reads of the view fail.
    pub fn with_view_while<T>(
        &mut self,
        is_wanted: impl Fn() -> bool + Send + 'static,
        read: impl FnOnce(&dyn ReadView) -> T,
    ) -> Result<T, StoreError> {
        const CONTEXT: &str = "set the progress handler";
        self.release();
        self.connection
            .progress_handler(STEPS_BETWEEN_CHECKS, Some(move || !is_wanted()))
            .map_err(failed(CONTEXT))?;
        let answer = self.begin().map(|point| read(&self.view(point)));
        // Removed first, so that ending the transaction is not interrupted.
        self.connection.progress_handler(0, None::<fn() -> bool>).map_err(failed(CONTEXT))?;
        if answer.is_ok() {
            self.end();
        }
        answer
    }

    /// Like [`Reader::with_view`], but reuses the view of an earlier call if it includes the entry
    /// `at_least`. Otherwise it opens a new view, and keeps it open. The owner must end it with
    /// [`Reader::release`] within 100 ms, even if no further read comes, because an open view delays
    /// checkpoints (rule D3, `docs/consistency.md`).
    ///
    /// Views are compared by log id, not by revision, because some commands change what is read without
    /// changing the revision (rule D5).
    pub fn with_cached_view<T>(
        &mut self,
        at_least: LogId,
        read: impl FnOnce(&dyn ReadView) -> T,
    ) -> Result<T, StoreError> {
        let point = match self.cached {
            Some(cached) if cached.applied.is_some_and(|held| held >= at_least) => cached,
            Some(cached) if self.is_kept_by_planted_bug(&cached)? => cached,
            _ => {
                self.release();
                self.begin()?
            }
        };
        self.cached = Some(point);
        Ok(read(&self.view(point)))
    }

    /// Ends the cached view, if any.
    pub fn release(&mut self) {
        if self.cached.take().is_some() {
            self.end();
        }
    }

    /// Planted bug M29: compares views by revision.
    fn is_kept_by_planted_bug(&self, cached: &ViewPoint) -> Result<bool, StoreError> {
        if !self.planted.has(PlantedBug::ViewCachedByRevision) {
            return Ok(false);
        }
        let path = self.connection.path().unwrap_or_default();
        let newest = Connection::open(path).map_err(failed("read the newest revision"))?;
        Ok(ViewPoint::load(&newest)?.revision == cached.revision)
    }

    fn begin(&self) -> Result<ViewPoint, StoreError> {
        self.on_fatal.report(self.try_begin())
    }

    fn try_begin(&self) -> Result<ViewPoint, StoreError> {
        if !self.connection.is_autocommit() {
            // A view whose closure panicked has left its transaction open.
            self.end();
        }
        prepare(&self.connection, "BEGIN", "begin a read")?.execute([]).map_err(failed("begin a read"))?;
        ViewPoint::load(&self.connection).inspect_err(|_| self.end())
    }

    fn view(&self, point: ViewPoint) -> ReportingView<'_, View<'_>> {
        ReportingView { view: View::of(&self.connection, point), on_fatal: &self.on_fatal }
    }

    fn end(&self) {
        // Ending a read transaction writes nothing. Should it fail, the next begin() ends it.
        if let Ok(mut statement) = prepare(&self.connection, "COMMIT", "end a read") {
            let _ended = statement.execute([]);
        }
    }
}

/// A view that does not report fatal errors.
pub(crate) struct View<'c> {
    connection: &'c Connection,
    point: ViewPoint,
}

impl<'c> View<'c> {
    pub fn of(connection: &'c Connection, point: ViewPoint) -> View<'c> {
        View { connection, point }
    }

    fn revisions(&self) -> Revisions {
        Revisions { current: self.point.revision, compact: self.point.compact_revision }
    }
}

impl ReadView for View<'_> {
    fn log_id(&self) -> LogId {
        self.point.applied.unwrap_or_default()
    }

    fn revision(&self) -> Revision {
        Revision(self.point.revision)
    }

    fn compact_revision(&self) -> Revision {
        Revision(self.point.compact_revision)
    }

    fn range(
        &self,
        query: &RangeQuery,
        sink: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<RangeSummary, ReadError> {
        range(self.connection, self.revisions(), query, sink)
    }

    fn range_collected(&self, query: &RangeQuery) -> Result<RangeResponse, ReadError> {
        range_collected(self.connection, self.revisions(), query)
    }

    fn read_only_txn(&self, txn: &Txn, keep: &mut Keep<'_>) -> Result<TxnResponse, ReadError> {
        read_only_txn(self.connection, self.revisions(), txn, keep)
    }

    fn events(&self, request: &EventsQuery<'_>) -> Result<EventBatch, ReadError> {
        events(self.connection, &self.point, request)
    }

    fn hash_kv(&self, revision: Revision) -> Result<KvHash, ReadError> {
        hash_kv(self.connection, &self.point, revision)
    }

    fn leases(&self) -> Result<Vec<LeaseRecord>, ReadError> {
        const CONTEXT: &str = "read the leases";
        Ok(prepare(self.connection, "SELECT id, ttl FROM lease ORDER BY id", CONTEXT)?
            .query_map([], |row| Ok(LeaseRecord { id: LeaseId(row.get(0)?), ttl: row.get(1)? }))
            .and_then(|rows| rows.collect())
            .map_err(failed(CONTEXT))?)
    }

    fn lease(&self, id: LeaseId) -> Result<Option<LeaseRecord>, ReadError> {
        Ok(lease_ttl(self.connection, id.0)?.map(|ttl| LeaseRecord { id, ttl }))
    }

    fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, ReadError> {
        Ok(lease_keys(self.connection, id.0)?)
    }

    fn lease_keys_size(&self, id: LeaseId) -> Result<(usize, usize), ReadError> {
        const CONTEXT: &str = "measure the keys of a lease";
        const SIZE: &str =
            "SELECT count(*), coalesce(sum(length(name)), 0) FROM current WHERE lease = ?1 AND lease <> 0";
        let size = prepare(self.connection, SIZE, CONTEXT)?
            .query_row([id.0], |row| Ok((row.get::<_, i64>(0)? as usize, row.get::<_, i64>(1)? as usize)));
        Ok(size.map_err(failed(CONTEXT))?)
    }

    fn alarms(&self) -> Result<Vec<AlarmRecord>, ReadError> {
        let mut alarms = load_alarms(self.connection)?;
        alarms.sort_unstable();
        Ok(alarms)
    }

    fn members(&self) -> Result<Vec<MemberRecord>, ReadError> {
        Ok(members::load(self.connection)?)
    }

    fn removed_members(&self) -> Result<Vec<MemberId>, ReadError> {
        const CONTEXT: &str = "read the removed members";
        let mut removed = prepare(self.connection, "SELECT id FROM removed", CONTEXT)?
            .query_map([], |row| Ok(MemberId(row.get::<_, i64>(0)? as u64)))
            .and_then(|rows| rows.collect::<Result<Vec<_>, _>>())
            .map_err(failed(CONTEXT))?;
        removed.sort_unstable();
        Ok(removed)
    }

    fn credentials(&self) -> Result<StoredCredentials, ReadError> {
        Ok(crate::credentials::load(self.connection)?)
    }

    fn history(
        &self,
        sink: &mut dyn FnMut(HistoryRecord) -> Result<(), StoreError>,
    ) -> Result<(), ReadError> {
        const CONTEXT: &str = "read the history";
        let kept = Retained::load(self.connection, &self.point)?;
        let mut statement = prepare(
            self.connection,
            &format!("SELECT {HISTORY_COLUMNS} FROM history WHERE id <= ?1 ORDER BY id"),
            CONTEXT,
        )?;
        let mut rows = statement.query([last_id(self.point.revision)]).map_err(failed(CONTEXT))?;
        while let Some(row) = rows.next().map_err(failed(CONTEXT))? {
            let id: i64 = row.get(0).map_err(failed(CONTEXT))?;
            if !kept.contains(id) {
                continue;
            }
            let record = borrowed(row).map_err(failed(CONTEXT))?;
            let tombstone: bool = row.get(5).map_err(failed(CONTEXT))?;
            let kv = retained(record, tombstone);
            sink(HistoryRecord { revision: Revision(revision_of(id)), sub: sub_of(id), tombstone, kv })?;
        }
        Ok(())
    }

    fn database_size(&self) -> Result<DatabaseSize, ReadError> {
        Ok(database_size(self.connection)?)
    }
}

/// Size of the database file of a connection.
pub(crate) fn database_size(connection: &Connection) -> Result<DatabaseSize, StoreError> {
    let read = |sql: &str| {
        prepare(connection, sql, "measure the database")?
            .query_row([], |row| row.get::<_, i64>(0))
            .map_err(failed("measure the database"))
    };
    let page_bytes = read("PRAGMA page_size")?;
    let pages = read("PRAGMA page_count")?;
    let free = read("PRAGMA freelist_count")?;
    Ok(DatabaseSize { total_bytes: pages * page_bytes, in_use_bytes: (pages - free) * page_bytes })
}
