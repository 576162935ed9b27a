//! The heartbeat interval and the election timeout, and all time limits that follow from them.
//!
//! This is their only owner: everything else in the member asks here. `pacemaker.rs` starts the election when
//! the timeout has passed. No value makes anything unsafe.

use std::time::Duration;

use dqlited_store::MemberId;

use crate::options::Timing;

/// Least time limit for a connection attempt, a vote or a read index.
const CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Least time limit for the answer to a heartbeat, before the member is called on a new connection.
const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Least time after which a leader with a stalled log steps aside. Disks do stall for a second.
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The same while the whole store is being read. A copy for a lagging member slows the disk down. The next
/// leader would have to start it again, and would step aside as well.
const BUSY_STALL_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Least pause before leadership is offered to a member again, or to another one.
const TRANSFER_RETRY_MIN: Duration = Duration::from_millis(500);

/// The timers of one member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timers {
    timing: Timing,
}

impl Timers {
    pub(crate) fn new(timing: Timing) -> Timers {
        Timers { timing }
    }

    /// How often a leader sends heartbeats.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.timing.heartbeat_interval
    }

    /// How long a member hears no leader before it starts an election.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.timing.election_timeout
    }

    /// The election timeout from which the time limits of etcd's API are derived.
    pub(crate) fn client_election_timeout(&self) -> Duration {
        self.timing.client_election_timeout
    }

    /// Time limit for a connection attempt, a vote or a read index.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.timing.election_timeout.max(CALL_TIMEOUT_MIN)
    }

    /// Time limit for the answer to a heartbeat.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        self.timing.election_timeout.max(HEARTBEAT_TIMEOUT_MIN)
    }

    /// How long a leader's log may stall before the leader steps aside.
    pub(crate) fn stall_timeout(&self, is_store_being_read: bool) -> Duration {
        let least = if is_store_being_read { BUSY_STALL_TIMEOUT_MIN } else { STALL_TIMEOUT_MIN };
        self.timing.election_timeout.max(least)
    }

    /// How long a member may take to accept leadership before it is asked again, or another one is. Two
    /// members that are asked at once would depose each other.
    pub(crate) fn transfer_retry(&self) -> Duration {
        TRANSFER_RETRY_MIN.max(self.timing.election_timeout / 4)
    }

    /// Time limit for a pre-vote, given the round trip to the farthest member. It allows for new connections, whose
    /// handshakes take two more round trips.
    pub(crate) fn pre_vote_timeout(&self, round_trip: Duration) -> Duration {
        (4 * round_trip).clamp(self.timing.election_timeout, self.call_timeout())
    }

    /// Whether a new leader hears the answer to its first heartbeat before it assumes that it has lost contact. Opening
    /// the stream takes one round trip and the heartbeat another. The rest is a margin.
    fn allow(&self, round_trip: Duration) -> bool {
        2 * round_trip + self.timing.heartbeat_interval / 2 < self.timing.election_timeout
    }

    /// Logs a warning if the election timeout is too short for the round trip to this member, and returns
    /// whether it is.
    pub(crate) fn warn_if_too_short(&self, member: MemberId, round_trip: Duration) -> bool {
        let is_too_short = !self.allow(round_trip);
        if is_too_short {
            tracing::warn!(
                %member,
                round_trip_ms = round_trip.as_millis() as u64,
                election_timeout_ms = self.timing.election_timeout.as_millis() as u64,
                "election timeout too short for this member, set --election-timeout to ten round trips"
            );
        }
        is_too_short
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    fn timers(heartbeat_ms: u64, election_ms: u64) -> Timers {
        let ms = Duration::from_millis;
        let (heartbeat_interval, election_timeout) = (ms(heartbeat_ms), ms(election_ms));
        Timers::new(Timing { heartbeat_interval, election_timeout, ..Timing::default() })
    }

    #[test]
    fn the_timeout_is_too_short_if_an_election_takes_longer() {
        let ms = Duration::from_millis;
        assert!(Timers::new(Timing::default()).allow(ms(305)));
        assert!(!timers(100, 1000).allow(ms(480)));
        assert!(!timers(10, 50).allow(ms(25)));
    }

    #[test]
    fn a_timeout_that_is_too_short_is_logged_with_the_round_trip() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log =
            tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().map(Mutex::new).unwrap());
        tracing::subscriber::with_default(log.finish(), || {
            let timers = timers(100, 1000);
            assert!(!timers.warn_if_too_short(MemberId(2), Duration::from_millis(300)));
            assert!(timers.warn_if_too_short(MemberId(3), Duration::from_millis(480)));
        });
        let logged = std::fs::read_to_string(file.path()).unwrap();
        assert_eq!(logged.lines().count(), 1, "{logged}");
        assert!(logged.contains("round_trip_ms=480 election_timeout_ms=1000"), "{logged}");
    }
}
