//! Reports damage and disk failures as soon as a reader finds them, even if the caller ignores the error.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use crate::command::{RangeQuery, StoredCredentials, Txn};
use crate::error::StoreError;
use crate::ids::{LeaseId, LogId, MemberId, Revision};
use crate::read::{
    DatabaseSize, EventBatch, EventsQuery, HistoryRecord, Keep, KeyValueRef, KvHash, LeaseRecord,
    MemberRecord, RangeSummary, ReadError, ReadView,
};
use crate::response::{AlarmRecord, RangeResponse, TxnResponse};

/// Called with each fatal error of a reader, before the reader's caller gets it.
type Report = Arc<dyn Fn(&StoreError) + Send + Sync>;

/// The function to call with fatal errors, if there is one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct OnFatal(Option<Report>);

impl fmt::Debug for OnFatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "OnFatal({})", self.0.is_some())
    }
}

impl OnFatal {
    pub fn new(report: impl Fn(&StoreError) + Send + Sync + 'static) -> OnFatal {
        OnFatal(Some(Arc::new(report)))
    }

    /// Reports the error if it is fatal, and returns the result unchanged.
    pub fn report<T, E: MayBeFatal>(&self, result: Result<T, E>) -> Result<T, E> {
        if let Err(error) = &result
            && let Some(fatal) = error.fatal()
            && let Some(report) = &self.0
        {
            report(fatal);
        }
        result
    }
}

/// An error that may contain a fatal one.
pub(crate) trait MayBeFatal {
    fn fatal(&self) -> Option<&StoreError>;
}

impl MayBeFatal for StoreError {
    fn fatal(&self) -> Option<&StoreError> {
        self.is_fatal().then_some(self)
    }
}

impl MayBeFatal for ReadError {
    fn fatal(&self) -> Option<&StoreError> {
        match self {
            ReadError::Store(error) => error.fatal(),
            ReadError::Compacted | ReadError::FutureRevision => None,
        }
    }
}

/// A view that reports fatal errors. Readers hand out no other views.
pub(crate) struct ReportingView<'a, V> {
    pub view: V,
    pub on_fatal: &'a OnFatal,
}

impl<V: ReadView> ReadView for ReportingView<'_, V> {
    fn log_id(&self) -> LogId {
        self.view.log_id()
    }

    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn compact_revision(&self) -> Revision {
        self.view.compact_revision()
    }

    fn range(
        &self,
        query: &RangeQuery,
        sink: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<RangeSummary, ReadError> {
        self.on_fatal.report(self.view.range(query, sink))
    }

    fn range_collected(&self, query: &RangeQuery) -> Result<RangeResponse, ReadError> {
        self.on_fatal.report(self.view.range_collected(query))
    }

    fn read_only_txn(&self, txn: &Txn, keep: &mut Keep<'_>) -> Result<TxnResponse, ReadError> {
        self.on_fatal.report(self.view.read_only_txn(txn, keep))
    }

    fn events(&self, request: &EventsQuery<'_>) -> Result<EventBatch, ReadError> {
        self.on_fatal.report(self.view.events(request))
    }

    fn hash_kv(&self, revision: Revision) -> Result<KvHash, ReadError> {
        self.on_fatal.report(self.view.hash_kv(revision))
    }

    fn leases(&self) -> Result<Vec<LeaseRecord>, ReadError> {
        self.on_fatal.report(self.view.leases())
    }

    fn lease(&self, id: LeaseId) -> Result<Option<LeaseRecord>, ReadError> {
        self.on_fatal.report(self.view.lease(id))
    }

    fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, ReadError> {
        self.on_fatal.report(self.view.lease_keys(id))
    }

    fn lease_keys_size(&self, id: LeaseId) -> Result<(usize, usize), ReadError> {
        self.on_fatal.report(self.view.lease_keys_size(id))
    }

    fn alarms(&self) -> Result<Vec<AlarmRecord>, ReadError> {
        self.on_fatal.report(self.view.alarms())
    }

    fn members(&self) -> Result<Vec<MemberRecord>, ReadError> {
        self.on_fatal.report(self.view.members())
    }

    fn removed_members(&self) -> Result<Vec<MemberId>, ReadError> {
        self.on_fatal.report(self.view.removed_members())
    }

    fn credentials(&self) -> Result<StoredCredentials, ReadError> {
        self.on_fatal.report(self.view.credentials())
    }

    fn history(
        &self,
        sink: &mut dyn FnMut(HistoryRecord) -> Result<(), StoreError>,
    ) -> Result<(), ReadError> {
        self.on_fatal.report(self.view.history(sink))
    }

    fn database_size(&self) -> Result<DatabaseSize, ReadError> {
        self.on_fatal.report(self.view.database_size())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use rusqlite::Connection;

    use super::*;
    use crate::command::Compare;
    use crate::meta::ViewPoint;
    use crate::read::Kept;
    use crate::reader::View;
    use crate::store::Store;

    /// Calls every method of a view and returns whether it failed as expected. Some tables hold impossible
    /// values, others are missing.
    fn ask_for_everything(view: &dyn ReadView) -> [bool; 14] {
        let query = RangeQuery { key: Bytes::from_static(b"k"), ..Default::default() };
        let all = EventsQuery {
            key: b"\0",
            range_end: b"\0",
            from: Revision(2),
            to: Revision(2),
            with_previous: true,
            revisions_max: 9,
            bytes_max: 9999,
            revision_bytes_max: usize::MAX,
        };
        let compare = Compare { key: Bytes::from_static(b"k"), ..Default::default() };
        let txn = Txn { compare: vec![compare], ..Default::default() };
        [
            view.range(&query, &mut |_| ControlFlow::Continue(())).is_err(),
            view.range_collected(&query).is_err(),
            view.read_only_txn(&txn, &mut |_| Kept::Yes).is_err(),
            view.events(&all).is_err(),
            view.hash_kv(Revision(0)).is_err(),
            view.leases().is_err(),
            view.lease(LeaseId(1)).is_err(),
            view.lease_keys(LeaseId(1)).is_err(),
            // Looks at no key.
            view.lease_keys_size(LeaseId(1)).is_ok(),
            view.alarms().is_err(),
            view.members().is_err(),
            view.removed_members().is_err(),
            view.history(&mut |_| Ok(())).is_err(),
            // Reads no table, so it does not find the damage.
            view.database_size().is_ok(),
        ]
    }

    #[test]
    fn every_read_that_finds_damage_reports_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let (store, writer) = Store::open(folder.path(), Default::default()).expect("a store");
        drop((store, writer));
        let connection = Connection::open(folder.path().join("store.db")).expect("a connection");
        connection
            .execute_batch(
                "INSERT INTO history VALUES((2 << 22), CAST('k' AS BLOB), 'x', 'x', 'x', 'x', 'x', 'x');
                 INSERT INTO current VALUES(CAST('k' AS BLOB), 'x', 'x', 'x', 1, 'x');
                 INSERT INTO current VALUES('text', 1, 1, 1, 1, 0);
                 INSERT INTO lease VALUES(1, 'x');
                 INSERT INTO alarm VALUES('x', 'x');
                 INSERT INTO member VALUES(1, 'x');
                 DROP TABLE removed;
                 CREATE TABLE removed(id TEXT);
                 INSERT INTO removed VALUES('x');",
            )
            .expect("impossible values");
        let told = Arc::new(AtomicU32::new(0));
        let on_fatal = OnFatal::new({
            let told = told.clone();
            move |error| {
                assert!(error.is_fatal(), "{error}");
                told.fetch_add(1, Ordering::Relaxed);
            }
        });
        let point = ViewPoint { applied: None, revision: 2, compact_revision: -1, compact_next_id: 0 };
        let view = ReportingView { view: View::of(&connection, point), on_fatal: &on_fatal };
        assert_eq!(ask_for_everything(&view), [true; 14]);
        assert_eq!(told.load(Ordering::Relaxed), 12);
    }

    #[test]
    fn errors_that_a_caller_can_cause_are_not_reported() {
        let on_fatal = OnFatal::new(|error| panic!("{error}"));
        let errors = [
            ReadError::Compacted,
            ReadError::FutureRevision,
            // Writing a backup can stop with this error.
            ReadError::Store(StoreError::Full),
        ];
        for error in errors {
            assert!(on_fatal.report::<(), _>(Err(error)).is_err());
        }
    }
}
