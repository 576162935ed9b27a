//! The result of applying a command: the answer to the proposer, and the events for watchers.

use crate::command::AlarmKind;
use crate::event::{Event, KeyValue};
use crate::ids::{LogId, ProposalId, Revision};
use crate::key_values::KeyValues;
use crate::sql::CHANGES_PER_REVISION_MAX;

/// An applied log entry.
#[derive(Clone, Debug)]
pub struct Applied {
    /// Id of the entry.
    pub log_id: LogId,
    /// Id of the proposal; `None` for blank and membership entries.
    pub proposal_id: Option<ProposalId>,
    /// The answer, or the reason why nothing was changed.
    pub result: Result<Response, CommandError>,
    /// The store's revision after the entry.
    pub revision: Revision,
    /// The compact revision after the entry; -1 before the first compaction.
    pub compact_revision: Revision,
    /// The changes, in the order (revision, sub). All events of one entry have the same revision.
    pub events: Vec<Event>,
}

/// The answer to a command that succeeded.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// Answers Put.
    Put {
        /// The previous record, if it was requested and there was one.
        previous: Option<KeyValue>,
    },
    /// Answers DeleteRange.
    DeleteRange {
        /// Number of deleted keys.
        deleted: i64,
        /// The previous records in key order, if requested.
        previous: KeyValues,
    },
    /// Answers Txn.
    Txn(TxnResponse),
    /// Answers Compact.
    Compact,
    /// Answers LeaseGrant.
    LeaseGrant {
        /// Id of the lease.
        id: i64,
        /// TTL in seconds.
        ttl: i64,
    },
    /// Answers LeaseRevoke, whether requested or by expiry.
    LeaseRevoke {
        /// Id of the lease.
        id: i64,
    },
    /// Answers Alarm with the alarms that were raised or cleared.
    Alarm(Vec<AlarmRecord>),
    /// Answers commands about members, Noop, blank and membership entries.
    Done,
}

impl Response {
    /// Drops the records of an answer that is too large.
    pub(crate) fn drop_records(&mut self) {
        match self {
            Response::Put { previous } => *previous = None,
            Response::DeleteRange { previous, .. } => *previous = KeyValues::default(),
            Response::Txn(txn) => txn.drop_records(),
            _ => {}
        }
    }
}

/// The answer to a Range, either within a transaction or collected as a whole.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeResponse {
    /// The records.
    pub kvs: KeyValues,
    /// Whether the limit cut the answer short.
    pub more: bool,
    /// Number of keys in the interval at that revision.
    pub count: i64,
}

/// The answer to a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TxnResponse {
    /// Whether the `success` branch ran.
    pub succeeded: bool,
    /// One answer for each operation.
    pub responses: Vec<OpResponse>,
}

impl TxnResponse {
    /// Size of all encoded records in the answer.
    pub fn records_bytes(&self) -> usize {
        let of_op = |response: &OpResponse| match response {
            OpResponse::Range { range, .. } => range.kvs.encoded_bytes(),
            OpResponse::Put { previous, .. } => previous.as_ref().map_or(0, |kv| kv.borrowed().encoded_len()),
            OpResponse::DeleteRange { previous, .. } => previous.encoded_bytes(),
            OpResponse::Txn(nested) => nested.records_bytes(),
        };
        self.responses.iter().map(of_op).sum()
    }

    fn drop_records(&mut self) {
        for response in &mut self.responses {
            match response {
                OpResponse::Range { range, .. } => range.kvs = KeyValues::default(),
                OpResponse::Put { previous, .. } => *previous = None,
                OpResponse::DeleteRange { previous, .. } => *previous = KeyValues::default(),
                OpResponse::Txn(nested) => nested.drop_records(),
            }
        }
    }
}

/// The answer to one operation, with the revision that etcd puts into the header of that answer.
#[derive(Clone, Debug, PartialEq)]
pub enum OpResponse {
    /// Answers a Range.
    Range {
        /// Header revision: the old one before the first change of the transaction, the new one after it.
        revision: Revision,
        /// The answer.
        range: RangeResponse,
    },
    /// Answers a Put.
    Put {
        /// Header revision.
        revision: Revision,
        /// The previous record, if requested.
        previous: Option<KeyValue>,
    },
    /// Answers a DeleteRange.
    DeleteRange {
        /// Header revision.
        revision: Revision,
        /// Number of deleted keys.
        deleted: i64,
        /// The previous records, if requested.
        previous: KeyValues,
    },
    /// Answers a nested transaction; the header revision is 0 on the wire.
    Txn(TxnResponse),
}

/// A raised alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AlarmRecord {
    /// The member that the alarm is about.
    pub member: u64,
    /// The number of an [`AlarmKind`].
    pub alarm: i32,
}

impl AlarmRecord {
    /// Whether the alarm is of this kind.
    pub fn is(self, kind: AlarmKind) -> bool {
        self.alarm == i32::from(kind)
    }
}

/// Why a command was refused and changed nothing. This is replicated behaviour: every member decides alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// A put without a key. The services refuse it before it is proposed, because no request could read or
    /// delete such a key.
    #[error("key is not provided")]
    EmptyKey,
    /// The lease of a put or revoke does not exist.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// The id of a grant is already in use.
    #[error("lease already exists")]
    LeaseExists,
    /// The TTL of a grant is above [`crate::bounds::LEASE_TTL_MAX`].
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// A number of the command or of its proposal's id is above its bound ([`crate::bounds`]).
    #[error("a number of the command is out of bounds")]
    OutOfBounds,
    /// `ignore_value` or `ignore_lease` for a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// The revision is below the compact revision; for Compact, at or below it.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision is above the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The NOSPACE alarm is raised, and the command would need space.
    #[error("database space exceeded")]
    NoSpace,
    /// The CORRUPT alarm is raised.
    #[error("corrupt cluster")]
    Corrupt,
    /// The expiry of a lease, proposed by an earlier leader (rule W3).
    #[error("the lease's expiry was proposed by another leader")]
    StaleExpiry,
    /// A repeated proposal that was applied before (rule W1).
    #[error("this proposal has been applied before")]
    AlreadyApplied,
    /// The proposal comes from a boot that is not the registered one (rule W1).
    #[error("proposed by a boot that is not registered")]
    UnregisteredBoot,
    /// No member has this id.
    #[error("member not found")]
    MemberNotFound,
    /// The id belongs to a member, or belonged to one before.
    #[error("member ID already exist")]
    MemberExists,
    /// Another member has one of these peer URLs.
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    /// Another member has this name.
    #[error("member name already exists")]
    NameExists,
    /// The credentials were replaced after the proposer had read them.
    #[error("the credentials have changed")]
    CredentialsChanged,
    /// The member to promote is already a voter.
    #[error("can only promote a learner member")]
    NotALearner,
    /// Removing the member would leave no voter.
    #[error("re-configuration failed due to not enough started members")]
    LastVoter,
    /// A removed member tries to register.
    #[error("the member was removed")]
    MemberRemoved,
    /// More deletions than one revision can number.
    #[error("more than {max} changes in one revision", max = CHANGES_PER_REVISION_MAX)]
    TooManyChanges,
}
