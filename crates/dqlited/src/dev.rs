//! `dqlited dev`: a whole cluster on one machine, with the distances of a real one, to try what happens when links are
//! cut and members stop.

mod command;
mod members;

use std::io::Write;
use std::sync::Arc;

use dqlited_wan::{Links, Topology};
use tokio::io::{AsyncBufReadExt, BufReader, Lines, Stdin};

use self::command::{Command, HELP};
use self::members::{Members, client_url};

use crate::failure::Failure;
use crate::manage::Target;
use crate::output::Output;
use crate::start::signals::Signals;
use crate::status::{self, StatusOptions};

/// Runs the cluster until the user ends it.
pub async fn run(topology: &'static Topology) -> Result<(), Failure> {
    let mut signals = Signals::new()?;
    let links = Arc::new(Links::new(topology));
    say(&format!("{}: starting {} members", topology.name, topology.members.len()));
    let mut members = Members::start(&links).await?;
    let ready = tokio::select! {
        ready = members.ready() => ready,
        _ = signals.next() => {
            members.kill_all().await;
            return Ok(());
        }
    };
    if ready.is_ok() {
        say(&greeting(topology));
        converse(&links, &mut members, &mut signals).await;
    }
    members.kill_all().await;
    ready
}

fn say(text: &str) {
    // Without anybody to read it, the cluster still runs.
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn greeting(topology: &Topology) -> String {
    let members = topology.members;
    let width = members.iter().map(|name| name.len()).max().unwrap_or_default();
    let mut lines = Vec::new();
    for (member, name) in members.iter().enumerate() {
        let far = members.iter().enumerate().filter(|(other, _)| *other != member);
        let far = far
            .map(|(other, name)| format!("{} ms to {name}", topology.round_trip(member, other).as_millis()));
        lines.push(format!(
            "  {name:width$}  {}  {}",
            client_url(member),
            far.collect::<Vec<_>>().join(", ")
        ));
    }
    format!(
        "All members are ready. Round trips between them are delayed; nothing is lost or reordered.\n{}\n\n  etcdctl \
         --endpoints={} put hello world\n\n{HELP}",
        lines.join("\n"),
        client_url(0)
    )
}

async fn converse(links: &Links, members: &mut Members, signals: &mut Signals) {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let names = links.topology().members;
    loop {
        let line = tokio::select! {
            line = next_line(&mut lines) => line,
            _ = signals.next() => return,
        };
        match command::parse(&line, names) {
            Ok(Command::Quit) => return,
            Ok(command) => {
                if let Err(failure) = carry_out(command, links, members).await {
                    say(&failure.to_string());
                }
            }
            Err(error) => say(&format!("error: {error}")),
        }
    }
}

/// Without a terminal, the cluster runs until it gets a signal.
async fn next_line(lines: &mut Lines<BufReader<Stdin>>) -> String {
    match lines.next_line().await {
        Ok(Some(line)) => line,
        _ => std::future::pending().await,
    }
}

async fn carry_out(command: Command, links: &Links, members: &mut Members) -> Result<(), Failure> {
    let names = links.topology().members;
    match command {
        Command::Cut(one, others) => {
            for other in others {
                links.cut(one, other);
                links.cut(other, one);
                say(&format!("cut: {} and {}", names[one], names[other]));
            }
        }
        Command::Heal => {
            links.heal();
            say("all links work again");
        }
        Command::Stop(member) => {
            members.kill(member).await;
            say(&format!("{} is stopped", names[member]));
        }
        Command::Start(member) => {
            members.run(member)?;
            say(&format!("{} is starting", names[member]));
        }
        Command::Status => return show_status(names.len()).await,
        Command::Help => say(HELP),
        Command::Quit | Command::Nothing => {}
    }
    Ok(())
}

async fn show_status(members: usize) -> Result<(), Failure> {
    let endpoints: Vec<_> = (0..members).map(client_url).collect();
    let options = StatusOptions {
        target: Target { data_dir: None, output: Output::Table, timeout: std::time::Duration::from_secs(1) },
        endpoints: Some(endpoints.join(",")),
        ca: None,
        cert: None,
        key: None,
        watches: false,
    };
    status::run(&options).await
}
