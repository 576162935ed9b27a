//! Bugs that a test can switch on with the feature `planted-bugs`, to prove that the test suite finds them.
//! They are numbered as in `docs/consistency.md`.

#[cfg(all(feature = "planted-bugs", not(debug_assertions)))]
compile_error!(
    "the feature planted-bugs is for tests only: it breaks promises on purpose and must not be in a release build"
);

/// A planted bug. Each one makes a test fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "planted-bugs"), allow(dead_code))]
pub enum Bug {
    /// M11: entries are executed before this member's own log has synced them (rule C4).
    ApplyBeforeFlush,
    /// M14: a read waits only until its barrier is applied, not until it is visible (rule D5).
    ReadAtApplied,
    /// M16: the log is purged up to the applied entry, not up to the durable one (rule D3).
    PurgeAheadOfDurable,
    /// M20: a serializable read has no barrier, so it may return an older state than an earlier answer (rule
    /// D5).
    LocalReadGoesBack,
    /// A write is acknowledged before its entry is synced (rule D1).
    AcknowledgeBeforeSync,
    /// A leader serves linearizable reads without a round that confirms its leadership (rule R1).
    ReadWithoutRound,
    /// M17: a leader without contact to a quorum continues to serve (rule E2).
    NeverMuted,
    /// M18: a leader counts members that answer heartbeats but accept no entries (rule E3).
    HealthByHeartbeats,
    /// A proposal that is offered again gets a new id (rule W1).
    OfferWithNewId,
    /// M7: a proposal counts as lost as soon as a later leader is known (rule W2).
    LostAtNewLeader,
    /// M8: the ids of applied proposals are forgotten (rule W1).
    ProposalsAreForgotten,
    /// M10: a confirmed round also counts for later reads (rule R1).
    RoundCountsAgain,
    /// M12: a member that has lost its log and store votes as its former self (rule D4).
    EmptiedMemberVotes,
    /// M22: a cluster is founded once a majority of its founders agree (rule D4).
    BootstrapWithMajority,
    /// M13: the end of the log that a member reports with its vote also counts for later leaders (rule E6).
    LogEndIsKept,
    /// M25: a request is answered from the vote although the member has only a part of its entries (rule E6).
    AnswerInPart,
    /// M26: a pre-vote only compares the lengths of the logs (rule E1).
    PreVoteByIndex,
    /// A member votes for candidates that lack some of its entries.
    VotesForShorterLogs,
    /// Members apply another entry than the one that the leader has sent.
    EntryIsChanged,
    /// A write is acknowledged once openraft has it, not once it is applied.
    AnswerBeforeCommit,
    /// Members register another name than the leader. No answer to a client shows it.
    RecordIsChanged,
    /// M41: half of the voters, rounded down, are a quorum for reads and for the leader's contact (rules R1, E2).
    HalfIsQuorum,
    /// M42: a snapshot lacks its last revision.
    SnapshotLacksLastRevision,
    /// M44: a stand-by gets its vote before the member that it replaces loses its own.
    PromoteFirst,
    /// M45: the leader does not note that a member is about to stop.
    StopIsNotNoted,
    /// M27: the entries of a lost SQLite transaction are not executed again (rule D5).
    NoReapply,
}

/// The bugs that a program or a simulation can switch on by name. Some only show in combination with another
/// one.
#[cfg(feature = "planted-bugs")]
pub const NAMED_BUGS: &[(&str, &[Bug])] = &[
    ("acknowledge-before-sync", &[Bug::AcknowledgeBeforeSync]),
    ("read-at-applied", &[Bug::ReadAtApplied]),
    ("local-read-goes-back", &[Bug::LocalReadGoesBack]),
    // Otherwise a leader that is cut off stops serving before another one is elected.
    ("read-without-proof", &[Bug::ReadWithoutRound, Bug::NeverMuted]),
    ("round-counts-again", &[Bug::RoundCountsAgain, Bug::NeverMuted]),
    ("offer-with-new-id", &[Bug::OfferWithNewId]),
    ("proposals-are-forgotten", &[Bug::ProposalsAreForgotten]),
    ("lost-at-new-leader", &[Bug::LostAtNewLeader]),
    ("emptied-member-votes", &[Bug::EmptiedMemberVotes]),
    ("answer-in-part", &[Bug::AnswerInPart]),
    ("health-by-heartbeats", &[Bug::HealthByHeartbeats]),
    ("log-end-is-kept", &[Bug::LogEndIsKept]),
    ("pre-vote-by-index", &[Bug::PreVoteByIndex]),
    ("votes-for-shorter-logs", &[Bug::VotesForShorterLogs]),
    ("entry-is-changed", &[Bug::EntryIsChanged]),
    ("answer-before-commit", &[Bug::AnswerBeforeCommit]),
    ("record-is-changed", &[Bug::RecordIsChanged]),
    ("half-is-quorum", &[Bug::HalfIsQuorum]),
    ("snapshot-lacks-last-revision", &[Bug::SnapshotLacksLastRevision]),
];
