//! Generates `docs/cli.md` and `docs/config.md` from the command line and the table of settings.

use std::fmt::Write;

use crate::cli;
use crate::flags::{self, Effect, Flag};

/// Width of the help texts in columns.
const WIDTH: usize = 100;

const GENERATED: &str =
    "Generated from the program. To update: `DQLITED_WRITE_DOCS=1 cargo test -p dqlited`.";

/// Stands below the TLS settings.
const CERTIFICATES: &str = "
### Certificates and keys
What etcd accepts as a certificate or key of a client, a member or the server is accepted here too. A test compares about
a hundred kinds of them. These exceptions are refused, with the reason in the log or in the error message:

- RSA keys with fewer than 2048 bits: a large attacker can break them.
- Certificates with critical constraints on policies, because policies are not checked.
";

/// The help texts of all commands.
pub fn cli() -> String {
    let mut text = format!(
        "# Command line\n\n{GENERATED}\n\nResults are printed to stdout, errors and log messages to stderr. \
         Errors have the form `error: ...`, some with a second line `hint: ...`.\n\n| exit code | meaning \
         |\n|---|---|\n| 0 | success |\n| 1 | the command failed |\n| 2 | a flag, an environment variable or \
         the configuration file is wrong |\n",
    );
    let mut root = cli::command().term_width(WIDTH);
    root.build();
    let mut section = |command: &mut clap::Command| {
        let help = command.render_long_help().to_string();
        let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
        let _ = write!(
            text,
            "\n## `{}`\n\n```text\n{}\n```\n",
            command.get_bin_name().unwrap_or("dqlited"),
            lines.join("\n").trim()
        );
    };
    section(&mut root.clone());
    let is_shown = |command: &&mut clap::Command| command.get_name() != "help";
    for command in root.get_subcommands_mut().filter(is_shown) {
        match command.has_subcommands() {
            true => command.get_subcommands_mut().filter(is_shown).for_each(&mut section),
            false => section(command),
        }
    }
    text
}

/// All settings.
pub fn config() -> String {
    let mut text = format!(
        "# Settings of `dqlited start`\n\n{GENERATED}\n\nEach setting can be given in three ways. Names and \
         meanings are those of etcd.\n\n| | example | precedence |\n|---|---|---|\n| flag | \
         `--data-dir=/var/lib/dqlited` | highest |\n| environment variable | \
         `DQLITED_DATA_DIR=/var/lib/dqlited` | |\n| key in the file given by `--config-file` | `data-dir: \
         /var/lib/dqlited` | lowest |\n\nUnlike in etcd, a configuration file does not disable flags and \
         environment variables. An empty value stands for the default.\n\nName, site, addresses and the paths of \
         certificates are remembered in `settings.toml` in the data directory. They count if a later start does not \
         give them; an empty value, like `--site=`, forgets one. `dqlited status` shows where each value comes from.\n\n## Configuration \
         file\n\n```toml\nname = \"one\"\ndata-dir = \"/var/lib/dqlited\"\nlisten-client-urls = \
         [\"http://127.0.0.1:2379\"]\nadvertise-client-urls = \
         \"http://127.0.0.1:2379\"\nauto-compaction-retention = \"30m\"\n```\n\n- The format is TOML \
         (`.toml`) or YAML (`.yaml`, `.yml`, `.json`). etcd's own configuration files work.\n- An unknown \
         key is an error.\n- A list of URLs is an array, or a text with commas.\n- A duration is a text like \
         `5s` or `1h30m`. A bare number counts nanoseconds, as in etcd.\n- TLS settings may be in etcd's \
         tables `client-transport-security` and `peer-transport-security`.\n",
    );
    for group in flags::GROUPS {
        let supported: Vec<&Flag> =
            group.flags.iter().filter(|flag| flag.effect == Effect::Supported).collect();
        if supported.is_empty() {
            continue;
        }
        let _ = write!(text, "\n## {}\n", group.title);
        for flag in supported {
            let _ = write!(text, "\n**`{}`** {}", flag.name, flag.value_name());
            if !flag.default.is_empty() {
                let _ = write!(text, ", default `{}`", flag.default);
            }
            let _ = writeln!(text, "<br>\n{}", flag.help_with_values());
        }
        if group.title == "TLS" {
            text.push_str(CERTIFICATES);
        }
    }
    text.push_str(
        "\n## Accepted without effect\n\nThese flags of etcd are accepted so that existing command lines and \
         manifests work. Their values are checked as in etcd, and a log message at startup gives the reason \
         below.\n\n",
    );
    write_reasons(&mut text, |flag| match flag.effect {
        Effect::Ignored(reason) => Some(reason.to_string()),
        Effect::AliasOf(newer) => Some(format!("older name of `{newer}`, works the same")),
        Effect::Supported | Effect::DefaultOnly(_) => None,
    });
    text.push_str(
        "\n## Rejected\n\nThese flags of etcd are accepted only with their default value. To ignore any \
         other value would be wrong.\n\n",
    );
    write_reasons(&mut text, |flag| match flag.effect {
        Effect::DefaultOnly(reason) => Some(reason.to_string()),
        Effect::Supported | Effect::AliasOf(_) | Effect::Ignored(_) => None,
    });
    text
}

/// Writes a list of reasons, each with all flags that it applies to, in the order of the table.
fn write_reasons(text: &mut String, reason_of: impl Fn(&Flag) -> Option<String>) {
    let mut reasons: Vec<(String, Vec<String>)> = Vec::new();
    for flag in flags::all() {
        let Some(reason) = reason_of(flag) else { continue };
        let name = format!("`{}`", flag.name);
        match reasons.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, names)) => names.push(name),
            None => reasons.push((reason, vec![name])),
        }
    }
    for (reason, names) in reasons {
        let _ = writeln!(text, "- {}: {reason}.", names.join(", "));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn the_documents_match_the_program() {
        let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
        for (name, text) in [("cli.md", super::cli()), ("config.md", super::config())] {
            let path = docs.join(name);
            if std::env::var_os("DQLITED_WRITE_DOCS").is_some() {
                std::fs::create_dir_all(&docs).unwrap();
                std::fs::write(&path, &text).unwrap();
            }
            let found = std::fs::read_to_string(&path).unwrap_or_default();
            assert_eq!(
                found, text,
                "docs/{name}: run `DQLITED_WRITE_DOCS=1 cargo test -p dqlited` to update it"
            );
        }
    }
}
