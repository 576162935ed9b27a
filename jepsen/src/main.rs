//! Runs clusters of dqlited under load and faults, and checks what their clients saw.

mod client;
mod cluster;
mod compactor;
mod differences;
mod elle;
mod files;
mod interrupt;
mod last_writes;
mod load;
mod mutants;
mod nemesis;
mod observer;
mod page;
mod program;
mod retry;
mod run;
mod temporary;
mod test_all;
mod totals;
mod watcher;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Parser, Subcommand};
use dqlited_wan::Topology;
use dqlited_wan::topology::PRESETS;

use crate::run::Plan;
use crate::totals::Totals;
use dqlited_checker::history::History;
use dqlited_checker::{Findings, Verdict};

/// Run clusters of dqlited under load and faults, and check what their clients saw
#[derive(Parser)]
#[command(
    name = "jepsen",
    after_help = "Exit status: 0 right, 1 wrong, 2 the run shows nothing, 3 it could not be carried out"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one workload under one nemesis
    Test(TestOptions),
    /// Run all workloads under all nemeses, in random order
    TestAll {
        /// Minutes until the last run has ended
        #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(2..))]
        minutes: u64,
        /// Repeats the runs of another time
        #[arg(long)]
        seed: Option<u64>,
    },
    /// Run builds with planted bugs, each of which must be found
    Mutants {
        /// Only print their names
        #[arg(long)]
        list: bool,
        /// The planted bugs (default: all)
        #[arg(value_parser = PossibleValuesParser::new(mutants::ALL.iter().map(|one| one.bug)))]
        bugs: Vec<String>,
        /// Decides the random choices of the first try
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Check stored histories again
    Check {
        /// Folders of runs, or histories in JSON lines
        #[arg(required = true)]
        runs: Vec<PathBuf>,
    },
}

#[derive(Args)]
struct TestOptions {
    /// What the clients do
    #[arg(long, default_value = "register", value_parser = described(workload::ALL.iter().map(|one| (one.name, one.about))))]
    workload: String,
    /// What goes wrong. Several names are separated by commas
    #[arg(long, default_value = "partition", value_delimiter = ',', value_parser = described(nemesis::ALL.iter().map(|one| (&*one.name, one.about))))]
    nemesis: Vec<String>,
    /// The members and the round trips between them
    #[arg(long, default_value = "three-regions", value_parser = PossibleValuesParser::new(PRESETS.iter().map(|one| one.name)))]
    topology: String,
    /// Seconds of load
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(10..=3600))]
    time: u64,
    /// Repeats the random choices of another run
    #[arg(long)]
    seed: Option<u64>,
}

/// Values with explanations, which `--help` shows.
fn described(values: impl Iterator<Item = (&'static str, &'static str)>) -> PossibleValuesParser {
    PossibleValuesParser::new(values.map(|(name, about)| PossibleValue::new(name).help(about)))
}

/// The exit status if a run could not be carried out, or was asked for in a wrong way.
const NOT_RUN: u8 = 3;

fn main() -> ExitCode {
    let command = match Cli::try_parse() {
        Ok(cli) => cli.command,
        Err(error) => {
            // Fails only if nobody reads it.
            let _ = error.print();
            return if error.use_stderr() { ExitCode::from(NOT_RUN) } else { ExitCode::SUCCESS };
        }
    };
    match execute(command) {
        Ok(Verdict::Right) => ExitCode::SUCCESS,
        Ok(Verdict::Wrong) => ExitCode::from(1),
        Ok(Verdict::Unknown) => ExitCode::from(2),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(NOT_RUN)
        }
    }
}

fn execute(command: Command) -> Result<Verdict> {
    match command {
        Command::Test(options) => test(&options),
        Command::TestAll { minutes, seed } => {
            let seed = seed.unwrap_or_else(new_seed);
            println!("seed {seed}");
            test_all::run(Duration::from_secs(minutes * 60), seed)
        }
        Command::Mutants { list: true, .. } => {
            mutants::ALL.iter().for_each(|mutant| println!("{:26} {}", mutant.bug, mutant.about));
            Ok(Verdict::Right)
        }
        Command::Mutants { bugs, seed, .. } => mutants::run(&bugs, seed).map(|()| Verdict::Right),
        Command::Check { runs } => check_again(&runs),
    }
}

fn check_again(runs: &[PathBuf]) -> Result<Verdict> {
    let mut totals = Totals::default();
    for run in runs {
        let history = match files::read(run) {
            Ok(history) => history,
            Err(error) if runs.len() == 1 => return Err(error),
            // A run that was interrupted has left no history.
            Err(error) => {
                println!("skipped: {error:#}");
                continue;
            }
        };
        let findings = check(&history)?;
        report(&history, &findings);
        if run.is_dir() {
            write_page(run, &history, &findings)?;
        }
        println!("{}: {}", findings.verdict(), run.display());
        if runs.len() == 1 {
            return Ok(findings.verdict());
        }
        totals.add(run.display().to_string(), findings);
    }
    Ok(totals.report())
}

fn test(options: &TestOptions) -> Result<Verdict> {
    let plan = Plan {
        workload: workload::find(&options.workload).context("clap has checked the workload")?,
        nemesis: nemesis::together(&options.nemesis).context("clap has checked the nemesis")?,
        topology: Topology::find(&options.topology).context("clap has checked the topology")?,
        time: Duration::from_secs(options.time),
        seed: options.seed.unwrap_or_else(new_seed),
        program: program::under_test()?,
        bug: String::new(),
    };
    Ok(run_and_check(plan)?.verdict())
}

/// Runs all checkers that apply to the workload of this history.
fn check(history: &History) -> Result<Findings> {
    let mut findings = dqlited_checker::check(history);
    if history.settings.workload == "append" {
        elle::check(history, &mut findings)?;
    }
    Ok(findings)
}

fn new_seed() -> u64 {
    fastrand::u64(..1_000_000)
}

/// Carries out a run, checks it, and leaves everything in a new folder.
///
/// # Errors
/// If the run could not be carried out.
fn run_and_check(plan: Plan) -> Result<Findings> {
    let folder = new_folder(&plan)?;
    let (workload, nemesis, topology) = (plan.workload.name, plan.nemesis.name.clone(), plan.topology.name);
    println!("{workload} / {nemesis} on {topology}, {} s, seed {}", plan.time.as_secs(), plan.seed);
    let history =
        run::run(plan, &folder).with_context(|| format!("the members' logs are in {}", folder.display()))?;
    files::write(&folder, &history)?;
    let findings = check(&history)?;
    report(&history, &findings);
    let page = write_page(&folder, &history, &findings)?;
    println!("{}: {}", findings.verdict(), page.display());
    Ok(findings)
}

/// A new folder for the results of a run.
fn new_folder(plan: &Plan) -> Result<PathBuf> {
    let results = program::workspace().join("target/jepsen");
    let name = format!("{}-{}-{}", plan.workload.name, plan.nemesis.name, plan.seed);
    for number in 1..1000 {
        let folder = results.join(if number == 1 { name.clone() } else { format!("{name}-{number}") });
        if !folder.exists() {
            std::fs::create_dir_all(&folder).with_context(|| folder.display().to_string())?;
            return Ok(folder);
        }
    }
    bail!("{}: a thousand runs have this name; remove some", results.display())
}

fn write_page(folder: &Path, history: &History, findings: &Findings) -> Result<PathBuf> {
    let page = folder.join(page::FILE);
    std::fs::write(&page, page::html(history, findings)).with_context(|| page.display().to_string())?;
    Ok(page)
}

fn report(history: &History, findings: &Findings) {
    let counts = findings.counts;
    println!(
        "{} writes, {} reads, {} without an answer, {} refused, {} faults, {} leaders",
        counts.writes,
        counts.reads,
        counts.unknown,
        counts.refused,
        history.faults.len(),
        history.leaders.len()
    );
    for (member, name) in history.settings.members.iter().enumerate() {
        let outages = findings.outages.iter().filter(|outage| outage.member == member as u32);
        let lasted: Vec<String> =
            outages.map(|outage| format!("{:.1}", outage.lasted.as_secs_f64())).collect();
        if !lasted.is_empty() {
            println!("no writes at {name} for {} s", lasted.join(", "));
        }
    }
    for (checker, violation) in &findings.violations {
        println!("broken: {checker}: {}", violation.what);
    }
    for gap in &findings.gaps {
        println!("shows nothing: {gap}");
    }
}
