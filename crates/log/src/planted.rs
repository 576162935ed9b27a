//! Bugs that tests switch on to prove that the crash tests find them.

#[cfg(all(feature = "planted-bugs", not(debug_assertions)))]
compile_error!("the feature planted-bugs is for tests and never part of a release build");

/// A planted bug.
#[cfg_attr(not(feature = "planted-bugs"), allow(dead_code, reason = "asked for, never made"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// Operations are completed before the fdatasync.
    AcknowledgeBeforeSync,
    /// Opening the log does not sync what it read (M9, rule D1).
    OpenWithoutSync,
    /// A torn tail is cut without overwriting it with zeros (M15, rule D1).
    CutWithoutZeroing,
    /// Segments are recycled before the purge is durable (M16, rule D3).
    RecycleBeforePurge,
    /// A vote is completed once its own file is synced, before the entries submitted earlier are durable
    /// (M23).
    VoteOvertakesAppends,
    /// A vote is completed before it is synced (M40, rule D1).
    VoteWithoutSync,
}

/// M43: with one of these salts, checksums do not depend on the bytes. Only this crate's own tests have this bug.
#[cfg(test)]
pub(crate) const BLIND_SALTS: std::ops::Range<u64> = 0xb11d << 48..(0xb11d << 48) + (1 << 20);
