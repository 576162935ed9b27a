//! Updates the metrics with what the member reports: applied entries, disk times, compactions, snapshots.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dqlited_raft::environment::Observer;
use dqlited_raft::{ApplyListener, MemberId, Node};
use dqlited_store::command::RangeQuery;
use dqlited_store::response::{OpResponse, TxnResponse};
use dqlited_store::{Applied, EventKind, Interest, LogId, Response, Revision};

use super::collectors::Metrics;

/// Time limit for counting the keys at the start.
const COUNT_TIMEOUT: Duration = Duration::from_secs(600);

impl Metrics {
    pub(super) fn count(&self, batch: &[Applied]) {
        let (mut keys, mut bytes) = (0, 0);
        for entry in batch {
            for event in &entry.events {
                match event.kind {
                    EventKind::Delete => keys -= 1,
                    EventKind::Put => {
                        keys += i64::from(event.kv.version == 1);
                        bytes += (event.kv.key.len() + event.kv.value.len()) as i64;
                    }
                }
            }
            match &entry.result {
                Ok(Response::Put { .. }) => self.keys.puts.inc(),
                Ok(Response::DeleteRange { .. }) => self.keys.deletes.inc(),
                Ok(Response::Txn(txn)) => {
                    self.keys.txns.inc();
                    self.count_operations(txn);
                }
                Ok(Response::LeaseGrant { ttl, .. }) => {
                    self.leases.granted.inc();
                    self.leases.ttls.observe(*ttl as f64);
                }
                Ok(Response::LeaseRevoke { .. }) => self.leases.revoked.inc(),
                _ => {}
            }
        }
        self.keys.since_start.fetch_add(keys, Ordering::Relaxed);
        self.keys.put_bytes.add(bytes);
    }

    fn count_operations(&self, txn: &TxnResponse) {
        for response in &txn.responses {
            match response {
                OpResponse::Range { .. } => self.keys.ranges_in_txns.inc(),
                OpResponse::Put { .. } => self.keys.puts.inc(),
                OpResponse::DeleteRange { .. } => self.keys.deletes.inc(),
                OpResponse::Txn(nested) => self.count_operations(nested),
            }
        }
    }

    /// Counts the keys at the start, and then the changes of leader. The server runs this once.
    pub async fn run(&self, node: &Node) {
        self.set_server_id(node.member_id().0);
        let deadline = Instant::now() + COUNT_TIMEOUT;
        let query = RangeQuery {
            key: bytes::Bytes::from_static(b"\0"),
            range_end: bytes::Bytes::from_static(b"\0"),
            revision: self.started_revision.load(Ordering::Acquire),
            count_only: true,
            ..Default::default()
        };
        let counted = node
            .read(node.local_barrier(), deadline, move |view| {
                view.range(&query, &mut |_| ControlFlow::Continue(()))
            })
            .await;
        match counted {
            Ok(Ok(summary)) => self.keys.at_start.store(summary.count, Ordering::Relaxed),
            Ok(Err(error)) => tracing::debug!(%error, "cannot count the keys"),
            Err(error) => tracing::debug!(%error, "cannot count the keys"),
        }
        let mut leadership = node.leadership();
        let mut last = None;
        loop {
            let leader = leadership.borrow_and_update().leader;
            if leader.is_some() && leader != last {
                self.leader_changes.inc();
                last = leader;
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }
}

impl Interest for Metrics {
    fn wants_previous(&self, _key: &[u8]) -> bool {
        false
    }
}

impl ApplyListener for Metrics {
    fn started(&self, _log_id: LogId, revision: Revision, _compact_revision: Revision) {
        self.started_revision.store(revision.0, Ordering::Release);
    }

    fn applied(&self, batch: &Arc<Vec<Applied>>) {
        self.count(batch);
    }
}

impl Observer for Metrics {
    fn log_synced(&self, _operations: usize, took: Duration) {
        self.disk.log_sync_seconds.observe(took.as_secs_f64());
    }

    fn compaction_slice(&self, deleted: usize, took: Duration) {
        self.disk.records_deleted.inc_by(deleted as u64);
        self.disk.compaction_slice_ms.observe(took.as_secs_f64() * 1000.0);
    }

    // Readers compare this metric with their own clock. No decision depends on it.
    #[allow(clippy::disallowed_methods)]
    fn compacted(&self, took: Duration) {
        self.disk.compaction_ms.observe(took.as_secs_f64() * 1000.0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.disk.last_compaction.set(now.as_secs() as i64);
    }

    fn snapshot_sent(&self, bytes: u64) {
        self.disk.snapshot_bytes_sent.inc_by(bytes);
    }

    fn snapshot_received(&self, bytes: u64) {
        self.disk.snapshot_bytes_received.inc_by(bytes);
    }

    fn peer_probed(&self, member: MemberId, round_trip: Duration) {
        self.peers.probed(member, round_trip);
    }

    fn store_committed(&self, took: Duration) {
        self.disk.commit_seconds.observe(took.as_secs_f64());
    }

    fn batch_applied(&self, _entries: usize, took: Duration) {
        self.disk.apply_seconds.observe(took.as_secs_f64());
        if took > self.slow_apply {
            self.disk.slow_applies.inc();
        }
    }
}
