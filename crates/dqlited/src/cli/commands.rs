//! The commands and their flags, with the help texts.

use std::time::Duration;

use clap::{Arg, ArgAction, Command};
use dqlited_wan::topology::PRESETS;

use crate::admin::request::TIMEOUT_MAX;
use crate::flags::{self, Effect, Flag, Kind};
use crate::{names, values, version};

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed or timed out, 2 wrong flag or argument.";

/// The definition of the command line. The documents are made from it too.
pub fn command() -> Command {
    Command::new("dqlited")
        .about("A distributed key-value store with the etcd v3 API, replicated by Raft and stored in SQLite")
        .version(version::OWN)
        .args_override_self(true)
        .subcommand_required(false)
        .subcommand(start_command())
        .subcommand(add_node_command())
        .subcommand(join_command())
        .subcommand(status_command())
        .subcommand(stop_command())
        .subcommand(remove_node_command())
        .subcommand(token_command())
        .subcommand(cert_command())
        .subcommand(dev_command())
        .subcommand(Command::new("version").about("Print the versions of dqlited and of the etcd API"))
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).action(ArgAction::SetTrue)
}

fn duration(name: &'static str, help: &'static str) -> Arg {
    option(name, "DURATION", help).value_parser(|text: &str| match values::duration(text)? {
        time if time > Duration::ZERO && time <= TIMEOUT_MAX => Ok(time),
        _ => Err(format!(
            "{text:?} is out of range, expected more than 0s and at most {}h",
            TIMEOUT_MAX.as_secs() / 3600
        )),
    })
}

fn checked_name(text: &str) -> Result<String, String> {
    names::check(text).map(|()| text.to_string())
}

fn new_site() -> Arg {
    switch("new-site", "Accept a --site whose name is almost that of a known one")
}

/// A command with `--output`, and a help text that ends with an example and the exit codes.
fn documented(name: &'static str, example: &str) -> Command {
    Command::new(name).after_help(format!("Example:\n  dqlited {example}\n\n{EXIT_CODES}")).arg(
        option("output", "FORMAT", "Output format")
            .short('o')
            .value_parser(["table", "json"])
            .default_value("table"),
    )
}

/// A command for the member that runs on this machine.
fn managing(name: &'static str, example: &str) -> Command {
    let data_dir =
        option("data-dir", "DIR", "Data directory of the member. Needed only if several run on this machine");
    documented(name, example)
        .arg(data_dir.env("DQLITED_DATA_DIR").hide_env_values(true))
        .arg(duration("timeout", "Time limit").default_value("15s"))
}

fn start_command() -> Command {
    let command = documented("start", "start --address do1.example.com --site cloud-1")
        .about("Run a cluster member")
        .long_about(
            "Run a cluster member. Without flags, it forms a cluster of its own, serves clients on \
             http://localhost:2379 and stores its data in ./dqlited.data. With --address, other machines can join \
             it. Name, site, addresses and the paths of certificates are remembered for later starts.\n\n\
             Flags have etcd's names and meanings. Each can also be set by an environment variable \
             (DQLITED_DATA_DIR for --data-dir) or by a key in the file given by --config-file. Flags take \
             precedence over environment variables, and environment variables over the file.\n\n\
             Other etcd flags are accepted, so that existing command lines and manifests work. Most have no \
             effect, and a log message at startup says why; a few are rejected. docs/config.md lists them.\n\n\
             `etcdctl defrag` and `etcdctl snapshot save` do not block reads and writes (docs/operations.md).",
        )
        .arg(duration("timeout", "Give up if the member is not ready after this time [default: wait for a quorum]"))
        .arg(new_site());
    let settings = flags::GROUPS
        .iter()
        .flat_map(|group| group.flags.iter().map(|flag| as_arg(flag).help_heading(group.title)));
    command.args(settings)
}

fn join_command() -> Command {
    const SHOWN: [&str; 5] = ["name", "site", "address", "listen-address", "data-dir"];
    documented("join", "join do1.example.com:2380/AY8kX2... --site onprem")
        .about("Add this machine to a cluster, and run its member")
        .long_about(
            "Add this machine to a cluster, and run its member. Later, `dqlited start` runs it again.\n\n\
             Without --address, the member uses the IP address from which it reaches the cluster. All flags of \
             `dqlited start` are accepted. A join that has failed can be repeated until the token expires.",
        )
        .arg(Arg::new("TOKEN").required(true).help("The token that `dqlited add-node` has printed. `-` reads it from stdin, which hides it from `ps`"))
        .arg(switch("no-start", "Only prepare the data directory, for a service that runs `dqlited start`"))
        .arg(duration("timeout", "Give up if the member is not ready after this time").default_value("30m"))
        .arg(new_site())
        .args(flags::all().map(|flag| as_arg(flag).hide(!SHOWN.contains(&flag.name))))
.mut_arg("name", |name| name.help("Name of this member [default: the host name]"))
}

fn add_node_command() -> Command {
    managing("add-node", "add-node --uses 2 --site onprem")
        .about("Print the command with which another machine joins this cluster")
        .arg(
            option("uses", "NUMBER", "How many machines may join with the token")
                .value_parser(clap::value_parser!(u32).range(1..=100))
                .default_value("1"),
        )
        .arg(duration("ttl", "How long the token is valid").default_value("1h"))
        .arg(option("site", "NAME", "The site of the machines that join with it").value_parser(checked_name))
        .arg(new_site())
}

fn stop_command() -> Command {
    managing("stop", "stop")
        .about("Stop the member on this machine, after it has handed over its leadership and its vote")
}

fn remove_node_command() -> Command {
    managing("remove-node", "remove-node datacenter2")
        .about("Remove a member from the cluster for good, unless that would lose the quorum")
        .arg(Arg::new("NAME").required(true).help("The name or the id of the member"))
}

fn token_command() -> Command {
    let revoke = managing("revoke", "token revoke 3f9a01c2")
        .about("Revoke a join token. Members that have joined with it stay")
        .arg(Arg::new("ID").required(true).help("Its id in `dqlited token list`, or the token itself"));
    Command::new("token").about("List and revoke join tokens").subcommand_required(true).subcommands([
        managing("list", "token list").about("List the join tokens, without their secrets"),
        revoke,
    ])
}

fn cert_command() -> Command {
    let client = managing("client", "cert client kube-apiserver --dir /etc/kubernetes/pki/dqlited")
        .about("Write or renew a client's certificate for one year, and print the flags for kube-apiserver")
        .arg(Arg::new("NAME").required(true).value_parser(checked_name).help("The name of the client"))
        .arg(option("dir", "DIR", "Where to write ca.crt, NAME.crt and NAME.key").required(true));
    let renew = managing("renew-ca", "cert renew-ca --distrust-old")
        .about("Replace the cluster's CA. This also happens by itself, two years before it expires")
        .arg(switch(
            "distrust-old",
            "Void all client certificates and join tokens, because a member's disk was stolen",
        ));
    Command::new("cert")
        .about("Issue client certificates, and renew the cluster's CA")
        .subcommand_required(true)
        .subcommands([client, renew])
}

fn as_arg(flag: &'static Flag) -> Arg {
    let default =
        if flag.default.is_empty() { String::new() } else { format!(" [default: {}]", flag.default) };
    let arg = Arg::new(flag.name)
        .long(flag.name)
        .value_name(flag.value_name())
        .help(flag.help_with_values() + &default)
        .hide(flag.effect != Effect::Supported)
        .action(ArgAction::Set)
        .allow_negative_numbers(true);
    match flag.kind {
        Kind::Bool => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => arg.num_args(1),
    }
}

fn status_command() -> Command {
    managing("status", "status --watch")
        .about("Show the members of the cluster, and what may fail now")
        .mut_arg("timeout", |timeout| timeout.default_value("5s"))
        .arg(switch("watch", "Refresh every second, until Ctrl-C").short('w'))
        .arg(option(
            "endpoints",
            "URLS",
            "Ask these members instead of the one on this machine: a comma-separated list of HOST:PORT, or of URLs \
             from their --listen-client-urls. If they have --listen-client-http-urls, use those",
        ))
        .arg(option(
            "cacert",
            "FILE",
            "Path to the trusted CA certificate file (PEM) for the members' certificates; enables TLS",
        ))
        .arg(option("cert", "FILE", "Path to the TLS certificate file (PEM) that identifies this client"))
        .arg(option("key", "FILE", "Path to the TLS key file (PEM) of --cert"))
}

fn dev_command() -> Command {
    Command::new("dev")
        .about("Run a whole cluster on this machine, with the distances of a real one")
        .long_about(
            "Run a whole cluster on this machine, with the distances of a real one. At its prompt, links are cut and \
             members are stopped. Its data is removed at the end.",
        )
        .arg(
            Arg::new("topology")
                .long("topology")
                .value_name("NAME")
                .help("The members and the round trips between them")
                .value_parser(clap::builder::PossibleValuesParser::new(PRESETS.iter().map(|preset| preset.name)))
                .default_value("four-machines")
                .action(ArgAction::Set),
        )
        .args_override_self(true)
}
