//! The disaster test: a Kubernetes control plane on four machines survives the loss of the datacenter.
//!
//! This program owns the network and the members. `TestDisaster` in `tests/go/e2e` runs Kubernetes on them, and sends a
//! line over a socket when the members are to be changed or checked.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum};
use dqlited_tests::cluster::{tool, tool_is_there};
use dqlited_tests::four_machines::{DO1, FourMachines, Host, Loss};
use dqlited_tests::not_run::not_run;
use dqlited_tests::power::is_root;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::Command;

/// Takes the datacenter away from a Kubernetes cluster on dqlited (DQLITED_BIN), and brings it back. Needs root.
#[derive(Parser)]
struct Arguments {
    /// The ways to lose the datacenter, each with a new cluster.
    #[arg(value_enum, default_values_t = Loss::value_variants().to_vec())]
    losses: Vec<Loss>,
}

// One thread, because only this thread is in the observer's network namespace.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let Arguments { losses } = Arguments::parse();
    if !is_root() {
        not_run("the disaster test needs root (network namespaces)");
        return Ok(());
    }
    if !["kube", "kwok", "e2e.test"].into_iter().all(tool_is_there) {
        return Ok(());
    }
    for loss in losses {
        let (begun, logs) = (Instant::now(), tempfile::TempDir::with_prefix("dqlited-disaster-")?);
        let outcome = run(loss, logs.path()).await;
        outcome.with_context(|| format!("disaster {loss}: failed, logs are in {}", logs.keep().display()))?;
        println!("disaster {loss}: passed in {} s", begun.elapsed().as_secs());
    }
    Ok(())
}

async fn run(loss: Loss, logs: &Path) -> Result<()> {
    let mut machines = FourMachines::new(logs)?;
    machines.form().await?;
    machines.settle().await?;
    let certificates = logs.join("certificates").display().to_string();
    machines.hosts[DO1].run(&["cert", "client", "kube-apiserver", "--dir", &certificates]).await?;
    let layout = json!({
        "Machines": machines.hosts.iter().map(describe).collect::<Result<Vec<_>>>()?,
        "Certificates": certificates,
        "Logs": logs,
        "IsCut": loss == Loss::Cut,
    });

    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut test = Command::new(tool("e2e.test"))
        .args(["-test.v", "-test.run", "^TestDisaster$", "-test.timeout", "12m"])
        .env("TEST_DISASTER", layout.to_string())
        // No proxy is reachable from the emulated network.
        .env("NO_PROXY", "*")
        .stdin(OwnedFd::from(theirs))
        .kill_on_drop(true)
        .spawn()?;
    let served = serve(UnixStream::from_std(ours)?, &mut machines, loss).await;
    let status = test.wait().await?;
    served?;
    ensure!(status.success(), "TestDisaster ended with {status}");
    Ok(())
}

fn describe(host: &Host) -> Result<Value> {
    let thread = host.namespace.run(|| std::fs::canonicalize("/proc/thread-self"))?;
    Ok(
        json!({"Name": host.name, "Site": host.site, "Address": host.address, "Namespace": thread.join("ns/net")}),
    )
}

/// Carries out the requests of the Go test, up to its last one. An error closes the socket, which ends that test.
async fn serve(mut socket: UnixStream, machines: &mut FourMachines, loss: Loss) -> Result<()> {
    let (requests, mut answers) = socket.split();
    let mut requests = BufReader::new(requests).lines();
    while let Some(request) = requests.next_line().await? {
        match request.as_str() {
            "lead" => machines.lead_on_premises().await?,
            "lose" => machines.lose_datacenter(loss).await?,
            "restore" => machines.restore_datacenter(loss).await?,
            "compare" => machines.compare_stores().await?,
            _ => bail!("unknown request {request}"),
        }
        answers.write_all(b"done\n").await?;
        if request == "compare" {
            return Ok(());
        }
    }
    bail!("TestDisaster ended before its last step")
}
