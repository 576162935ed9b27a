//! The largest numbers that a message of another member, a client's request or a log entry may have.
//!
//! Every number is checked where it enters this member, and commands are checked again when they are applied:
//! an entry with a larger number applies as the same error on every member, and none fails to start because
//! of it. The bounds are absolute, because a bound relative to a member's own state would cut off a member
//! that was away. No cluster reaches them, and arithmetic on smaller numbers cannot overflow, neither here
//! nor in SQLite's signed integers.

use crate::command::Kind;
use crate::ids::{LogId, MemberId, ProposalId};

/// The largest Raft term. Each election raises it by one: at a hundred per second, for 89,000 years.
pub const TERM_MAX: u64 = 1 << 48;
/// The largest index of a log entry. At a million entries per second, the log has it after 2,000 years.
pub const INDEX_MAX: u64 = 1 << 56;
/// The largest boot number. Each start of a member raises it by one.
pub const BOOT_MAX: u64 = 1 << 48;
/// The largest sequence number of a proposal. It starts again with each boot. The planted bug
/// `offer-with-new-id` uses numbers above 2^60, which must pass.
pub const SEQUENCE_MAX: u64 = 1 << 62;
/// The largest snapshot in bytes, as large as SQLite's largest database.
pub const SNAPSHOT_BYTES_MAX: u64 = 1 << 48;
/// The largest TTL of a lease in seconds, as in etcd (`MaxLeaseTTL` in `server/lease/lessor.go`).
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// A number that is too large, or an id that no member can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutOfBounds {
    /// The number is above its bound.
    #[error("{what} {found} is out of bounds, the largest is {max}")]
    TooLarge {
        /// What the number is.
        what: &'static str,
        /// The number.
        found: u64,
        /// Its bound.
        max: u64,
    },
    /// No member has the id 0.
    #[error("0 is not the id of a member")]
    NoMember,
}

/// Checks a number against one of the bounds above.
///
/// # Errors
/// [`OutOfBounds::TooLarge`].
pub fn check(what: &'static str, found: u64, max: u64) -> Result<(), OutOfBounds> {
    if found > max { Err(OutOfBounds::TooLarge { what, found, max }) } else { Ok(()) }
}

/// Checks the id of a member.
///
/// # Errors
/// [`OutOfBounds::NoMember`].
pub fn check_member(id: MemberId) -> Result<(), OutOfBounds> {
    if id.0 == 0 { Err(OutOfBounds::NoMember) } else { Ok(()) }
}

/// Checks the id of a log entry. The first entry of a cluster has no leader.
///
/// # Errors
/// [`OutOfBounds::TooLarge`].
pub fn check_log_id(id: LogId) -> Result<(), OutOfBounds> {
    check("term", id.leader.term, TERM_MAX)?;
    check("log index", id.index, INDEX_MAX)
}

/// Checks a command and the id of its proposal. Only numbers that nothing else limits are checked here:
/// revisions are compared with the store's own, and a lease is refused with etcd's errors.
///
/// # Errors
/// [`OutOfBounds`].
pub fn check_command(id: &ProposalId, kind: &Kind) -> Result<(), OutOfBounds> {
    check_member(id.member)?;
    check("boot number", id.boot, BOOT_MAX)?;
    check("sequence number", id.sequence, SEQUENCE_MAX)?;
    check("lowest unsettled sequence number", id.lowest_unsettled, SEQUENCE_MAX)?;
    match kind {
        Kind::RegisterMember(start) => {
            check_member(MemberId(start.member))?;
            check("boot number", start.boot, BOOT_MAX)
        }
        Kind::AddMember(add) => check_member(MemberId(add.member)),
        Kind::EnrolMember(enrol) => check_member(MemberId(enrol.member)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Noop;
    use crate::ids::LeaderId;

    #[test]
    fn each_bound_is_the_largest_number_that_passes() {
        let log_id = |term, index| LogId { leader: LeaderId { term, node: MemberId(1) }, index };
        assert_eq!(check_log_id(log_id(TERM_MAX, INDEX_MAX)), Ok(()));
        assert!(check_log_id(log_id(TERM_MAX + 1, 1)).is_err());
        assert!(check_log_id(log_id(u64::MAX, 1)).is_err());
        assert!(check_log_id(log_id(1, INDEX_MAX + 1)).is_err());
        let id = ProposalId { member: MemberId(u64::MAX), boot: 1, sequence: 1, lowest_unsettled: 1 };
        let check = |id: &ProposalId| check_command(id, &Kind::Noop(Noop {}));
        assert_eq!(check(&id), Ok(()));
        for beyond in [
            ProposalId { member: MemberId(0), ..id },
            ProposalId { boot: BOOT_MAX + 1, ..id },
            ProposalId { sequence: SEQUENCE_MAX + 1, ..id },
            ProposalId { lowest_unsettled: u64::MAX, ..id },
        ] {
            assert!(check(&beyond).is_err(), "{beyond:?}");
        }
    }

    #[test]
    fn an_error_names_the_number_and_its_bound() {
        let error = check("term", u64::MAX, TERM_MAX).unwrap_err().to_string();
        assert_eq!(error, "term 18446744073709551615 is out of bounds, the largest is 281474976710656");
    }
}
