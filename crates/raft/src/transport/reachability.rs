//! Which members answer this one's probes, and the round trips between all members.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlited_store::MemberId;

use crate::status::PeerStatus;
use crate::transport::peers::Peers;

/// A member is unreachable if a probe fails after this much silence. One lost probe is not worth a log line.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(1500);

/// What the probes of one member have shown.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// Its last answer, or the first probe if it has never answered.
    silent_since: Option<Instant>,
    has_answered: bool,
    is_unreachable: bool,
    disconnections: u64,
    /// The shortest round trip to its present address. Load does not change it, so inferred sites are stable.
    pub round_trip: Option<Duration>,
    /// Its own round trips to the other members.
    reported: BTreeMap<MemberId, Duration>,
}

impl Reachability {
    fn silence(&self, now: Instant) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Returns for how long the member was silent, if it has just become reachable again.
    fn answered(&mut self, sent: Instant, now: Instant) -> Option<Duration> {
        let (silence, took) = (self.silence(now), now.saturating_duration_since(sent));
        self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));
        (self.silent_since, self.has_answered) = (Some(now), true);
        std::mem::take(&mut self.is_unreachable).then_some(silence)
    }

    /// Returns for how long the member is silent, if it has just become unreachable.
    fn failed(&mut self, sent: Instant, now: Instant) -> Option<Duration> {
        self.silent_since.get_or_insert(sent);
        if self.is_unreachable || self.silence(now) < UNREACHABLE_AFTER {
            return None;
        }
        self.is_unreachable = true;
        self.disconnections += 1;
        Some(self.silence(now))
    }
}

impl Peers {
    /// A member has answered the probe that was `sent` then, and has reported its own round trips.
    pub(crate) fn probe_answered(
        &self,
        member: MemberId,
        sent: Instant,
        reported: BTreeMap<MemberId, Duration>,
    ) {
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        peer.reachability.reported = reported;
        let Some(silence) = peer.reachability.answered(sent, self.clock.now()) else { return };
        let (name, address) = (peer.name.clone(), peer.urls.join(","));
        drop(peers);
        tracing::info!(%member, name, address, silent_seconds = silence.as_secs(), "peer reachable again");
    }

    /// A member has not answered the probe that was `sent` then.
    pub(crate) fn probe_failed(&self, member: MemberId, sent: Instant, error: &str) {
        let mut peers = self.lock();
        let peer = peers.entry(member).or_default();
        peer.traffic.send_failures.fetch_add(1, Ordering::Relaxed);
        let Some(silence) = peer.reachability.failed(sent, self.clock.now()) else { return };
        let (name, address) = (peer.name.clone(), peer.urls.join(","));
        drop(peers);
        tracing::warn!(%member, name, address, silent_seconds = silence.as_secs(), error, "peer unreachable");
    }

    /// The shortest round trip that either of two members has measured to the other.
    pub(crate) fn round_trip(&self, one: MemberId, other: MemberId) -> Option<Duration> {
        if one == other {
            return Some(Duration::ZERO);
        }
        let peers = self.lock();
        let measured = |from, to| match from == self.local().id {
            true => peers.get(&to)?.reachability.round_trip,
            false => peers.get(&from)?.reachability.reported.get(&to).copied(),
        };
        measured(one, other).into_iter().chain(measured(other, one)).min()
    }

    /// The connections with all other members.
    pub(crate) fn statuses(&self) -> Vec<PeerStatus> {
        let (others, now) = (self.others(), self.clock.now());
        let peers = self.lock();
        let status = |member| {
            let (reachability, traffic) =
                peers.get(&member).map(|peer| (&peer.reachability, &peer.traffic))?;
            Some(PeerStatus {
                member,
                is_active: reachability.has_answered && !reachability.is_unreachable,
                silent: reachability.silence(now),
                round_trip: reachability.round_trip,
                disconnections: reachability.disconnections,
                sent_bytes: traffic.sent_bytes.load(Ordering::Relaxed),
                received_bytes: traffic.received_bytes.load(Ordering::Relaxed),
                send_failures: traffic.send_failures.load(Ordering::Relaxed),
                receive_failures: traffic.receive_failures.load(Ordering::Relaxed),
            })
        };
        others.into_iter().filter_map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_reported_once_when_it_begins_and_once_when_it_ends() {
        let (begun, mut peer) = (Instant::now(), Reachability::default());
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(peer.answered(at(0), at(1)), None);
        assert_eq!(peer.failed(at(2), at(2)), None, "one lost probe");
        assert_eq!(peer.failed(at(3), at(3)), Some(Duration::from_secs(2)));
        assert_eq!(peer.failed(at(4), at(4)), None);
        assert_eq!(peer.answered(at(5), at(8)), Some(Duration::from_secs(7)));
        assert_eq!(peer.answered(at(9), at(11)), None);
        assert_eq!((peer.disconnections, peer.round_trip), (1, Some(Duration::from_secs(1))));
    }
}
