//! Converts the configuration into the options of the member (`dqlited-raft`) and of the services
//! (`dqlited-etcd`).

use std::time::Duration;

use dqlited_etcd::EtcdOptions;
use dqlited_raft::{Limits, NodeOptions};

use crate::config::Config;
use crate::open_files::ConnectionLimits;

/// How long applied writes may wait for a commit in SQLite if no reader needs them; zero commits each batch.
/// They are durable in the Raft log before they are acknowledged, so that a crash only means that more of the
/// log is replayed. Fewer commits write fewer bytes (docs/decisions/0004-bytes-and-memory.md).
const COMMIT_INTERVAL: Duration = Duration::from_millis(400);
/// Bounds for the number of threads for lists and other long reads. There is one per core, since these
/// threads compute rather than wait. The maximum exists because each has a page cache.
const READER_THREADS_MIN: usize = 2;
const READER_THREADS_MAX: usize = 4;
/// Longer than any process runs. Stands for 0 in settings where 0 disables something.
const NEVER: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The options of the member.
pub fn node(config: &Config) -> NodeOptions {
    NodeOptions {
        data_dir: config.data_dir.clone(),
        name: config.name.clone(),
        peer_urls: config.advertise_peer.clone(),
        initial_cluster: config.cluster.members.clone(),
        joins: config.cluster.joins,
        client_urls: config.advertise_client.clone(),
        cluster_token: config.cluster_token.clone(),
        is_cluster_token_given: config.is_cluster_token_given,
        site: config.cluster.site.clone(),
        voters_max: config.cluster.voters_max,
        public_key: Vec::new(),
        snapshot_count: config.snapshot_count,
        unsafe_no_fsync: config.unsafe_no_fsync,
        commit_interval: COMMIT_INTERVAL,
        warning_apply_duration: config.warning_apply_duration,
        reader_threads: std::thread::available_parallelism()
            .map_or(READER_THREADS_MIN, |cores| cores.get().clamp(READER_THREADS_MIN, READER_THREADS_MAX)),
        limits: Limits::default(),
        timing: config.cluster.timing,
    }
}

/// The options of the etcd services.
pub fn etcd(config: &Config, connections: ConnectionLimits) -> EtcdOptions {
    let or_never = |time: Duration| if time.is_zero() { NEVER } else { time };
    EtcdOptions {
        max_request_bytes: config.max_request_bytes as usize,
        max_txn_ops: config.max_txn_ops as usize,
        max_concurrent_streams: config.max_concurrent_streams,
        quota_backend_bytes: config.quota_bytes,
        watch_progress_notify_interval: config.progress_notify_interval,
        warning_apply_duration: config.warning_apply_duration,
        auto_compaction: config.auto_compaction,
        grpc_keepalive_interval: or_never(config.keepalive_interval),
        extensive_metrics: config.extensive_metrics,
        learners_max: config.learners_max as usize,
        grpc_keepalive_timeout: or_never(config.keepalive_timeout),
        connections_max: connections.clients,
        probe_connections_max: connections.metrics,
        ..EtcdOptions::default()
    }
}
