//! etcd's metrics about the connections with other members.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dqlited_raft::{MemberId, PeerStatus};
use prometheus::{GaugeVec, HistogramVec, IntCounterVec};

use super::maker::Maker;

/// The metrics of all peers, labelled with member ids.
#[derive(Debug)]
pub struct PeerMetrics {
    round_trips: HistogramVec,
    active: GaugeVec,
    disconnections: IntCounterVec,
    sent_bytes: IntCounterVec,
    received_bytes: IntCounterVec,
    send_failures: IntCounterVec,
    receive_failures: IntCounterVec,
    /// The labels of the peers at the last scrape. The lock keeps two scrapes from adding the same difference.
    shown: Mutex<BTreeMap<MemberId, String>>,
}

impl PeerMetrics {
    pub(super) fn new(make: &Maker) -> PeerMetrics {
        let (to, from, both) = (&["To"], &["From"], &["Local", "Remote"]);
        PeerMetrics {
            round_trips: make.histograms(
                "etcd_network_peer_round_trip_time_seconds",
                "Round trips to peers.",
                to,
                0.0001,
                16,
            ),
            active: make.gauges("etcd_network_active_peers", "1 if the peer answers, 0 otherwise.", both),
            disconnections: make.counters(
                "etcd_network_disconnected_peers_total",
                "How often the peer became unreachable.",
                both,
            ),
            sent_bytes: make.counters("etcd_network_peer_sent_bytes_total", "Bytes sent to peers.", to),
            received_bytes: make.counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from peers.",
                from,
            ),
            send_failures: make.counters(
                "etcd_network_peer_sent_failures_total",
                "Failed writes and probes to peers.",
                to,
            ),
            receive_failures: make.counters(
                "etcd_network_peer_received_failures_total",
                "Failed reads from peers.",
                from,
            ),
            shown: Mutex::default(),
        }
    }

    pub(super) fn probed(&self, member: MemberId, round_trip: Duration) {
        self.round_trips.with_label_values(&[member.to_string()]).observe(round_trip.as_secs_f64());
    }

    /// Copies the member's counters before a scrape.
    pub fn fill_in(&self, own: MemberId, peers: &[PeerStatus]) {
        let local = own.to_string();
        let mut shown = self.shown.lock().expect("no holder of this lock panics");
        // A removed member must not look like an unreachable one.
        for (_, removed) in shown.extract_if(.., |member, _| peers.iter().all(|peer| peer.member != *member))
        {
            let _ = self.active.remove_label_values(&[&local, &removed]);
        }
        for peer in peers {
            let remote = &*shown.entry(peer.member).or_insert_with(|| peer.member.to_string());
            self.active.with_label_values(&[&local, remote]).set(peer.is_active.into());
            for (counter, total) in [
                (self.disconnections.with_label_values(&[&local, remote]), peer.disconnections),
                (self.sent_bytes.with_label_values(&[remote]), peer.sent_bytes),
                (self.received_bytes.with_label_values(&[remote]), peer.received_bytes),
                (self.send_failures.with_label_values(&[remote]), peer.send_failures),
                (self.receive_failures.with_label_values(&[remote]), peer.receive_failures),
            ] {
                counter.inc_by(total.saturating_sub(counter.get()));
            }
        }
    }
}
