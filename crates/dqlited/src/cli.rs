//! Parses the command line, and words the messages about an invalid one.

mod commands;

use std::path::PathBuf;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgMatches, Command};
use dqlited_wan::Topology;

pub use self::commands::command;
use crate::admin::request::{NewToken, Request};
use crate::failure::Failure;
use crate::flags;
use crate::join::JoinOptions;
use crate::manage::Target;
use crate::nearest::nearest;
use crate::output::Output;
use crate::start::StartOptions;
use crate::status::StatusOptions;

/// What the command line asks for.
#[derive(Debug)]
pub enum Call {
    /// Run a member.
    Start(StartOptions),
    /// Join a cluster.
    Join(JoinOptions),
    /// Send a request to the member on this machine.
    Manage(Target, Request),
    /// Write the certificate files of a client.
    ClientCertificate { target: Target, name: String, folder: PathBuf },
    /// Show the status of running members.
    Status(StatusOptions),
    /// Run a cluster with these distances on this machine.
    Dev(&'static Topology),
    /// Print the versions.
    Version,
    /// Print this help text.
    Print(String),
}

/// Parses the command line without the name of the program.
pub fn parse(arguments: Vec<String>) -> Result<Call, Failure> {
    check_dashes(&arguments)?;
    let with_name = std::iter::once("dqlited".to_string()).chain(arguments.iter().cloned());
    let matches = match command().try_get_matches_from(with_name) {
        Ok(matches) => matches,
        Err(error) => return help_or_failure(&error, &arguments),
    };
    match matches.subcommand() {
        Some(("start", matches)) => Ok(Call::Start(start_options(matches))),
        Some(("join", matches)) => Ok(Call::Join(join_options(matches))),
        Some(("status", matches)) => Ok(Call::Status(status_options(matches))),
        Some(("dev", matches)) => {
            let name = matches.get_one::<String>("topology").expect("has a default");
            Ok(Call::Dev(Topology::find(name).expect("clap has checked the name")))
        }
        Some(("version", _)) => Ok(Call::Version),
        Some((name, matches)) => Ok(managing_call(matches.subcommand().unwrap_or((name, matches)))),
        None => Ok(Call::Print(command().render_help().to_string())),
    }
}

/// The given settings, in the order of the command line.
fn given_flags(matches: &ArgMatches) -> Vec<(&'static str, String)> {
    let mut found: Vec<(usize, &'static str, String)> = flags::all()
        .filter_map(|flag| {
            let index = matches.index_of(flag.name)?;
            let text = matches.get_one::<String>(flag.name)?;
            Some((index, flag.name, text.clone()))
        })
        .collect();
    found.sort();
    found.into_iter().map(|(_, name, text)| (name, text)).collect()
}

/// The value of an argument that is required or has a default.
fn value<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> T {
    matches.get_one::<T>(name).expect("clap has checked that it is there").clone()
}

fn output(matches: &ArgMatches) -> Output {
    if value::<String>(matches, "output") == "json" { Output::Json } else { Output::Table }
}

fn start_options(matches: &ArgMatches) -> StartOptions {
    StartOptions {
        flags: given_flags(matches),
        output: output(matches),
        timeout: matches.get_one("timeout").copied(),
        is_new_site: matches.get_flag("new-site"),
    }
}

fn join_options(matches: &ArgMatches) -> JoinOptions {
    JoinOptions {
        token: value(matches, "TOKEN"),
        starts_later: matches.get_flag("no-start"),
        start: start_options(matches),
    }
}

fn target(matches: &ArgMatches) -> Target {
    let data_dir = matches.get_one::<String>("data-dir").filter(|path| !path.is_empty()).map(Into::into);
    Target { data_dir, output: output(matches), timeout: value(matches, "timeout") }
}

/// A command for the member on this machine, by its last word.
fn managing_call((name, matches): (&str, &ArgMatches)) -> Call {
    let target = target(matches);
    let request = match name {
        "add-node" => Request::AddNode(NewToken {
            uses: value(matches, "uses"),
            ttl_seconds: value::<Duration>(matches, "ttl").as_secs_f64().ceil() as u32,
            site: matches.get_one("site").cloned().unwrap_or_default(),
            is_new_site: matches.get_flag("new-site"),
        }),
        "remove-node" => Request::RemoveNode(value(matches, "NAME")),
        "stop" => Request::Stop,
        "list" => Request::ListTokens,
        "revoke" => Request::RevokeToken(value(matches, "ID")),
        "renew-ca" => Request::RenewAuthority { distrusts_old: matches.get_flag("distrust-old") },
        "client" => {
            let folder = value::<String>(matches, "dir").into();
            return Call::ClientCertificate { target, name: value(matches, "NAME"), folder };
        }
        _ => unreachable!("clap knows no command {name}"),
    };
    Call::Manage(target, request)
}

fn status_options(matches: &ArgMatches) -> StatusOptions {
    let text = |name: &str| matches.get_one::<String>(name).cloned();
    StatusOptions {
        target: target(matches),
        endpoints: text("endpoints"),
        ca: text("cacert").map(Into::into),
        cert: text("cert").map(Into::into),
        key: text("key").map(Into::into),
        watches: matches.get_flag("watch"),
    }
}

/// Go programs accept `-name` for `--name`. Here a single dash begins a short flag, so tell the user what to
/// write.
fn check_dashes(arguments: &[String]) -> Result<(), Failure> {
    for argument in arguments {
        let Some(name) = argument.strip_prefix('-').filter(|rest| !rest.starts_with('-')) else {
            continue;
        };
        let name = name.split('=').next().unwrap_or_default();
        if name.len() > 1 && flags::find(name).is_some() {
            return Err(Failure::usage(format!("-{name}: flag names begin with two dashes"))
                .hint(format!("use --{name}")));
        }
    }
    Ok(())
}

/// The help text that was asked for, or clap's error in the form of our other messages.
fn help_or_failure(error: &clap::Error, arguments: &[String]) -> Result<Call, Failure> {
    let context = |kind: ContextKind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) => Some(texts.join(", ")),
        _ => None,
    };
    let argument = context(ContextKind::InvalidArg).unwrap_or_default();
    let name = argument.split([' ', '=']).next().unwrap_or_default().to_string();
    let value = context(ContextKind::InvalidValue).unwrap_or_default();
    let root = command();
    let (called, subcommand) = called_command(&root, arguments);
    Err(match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            return Ok(Call::Print(error.render().to_string()));
        }
        ErrorKind::UnknownArgument => {
            let failure = Failure::usage(format!("{name}: unknown flag"));
            let bare = name.trim_start_matches('-');
            match (
                &subcommand,
                flags::find(bare),
                nearest(bare, called.get_arguments().filter_map(|flag| flag.get_long())),
            ) {
                (None, Some(_), _) => {
                    failure.hint(format!("did you mean `dqlited start {}`?", arguments.join(" ")))
                }
                _ if !name.starts_with('-') => {
                    Failure::usage(format!("{name:?}: unexpected argument, expected flags only"))
                }
                (_, _, Some(meant)) => failure.hint(format!("did you mean --{meant}?")),
                (Some(subcommand), _, None) => {
                    failure.hint(format!("`dqlited {subcommand} --help` lists all flags"))
                }
                (None, None, None) => failure.hint("`dqlited --help` lists the commands"),
            }
        }
        ErrorKind::InvalidSubcommand => {
            let name = context(ContextKind::InvalidSubcommand).unwrap_or_default();
            let known: Vec<&str> = called.get_subcommands().map(Command::get_name).collect();
            Failure::usage(format!("{name:?}: unknown command, expected {}", flags::one_of(&known)))
        }
        ErrorKind::ValueValidation => {
            let reason = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
            Failure::usage(format!("{name}: {reason}"))
        }
        ErrorKind::InvalidValue if value.is_empty() => {
            Failure::usage(format!("{name}: no value, expected {argument}"))
        }
        ErrorKind::InvalidValue => {
            let allowed = match error.get(ContextKind::ValidValue) {
                Some(ContextValue::Strings(words)) => words.iter().map(String::as_str).collect(),
                _ => Vec::new(),
            };
            Failure::usage(format!("{name}: unknown value {value:?}, expected {}", flags::one_of(&allowed)))
        }
        _ => Failure::usage(error.render().to_string().trim_start_matches("error: ").trim_end()),
    })
}

/// The command that the first arguments name, and these words if there are any.
fn called_command<'c>(root: &'c Command, arguments: &[String]) -> (&'c Command, Option<String>) {
    let (mut called, mut words) = (root, 0);
    while let Some(next) = arguments.get(words).and_then(|word| called.find_subcommand(word)) {
        (called, words) = (next, words + 1);
    }
    (called, (words > 0).then(|| arguments[..words].join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str) -> Result<Call, Failure> {
        parse(line.split_whitespace().map(str::to_string).collect())
    }

    fn started(line: &str) -> Vec<(&'static str, String)> {
        match call(line) {
            Ok(Call::Start(options)) => options.flags,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_keep_their_order_and_the_last_value_of_a_repeated_flag_counts() {
        assert_eq!(
            started("start --name a --client-cert-auth --data-dir=/x --name=b --quota-backend-bytes -1"),
            [
                ("client-cert-auth", "true".to_string()),
                ("data-dir", "/x".to_string()),
                ("name", "b".to_string()),
                ("quota-backend-bytes", "-1".to_string()),
            ]
        );
        assert_eq!(started("start --client-cert-auth=false"), [("client-cert-auth", "false".to_string())]);
        assert_eq!(started("start --log-outputs="), [("log-outputs", String::new())]);
    }

    #[test]
    fn errors_name_the_argument_and_what_to_do() {
        let table = [
            (
                "start --lisen-client-urls=x",
                "error: --lisen-client-urls: unknown flag\nhint: did you mean --listen-client-urls?",
            ),
            (
                "start --qqqqqqqqqqqqqqq",
                "error: --qqqqqqqqqqqqqqq: unknown flag\nhint: `dqlited start --help` lists all flags",
            ),
            (
                "start -listen-client-urls=x",
                "error: -listen-client-urls: flag names begin with two dashes\nhint: use \
                 --listen-client-urls",
            ),
            ("start -name x", "error: -name: flag names begin with two dashes\nhint: use --name"),
            ("start here", "error: \"here\": unexpected argument, expected flags only"),
            ("start --name", "error: --name: no value, expected --name <TEXT>"),
            (
                "--name=a --data-dir=b",
                "error: --name: unknown flag\nhint: did you mean `dqlited start --name=a --data-dir=b`?",
            ),
            (
                "strat",
                "error: \"strat\": unknown command, expected start, add-node, join, status, stop, remove-node, \
                 token, cert, dev or version",
            ),
            ("token lst", "error: \"lst\": unknown command, expected list or revoke"),
            (
                "add-node --ttl 0s",
                "error: --ttl: \"0s\" is out of range, expected more than 0s and at most 8760h",
            ),
            ("status -o xml", "error: --output: unknown value \"xml\", expected table or json"),
            ("status --endpoint=x", "error: --endpoint: unknown flag\nhint: did you mean --endpoints?"),
        ];
        for (line, text) in table {
            let failure = call(line).expect_err(line);
            assert_eq!(failure.to_string(), text, "{line}");
            assert_eq!(failure.kind, crate::failure::Kind::Usage, "{line}");
        }
    }

    #[test]
    fn help_and_version_are_texts_and_not_errors() {
        for (line, part) in [
            ("--help", "Run a cluster member"),
            ("", "Run a cluster member"),
            ("start --help", "--listen-client-urls"),
            ("--version", crate::version::OWN),
        ] {
            match call(line) {
                Ok(Call::Print(text)) => assert!(text.contains(part), "{line}: {text}"),
                other => panic!("{line}: {other:?}"),
            }
        }
    }
}
