//! A machine on the loopback network, with a working directory, a pair of ports and a clock of its own.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dqlited_tests::cluster::{dqlited_program, free_port, tool};
use dqlited_tests::fake_clock;
use serde_json::Value;
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// Repeats a check until it holds. What it returns besides is shown if it never does.
#[track_caller]
pub fn wait_until(what: &str, mut check: impl FnMut() -> (bool, String)) {
    let begun = Instant::now();
    while let (false, seen) = check() {
        assert!(begun.elapsed() < WAIT_MAX, "still waiting for: {what}\n{seen}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Whether a command has succeeded, and its stdout, or after a failure its stderr.
pub fn outcome(command: &mut Command) -> (bool, String) {
    let Output { status, stdout, stderr } = command.output().unwrap();
    (status.success(), String::from_utf8(if status.success() { stdout } else { stderr }).unwrap())
}

#[track_caller]
pub fn ok((succeeded, text): (bool, String)) -> String {
    assert!(succeeded, "{text}");
    text
}

#[track_caller]
pub fn refused((succeeded, text): (bool, String), reason: &str) {
    assert!(!succeeded && text.contains(reason), "expected a failure with {reason:?}:\n{text}");
}

/// A free port whose predecessor is free too.
pub fn port_pair() -> u16 {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap();
    let pairs = std::iter::repeat_with(|| (free_port().unwrap(), free_port().unwrap()));
    pairs.take(100).find(|(low, high)| low + 1 == *high).unwrap().1
}

/// A process that ends with this value.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub struct Machine {
    pub name: &'static str,
    pub host: &'static str,
    /// The peer port.
    pub port: u16,
    pub process: Option<Process>,
    clock: Vec<(String, String)>,
    folder: TempDir,
}

/// A cluster of machines with these names and sites, once as many of them vote as will.
pub fn cluster<const N: usize>(members: [(&'static str, &str); N]) -> [Machine; N] {
    let mut machines = members.map(|(name, _)| Machine::new(name));
    machines[0].found(&format!("--site={}", members[0].1));
    for at in 1..N {
        let token = machines[0].token("");
        machines[at].join(&token, &format!("--site={}", members[at].1));
    }
    machines.iter().for_each(|machine| machine.wait_for_voters(N.min(3)));
    machines
}

impl Machine {
    pub fn new(name: &'static str) -> Machine {
        let folder = tempfile::tempdir().unwrap();
        Machine { name, host: "127.0.0.2", port: port_pair(), process: None, clock: Vec::new(), folder }
    }

    pub fn path(&self, relative: &str) -> PathBuf {
        self.folder.path().join(relative)
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Sets the clock ahead. A running member follows if it was started after an earlier call.
    pub fn set_clock(&mut self, days: i64) {
        if self.clock.is_empty() {
            self.clock = fake_clock::environment(self.folder.path()).unwrap();
        }
        fake_clock::set_offset(self.folder.path(), days * 86_400).unwrap();
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(dqlited_program());
        command.args(line.split_whitespace()).current_dir(&self.folder).env_clear().envs(self.clock.clone());
        command.env("DQLITED_DATA_DIR", "data");
        command
    }

    /// Runs `dqlited` to its end.
    pub fn run(&self, line: &str) -> (bool, String) {
        outcome(self.command(line).args((!line.contains("--timeout")).then_some("--timeout=30s")))
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&ok(self.run(&format!("{line} -o json")))).unwrap()
    }

    /// Runs `dqlited` in the background, with a new log.
    pub fn spawn(&mut self, line: &str) {
        self.process = None;
        let log = File::create(self.path("log")).unwrap();
        self.process =
            Some(Process(self.command(line).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap()));
    }

    /// Runs a member, and waits until it is ready.
    #[track_caller]
    pub fn start(&mut self, line: &str) {
        self.spawn(line);
        self.wait_for_log("is ready (etcd API");
    }

    pub fn found(&mut self, flags: &str) {
        self.start(&format!("start --name {} --address {} {flags}", self.name, self.address()));
    }

    pub fn token(&self, flags: &str) -> String {
        self.json(&format!("add-node {flags}"))["token"].as_str().unwrap().to_string()
    }

    pub fn join_line(&self, token: &str, flags: &str) -> String {
        format!("join {token} --name {} --address {} {flags}", self.name, self.address())
    }

    #[track_caller]
    pub fn join(&mut self, token: &str, flags: &str) {
        self.start(&self.join_line(token, flags));
    }

    /// `dqlited join --no-start`.
    pub fn enrol(&self, token: &str, flags: &str) -> (bool, String) {
        self.run(&self.join_line(token, &format!("--no-start {flags}")))
    }

    pub fn stop(&mut self) {
        ok(self.run("stop"));
        assert!(self.process.take().unwrap().0.wait().unwrap().success(), "{}", self.log());
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || {
            let log = self.log();
            assert!(log.contains(text) || !log.lines().any(|line| line.starts_with("error: ")), "{log}");
            (log.contains(text), log)
        });
    }

    #[track_caller]
    pub fn wait_for_status(&self, text: &str) {
        wait_until(text, || {
            let status = self.run("status").1;
            (status.contains(text), status)
        });
    }

    #[track_caller]
    pub fn wait_for_voters(&self, count: usize) {
        wait_until("the votes", || {
            let votes = self.listed("is_voter");
            (votes.iter().filter(|votes| **votes == true).count() == count, format!("{votes:?}"))
        });
    }

    /// One field of the status of each member, in the order of their names.
    pub fn listed(&self, field: &str) -> Vec<Value> {
        let mut members = self.json("status")[0]["members"].as_array().unwrap().clone();
        members.sort_by_key(|member| member["name"].to_string());
        members.iter().map(|member| member[field].clone()).collect()
    }

    /// Runs `etcdctl` on the plain loopback port.
    pub fn etcdctl(&self, line: &str) -> (bool, String) {
        outcome(
            self.etcdctl_at(&format!("http://127.0.0.1:{}", self.port - 1), line)
                .arg("--command-timeout=30s"),
        )
    }

    pub fn etcdctl_at(&self, endpoint: &str, line: &str) -> Command {
        let mut command = Command::new(tool("etcdctl"));
        command
            .current_dir(&self.folder)
            .arg(format!("--endpoints={endpoint}"))
            .args(line.split_whitespace());
        command
    }
}
