//! Runs the commands of the tutorial and of the README's walk-through as they are written, on four emulated machines.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use dqlited_tests::cluster::{dqlited_program, tool};
use dqlited_tests::not_run::not_run;
use dqlited_wan::network::{Network, member_address};
use dqlited_wan::{Links, Topology};
use tempfile::TempDir;

use crate::machine::{Process, ok, outcome, wait_until};

/// A line `MACHINE$ COMMAND` of a document, and the output below it.
struct Step<'a> {
    machine: usize,
    command: &'a str,
    expected: Vec<&'a str>,
}

fn topology() -> &'static Topology {
    Topology::find("four-machines").unwrap()
}

fn steps(document: &str) -> Vec<Step<'_>> {
    let blocks = document.split("```").filter_map(|block| block.strip_prefix("console\n"));
    let mut steps: Vec<Step> = Vec::new();
    // Blocks without the name of a machine are not part of the story.
    for line in blocks.filter(|block| !block.starts_with('$')).flat_map(str::lines) {
        match line.split_once("$ ") {
            Some((name, command)) => {
                let machine = topology().members.iter().position(|member| *member == name).expect(line);
                steps.push(Step { machine, command, expected: Vec::new() });
            }
            None => steps.last_mut().unwrap().expected.push(line),
        }
    }
    steps
}

/// Whether the output has the expected lines in their order. `...` stands for anything, and spaces may differ.
fn shows(output: &str, expected: &[&str]) -> bool {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let output = words(output);
    let mut parts = expected.iter().flat_map(|line| line.split("...")).map(words);
    parts.try_fold(output.as_str(), |rest, part| rest.split_once(&part).map(|(_, after)| after)).is_some()
}

/// The machines, each with its own host name and working directory.
struct Machines {
    members: Vec<Process>,
    network: Network,
    folder: TempDir,
    /// What the reader has copied from the output of `add-node`.
    token: String,
}

impl Machines {
    fn new(network: Network) -> Machines {
        let folder = tempfile::tempdir().unwrap();
        let names = topology().members.iter().enumerate();
        let hosts = names.map(|(machine, name)| format!("{} {name}.example.com\n", member_address(machine)));
        fs::write(folder.path().join("hosts"), Vec::from_iter(hosts).concat()).unwrap();
        for (program, name) in [(dqlited_program(), "dqlited"), (tool("etcdctl"), "etcdctl")] {
            std::os::unix::fs::symlink(program, folder.path().join(name)).unwrap();
        }
        Machines { members: Vec::new(), network, folder, token: String::new() }
    }

    /// A shell in private mount and UTS namespaces, so that the names exist nowhere else.
    fn shell(&self, step: &Step) -> Command {
        let (name, folder) = (topology().members[step.machine], self.folder.path());
        fs::create_dir_all(folder.join(name)).unwrap();
        let words =
            step.command.split(' ').map(|word| if word.ends_with("...") { &self.token } else { word });
        let line = Vec::from_iter(words).join(" ");
        let script = format!("hostname {name} && mount --bind ../hosts /etc/hosts && exec {line}");
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "--uts", "sh", "-c", &script]).current_dir(folder.join(name));
        shell.env_clear().env("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()));
        shell
    }

    fn run(&self, step: &Step) -> String {
        let mut shell = self.shell(step);
        let output = ok(self.network.member(step.machine).run(move || outcome(&mut shell)));
        println!("{}$ {}\n{output}", topology().members[step.machine], step.command);
        output
    }

    fn run_member(&mut self, step: &Step) {
        let (mut shell, path) =
            (self.shell(step), self.folder.path().join(format!("log{}", self.members.len())));
        let log = File::create(&path).unwrap();
        shell.stdout(log.try_clone().unwrap()).stderr(log);
        self.members.push(Process(self.network.member(step.machine).spawn(shell).unwrap()));
        wait_until(step.command, || {
            let log = fs::read_to_string(&path).unwrap();
            (log.contains("is ready (etcd API") && shows(&log, &step.expected), log)
        });
    }

    fn follow(&mut self, step: &Step) {
        match step.command.split(' ').nth(1) {
            Some("start" | "join") => self.run_member(step),
            // A reader takes longer to type it than the cluster takes to settle.
            Some("status") => wait_until(&step.expected.join("\n"), || {
                let output = self.run(step);
                (shows(&output, &step.expected), output)
            }),
            _ => {
                let output = self.run(step);
                assert!(shows(&output, &step.expected), "{}:\n{output}", step.command);
                if let Some(token) = output.lines().find_map(|line| line.strip_prefix("  dqlited join ")) {
                    self.token = token.to_string();
                }
            }
        }
    }
}

fn follow(document: &str, steps_min: usize) {
    let network = match Network::start(Arc::new(Links::new(topology())), 0) {
        Ok(network) => network,
        Err(error) => return not_run(&format!("network namespaces need root: {error}")),
    };
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(document)).unwrap();
    let (steps, mut machines) = (steps(&text), Machines::new(network));
    assert!(steps.len() >= steps_min, "{document} has only {} commands", steps.len());
    steps.iter().for_each(|step| machines.follow(step));
}

#[test]
fn the_tutorial_works_as_it_is_written() {
    follow("docs/tutorial-disaster-recovery.md", 20);
}

#[test]
fn the_walk_through_of_the_readme_works_as_it_is_written() {
    follow("README.md", 8);
}
