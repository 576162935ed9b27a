//! Measures how fast a cluster over three sites forms, takes in a member and gets over the loss of a site.

mod join;
mod outages;
mod times;
mod writes;

use std::time::Instant;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use dqlited_tests::four_machines::{FourMachines, Loss};

use crate::join::Source;

/// Measures dqlited (DQLITED_BIN) on the emulated network `four-machines`, and prints a table. Needs root.
#[derive(Parser)]
struct Arguments {
    /// What to measure, each on a new cluster.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Row::value_variants().to_vec())]
    rows: Vec<Row>,
    /// How often the datacenter is lost in each way.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The size of the values that a joining member receives.
    #[arg(long, default_value_t = 100)]
    megabytes: usize,
    /// Keep the members' logs even if nothing fails.
    #[arg(long)]
    keep_logs: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Row {
    /// From four fresh machines to a settled cluster.
    Form,
    /// Writes in the cloud while both members on premises are killed.
    Kill,
    /// Writes in the cloud while the members on premises stop one after the other.
    StopInTurn,
    /// Writes in the cloud while both members on premises stop at once.
    StopAtOnce,
    /// Writes in the cloud while the datacenter is cut off.
    Cut,
    /// A join over a slow link, while the leader still has its whole log.
    JoinLog,
    /// A join over a slow link, after the leader has purged its log.
    JoinSnapshot,
    /// The default timers with round trips of 300 ms.
    Far,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    println!("| row | result |\n|---|---|");
    for row in &arguments.rows {
        let logs = tempfile::TempDir::with_prefix("dqlited-cluster-life-")?;
        let outcome = measure(*row, &mut FourMachines::new(logs.path())?, &arguments).await;
        if outcome.is_err() || arguments.keep_logs {
            eprintln!("logs are in {}", logs.keep().display());
        }
        outcome?;
    }
    Ok(())
}

async fn measure(row: Row, machines: &mut FourMachines, arguments: &Arguments) -> Result<()> {
    let (rounds, bytes) = (arguments.rounds, arguments.megabytes * 1_000_000);
    match row {
        Row::Form => form(machines).await,
        Row::Kill => outages::lose_datacenter(machines, Loss::Kill, rounds).await,
        Row::StopInTurn => outages::lose_datacenter(machines, Loss::StopInTurn, rounds).await,
        Row::StopAtOnce => outages::lose_datacenter(machines, Loss::StopAtOnce, rounds).await,
        Row::Cut => outages::lose_datacenter(machines, Loss::Cut, rounds).await,
        Row::JoinLog => join::measure(machines, Source::Log, bytes).await,
        Row::JoinSnapshot => join::measure(machines, Source::Snapshot, bytes).await,
        Row::Far => outages::far_apart(machines).await,
    }
}

async fn form(machines: &mut FourMachines) -> Result<()> {
    let begun = Instant::now();
    machines.form().await?;
    let joined = Instant::now();
    machines.settle().await?;
    println!(
        "| from fresh machines to a settled cluster | {:.1?}, {} commands |",
        begun.elapsed(),
        machines.commands
    );
    println!("| roles settled after the fourth join | {:.1?} |", joined.elapsed());
    Ok(())
}
