//! Defaults, and values with a special meaning.

mod errors;
mod etcd;
mod sources;

use std::path::Path;
use std::time::Duration;

use super::*;

pub(super) fn read(line: &[&str], variables: &[(&str, &str)]) -> Result<Config, Failure> {
    let mut arguments = vec!["start".to_string()];
    arguments.extend(line.iter().map(|part| part.to_string()));
    let flags = match crate::cli::parse(arguments)? {
        crate::cli::Call::Start(crate::start::StartOptions { flags, .. }) => flags,
        other => panic!("{other:?}"),
    };
    let variables = variables.iter().map(|(name, text)| (name.to_string(), text.to_string()));
    Config::from_settings(Settings::read(flags, variables)?)
}

pub(super) fn config(line: &[&str]) -> Config {
    read(line, &[]).unwrap_or_else(|failure| panic!("{line:?}: {failure}"))
}

fn file(name: &str, text: &str) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    let path = path.to_str().unwrap().to_string();
    (dir, path)
}

#[test]
fn defaults_are_those_of_etcd_except_for_the_data_directory() {
    let config = config(&[]);
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, Path::new("dqlited.data"));
    assert_eq!(strings(&config.listen_client), ["http://localhost:2379"]);
    assert!(config.listen_client_http.is_empty() && config.listen_metrics.is_empty());
    assert_eq!(config.advertise_client, ["http://localhost:2379"]);
    assert_eq!(config.advertise_peer, ["http://localhost:2380"]);
    assert_eq!(config.cluster_token, "etcd-cluster");
    assert!(
        !config.cluster.joins
            && config.cluster.listen_peer.is_empty()
            && config.tls.is_none()
            && !config.unsafe_no_fsync
    );
    assert_eq!((config.quota_bytes, config.max_request_bytes, config.max_txn_ops), (0, 1_572_864, 128));
    assert_eq!(config.max_concurrent_streams, u32::MAX);
    assert_eq!(config.keepalive_interval, Duration::from_secs(7200));
    assert_eq!(config.keepalive_timeout, Duration::from_secs(20));
    assert_eq!(config.progress_notify_interval, Duration::from_secs(600));
    assert_eq!(config.warning_apply_duration, Duration::from_millis(100));
    assert_eq!(config.cluster.timing.client_election_timeout, Duration::from_millis(1000));
    assert_eq!((config.snapshot_count, config.auto_compaction), (None, AutoCompaction::Off));
    assert_eq!((config.log_level, config.log_format), (tracing::Level::INFO, None));
    assert_eq!(config.notices, Notices::default());
}

#[test]
fn auto_compaction_retention_is_parsed_as_in_etcd() {
    let table: &[(&[&str], AutoCompaction)] = &[
        (&["--auto-compaction-retention=0"], AutoCompaction::Off),
        (&["--auto-compaction-retention=0s"], AutoCompaction::Off),
        (&["--auto-compaction-retention=8"], AutoCompaction::Periodic(Duration::from_secs(8 * 3600))),
        (&["--auto-compaction-retention=5m"], AutoCompaction::Periodic(Duration::from_secs(300))),
        (&["--auto-compaction-mode=revision"], AutoCompaction::Off),
        (
            &["--auto-compaction-mode=revision", "--auto-compaction-retention=1000"],
            AutoCompaction::Revisions(1000),
        ),
    ];
    for (line, expected) in table {
        assert_eq!(config(line).auto_compaction, *expected, "{line:?}");
    }
}

#[test]
fn values_with_a_special_meaning_in_etcd_have_the_same_meaning() {
    assert_eq!(config(&["--max-concurrent-streams=0"]).max_concurrent_streams, u32::MAX);
    assert_eq!(
        config(&["--watch-progress-notify-interval=0"]).progress_notify_interval,
        Duration::from_secs(600)
    );
    let raised = config(&["--watch-progress-notify-interval=1ms"]);
    assert_eq!(raised.progress_notify_interval, Duration::from_millis(100));
    assert_eq!(raised.notices.infos, ["--watch-progress-notify-interval: raised to the minimum of 100ms"]);
    assert_eq!(config(&["--snapshot-count=0"]).snapshot_count, None);
    assert_eq!(config(&["--quota-backend-bytes=-1"]).quota_bytes, -1);
    assert!(config(&["--grpc-keepalive-interval=0"]).keepalive_interval.is_zero());
    for quiet in ["panic", "fatal"] {
        assert_eq!(config(&[&format!("--log-level={quiet}")]).log_level, tracing::Level::ERROR);
    }
}

#[test]
fn advertising_an_unspecified_address_logs_a_warning() {
    let config = config(&["--advertise-client-urls=http://0.0.0.0:2379"]);
    assert_eq!(
        config.notices.warnings,
        ["--advertise-client-urls: others cannot connect to \"http://0.0.0.0:2379\", expected an address \
             of this machine"]
    );
}
