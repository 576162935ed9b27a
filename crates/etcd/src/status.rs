//! The one table of gRPC codes and etcd's exact error texts. Clients match both.

use dqlited_raft::{ProposeError, ReadFailure, TransferError};
use dqlited_store::read::ReadError;
use dqlited_store::{CommandError, StoreError};
use tonic::{Code, Status};

/// What to do about damage in the store.
const REPAIR: &str = "restore the data directory from a backup";

/// Every error that a client can get, by etcd's name for it. [`EtcdError::row`] has codes and texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EtcdError {
    EmptyKey,
    /// `ignore_value` or `ignore_lease` was used for a key that does not exist, or an operation of a txn is
    /// empty.
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    TooManyOps,
    DuplicateKey,
    InvalidSortOption,
    InvalidClientApiVersion,
    RequestTooLarge,
    BadMemberUrls,
    UserNameEmpty,
    RoleNameEmpty,
    PermissionNotGiven,
    AuthenticationFailed,
    InvalidAuthManagement,
    AuthRevisionOld,
    DowngradeVersionFormat,
    DowngradeVersionInvalid,
    LeaseNotFound,
    MemberNotFound,
    LeaseExists,
    MemberExists,
    PeerUrlExists,
    NotALearner,
    LearnerNotReady,
    TooManyLearners,
    NotSupportedForLearner,
    NotLeader,
    BadLeaderTransferee,
    NotCapable,
    AuthNotEnabled,
    ClusterVersionUnavailable,
    DowngradeInProgress,
    NoInflightDowngrade,
    ClusterIdMismatch,
    Compacted,
    FutureRevision,
    LeaseTtlTooLarge,
    NoSpace,
    NoLeader,
    LeaderChanged,
    Stopped,
    /// The outcome of a write is unknown: it may be carried out later.
    TimedOut,
    TimedOutLeaderFailure,
    TimedOutConnectionLost,
    TimedOutAppliedIndex,
    Unhealthy,
    Corrupt,
    WatchCanceled,
    RequestCanceled,
    /// The client's own deadline; also a write while there is no leader at all.
    DeadlineExceeded,
    /// A queue is full. (etcd means RESOURCE_EXHAUSTED and sends UNKNOWN: clients match the text.)
    TooManyRequests,
    /// Meant as FAILED_PRECONDITION by etcd, sent as UNKNOWN.
    NotEnoughStartedMembers,
    UnknownMethod,
    LeaderTransferTimedOut,
    NotPrimaryLessor,
    LockSessionExpired,
    ElectionNoLeader,
    ElectionNotLeader,
    LeaderFieldMissing,
    StreamSortUnsupported,
    StreamFilterUnsupported,
    /// Reason of a refused watch: no key is in its range.
    WatchRangeEmpty,
    /// Reason of a refused watch: the stream already has a watch with this id.
    WatchIdTaken,
    /// Reason of a refused watch: etcd accepts the id -1, but its answers cannot be told from those for the
    /// whole stream.
    WatchIdReserved,
}

impl EtcdError {
    /// The gRPC code and text that etcd 3.7 sends.
    pub const fn row(self) -> (Code, &'static str) {
        use EtcdError::*;
        match self {
            EmptyKey => (Code::InvalidArgument, "etcdserver: key is not provided"),
            KeyNotFound => (Code::InvalidArgument, "etcdserver: key not found"),
            ValueProvided => (Code::InvalidArgument, "etcdserver: value is provided"),
            LeaseProvided => (Code::InvalidArgument, "etcdserver: lease is provided"),
            TooManyOps => (Code::InvalidArgument, "etcdserver: too many operations in txn request"),
            DuplicateKey => (Code::InvalidArgument, "etcdserver: duplicate key given in txn request"),
            InvalidSortOption => (Code::InvalidArgument, "etcdserver: invalid sort option"),
            InvalidClientApiVersion => (Code::InvalidArgument, "etcdserver: invalid client api version"),
            RequestTooLarge => (Code::InvalidArgument, "etcdserver: request is too large"),
            BadMemberUrls => (Code::InvalidArgument, "etcdserver: given member URLs are invalid"),
            UserNameEmpty => (Code::InvalidArgument, "etcdserver: user name is empty"),
            RoleNameEmpty => (Code::InvalidArgument, "etcdserver: role name is empty"),
            PermissionNotGiven => (Code::InvalidArgument, "etcdserver: permission not given"),
            AuthenticationFailed => {
                (Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password")
            }
            InvalidAuthManagement => (Code::InvalidArgument, "etcdserver: invalid auth management"),
            AuthRevisionOld => (Code::InvalidArgument, "etcdserver: revision of auth store is old"),
            DowngradeVersionFormat => {
                (Code::InvalidArgument, "etcdserver: wrong downgrade target version format")
            }
            DowngradeVersionInvalid => {
                (Code::InvalidArgument, "etcdserver: invalid downgrade target version")
            }
            LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
            MemberNotFound => (Code::NotFound, "etcdserver: member not found"),
            LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
            MemberExists => (Code::FailedPrecondition, "etcdserver: member ID already exist"),
            PeerUrlExists => (Code::FailedPrecondition, "etcdserver: Peer URLs already exists"),
            NotALearner => (Code::FailedPrecondition, "etcdserver: can only promote a learner member"),
            LearnerNotReady => (
                Code::FailedPrecondition,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            TooManyLearners => (Code::FailedPrecondition, "etcdserver: too many learner members in cluster"),
            NotSupportedForLearner => (Code::FailedPrecondition, "etcdserver: rpc not supported for learner"),
            NotLeader => (Code::FailedPrecondition, "etcdserver: not leader"),
            BadLeaderTransferee => (Code::FailedPrecondition, "etcdserver: bad leader transferee"),
            NotCapable => (Code::FailedPrecondition, "etcdserver: not capable"),
            AuthNotEnabled => (Code::FailedPrecondition, "etcdserver: authentication is not enabled"),
            ClusterVersionUnavailable => {
                (Code::FailedPrecondition, "etcdserver: cluster version not found during downgrade")
            }
            DowngradeInProgress => {
                (Code::FailedPrecondition, "etcdserver: cluster has a downgrade job in progress")
            }
            NoInflightDowngrade => (Code::FailedPrecondition, "etcdserver: no inflight downgrade job"),
            ClusterIdMismatch => (Code::FailedPrecondition, "etcdserver: cluster ID mismatch"),
            Compacted => (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted"),
            FutureRevision => (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision"),
            LeaseTtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
            NoSpace => (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded"),
            NoLeader => (Code::Unavailable, "etcdserver: no leader"),
            LeaderChanged => (Code::Unavailable, "etcdserver: leader changed"),
            Stopped => (Code::Unavailable, "etcdserver: server stopped"),
            TimedOut => (Code::Unavailable, "etcdserver: request timed out"),
            TimedOutLeaderFailure => {
                (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure")
            }
            TimedOutConnectionLost => {
                (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost")
            }
            TimedOutAppliedIndex => (
                Code::Unavailable,
                "etcdserver: request timed out, waiting for the applied index took too long",
            ),
            Unhealthy => (Code::Unavailable, "etcdserver: unhealthy cluster"),
            Corrupt => (Code::DataLoss, "etcdserver: corrupt cluster"),
            WatchCanceled => (Code::Cancelled, "etcdserver: watch canceled"),
            RequestCanceled => (Code::Cancelled, "etcdserver: request canceled"),
            DeadlineExceeded => (Code::DeadlineExceeded, "context deadline exceeded"),
            TooManyRequests => (Code::Unknown, "etcdserver: too many requests"),
            NotEnoughStartedMembers => {
                (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members")
            }
            UnknownMethod => (Code::Unknown, "etcdserver: unknown method"),
            LeaderTransferTimedOut => {
                (Code::Unknown, "etcdserver: request timed out, leader transfer took too long")
            }
            NotPrimaryLessor => (Code::Unknown, "not a primary lessor"),
            LockSessionExpired => (Code::Unknown, "mutex: session is expired"),
            ElectionNoLeader => (Code::Unknown, "election: no leader"),
            ElectionNotLeader => (Code::Unknown, "election: not leader"),
            LeaderFieldMissing => (Code::Unknown, "\"leader\" field must be provided"),
            StreamSortUnsupported => (Code::Unimplemented, "RangeStream does not support custom sort orders"),
            StreamFilterUnsupported => (Code::Unimplemented, "RangeStream does not support revision filters"),
            WatchRangeEmpty => (Code::Unknown, "mvcc: watcher range is empty"),
            WatchIdTaken => (Code::Unknown, "mvcc: duplicate watch ID provided on the WatchStream"),
            WatchIdReserved => (Code::Unknown, "mvcc: watch ID -1 is reserved"),
        }
    }

    /// The text without the code, for the few answers that contain it as a field.
    pub const fn text(self) -> &'static str {
        self.row().1
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        let (code, text) = error.row();
        Status::new(code, text)
    }
}

/// The status for a command that was applied but changed nothing.
pub fn from_command_error(error: CommandError) -> Status {
    let error = match error {
        CommandError::EmptyKey => EtcdError::EmptyKey,
        CommandError::LeaseNotFound => EtcdError::LeaseNotFound,
        CommandError::LeaseExists => EtcdError::LeaseExists,
        CommandError::LeaseTtlTooLarge => EtcdError::LeaseTtlTooLarge,
        CommandError::KeyNotFound => EtcdError::KeyNotFound,
        CommandError::Compacted => EtcdError::Compacted,
        CommandError::FutureRevision => EtcdError::FutureRevision,
        CommandError::NoSpace => EtcdError::NoSpace,
        CommandError::Corrupt => EtcdError::Corrupt,
        // The first copy of the proposal got the answer. For this caller the outcome is unknown.
        CommandError::AlreadyApplied => EtcdError::TimedOut,
        // The command was certainly not applied (rules W1 and W3).
        CommandError::StaleExpiry | CommandError::UnregisteredBoot => EtcdError::LeaderChanged,
        CommandError::MemberNotFound => EtcdError::MemberNotFound,
        CommandError::MemberExists => EtcdError::MemberExists,
        CommandError::PeerUrlExists => EtcdError::PeerUrlExists,
        CommandError::NotALearner => EtcdError::NotALearner,
        CommandError::LastVoter => EtcdError::NotEnoughStartedMembers,
        // No call of etcd's API proposes these commands.
        CommandError::NameExists | CommandError::CredentialsChanged => {
            return Status::failed_precondition(format!("etcdserver: {error}"));
        }
        // Only a member that starts can get this error.
        CommandError::MemberRemoved => EtcdError::Stopped,
        // Limits of our own, far beyond what clients of etcd do.
        CommandError::TooManyChanges | CommandError::OutOfBounds => {
            return Status::invalid_argument(format!("etcdserver: {error}"));
        }
    };
    error.into()
}

/// The status for a proposal without an answer. No text with the code UNAVAILABLE may promise that the write
/// was not applied.
pub fn from_propose_error(error: ProposeError) -> Status {
    match error {
        ProposeError::TooManyRequests => EtcdError::TooManyRequests,
        // `checks` refuses such a request before. Only transactions can nest.
        ProposeError::TooDeep => EtcdError::TooManyOps,
        // As in etcd, a write that finds no leader fails at its deadline.
        ProposeError::NoLeader => EtcdError::DeadlineExceeded,
        ProposeError::TimedOut => EtcdError::TimedOut,
        ProposeError::LeaderFailed => EtcdError::TimedOutLeaderFailure,
        ProposeError::LeaderChanged => EtcdError::LeaderChanged,
        ProposeError::ReadOnly => return Status::data_loss(format!("etcdserver: {error}; {REPAIR}")),
        ProposeError::Stopped => EtcdError::Stopped,
    }
    .into()
}

/// The status for a leadership transfer that failed.
pub fn from_transfer_error(error: TransferError) -> Status {
    match error {
        TransferError::NotLeader => EtcdError::NotLeader,
        TransferError::NoVoter(_) => EtcdError::BadLeaderTransferee,
        TransferError::TimedOut => EtcdError::LeaderTransferTimedOut,
    }
    .into()
}

/// The status for a read that could not run.
pub fn from_read_failure(error: ReadFailure) -> Status {
    match error {
        ReadFailure::TooManyRequests => EtcdError::TooManyRequests.into(),
        ReadFailure::TimedOut | ReadFailure::NoLeader => EtcdError::TimedOut.into(),
        ReadFailure::Stopped => EtcdError::Stopped.into(),
        ReadFailure::Store(error) => from_store_error(&error),
    }
}

/// The status for a write that was applied although there is no memory for its answer, as in etcd.
pub fn applied_without_answer() -> Status {
    Status::unavailable("etcdserver: the request was applied, but there is no memory for its answer")
}

/// The status for a read that ran but has no result.
pub fn from_read_error(error: ReadError) -> Status {
    match error {
        ReadError::Compacted => EtcdError::Compacted.into(),
        ReadError::FutureRevision => EtcdError::FutureRevision.into(),
        ReadError::Store(error) => from_store_error(&error),
    }
}

fn from_store_error(error: &StoreError) -> Status {
    match error {
        StoreError::Damaged(_) => Status::data_loss(format!("etcdserver: {error}; {REPAIR}")),
        _ => Status::internal(format!("etcdserver: {error}")),
    }
}

#[cfg(test)]
mod tests;
