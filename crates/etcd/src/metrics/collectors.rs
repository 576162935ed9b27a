//! All metrics of a member. They have etcd's names, labels and types, so that etcd's dashboards and alerts
//! work unchanged.
//!
//! Counters are incremented where things happen (the gRPC layer, the apply listener). Gauges are set at each
//! scrape.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::{Duration, Instant};

use prometheus::{GaugeVec, Histogram, IntCounter, IntCounterVec, Opts, Registry};

use super::grpc::GrpcMetrics;
use super::maker::{Maker, durations, handling};
use super::peers::PeerMetrics;
use super::services::{HealthMetrics, LeaseMetrics, MaintenanceMetrics, WatchMetrics};
use super::status_gauges::StatusGauges;
use super::storage::{DiskMetrics, KeyMetrics};
use super::system::System;
use crate::grpc::rpc_counters::RpcCounters;
use crate::options::EtcdOptions;
use crate::version;

/// The metrics of a member.
#[derive(Debug)]
pub struct Metrics {
    pub(super) registry: Registry,
    pub grpc: GrpcMetrics,
    pub health: HealthMetrics,
    pub maintenance: MaintenanceMetrics,
    pub watches: WatchMetrics,
    pub leases: LeaseMetrics,
    pub peers: PeerMetrics,
    /// Failed streams of clients, by `Type` and `API`.
    stream_failures: IntCounterVec,
    pub(super) disk: DiskMetrics,
    pub(super) keys: KeyMetrics,
    pub(super) leader_changes: IntCounter,
    pub(super) status: StatusGauges,
    pub(super) system: System,
    /// A batch of entries that takes longer to apply is slow.
    pub(super) slow_apply: Duration,
    /// [`ApplyListener::applied`] reports everything after this revision.
    ///
    /// [`ApplyListener::applied`]: dqlited_raft::ApplyListener::applied
    pub(super) started_revision: AtomicI64,
}

impl Metrics {
    /// Creates all metrics at zero, and the counters of calls that they read.
    pub fn new(options: &EtcdOptions, mut calls: RpcCounters) -> (Metrics, Arc<RpcCounters>) {
        let make = Maker(Registry::new());
        set_constants(&make, options);
        // Dashboards of etcd expect these counters. Nothing increments them yet.
        make.counter(
            "etcd_server_heartbeat_send_failures_total",
            "Leader heartbeats that could not be sent.",
        );
        make.counter(
            "etcd_server_slow_read_indexes_total",
            "Pending read indexes not in sync with the leader.",
        );
        make.counter(
            "etcd_server_read_indexes_failed_total",
            "The total number of failed read indexes seen.",
        );
        durations(&make, &mut calls);
        if options.extensive_metrics {
            handling(&make, &mut calls);
        }
        let calls = Arc::new(calls);
        let metrics = Metrics {
            grpc: GrpcMetrics::new(&make, calls.clone()),
            health: HealthMetrics::new(&make),
            maintenance: MaintenanceMetrics::new(&make),
            watches: WatchMetrics::new(&make),
            leases: LeaseMetrics::new(&make),
            peers: PeerMetrics::new(&make),
            stream_failures: make.counters(
                "etcd_network_server_stream_failures_total",
                "The total number of stream failures from the local server.",
                &["Type", "API"],
            ),
            disk: DiskMetrics::new(&make),
            keys: KeyMetrics::new(&make),
            leader_changes: make
                .counter("etcd_server_leader_changes_seen_total", "The number of leader changes seen."),
            status: StatusGauges::new(&make),
            system: System::new(&make),
            slow_apply: options.warning_apply_duration,
            started_revision: AtomicI64::new(0),
            registry: make.0,
        };
        (metrics, calls)
    }

    /// Counts a client's stream that has failed. A client that disconnects does not count.
    pub fn stream_failed(&self, api: &str, status: &tonic::Status) {
        use tonic::Code::{Cancelled, Unavailable, Unknown};
        // A closed connection results in one of these codes.
        if !matches!(status.code(), Cancelled | Unavailable | Unknown) {
            self.stream_failures.with_label_values(&["receive", api]).inc();
        }
    }

    /// Adds the metric with this member's id.
    pub(super) fn set_server_id(&self, member_id: u64) {
        let id = GaugeVec::new(
            Opts::new("etcd_server_id", "Server or member ID in hexadecimal format."),
            &["server_id"],
        )
        .expect("the name is well-formed");
        id.with_label_values(&[&format!("{member_id:x}")]).set(1.0);
        // After a second call the name is taken, and nothing changes.
        let _ = self.registry.register(Box::new(id));
    }
}

/// Sets the quota and the versions, which stay the same until the process ends.
fn set_constants(make: &Maker, options: &EtcdOptions) {
    make.gauge("etcd_server_quota_backend_bytes", "Current backend storage quota size in bytes.")
        .set(options.quota_bytes().unwrap_or(options.quota_backend_bytes));
    for (name, help, label, value) in [
        ("etcd_server_version", "Which version of etcd's API is served.", "server_version", version::ETCD),
        ("etcd_cluster_version", "Which version the cluster speaks.", "cluster_version", "3.7"),
        ("dqlited_version", "Which version of dqlited is running.", "version", version::OWN),
    ] {
        make.gauges(name, help, &[label]).with_label_values(&[value]).set(1.0);
    }
}

/// Observes the time from its creation to its drop.
#[derive(Debug)]
pub struct Timer<'a> {
    histogram: &'a Histogram,
    started: Instant,
}

impl Timer<'_> {
    /// Starts the timer.
    pub fn new(histogram: &Histogram) -> Timer<'_> {
        Timer { histogram, started: Instant::now() }
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.histogram.observe(self.started.elapsed().as_secs_f64());
    }
}
