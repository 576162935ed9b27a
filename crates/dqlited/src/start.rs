//! `dqlited start`: all steps from reading the settings to a clean exit.

pub mod data_dir;
mod greeting;
mod launch;
pub mod listeners;
mod options;
mod peer_certificate;
mod peer_port;
mod peers;
pub mod pending_join;
mod restart;
pub mod signals;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlited_etcd::Parts;
use dqlited_etcd::server::{Services, serve};
use dqlited_raft::{Environment, Node};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use self::peers::TcpNetwork;
use self::signals::Signals;
use crate::admin::{Admin, socket};
use crate::config::Config;
use crate::failure::Failure;
use crate::open_files::ConnectionLimits;
use crate::output::Output;
use crate::settings::Settings;
use crate::tls::own::OwnCertificates;
use crate::{bus_error, open_files, remembered, runtime, telemetry, tls, version};

/// How long running calls may continue after a signal. Watches and other endless calls are cancelled after
/// it.
const CALLS_GRACE: Duration = Duration::from_secs(3);
/// Time limit for the leadership transfer, and again for handing over the vote.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(2500);
/// After this time, a stopping member waits for nobody. That leaves a second for its last commit, and a stop takes ten at most.
const STOP_GRACE: Duration = Duration::from_secs(9);

/// The command line of `dqlited start`.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The settings, in the order of the command line.
    pub flags: Vec<(&'static str, String)>,
    /// `--output`.
    pub output: Output,
    /// `--timeout`: how long the member may take until it serves.
    pub timeout: Option<Duration>,
    /// `--new-site`.
    pub is_new_site: bool,
}

impl StartOptions {
    /// The settings of the flags, the variables and the configuration file.
    pub fn settings(&self) -> Result<Settings, Failure> {
        Settings::read(self.flags.clone(), variables())
    }

    /// The command line for a restart. It is that of `start` also after `join`, and has no time limit.
    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["start".to_string()];
        arguments.extend(self.flags.iter().map(|(name, text)| format!("--{name}={text}")));
        arguments.extend((self.output == Output::Json).then(|| "--output=json".to_string()));
        arguments.extend(self.is_new_site.then(|| "--new-site".to_string()));
        arguments
    }
}

/// Runs a member until it is stopped or fails.
pub fn run(given: &StartOptions) -> Result<(), Failure> {
    let mut settings = given.settings()?;
    remembered::recall(&mut settings)?;
    let config = Config::from_settings(settings)?;
    telemetry::start(&config);
    for line in &config.notices.infos {
        info!("{line}");
    }
    for line in &config.notices.warnings {
        warn!("{line}");
    }
    let connection_limits = connection_limits()?;
    if let Err(error) = bus_error::install_handler() {
        warn!(%error, "cannot install the SIGBUS handler: a SIGBUS will end the process without a message");
    }
    // Dropped last, because the directories may contain listener sockets.
    let _new_folders = data_dir::prepare(&config)?;
    let runtime = runtime()?;
    let result = runtime.block_on(member(&config, given, connection_limits));
    // Tasks that still run have nothing left to write.
    runtime.shutdown_background();
    match result? {
        Exit::Stopped => Ok(()),
        Exit::Restart => Err(restart::restart(given.arguments())),
    }
}

/// Why a member ended cleanly.
enum Exit {
    /// A signal or `dqlited stop` asked for it.
    Stopped,
    /// The next start installs a snapshot, or replaces the damaged store.
    Restart,
}

async fn member(config: &Config, given: &StartOptions, limits: ConnectionLimits) -> Result<Exit, Failure> {
    let own = config.address.as_ref().map(|_| OwnCertificates::load(&config.data_dir)).transpose()?;
    let tls = config.tls.as_ref().map(|files| tls::server_with(files, own.as_ref())).transpose()?;
    let mut signals = Signals::new()?;
    let bound = listeners::bind(config, tls).await?;
    let parts = Parts::new(options::etcd(config, limits));
    let admin = Admin::new(config, &parts, own);
    let mut environment = Environment { observer: parts.observer(), ..environment() };
    if !config.cluster.listen_peer.is_empty() {
        environment.network = Arc::new(TcpNetwork::bind(config, &admin, limits.peers)?);
    }
    let admin_socket = socket::serve(&admin);
    let launched = tokio::select! {
        launched = launch::launch(config, given, &admin, environment, parts.listener()) => launched?,
        failure = time_limit(given.timeout) => return Err(failure),
        // Nothing was acknowledged yet. The next start continues with the data on disk.
        signal = stop_request(&mut signals, &admin) => {
            info!(signal, "stopped during startup");
            return Ok(Exit::Stopped);
        }
    };
    let Some(node) = launched else { return Ok(Exit::Restart) };
    // Only now, because a directory that is in use or read-only has ended the start with a better message.
    if let Err(error) = &admin_socket {
        warn!(error, "no admin socket, commands like `dqlited stop` cannot reach this member");
    }
    let services = Services::new(node.clone(), parts);
    if node.status().store_fault.is_none() {
        let (member, data_dir) = (format!("{:x}", node.member_id().0), config.data_dir.display());
        info!(member, name = config.name, %data_dir, version = version::OWN, "serving");
        greeting::print(config, &node, &bound.urls, given.output);
    }
    serve_until_stopped(&node, services, bound, signals, &admin).await
}

async fn serve_until_stopped(
    node: &Node,
    services: Arc<Services>,
    bound: listeners::Bound,
    mut signals: Signals,
    admin: &Admin,
) -> Result<Exit, Failure> {
    let (stop, stopping) = watch::channel(false);
    let (endpoints, socket_files) = bound.into_endpoints();
    let mut served = tokio::spawn(serve(services, endpoints, stopping, CALLS_GRACE));
    let mut exit = Exit::Stopped;
    tokio::select! {
        signal = stop_request(&mut signals, admin) => info!(signal, "stopping"),
        () = node.must_restart() => exit = Exit::Restart,
        reason = node.failed() => return Err(Failure::new(format!("the member has failed: {reason}"))),
        _ = &mut served => return Err(Failure::new("the client listeners have failed")),
    }
    let asked = Instant::now();
    signals.exit_on_next();
    // While clients are still served, so that their writes continue under the next leader.
    node.prepare_stop(HANDOVER_TIMEOUT).await;
    // Fails only if the listeners have already stopped.
    let _ = stop.send(true);
    if served.await.is_err() {
        warn!("the client listeners did not stop cleanly");
    }
    node.stop(STOP_GRACE.saturating_sub(asked.elapsed())).await;
    drop(socket_files);
    info!("stopped");
    Ok(if *admin.stop.borrow() { Exit::Stopped } else { exit })
}

/// Waits for a signal or `dqlited stop`, and returns its name.
async fn stop_request(signals: &mut Signals, admin: &Admin) -> &'static str {
    let mut stop = admin.stop.subscribe();
    tokio::select! {
        signal = signals.next() => signal,
        _ = stop.wait_for(|is_asked| *is_asked) => "dqlited stop",
    }
}

async fn time_limit(timeout: Option<Duration>) -> Failure {
    let Some(timeout) = timeout else { return std::future::pending().await };
    tokio::time::sleep(timeout).await;
    Failure::new(format!("the member is not ready after {timeout:?}"))
        .hint("the log above says what it was waiting for; --timeout allows more time")
}

/// The real clock, random numbers, disk and threads.
#[cfg(not(feature = "planted-bugs"))]
fn environment() -> Environment {
    Environment::default()
}

/// The real environment with the bug that `DQLITED_PLANTED_BUG` names.
#[cfg(feature = "planted-bugs")]
fn environment() -> Environment {
    let mut environment = Environment::default();
    if let Ok(name) = std::env::var("DQLITED_PLANTED_BUG") {
        if let Some((_, bug)) = dqlited_etcd::NAMED_BUGS.iter().find(|(known, _)| *known == name) {
            dqlited_etcd::plant(*bug);
            return environment;
        }
        let found = dqlited_raft::NAMED_BUGS.iter().find(|(known, _)| *known == name);
        environment.bugs = found.unwrap_or_else(|| panic!("no planted bug is called {name}")).1.to_vec();
    }
    environment
}

/// The environment variables that are valid Unicode.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, text)| Some((name.into_string().ok()?, text.into_string().ok()?)))
}

/// The maximum number of connections of each port, which leaves enough file descriptors for the member itself.
fn connection_limits() -> Result<ConnectionLimits, Failure> {
    let limit = open_files::raise_limit().unwrap_or_else(|error| {
        warn!(%error, assumed = open_files::LIMIT_MIN, "cannot read the limit of open files");
        open_files::LIMIT_MIN
    });
    let limits = ConnectionLimits::of(limit).ok_or_else(|| {
        let expected = open_files::LIMIT_MIN;
        Failure::new(format!("the limit of {limit} open files is too low, expected at least {expected}"))
            .hint("raise the hard limit with `ulimit -Hn`, or with LimitNOFILE= in a systemd unit")
    })?;
    let ConnectionLimits { clients, peers, metrics } = limits;
    debug!(limit, clients, peers, metrics, "limits of open files and connections");
    Ok(limits)
}
