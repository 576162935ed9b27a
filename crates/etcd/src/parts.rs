//! The parts of the API that must exist before the member starts, because they follow the entries that it
//! applies.

use std::sync::Arc;
use std::time::Instant;

use dqlited_raft::ApplyListener;
use dqlited_raft::environment::Observer;
use dqlited_store::{Applied, Interest, LogId, Revision};

use crate::alarms::quota::Quota;
use crate::grpc::rpc_counters::RpcCounters;
use crate::lease::LeaseTable;
use crate::metrics::Metrics;
use crate::options::EtcdOptions;
use crate::watch::{Hub, WatchLimits};

/// Created first. [`Parts::observer`] and [`Parts::listener`] are passed to `Node::start_in`, and the parts
/// themselves to `Services::new`.
#[derive(Clone)]
pub struct Parts {
    pub(crate) options: Arc<EtcdOptions>,
    pub(crate) rpc_counters: Arc<RpcCounters>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) metrics: Arc<Metrics>,
    /// The start of the process, for its uptime.
    pub(crate) started: Instant,
    /// Delivers events to watches.
    pub(crate) hub: Arc<Hub>,
    pub(crate) leases: Arc<LeaseTable>,
    /// Changes when all clients with TLS must connect again.
    pub(crate) trust_revoked: tokio::sync::watch::Sender<()>,
}

impl Parts {
    /// The parts of a member that has not started yet.
    pub fn new(options: EtcdOptions) -> Parts {
        let (metrics, rpc_counters) = Metrics::new(&options, RpcCounters::new());
        Parts {
            quota: Arc::new(Quota::new(options.quota_bytes())),
            metrics: Arc::new(metrics),
            started: Instant::now(),
            rpc_counters,
            options: Arc::new(options),
            hub: Hub::new(WatchLimits::default()),
            leases: LeaseTable::new(),
            trust_revoked: Default::default(),
        }
    }

    /// Closes the TLS connections of all clients, because a CA that may have signed them is no longer trusted.
    pub fn close_tls_connections(&self) {
        self.trust_revoked.send_replace(());
    }

    /// Measures disk times, compactions and snapshots of the member.
    pub fn observer(&self) -> Arc<dyn Observer> {
        self.metrics.clone()
    }

    /// Reports applied entries to all parts that follow the log.
    pub fn listener(&self) -> Arc<dyn ApplyListener> {
        let all: Vec<Arc<dyn ApplyListener>> =
            vec![self.hub.clone(), self.leases.clone(), self.quota.clone(), self.metrics.clone()];
        Arc::new(Listeners(all))
    }
}

/// Calls several listeners in order.
struct Listeners(Vec<Arc<dyn ApplyListener>>);

impl Interest for Listeners {
    fn wants_previous(&self, key: &[u8]) -> bool {
        self.0.iter().any(|listener| listener.wants_previous(key))
    }
}

impl ApplyListener for Listeners {
    fn started(&self, log_id: LogId, revision: Revision, compact_revision: Revision) {
        for listener in &self.0 {
            listener.started(log_id, revision, compact_revision);
        }
    }

    fn applied(&self, batch: &Arc<Vec<Applied>>) {
        for listener in &self.0 {
            listener.applied(batch);
        }
    }
}
