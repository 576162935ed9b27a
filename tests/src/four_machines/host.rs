//! One machine of the emulated network: its member, and the commands that a user types there.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_proto::etcdserverpb::{RangeRequest, ResponseHeader};
use dqlited_wan::namespace::Namespace;
use dqlited_wan::network::{Network, member_address};
use hyper_util::rt::TokioIo;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::api::ANSWER_MAX;
use crate::cluster::{Machine, Member, MemberOptions};

/// Several times what the slowest step takes on a busy machine: a join with a large database.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// Pause between two checks of a condition. A check may start a process.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A machine and its member.
pub struct Host {
    /// The member's name.
    pub name: &'static str,
    /// The member's site.
    pub site: &'static str,
    /// The address on the emulated network.
    pub address: Ipv4Addr,
    /// The machine's network namespace.
    pub namespace: Arc<Namespace>,
    /// The member's process and data directory.
    pub member: Member,
}

impl Host {
    /// The machine with this number in the network's topology. Its member is not started yet.
    pub(super) fn new(network: &Network, number: usize, logs: &Path) -> Result<Host> {
        let topology = network.links().topology();
        let (name, site) = (topology.members[number], topology.site(number));
        let (address, namespace) = (member_address(number), network.member(number).clone());
        let machine = Some(Machine { address, namespace: Some(namespace.clone()), peer_port: 2380 });
        let mut member = Member::prepared(MemberOptions { machine, ..MemberOptions::dqlited() })?;
        member.log_path = logs.join(format!("{name}.log"));
        Ok(Host { name, site, address, namespace, member })
    }

    /// Runs `start` or `join` with the member's name and site, and waits until the member is ready.
    pub(super) async fn start_first(&mut self, arguments: &[&str]) -> Result<()> {
        self.start_with(&[arguments, &["--name", self.name, "--site", self.site]].concat()).await
    }

    /// Starts the member with the settings that it remembers, and waits until it is ready.
    pub async fn start(&mut self) -> Result<()> {
        self.start_with(&["start"]).await
    }

    async fn start_with(&mut self, arguments: &[&str]) -> Result<()> {
        self.member.spawn_command(self.command(arguments))?;
        let is_running = eventually(&format!("{} is ready", self.name), async || {
            if self.member.has_ended()? { Ok(false) } else { self.read().await.map(|_| true) }
        })
        .await?;
        ensure!(is_running, "{} ended before it was ready; its log:\n{}", self.name, self.member.log());
        Ok(())
    }

    /// Runs `dqlited stop`, and checks that the member exits without an error.
    pub async fn stop(&mut self) -> Result<()> {
        let stopping = output(self.command(&["stop"]));
        let (_, status) = tokio::try_join!(stopping, self.member.wait_for_end(WAIT_MAX))?;
        ensure!(status.success(), "{} stopped with {status}", self.name);
        Ok(())
    }

    /// Runs a command that talks to the running member, and returns its standard output.
    pub async fn run(&self, arguments: &[&str]) -> Result<String> {
        output(self.command(arguments)).await.with_context(|| format!("{} on {}", arguments[0], self.name))
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.member.command();
        command.args(arguments).arg("--data-dir").arg(&self.member.data_dir);
        command
    }

    /// Connects to the member on the machine's own loopback interface, which needs no certificate.
    pub async fn connect(&self) -> Result<Channel> {
        let namespace = self.namespace.clone();
        let connector = tower::service_fn(move |_| {
            let stream = namespace.run(|| TcpStream::connect("127.0.0.1:2379"));
            std::future::ready(stream.and_then(|stream| {
                stream.set_nodelay(true)?;
                stream.set_nonblocking(true)?;
                tokio::net::TcpStream::from_std(stream).map(TokioIo::new)
            }))
        });
        let endpoint = Endpoint::from_static("http://127.0.0.1:2379").timeout(ANSWER_MAX);
        Ok(endpoint.connect_with_connector(connector).await?)
    }

    /// The header of a linearizable read. A member that answers one has caught up.
    pub async fn read(&self) -> Result<ResponseHeader> {
        let request = RangeRequest { key: "probe".into(), ..Default::default() };
        KvClient::new(self.connect().await?).range(request).await?.into_inner().header.context("header")
    }

    /// A client of the Maintenance service.
    pub async fn maintenance(&self) -> Result<MaintenanceClient<Channel>> {
        Ok(MaintenanceClient::new(self.connect().await?))
    }
}

async fn output(command: Command) -> Result<String> {
    let mut command = tokio::process::Command::from(command);
    let output = timeout(WAIT_MAX, command.kill_on_drop(true).output()).await??;
    ensure!(output.status.success(), "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Repeats a check until it succeeds. After a generous time limit, returns its last error.
pub async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        match check().await {
            Ok(value) => return Ok(value),
            Err(_) if begun.elapsed() < WAIT_MAX => sleep(CHECK_INTERVAL).await,
            Err(error) => return Err(anyhow!("{what}: still not true after {WAIT_MAX:?}: {error:#}")),
        }
    }
}
