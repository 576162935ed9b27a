//! Checks the code and text of every error that a client can get.
//!
//! A changed text fails the test, and a variant without a row does not compile. An error that is created
//! anywhere else in this crate needs a row in `ELSEWHERE`. The comparison with etcd uses the first table,
//! too: it provokes each error in etcd or names the test that covers it (`tests/src/differential/rows.rs`).

use std::path::Path;

use dqlited_store::{Damage, DamagedPart, MemberId, StoreError};

use super::*;

/// The rows of an error type. Variants with data follow after `but`.
macro_rules! rows {
    ($kind:ident { $($failure:ident: $code:ident $text:literal,)* } $(but $apart:pat)?) => {{
        // A variant without a row does not compile.
        let _ = |failure: &$kind| match failure { $($kind::$failure => (),)* $($apart => (),)? };
        vec![$(($kind::$failure, Code::$code, $text)),*]
    }};
}

#[track_caller]
fn assert_row(status: Status, code: Code, text: &str) {
    assert_eq!((status.code(), status.message()), (code, text));
}

/// Codes and texts of etcd 3.7.3 (`api/v3rpc/rpctypes/error.go`). Errors that are not in that table are sent
/// with the code UNKNOWN.
#[test]
fn each_error_has_etcds_code_and_text() {
    let rows = rows!(EtcdError {
        EmptyKey: InvalidArgument "etcdserver: key is not provided",
        KeyNotFound: InvalidArgument "etcdserver: key not found",
        ValueProvided: InvalidArgument "etcdserver: value is provided",
        LeaseProvided: InvalidArgument "etcdserver: lease is provided",
        TooManyOps: InvalidArgument "etcdserver: too many operations in txn request",
        DuplicateKey: InvalidArgument "etcdserver: duplicate key given in txn request",
        InvalidSortOption: InvalidArgument "etcdserver: invalid sort option",
        InvalidClientApiVersion: InvalidArgument "etcdserver: invalid client api version",
        RequestTooLarge: InvalidArgument "etcdserver: request is too large",
        BadMemberUrls: InvalidArgument "etcdserver: given member URLs are invalid",
        UserNameEmpty: InvalidArgument "etcdserver: user name is empty",
        RoleNameEmpty: InvalidArgument "etcdserver: role name is empty",
        PermissionNotGiven: InvalidArgument "etcdserver: permission not given",
        AuthenticationFailed: InvalidArgument "etcdserver: authentication failed, invalid user ID or password",
        InvalidAuthManagement: InvalidArgument "etcdserver: invalid auth management",
        AuthRevisionOld: InvalidArgument "etcdserver: revision of auth store is old",
        DowngradeVersionFormat: InvalidArgument "etcdserver: wrong downgrade target version format",
        DowngradeVersionInvalid: InvalidArgument "etcdserver: invalid downgrade target version",
        LeaseNotFound: NotFound "etcdserver: requested lease not found",
        MemberNotFound: NotFound "etcdserver: member not found",
        LeaseExists: FailedPrecondition "etcdserver: lease already exists",
        MemberExists: FailedPrecondition "etcdserver: member ID already exist",
        PeerUrlExists: FailedPrecondition "etcdserver: Peer URLs already exists",
        NotALearner: FailedPrecondition "etcdserver: can only promote a learner member",
        LearnerNotReady: FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader",
        TooManyLearners: FailedPrecondition "etcdserver: too many learner members in cluster",
        NotSupportedForLearner: FailedPrecondition "etcdserver: rpc not supported for learner",
        NotLeader: FailedPrecondition "etcdserver: not leader",
        BadLeaderTransferee: FailedPrecondition "etcdserver: bad leader transferee",
        NotCapable: FailedPrecondition "etcdserver: not capable",
        AuthNotEnabled: FailedPrecondition "etcdserver: authentication is not enabled",
        ClusterVersionUnavailable: FailedPrecondition "etcdserver: cluster version not found during downgrade",
        DowngradeInProgress: FailedPrecondition "etcdserver: cluster has a downgrade job in progress",
        NoInflightDowngrade: FailedPrecondition "etcdserver: no inflight downgrade job",
        ClusterIdMismatch: FailedPrecondition "etcdserver: cluster ID mismatch",
        Compacted: OutOfRange "etcdserver: mvcc: required revision has been compacted",
        FutureRevision: OutOfRange "etcdserver: mvcc: required revision is a future revision",
        LeaseTtlTooLarge: OutOfRange "etcdserver: too large lease TTL",
        NoSpace: ResourceExhausted "etcdserver: mvcc: database space exceeded",
        NoLeader: Unavailable "etcdserver: no leader",
        LeaderChanged: Unavailable "etcdserver: leader changed",
        Stopped: Unavailable "etcdserver: server stopped",
        TimedOut: Unavailable "etcdserver: request timed out",
        TimedOutLeaderFailure: Unavailable "etcdserver: request timed out, possibly due to previous leader failure",
        TimedOutConnectionLost: Unavailable "etcdserver: request timed out, possibly due to connection lost",
        TimedOutAppliedIndex: Unavailable "etcdserver: request timed out, waiting for the applied index took too long",
        Unhealthy: Unavailable "etcdserver: unhealthy cluster",
        Corrupt: DataLoss "etcdserver: corrupt cluster",
        WatchCanceled: Cancelled "etcdserver: watch canceled",
        RequestCanceled: Cancelled "etcdserver: request canceled",
        DeadlineExceeded: DeadlineExceeded "context deadline exceeded",
        TooManyRequests: Unknown "etcdserver: too many requests",
        NotEnoughStartedMembers: Unknown "etcdserver: re-configuration failed due to not enough started members",
        UnknownMethod: Unknown "etcdserver: unknown method",
        LeaderTransferTimedOut: Unknown "etcdserver: request timed out, leader transfer took too long",
        NotPrimaryLessor: Unknown "not a primary lessor",
        LockSessionExpired: Unknown "mutex: session is expired",
        ElectionNoLeader: Unknown "election: no leader",
        ElectionNotLeader: Unknown "election: not leader",
        LeaderFieldMissing: Unknown "\"leader\" field must be provided",
        StreamSortUnsupported: Unimplemented "RangeStream does not support custom sort orders",
        StreamFilterUnsupported: Unimplemented "RangeStream does not support revision filters",
        WatchRangeEmpty: Unknown "mvcc: watcher range is empty",
        WatchIdTaken: Unknown "mvcc: duplicate watch ID provided on the WatchStream",
        WatchIdReserved: Unknown "mvcc: watch ID -1 is reserved",
    });
    for (error, code, text) in rows {
        assert_row(error.into(), code, text);
    }
}

#[test]
fn refusals_of_the_store_have_etcds_codes_and_texts() {
    let rows = rows!(CommandError {
        LeaseNotFound: NotFound "etcdserver: requested lease not found",
        LeaseExists: FailedPrecondition "etcdserver: lease already exists",
        KeyNotFound: InvalidArgument "etcdserver: key not found",
        Compacted: OutOfRange "etcdserver: mvcc: required revision has been compacted",
        FutureRevision: OutOfRange "etcdserver: mvcc: required revision is a future revision",
        NoSpace: ResourceExhausted "etcdserver: mvcc: database space exceeded",
        Corrupt: DataLoss "etcdserver: corrupt cluster",
        StaleExpiry: Unavailable "etcdserver: leader changed",
        AlreadyApplied: Unavailable "etcdserver: request timed out",
        UnregisteredBoot: Unavailable "etcdserver: leader changed",
        MemberNotFound: NotFound "etcdserver: member not found",
        MemberExists: FailedPrecondition "etcdserver: member ID already exist",
        PeerUrlExists: FailedPrecondition "etcdserver: Peer URLs already exists",
        NotALearner: FailedPrecondition "etcdserver: can only promote a learner member",
        LastVoter: Unknown "etcdserver: re-configuration failed due to not enough started members",
        NameExists: FailedPrecondition "etcdserver: member name already exists",
        CredentialsChanged: FailedPrecondition "etcdserver: the credentials have changed",
        MemberRemoved: Unavailable "etcdserver: server stopped",
        TooManyChanges: InvalidArgument "etcdserver: more than 4194304 changes in one revision",
        EmptyKey: InvalidArgument "etcdserver: key is not provided",
        LeaseTtlTooLarge: OutOfRange "etcdserver: too large lease TTL",
        OutOfBounds: InvalidArgument "etcdserver: a number of the command is out of bounds",
    });
    for (error, code, text) in rows {
        assert_row(from_command_error(error), code, text);
    }
    let rows = rows!(ReadError {
        Compacted: OutOfRange "etcdserver: mvcc: required revision has been compacted",
        FutureRevision: OutOfRange "etcdserver: mvcc: required revision is a future revision",
    } but ReadError::Store(_));
    for (error, code, text) in rows {
        assert_row(from_read_error(error), code, text);
    }
    let full = "etcdserver: the disk is full";
    assert_row(from_read_error(ReadError::Store(StoreError::Full)), Code::Internal, full);
}

#[test]
fn a_write_with_unknown_outcome_is_unavailable_and_one_without_a_leader_exceeds_its_deadline() {
    let rows = rows!(ProposeError {
        TooManyRequests: Unknown "etcdserver: too many requests",
        TooDeep: InvalidArgument "etcdserver: too many operations in txn request",
        NoLeader: DeadlineExceeded "context deadline exceeded",
        TimedOut: Unavailable "etcdserver: request timed out",
        LeaderFailed: Unavailable "etcdserver: request timed out, possibly due to previous leader failure",
        LeaderChanged: Unavailable "etcdserver: leader changed",
        ReadOnly: DataLoss "etcdserver: this member is read-only, because a damaged page keeps it from applying a \
                            write; restore the data directory from a backup",
        Stopped: Unavailable "etcdserver: server stopped",
    });
    for (error, code, text) in rows {
        assert_row(from_propose_error(error), code, text);
    }
    let rows = rows!(TransferError {
        NotLeader: FailedPrecondition "etcdserver: not leader",
        TimedOut: Unknown "etcdserver: request timed out, leader transfer took too long",
    } but TransferError::NoVoter(_));
    for (error, code, text) in rows {
        assert_row(from_transfer_error(error), code, text);
    }
    let transferee = from_transfer_error(TransferError::NoVoter(MemberId(7)));
    assert_row(transferee, Code::FailedPrecondition, "etcdserver: bad leader transferee");
    let rows = rows!(ReadFailure {
        TooManyRequests: Unknown "etcdserver: too many requests",
        TimedOut: Unavailable "etcdserver: request timed out",
        NoLeader: Unavailable "etcdserver: request timed out",
        Stopped: Unavailable "etcdserver: server stopped",
    } but ReadFailure::Store(_));
    for (error, code, text) in rows {
        assert_row(from_read_failure(error), code, text);
    }
    let full = "etcdserver: the disk is full";
    assert_row(from_read_failure(ReadFailure::Store(StoreError::Full)), Code::Internal, full);
    let damage = Damage { file: "store.db".into(), part: DamagedPart::Page(7) };
    let text =
        "etcdserver: store.db: page 7 or its checksum is damaged; restore the data directory from a backup";
    assert_row(from_read_failure(ReadFailure::Store(StoreError::Damaged(damage))), Code::DataLoss, text);
}

/// Errors that are created elsewhere: those with texts of grpc-go, and those that etcd does not have. Each
/// row has the file, the constructor, and the beginning of its argument.
const ELSEWHERE: &[(&str, &str, &str)] = &[
    // Texts of grpc-go.
    ("grpc/messages.rs", "unknown", r#""EOF")"#),
    ("grpc/messages.rs", "unknown", r#""unexpected EOF")"#),
    ("grpc/messages.rs", "internal", r#""unexpected EOF")"#),
    (
        "grpc/messages.rs",
        "internal",
        r#"format!("cardinality violation: received {what} non-client-streaming RPC")"#,
    ),
    (
        "grpc/messages.rs",
        "resource_exhausted",
        r#"format!( "grpc: received message larger than max ({length} vs. {bytes_max})""#,
    ),
    (
        "grpc/compression.rs",
        "unimplemented",
        r#"format!( "grpc: Decompressor is not installed for grpc-encoding {name:?}""#,
    ),
    ("grpc/compression.rs", "internal", r#""grpc: compressed flag set with identity or empty encoding")"#),
    ("grpc/compression.rs", "internal", r#"format!("grpc: received unexpected payload format {flag}")"#),
    ("grpc/compression.rs", "internal", r#"format!("grpc: failed to decompress the message: {reason}")"#),
    ("grpc/compression.rs", "internal", r#"format!("grpc: failed to read decompressed data: {reason}")"#),
    (
        "grpc/compression.rs",
        "resource_exhausted",
        r#"format!( "grpc: received message after decompression larger than max {bytes_max}""#,
    ),
    ("grpc/call.rs", "internal", r#"format!("grpc: error unmarshalling request: {error}")"#),
    (
        "grpc/call.rs",
        "resource_exhausted",
        r#"format!( "grpc: trying to send message larger than max ({length} vs. {ANSWER_BYTES_MAX})""#,
    ),
    ("server/dispatch.rs", "unimplemented", r#"format!("malformed method name: {path:?}")"#),
    ("server/dispatch.rs", "unimplemented", r#""unknown service")"#),
    (
        "server/dispatch.rs",
        "unimplemented",
        r#"if is_served { format!("unknown method {method} for service {service}") } else { format!("unknown service {service}") }"#,
    ),
    ("server/dispatch.rs", "invalid_argument", "text), None); *response.status_mut() = code"),
    ("watch/service.rs", "unimplemented", r#""unknown method for service etcdserverpb.Watch")"#),
    ("health.rs", "not_found", r#""unknown service")"#),
    (
        "kv/estimate.rs",
        "resource_exhausted",
        r#"format!( "etcdserver: sorting needs {} bytes of memory, but only {SORT_BYTES_MAX} are allowed: set a limit""#,
    ),
    (
        "kv/collection.rs",
        "unavailable",
        r#""etcdserver: the request was applied, but there is no memory for its answer""#,
    ),
    ("server/dispatch.rs", "unavailable", r#"format!("etcdserver: {text}")"#),
    // The code makes clients try another member.
    (
        "server/dispatch.rs",
        "unavailable",
        r#"format!( "etcdserver: this member copies the store of another one"#,
    ),
    // The client has gone, so nobody gets this.
    ("grpc/messages.rs", "cancelled", "error.to_string()"),
    // The code is replaced, as in etcd.
    ("concurrency/key_queue.rs", "new", "Code::Unknown, status.message()"),
    // Not supported yet.
    (
        "auth.rs",
        "unimplemented",
        r#""etcdserver: users, roles and passwords are not supported by this version of dqlited""#,
    ),
    // Requests that etcd crashes on or does not check.
    ("cluster.rs", "failed_precondition", r#""etcdserver: the member still answers at its old address"#),
    (
        "cluster.rs",
        "failed_precondition",
        r#""etcdserver: this member does not listen for peers, start it with --listen-peer-urls""#,
    ),
    (
        "maintenance.rs",
        "invalid_argument",
        r#"format!( "etcdserver: alarm action {} is unknown, expected GET (0), ACTIVATE (1) or DEACTIVATE (2)""#,
    ),
    (
        "maintenance.rs",
        "invalid_argument",
        r#"format!( "etcdserver: alarm type {} is unknown, expected NOSPACE (1) or CORRUPT (2)""#,
    ),
    (
        "maintenance.rs",
        "resource_exhausted",
        r#"format!( "etcdserver: defragmentation needs {needed} free bytes in the data directory, but there are only {free}""#,
    ),
    ("backup/stream.rs", "resource_exhausted", r#"format!("etcdserver: {error}")"#),
    // Disk errors and internal errors.
    (
        "maintenance.rs",
        "internal",
        r#"format!("etcdserver: cannot read the free space of the data directory: {error}")"#,
    ),
    ("backup/stream.rs", "internal", r#"format!("etcdserver: {error}")"#),
    ("backup/stream.rs", "internal", r#"format!("etcdserver: cannot read the backup: {error}")"#),
    ("maintenance.rs", "internal", r#"format!("etcdserver: the store answered an alarm with {other:?}")"#),
    ("concurrency/key_queue.rs", "internal", r#""the store returned the response of another command")"#),
    ("kv/write.rs", "internal", r#""etcdserver: the store returned the response of another command")"#),
];

/// All constructors of a `Status` with the text that follows them, with single spaces.
fn made_in(source: &str) -> Vec<(String, String)> {
    const SHOWN: usize = 240;
    const NOT_NEW: [&str; 2] = ["from_header_map", "ok"];
    let code = source.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let words: String = code.split_whitespace().collect::<Vec<_>>().join(" ");
    let made = words.match_indices("Status::").filter_map(|(at, found)| {
        let (constructor, argument) = words[at + found.len()..].split_once('(')?;
        let is_name = constructor.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        (is_name && !NOT_NEW.contains(&constructor))
            .then(|| (constructor.to_owned(), argument.trim_start().chars().take(SHOWN).collect()))
    });
    made.collect()
}

fn sources(folder: &Path, found: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true if !path.ends_with("tests") => sources(&path, found),
            false if !path.ends_with("tests.rs") => found.push(path),
            _ => {}
        }
    }
}

#[test]
fn an_error_created_outside_of_the_table_has_a_row_of_its_own() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&folder, &mut files);
    let mut made = 0;
    for file in files {
        let name = file.strip_prefix(&folder).unwrap().to_str().unwrap();
        if name == "status.rs" {
            continue;
        }
        for (constructor, argument) in made_in(&std::fs::read_to_string(&file).unwrap()) {
            made += 1;
            let has_row = ELSEWHERE.iter().any(|(of_file, of_constructor, begins)| {
                *of_file == name && *of_constructor == constructor && argument.starts_with(begins)
            });
            assert!(has_row, "{name}: no row for Status::{constructor}({argument}");
        }
    }
    assert!(made >= 20, "{made} found, expected more: are the sources read correctly?");
}
