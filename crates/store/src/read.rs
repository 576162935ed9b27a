//! Reads from one consistent view, for Range, Watch, HashKV, leases and backups.

use std::ops::ControlFlow;

use crate::command::{RangeQuery, StoredCredentials, Txn};
use crate::error::StoreError;
use crate::event::{Event, KeyValue};
use crate::ids::{LeaseId, LogId, MemberId, Revision};
use crate::response::{AlarmRecord, RangeResponse, TxnResponse};

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The revision is below the compact revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above that of the view.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// SQLite failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A record borrowed from SQLite's page, so that its bytes are copied only once, into the encoded answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyValueRef<'a> {
    /// Key.
    pub key: &'a [u8],
    /// Revision that created the key.
    pub create_revision: i64,
    /// Revision of the last change.
    pub mod_revision: i64,
    /// Number of changes since the key was created.
    pub version: i64,
    /// Value; empty if `keys_only` is set.
    pub value: &'a [u8],
    /// Lease; 0 if `keys_only` is set.
    pub lease: i64,
}

/// The result of a Range, apart from the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeSummary {
    /// Number of keys in the interval at that revision.
    pub count: i64,
    /// Whether the limit cut the answer short.
    pub more: bool,
}

/// Events for a watch that catches up.
#[derive(Clone, Debug, Default)]
pub struct EventBatch {
    /// The events of complete revisions, in order.
    pub events: Vec<Event>,
    /// The batch contains all events of the interval up to and including this revision.
    pub through: Revision,
    /// One revision is larger than the query allows, and `events` is empty.
    pub is_too_large: bool,
}

/// The answer to HashKV, from a single view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// etcd's CRC-32C.
    pub hash: u32,
    /// The revision that was hashed.
    pub hash_revision: Revision,
    /// The compact revision at that time.
    pub compact_revision: Revision,
    /// The revision of the view.
    pub current_revision: Revision,
}

/// A granted lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// Id of the lease.
    pub id: LeaseId,
    /// Granted TTL in seconds.
    pub ttl: i64,
}

/// The published record of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberRecord {
    /// Id of the member.
    pub id: MemberId,
    /// Name; empty if it has never started.
    pub name: String,
    /// Peer URLs.
    pub peer_urls: Vec<String>,
    /// Client URLs; empty if it has never started.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner, which does not vote until it is promoted.
    pub is_learner: bool,
    /// Site; may be empty.
    pub site: String,
    /// Lowest peer protocol version.
    pub protocol_min: u32,
    /// Highest peer protocol version.
    pub protocol_max: u32,
    /// How many members may vote at most (`--voters`); 0 if it was not given.
    pub voters_max: u32,
    /// Registered boot number; 0 if it has never started.
    pub boot: u64,
    /// Random number of the registered boot.
    pub boot_nonce: u64,
    /// Random id of its data directory.
    pub incarnation: String,
    /// Its public key; empty unless the cluster has its own CA.
    pub public_key: Vec<u8>,
}

impl MemberRecord {
    /// Whether the member has ever registered a start. Before that, its join is not complete.
    pub fn has_started(&self) -> bool {
        self.boot != 0
    }
}

/// A history record, as in HashKV and etcd backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRecord {
    /// Revision.
    pub revision: Revision,
    /// Sub-revision.
    pub sub: i64,
    /// Whether the record is a deletion. Only the key is set then.
    pub tombstone: bool,
    /// The record.
    pub kv: KeyValue,
}

/// Sizes of the database file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSize {
    /// Size of all pages, without SQLite's WAL.
    pub total_bytes: i64,
    /// Size of the pages in use.
    pub in_use_bytes: i64,
}

/// Decides for each record whether it is part of the collected answer.
pub type Keep<'a> = dyn FnMut(KeyValueRef<'_>) -> Kept + 'a;

/// What happens to a record that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// It is part of the answer.
    Yes,
    /// It is left out.
    No,
    /// It is left out, and no further records are read.
    Stop,
}

/// A consistent view of the store: one SQLite read transaction. All answers show the state after the same log
/// entry.
pub trait ReadView {
    /// The last applied entry.
    fn log_id(&self) -> LogId;
    /// The revision.
    fn revision(&self) -> Revision;
    /// The compact revision; -1 before the first compaction.
    fn compact_revision(&self) -> Revision;
    /// Runs a Range and passes the records to `sink`, after limit, filters and sort order are applied. If
    /// `sink` returns Break, no further records are read, but the summary still covers the whole interval.
    /// The summary comes last, so a caller that encodes the answer on the fly has to write it last.
    fn range(
        &self,
        query: &RangeQuery,
        sink: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<RangeSummary, ReadError>;
    /// Runs a Range and collects the records.
    fn range_collected(&self, query: &RangeQuery) -> Result<RangeResponse, ReadError>;
    /// Runs a transaction that consists only of Ranges, without nested transactions. Its compares and reads
    /// use this view. Reading continues after records that `keep` leaves out, so that a caller with too little
    /// memory learns how much the full answer would need.
    fn read_only_txn(&self, txn: &Txn, keep: &mut Keep<'_>) -> Result<TxnResponse, ReadError>;
    /// Returns the events of the interval with `from <= revision <= to`. The batch ends, with a complete
    /// revision, after `revisions_max` revisions or about `bytes_max` bytes. `with_previous` also reads the
    /// previous records ([`crate::event::Previous`]).
    fn events(&self, request: &EventsQuery<'_>) -> Result<EventBatch, ReadError>;
    /// etcd's HashKV at a revision; 0 means the current one.
    fn hash_kv(&self, revision: Revision) -> Result<KvHash, ReadError>;
    /// All leases, ordered by id.
    fn leases(&self) -> Result<Vec<LeaseRecord>, ReadError>;
    /// A single lease.
    fn lease(&self, id: LeaseId) -> Result<Option<LeaseRecord>, ReadError>;
    /// The keys attached to a lease, in key order.
    fn lease_keys(&self, id: LeaseId) -> Result<Vec<bytes::Bytes>, ReadError>;
    /// Number and total length of these keys.
    fn lease_keys_size(&self, id: LeaseId) -> Result<(usize, usize), ReadError>;
    /// The raised alarms.
    fn alarms(&self) -> Result<Vec<AlarmRecord>, ReadError>;
    /// The published members, ordered by id.
    fn members(&self) -> Result<Vec<MemberRecord>, ReadError>;
    /// The ids of removed members.
    fn removed_members(&self) -> Result<Vec<MemberId>, ReadError>;
    /// The cluster's CA and join tokens.
    fn credentials(&self) -> Result<StoredCredentials, ReadError>;
    /// Passes every history record that etcd would retain to `sink`, ordered by revision and sub-revision.
    /// Used for backups.
    fn history(&self, sink: &mut dyn FnMut(HistoryRecord) -> Result<(), StoreError>)
    -> Result<(), ReadError>;
    /// Size of the database file.
    fn database_size(&self) -> Result<DatabaseSize, ReadError>;
}

/// Arguments of [`ReadView::events`].
#[derive(Clone, Copy, Debug)]
pub struct EventsQuery<'a> {
    /// First key.
    pub key: &'a [u8],
    /// etcd's range end.
    pub range_end: &'a [u8],
    /// The first revision.
    pub from: Revision,
    /// The last revision.
    pub to: Revision,
    /// Whether to read the previous records.
    pub with_previous: bool,
    /// Maximum number of revisions in a batch (etcd: 1000).
    pub revisions_max: usize,
    /// Approximate maximum size of a batch in bytes. A revision is never split.
    pub bytes_max: usize,
    /// Approximate maximum size of one revision. If there is a larger one, nothing is read.
    pub revision_bytes_max: usize,
}
