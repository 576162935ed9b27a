//! Starts `dqlited`, or etcd to compare with, on free loopback ports, and stops it in several ways.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dqlited_proto::etcdserverpb::RangeRequest;
use dqlited_proto::etcdserverpb::kv_client::KvClient;
use dqlited_wan::namespace::{Namespace, end_with_thread};
use tonic::transport::{Channel, Endpoint};

use crate::not_run::not_run;

/// How long a member may take to answer after its start, on a busy machine.
const START_MAX: Duration = Duration::from_secs(30);
/// How long a member may take to stop after SIGTERM.
const STOP_MAX: Duration = Duration::from_secs(20);

/// The program of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// dqlited.
    Dqlited,
    /// etcd, to compare with.
    Etcd,
}

/// A machine with an address of its own. Its member uses etcd's ports.
#[derive(Clone, Debug)]
pub struct Machine {
    /// Its address.
    pub address: Ipv4Addr,
    /// Its network namespace, if it is not a part of this machine.
    pub namespace: Option<Arc<Namespace>>,
    /// The port on which the member listens for other members. These use port 2380, where a proxy may be.
    pub peer_port: u16,
}

impl Machine {
    /// The URL by which other members reach the member.
    pub fn peer_url(&self) -> String {
        format!("http://{}:2380", self.address)
    }

    /// The URL on which the member listens for others.
    pub fn listen_peer_url(&self) -> String {
        format!("http://{}:{}", self.address, self.peer_port)
    }
}

/// Options of a member.
#[derive(Clone, Debug)]
pub struct MemberOptions {
    /// The program.
    pub program: PathBuf,
    /// Which program it is.
    pub kind: Kind,
    /// The data directory. With `None` a temporary one is created and removed with the member.
    pub data_dir: Option<PathBuf>,
    /// Additional flags.
    pub flags: Vec<String>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// Where it runs. With `None`, it uses free ports of the loopback interface.
    pub machine: Option<Machine>,
}

impl MemberOptions {
    /// The `dqlited` that was built together with the tests.
    pub fn dqlited() -> MemberOptions {
        MemberOptions {
            program: dqlited_program(),
            kind: Kind::Dqlited,
            data_dir: None,
            flags: Vec::new(),
            environment: Vec::new(),
            machine: None,
        }
    }

    /// The etcd that `tests/go/build` has built.
    pub fn etcd() -> MemberOptions {
        MemberOptions { program: tool("etcd"), kind: Kind::Etcd, ..MemberOptions::dqlited() }
    }

    /// Whether a flag is set.
    pub fn has_flag(&self, name: &str) -> bool {
        self.flags.iter().any(|flag| flag.split('=').next() == Some(name))
    }

    /// Adds a flag and its value.
    pub fn flag(mut self, name: &str, value: &str) -> MemberOptions {
        self.flags.push(format!("{name}={value}"));
        self
    }
}

/// The program under test: `DQLITED_BIN`, or the one that cargo built into the same target directory.
pub fn dqlited_program() -> PathBuf {
    if let Some(path) = std::env::var_os("DQLITED_BIN") {
        return path.into();
    }
    let mut folder = std::env::current_exe().expect("a running program has a path");
    folder.pop();
    if folder.ends_with("deps") {
        folder.pop();
    }
    folder.join("dqlited")
}

/// Path of a program that `tests/go/build` has built.
pub fn tool(name: &str) -> PathBuf {
    let cache = std::env::var_os("DQLITED_CACHE").map(PathBuf::from).unwrap_or_else(|| {
        PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache/dqlited")
    });
    cache.join("bin").join(name)
}

/// Whether the tool exists. If not, reports that the test did not run; with `CI` set that is a failure.
pub fn tool_is_there(name: &str) -> bool {
    let path = tool(name);
    if path.exists() {
        return true;
    }
    not_run(&format!("{} is missing; tests/go/build builds it", path.display()));
    false
}

/// A running member.
pub struct Member {
    /// Client URL.
    pub url: String,
    /// Client port.
    pub port: u16,
    /// Data directory.
    pub data_dir: PathBuf,
    /// File with its stdout and stderr.
    pub log_path: PathBuf,
    options: MemberOptions,
    peer_url: String,
    child: Option<Child>,
    _folder: tempfile::TempDir,
}

/// Starts a cluster of dqlited with `count` members, and waits until all of them answer.
pub async fn start_members(count: usize, flags: &[(&str, &str)]) -> Result<Vec<Member>> {
    let with_flag = |options: MemberOptions, (name, value): &(&str, &str)| options.flag(name, value);
    start_cluster(count, &flags.iter().fold(MemberOptions::dqlited(), with_flag)).await
}

/// Starts a cluster of `count` members with these options.
pub async fn start_cluster(count: usize, options: &MemberOptions) -> Result<Vec<Member>> {
    start_each(vec![options.clone(); count]).await
}

/// Starts a cluster whose members have different options.
pub async fn start_each(options: Vec<MemberOptions>) -> Result<Vec<Member>> {
    let urls = options.iter().map(peer_url).collect::<Result<Vec<_>>>()?;
    let cluster = urls.iter().enumerate().map(|(n, url)| format!("n{n}={url}")).collect::<Vec<_>>().join(",");
    let started = options.into_iter().zip(&urls).enumerate().map(|(n, (options, url))| {
        let listen = options.machine.as_ref().map_or_else(|| url.clone(), Machine::listen_peer_url);
        let options = options
            .flag("--name", &format!("n{n}"))
            .flag("--initial-cluster", &cluster)
            .flag("--listen-peer-urls", &listen)
            .flag("--initial-advertise-peer-urls", url);
        Member::start(options)
    });
    futures::future::try_join_all(started).await
}

fn peer_url(options: &MemberOptions) -> Result<String> {
    match &options.machine {
        Some(machine) => Ok(machine.peer_url()),
        None => Ok(format!("http://127.0.0.1:{}", free_port()?)),
    }
}

impl Member {
    /// Starts a member and waits until it answers a linearizable read.
    pub async fn start(options: MemberOptions) -> Result<Member> {
        let mut member = Member::prepared(options)?;
        member.start_again().await?;
        Ok(member)
    }

    /// A member with ports and a data directory that is not started yet.
    pub fn prepared(options: MemberOptions) -> Result<Member> {
        let folder = tempfile::tempdir()?;
        let data_dir = options.data_dir.clone().unwrap_or_else(|| folder.path().join("data"));
        let (address, port) = match &options.machine {
            Some(machine) => (machine.address, 2379),
            None => (Ipv4Addr::LOCALHOST, free_port()?),
        };
        Ok(Member {
            url: format!("http://{address}:{port}"),
            port,
            data_dir,
            log_path: folder.path().join("log"),
            peer_url: peer_url(&options)?,
            options,
            child: None,
            _folder: folder,
        })
    }

    /// The URL by which other members reach it, from its flags or with its own port.
    pub fn peer_url(&self) -> String {
        let name = "--initial-advertise-peer-urls=";
        let flag = self.options.flags.iter().find_map(|flag| flag.strip_prefix(name));
        flag.unwrap_or(&self.peer_url).to_owned()
    }

    /// Adds a flag for all later starts. It replaces an earlier value.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        self.options = self.options.clone().flag(name, value);
    }

    /// Starts the program on the same ports and data, and waits until it answers.
    pub async fn start_again(&mut self) -> Result<()> {
        self.spawn()?;
        let begun = Instant::now();
        loop {
            if let Some(status) = self.exited()? {
                bail!("the member ended with {status} before it answered; its log:\n{}", self.log());
            }
            // A new connection for each attempt: after a refused one the client would wait for its back-off.
            if let Ok(channel) = self.connect().await {
                let probe = RangeRequest { key: "probe".into(), ..Default::default() };
                if KvClient::new(channel).range(probe).await.is_ok() {
                    return Ok(());
                }
            }
            if begun.elapsed() > START_MAX {
                bail!("no answer within {START_MAX:?}; the member's log:\n{}", self.log());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Starts the program without waiting for an answer.
    pub fn spawn(&mut self) -> Result<()> {
        let mut command = self.command();
        if self.options.kind == Kind::Dqlited {
            command.arg("start");
        }
        command.arg("--data-dir").arg(&self.data_dir);
        command.args(["--listen-client-urls", &self.url, "--advertise-client-urls", &self.url]);
        let peer_url = &self.peer_url;
        command.args(["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]);
        command.args(["--initial-cluster", &format!("default={peer_url}")]);
        self.spawn_command(command)
    }

    /// The member's program with its environment, without arguments.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.options.program);
        // The program reads variables with this prefix as settings. Those of this process configure the
        // tests.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("DQLITED_") {
                command.env_remove(name);
            }
        }
        command.envs(self.options.environment.iter().cloned());
        command
    }

    /// Starts a command as the member's process, with the additional flags of its options.
    pub fn spawn_command(&mut self, mut command: Command) -> Result<()> {
        let log = std::fs::File::options().create(true).append(true).open(&self.log_path)?;
        command.args(&self.options.flags);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let namespace = self.options.machine.as_ref().and_then(|machine| machine.namespace.as_ref());
        let child = match namespace {
            Some(namespace) => namespace.spawn(command),
            // Its ports are fixed, so a member that outlived a killed test would block all later ones.
            None if self.options.machine.is_some() => end_with_thread(&mut command).spawn(),
            None => command.spawn(),
        };
        self.child = Some(child.with_context(|| format!("start {}", self.options.program.display()))?);
        Ok(())
    }

    /// Opens a new connection.
    pub async fn connect(&self) -> Result<Channel> {
        let endpoint = Endpoint::from_shared(self.url.clone())?
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        Ok(endpoint.connect().await?)
    }

    /// The process id.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.child.as_ref().context("the member does not run")?.id())
    }

    /// Sends SIGKILL and waits for the end of the process.
    pub fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits until the process has exited.
    pub async fn stop(&mut self) -> Result<ExitStatus> {
        self.signal(libc::SIGTERM)?;
        self.wait_for_end(STOP_MAX).await
    }

    /// Waits until the process exits by itself.
    pub async fn wait_for_end(&mut self, bound: Duration) -> Result<ExitStatus> {
        let begun = Instant::now();
        loop {
            if let Some(status) = self.exited()? {
                self.child = None;
                return Ok(status);
            }
            if begun.elapsed() > bound {
                bail!("the member is still running after {bound:?}; its log:\n{}", self.log());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Sends a signal to this process.
    #[allow(unsafe_code)]
    pub fn signal(&self, signal: i32) -> Result<()> {
        let pid = i32::try_from(self.pid()?)?;
        // SAFETY: kill takes two integers; the child is ours and not yet waited for, so its id is not reused.
        if unsafe { libc::kill(pid, signal) } != 0 {
            return Err(std::io::Error::last_os_error().into());
        }
        Ok(())
    }

    /// Stops the process with SIGSTOP, and waits until all of its threads have stopped. Until one of them has handled the
    /// signal, the others continue. SIGCONT ends the pause.
    pub fn pause(&self) -> Result<()> {
        self.signal(libc::SIGSTOP)?;
        let begun = Instant::now();
        while !self.is_paused()? {
            ensure!(begun.elapsed() < STOP_MAX, "the member does not stop at SIGSTOP");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn is_paused(&self) -> Result<bool> {
        for thread in std::fs::read_dir(format!("/proc/{}/task", self.pid()?))? {
            // A thread may have ended since the folder was listed.
            let Ok(stat) = std::fs::read_to_string(thread?.path().join("stat")) else { return Ok(false) };
            // The state follows the name of the thread, which is in parentheses.
            if !stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the process has ended by itself.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.exited()?.is_some())
    }

    fn exited(&mut self) -> Result<Option<ExitStatus>> {
        match &mut self.child {
            Some(child) => Ok(child.try_wait()?),
            None => bail!("the member does not run"),
        }
    }

    /// Its log so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log_path).unwrap_or_default()
    }

    /// Resident memory in bytes.
    pub fn resident_bytes(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()?))?;
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("VmRSS")?;
        Ok(line.split_whitespace().nth(1).context("VmRSS")?.parse::<u64>()? * 1024)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // An error cannot be reported here. Tests for which the end matters stop the member themselves.
        let _ = self.kill();
        if std::thread::panicking() {
            eprintln!("log of the member on port {}:\n{}", self.port, self.log());
        }
    }
}

/// A free loopback port. It is below the range that the kernel assigns to outgoing connections, so that no
/// client takes it before the server binds it.
pub fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    const LOW: u16 = 12_000;
    const SPAN: u16 = 18_000;
    let start = (std::process::id() as u16).wrapping_mul(37) % SPAN;
    for _ in 0..1000 {
        let port = LOW + (start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed))) % SPAN;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    bail!("tried 1000 ports, none is free")
}

/// Total size of all files below a directory.
pub fn folder_bytes(folder: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(folder) else { return 0 };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}
