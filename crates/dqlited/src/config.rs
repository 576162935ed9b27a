//! The configuration of `dqlited start`: the merged settings, parsed and checked against each other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use dqlited_etcd::options::AutoCompaction;

use crate::failure::Failure;
use crate::settings::{Notices, Settings};
use crate::urls::{self, Address, Url};

pub mod address;
mod cluster;
#[cfg(test)]
mod tests;

use address::HostPort;
pub use cluster::Cluster;

/// A file that a setting names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The setting as the user wrote it, for messages: a flag, a variable, or a file and its key.
    pub setting: String,
}

/// The certificate files of client or peer connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Certificate chain, PEM.
    pub cert: NamedFile,
    /// Key of the certificate, PEM.
    pub key: NamedFile,
    /// CA of client certificates. If set, clients must present a certificate.
    pub client_ca: Option<NamedFile>,
    /// Whether `--tls-min-version` is TLS1.3.
    pub without_tls12: bool,
    /// Whether `--tls-max-version` is TLS1.2.
    pub without_tls13: bool,
}

/// The format of log messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// JSON objects.
    Json,
    /// Text for people.
    Console,
}

/// All settings, parsed and checked.
#[derive(Clone, Debug)]
pub struct Config {
    /// `--name`.
    pub name: String,
    /// `--data-dir`.
    pub data_dir: PathBuf,
    /// `--address`. With it, the cluster has its own CA.
    pub address: Option<HostPort>,
    /// `--listen-client-urls`.
    pub listen_client: Vec<Url>,
    /// `--listen-client-http-urls`.
    pub listen_client_http: Vec<Url>,
    /// `--listen-metrics-urls`.
    pub listen_metrics: Vec<Url>,
    /// `--advertise-client-urls`.
    pub advertise_client: Vec<String>,
    /// `--initial-advertise-peer-urls`.
    pub advertise_peer: Vec<String>,
    /// The other members and the connections to them.
    pub cluster: Cluster,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// Whether that was given.
    pub is_cluster_token_given: bool,
    /// TLS of the client and metrics listeners, if one of them needs it.
    pub tls: Option<TlsFiles>,
    /// `--quota-backend-bytes` as given: 0 is the default quota, a negative number disables it.
    pub quota_bytes: i64,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// `--max-request-bytes`.
    pub max_request_bytes: u32,
    /// `--max-learners`.
    pub learners_max: u32,
    /// `--max-txn-ops`.
    pub max_txn_ops: u32,
    /// `--max-concurrent-streams`.
    pub max_concurrent_streams: u32,
    /// `--grpc-keepalive-interval`; zero disables pings.
    pub keepalive_interval: Duration,
    /// `--grpc-keepalive-timeout`.
    pub keepalive_timeout: Duration,
    /// `--watch-progress-notify-interval`.
    pub progress_notify_interval: Duration,
    /// Whether `--metrics` is `extensive`.
    pub extensive_metrics: bool,
    /// `--warning-apply-duration`.
    pub warning_apply_duration: Duration,
    /// `--snapshot-count`, if set.
    pub snapshot_count: Option<u64>,
    /// `--unsafe-no-fsync`.
    pub unsafe_no_fsync: bool,
    /// `--log-level`.
    pub log_level: tracing::Level,
    /// `--log-format`, if set.
    pub log_format: Option<LogFormat>,
    /// Log lines about the settings.
    pub notices: Notices,
    /// The settings as given, for messages.
    pub settings: Settings,
}

/// Like in etcd, `--watch-progress-notify-interval=0` means this default.
const PROGRESS_DEFAULT: Duration = Duration::from_secs(600);
/// Like etcd, the server never sends progress notifications more often.
const PROGRESS_MIN: Duration = Duration::from_millis(100);
/// A larger request would never fit into the queue of proposals, which is bounded by bytes.
const REQUEST_BYTES_MAX: u32 = 128 << 20;
/// etcd warns above this.
const REQUEST_BYTES_RECOMMENDED_MAX: u32 = 10 << 20;
/// etcd's maximum.
const ELECTION_MS_MAX: u64 = 50_000;

impl Config {
    /// Parses and checks all settings.
    pub fn from_settings(mut settings: Settings) -> Result<Config, Failure> {
        let address = address::derive(&mut settings)?;
        let mut notices = std::mem::take(&mut settings.notices);
        let given = settings;
        let settings = &given;
        let name = settings.text("name").to_string();

        let listen_client = settings.urls("listen-client-urls", urls::check_bind)?;
        let listen_client_http = settings.urls("listen-client-http-urls", urls::check_bind)?;
        let listen_metrics = settings.urls("listen-metrics-urls", urls::check_bind)?;
        let listen_peer = settings.urls("listen-peer-urls", urls::check_bind)?;
        check_addresses_differ(
            settings,
            [
                ("listen-client-urls", &listen_client),
                ("listen-client-http-urls", &listen_client_http),
                ("listen-metrics-urls", &listen_metrics),
            ],
        )?;

        let advertise_peer = settings.urls("initial-advertise-peer-urls", urls::check_advertised)?;
        let advertise_client = settings.urls("advertise-client-urls", urls::check_advertised)?;
        check_client_urls_are_advertised(settings)?;
        warn_if_unspecified(settings, "advertise-client-urls", &advertise_client, &mut notices);
        warn_if_unspecified(settings, "initial-advertise-peer-urls", &advertise_peer, &mut notices);
        let cluster = Cluster::read(settings, &name, listen_peer, &advertise_peer, &mut notices)?;

        let tls = tls_files(settings, [&listen_client, &listen_client_http], &listen_metrics, &mut notices)?;
        warn_about_open_urls(listen_client.iter().chain(&listen_client_http), &cluster, &mut notices);
        let progress_notify_interval = progress_interval(settings, &mut notices)?;
        let snapshot_count = snapshot_count(settings, &cluster, &mut notices)?;
        let unsafe_no_fsync = unsafe_no_fsync(settings, &mut notices)?;

        Ok(Config {
            data_dir: PathBuf::from(settings.text("data-dir")),
            advertise_client: strings(&advertise_client),
            advertise_peer: strings(&advertise_peer),
            cluster,
            address,
            cluster_token: settings.text("initial-cluster-token").to_string(),
            is_cluster_token_given: settings.is_given("initial-cluster-token"),
            tls,
            quota_bytes: settings.signed("quota-backend-bytes")?,
            auto_compaction: auto_compaction(settings)?,
            max_request_bytes: max_request_bytes(settings, &mut notices)?,
            learners_max: at_least_one(settings, "max-learners")?,
            max_txn_ops: at_least_one(settings, "max-txn-ops")?,
            // Like in etcd, 0 means no limit.
            max_concurrent_streams: match settings.unsigned32("max-concurrent-streams")? {
                0 => u32::MAX,
                bound => bound,
            },
            keepalive_interval: settings.duration("grpc-keepalive-interval")?,
            keepalive_timeout: settings.duration("grpc-keepalive-timeout")?,
            progress_notify_interval,
            extensive_metrics: settings.text("metrics") == "extensive",
            warning_apply_duration: settings.duration("warning-apply-duration")?,
            snapshot_count,
            unsafe_no_fsync,
            log_level: log_level(settings.text("log-level")),
            log_format: log_format(settings.text("log-format")),
            name,
            listen_client,
            listen_client_http,
            listen_metrics,
            notices,
            settings: given,
        })
    }

    /// The setting as the user wrote it: the flag, the variable, or the file and its key.
    pub fn label(&self, name: &str) -> String {
        self.settings.label(name)
    }
}

fn strings(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}

fn log_level(name: &str) -> tracing::Level {
    match name {
        "debug" => tracing::Level::DEBUG,
        "warn" => tracing::Level::WARN,
        // Errors are never hidden.
        "error" | "panic" | "fatal" => tracing::Level::ERROR,
        _ => tracing::Level::INFO,
    }
}

fn log_format(name: &str) -> Option<LogFormat> {
    match name {
        "json" => Some(LogFormat::Json),
        "console" => Some(LogFormat::Console),
        _ => None,
    }
}

/// Like in etcd, a user who sets the client listeners must also say under which URLs clients reach them.
fn check_client_urls_are_advertised(settings: &Settings) -> Result<(), Failure> {
    if !settings.is_given("listen-client-urls") || settings.is_given("advertise-client-urls") {
        return Ok(());
    }
    let listened = settings.text("listen-client-urls");
    let advertised = listened.replace("://0.0.0.0:", "://HOST:").replace("://[::]:", "://HOST:");
    let when = match advertised == listened {
        true => " if clients can connect to this address",
        false => ", where HOST is an address that clients can connect to",
    };
    let label = settings.label("listen-client-urls");
    Err(Failure::usage(format!("--advertise-client-urls: required if {label} is set"))
        .hint(format!("add --advertise-client-urls={advertised}{when}")))
}

/// Without TLS and without users, anyone who can connect may do everything.
fn warn_about_open_urls<'u>(
    client: impl Iterator<Item = &'u Url>,
    cluster: &'u Cluster,
    notices: &mut Notices,
) {
    let open = client.filter(|url| !url.is_secure && !url.is_local()).chain(cluster.open_urls());
    let open: BTreeSet<String> = open.map(Url::to_string).collect();
    if !open.is_empty() {
        notices.warnings.push(format!(
            "no TLS: anyone who can connect to {} can read and change all data",
            Vec::from_iter(open).join(", ")
        ));
    }
}

/// Others cannot connect to `0.0.0.0` or `[::]`.
fn warn_if_unspecified(settings: &Settings, name: &str, urls: &[Url], notices: &mut Notices) {
    for url in urls.iter().filter(|url| url.is_unspecified()) {
        let label = settings.label(name);
        notices.warnings.push(format!(
            "{label}: others cannot connect to \"{url}\", expected an address of this machine"
        ));
    }
}

/// `None` if it is not set or 0.
fn snapshot_count(
    settings: &Settings,
    cluster: &Cluster,
    notices: &mut Notices,
) -> Result<Option<u64>, Failure> {
    const NAME: &str = "snapshot-count";
    if settings.is_given(NAME) && cluster.is_alone() && !settings.is_given("address") {
        let label = settings.label(NAME);
        notices
            .infos
            .push(format!("{label}: has no effect: a single-member cluster keeps its last two log segments"));
    }
    match settings.optional(NAME) {
        Some(_) => Ok(Some(settings.unsigned(NAME, u64::MAX)?).filter(|count| *count > 0)),
        None => Ok(None),
    }
}

fn unsafe_no_fsync(settings: &Settings, notices: &mut Notices) -> Result<bool, Failure> {
    let is_unsafe = settings.boolean("unsafe-no-fsync")?;
    if is_unsafe {
        notices.warnings.push(format!(
            "{}: a power failure or an operating system crash will lose acknowledged writes",
            settings.label("unsafe-no-fsync")
        ));
    }
    Ok(is_unsafe)
}

fn at_least_one(settings: &Settings, name: &str) -> Result<u32, Failure> {
    match settings.unsigned32(name)? {
        0 => Err(settings.error(name, "0 is too small, expected at least 1")),
        number => Ok(number),
    }
}

fn max_request_bytes(settings: &Settings, notices: &mut Notices) -> Result<u32, Failure> {
    let bytes = at_least_one(settings, "max-request-bytes")?;
    if bytes > REQUEST_BYTES_MAX {
        let text = format!("{bytes} is too large, expected at most {REQUEST_BYTES_MAX}");
        return Err(settings.error("max-request-bytes", text));
    }
    if bytes > REQUEST_BYTES_RECOMMENDED_MAX {
        notices.warnings.push(format!(
            "{}: more than {REQUEST_BYTES_RECOMMENDED_MAX} is not recommended, a large request delays all \
             others",
            settings.assigned("max-request-bytes")
        ));
    }
    Ok(bytes)
}

fn progress_interval(settings: &Settings, notices: &mut Notices) -> Result<Duration, Failure> {
    const NAME: &str = "watch-progress-notify-interval";
    let interval = settings.duration(NAME)?;
    if interval.is_zero() {
        return Ok(PROGRESS_DEFAULT);
    }
    if interval < PROGRESS_MIN {
        notices.infos.push(format!("{}: raised to the minimum of {PROGRESS_MIN:?}", settings.label(NAME)));
        return Ok(PROGRESS_MIN);
    }
    Ok(interval)
}

/// Like in etcd, a bare number counts hours or revisions, depending on the mode. Anything else is a duration.
fn auto_compaction(settings: &Settings) -> Result<AutoCompaction, Failure> {
    const NAME: &str = "auto-compaction-retention";
    let retention = settings.text(NAME);
    let number = retention.parse::<u32>().ok();
    if settings.text("auto-compaction-mode") == "revision" {
        // etcd would accept "5m" here and keep as many revisions as it has nanoseconds.
        return match number {
            Some(0) => Ok(AutoCompaction::Off),
            Some(revisions) => Ok(AutoCompaction::Revisions(i64::from(revisions))),
            None => {
                let mode = settings.assigned("auto-compaction-mode");
                Err(settings
                    .error(NAME, format!("{retention:?} is not a number of revisions, as {mode} expects")))
            }
        };
    }
    let period = match number {
        Some(hours) => Duration::from_secs(u64::from(hours) * 3600),
        None => crate::values::duration(retention).map_err(|error| settings.error(NAME, error))?,
    };
    if period.is_zero() { Ok(AutoCompaction::Off) } else { Ok(AutoCompaction::Periodic(period)) }
}

/// The heartbeat interval and the election timeout, within etcd's bounds.
fn timers(settings: &Settings) -> Result<(Duration, Duration), Failure> {
    let heartbeat = u64::from(settings.unsigned32("heartbeat-interval")?);
    let election = u64::from(settings.unsigned32("election-timeout")?);
    if heartbeat == 0 {
        return Err(settings.error("heartbeat-interval", "0 is too small, expected at least 1 (millisecond)"));
    }
    if election < 5 * heartbeat {
        let heartbeat = settings.assigned("heartbeat-interval");
        let text = format!("{election} is too small, expected at least five times {heartbeat}");
        return Err(settings.error("election-timeout", text));
    }
    if election > ELECTION_MS_MAX {
        let text = format!("{election} is too large, expected at most {ELECTION_MS_MAX} (milliseconds)");
        return Err(settings.error("election-timeout", text));
    }
    Ok((Duration::from_millis(heartbeat), Duration::from_millis(election)))
}

/// Checks that no two listeners use the same address.
fn check_addresses_differ(settings: &Settings, lists: [(&str, &Vec<Url>); 3]) -> Result<(), Failure> {
    let mut seen: BTreeMap<&Address, (&str, &Url)> = BTreeMap::new();
    for (name, urls) in lists {
        for url in urls {
            if matches!(url.address, Address::Tcp(_, 0)) {
                continue;
            }
            if let Some((other, other_url)) = seen.insert(&url.address, (name, url)) {
                let other = settings.label(other);
                return Err(settings.error(name, format!("\"{url}\" is already used by {other}={other_url}")));
            }
        }
    }
    Ok(())
}

/// The certificate files, if an `https` or `unixs` listener needs them. Follows etcd's rules, with the same
/// warnings.
fn tls_files(
    settings: &Settings,
    clients: [&Vec<Url>; 2],
    metrics: &[Url],
    notices: &mut Notices,
) -> Result<Option<TlsFiles>, Failure> {
    let cert = settings.optional("cert-file");
    let key = settings.optional("key-file");
    let client_ca = settings.optional("trusted-ca-file");
    let needs_client_cert = settings.boolean("client-cert-auth")?;
    match (&cert, &key) {
        (Some(_), None) => return Err(settings.error("cert-file", "requires --key-file")),
        (None, Some(_)) => return Err(settings.error("key-file", "requires --cert-file")),
        _ => {}
    }
    if needs_client_cert && client_ca.is_none() {
        return Err(settings.error("client-cert-auth", "requires --trusted-ca-file"));
    }
    let has_files = cert.is_some();
    let is_meant = |url: &Url| url.is_local() && settings.is_given("address");
    for url in clients.into_iter().flatten().filter(|url| !url.is_secure && !is_meant(url)) {
        for name in [("cert-file", has_files), ("client-cert-auth", needs_client_cert)]
            .into_iter()
            .filter_map(|(name, is_given)| is_given.then_some(name))
        {
            let label = settings.label(name);
            notices
                .warnings
                .push(format!("{label}: has no effect on \"{url}\", which is served without TLS"));
        }
    }
    let secure = clients.into_iter().flatten().chain(metrics).find(|url| url.is_secure);
    if let (Some(url), false) = (secure, has_files) {
        return Err(Failure::usage(format!("--cert-file: required for \"{url}\", together with --key-file")));
    }
    let is_needed = secure.is_some();
    let without_tls12 = settings.text("tls-min-version") == "TLS1.3";
    let without_tls13 = settings.text("tls-max-version") == "TLS1.2";
    if without_tls12 && without_tls13 {
        let min = settings.assigned("tls-min-version");
        return Err(settings.error("tls-max-version", format!("TLS1.2 is lower than {min}")));
    }
    let (Some(cert), Some(key), true) = (cert, key, is_needed) else {
        return Ok(None);
    };
    let named = |path: String, name| NamedFile { path: path.into(), setting: settings.label(name) };
    Ok(Some(TlsFiles {
        cert: named(cert, "cert-file"),
        key: named(key, "key-file"),
        client_ca: client_ca.map(|path| named(path, "trusted-ca-file")),
        without_tls12,
        without_tls13,
    }))
}
