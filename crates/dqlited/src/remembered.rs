//! The settings that a member remembers in its data directory, so that later starts need no flags.

use std::path::{Path, PathBuf};

use dqlited_raft::program_files::SETTINGS_FILE;
use toml::{Table, Value};

use crate::config::{Config, address};
use crate::failure::Failure;
use crate::private_file;
use crate::settings::{Settings, Source};

/// The format of the file.
const VERSION: i64 = 1;
const HEADER: &str =
    "# Written by dqlited. Flags, variables and --config-file take precedence; `--NAME=` forgets a value.\n";

/// Name, site, addresses and the paths of certificates. Limits and unsafe settings must not outlive their flags.
const NAMES: [&str; 16] = [
    "name",
    "site",
    "address",
    "listen-address",
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-metrics-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
];

fn path(settings: &Settings) -> PathBuf {
    Path::new(settings.text("data-dir")).join(SETTINGS_FILE)
}

/// Adds the remembered values to settings that do not have them.
pub fn recall(settings: &mut Settings) -> Result<(), Failure> {
    let path = path(settings);
    let remedy = "delete this file, and start once with all flags";
    let Some(text) = private_file::read(&path).map_err(|failure| failure.hint(remedy))? else {
        return Ok(());
    };
    let damaged = |fault: &str| Failure::new(format!("{}: damaged, {fault}", path.display())).hint(remedy);
    let mut table = text.parse::<Table>().map_err(|error| damaged(error.message()))?;
    if table.remove("version") != Some(Value::Integer(VERSION)) {
        return Err(damaged(&format!("or of a newer version, expected version = {VERSION}")));
    }
    if settings.is_given("address") && !table.contains_key("address") {
        // The first --address replaces the URLs and peer certificates of earlier starts.
        let derived = ["listen-peer-urls", "listen-client-urls", "advertise-client-urls"];
        table.retain(|key, _| !derived.contains(&key) && !address::REPLACES.contains(&key));
    }
    for (key, value) in table {
        let known = NAMES.into_iter().find(|name| *name == key).zip(value.as_str());
        let (name, text) = known.ok_or_else(|| damaged(&format!("unexpected {key} = {value}")))?;
        settings.fall_back(name, text.to_string(), Source::Remembered(path.display().to_string()))?;
    }
    Ok(())
}

/// Writes the values of this start.
pub fn remember(config: &Config) -> Result<(), Failure> {
    let settings = &config.settings;
    let is_kept = |name: &&str| match (*name, settings.source(name)) {
        // The host name may change.
        ("name", Some(_)) => true,
        (_, Some(Source::Address)) => false,
        // Also the default, since --initial-cluster may be the only reason why this member listens.
        ("listen-peer-urls", _) => !config.cluster.listen_peer.is_empty(),
        (_, source) => source.is_some(),
    };
    let mut table = Table::from_iter([("version".to_string(), VERSION.into())]);
    for name in NAMES.into_iter().filter(is_kept) {
        let text = settings.text(name);
        // The next start may have another working directory.
        let file = std::path::absolute(text).ok().filter(|_| name.ends_with("-file"));
        table.insert(name.into(), file.map_or(text.into(), |file| file.display().to_string().into()));
    }
    private_file::write(&path(settings), &format!("{HEADER}{table}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(folder: &Path, flags: &[(&'static str, &str)]) -> Result<Config, Failure> {
        let flags = flags.iter().map(|(name, text)| (*name, text.to_string())).collect();
        let mut settings =
            Settings::read(flags, [("DQLITED_DATA_DIR".into(), folder.display().to_string())])?;
        recall(&mut settings)?;
        Config::from_settings(settings).inspect(|config| remember(config).unwrap())
    }

    #[test]
    fn name_site_and_address_are_remembered_until_they_are_overridden_and_nothing_else_is() {
        let folder = tempfile::tempdir().unwrap();
        let start = |flags: &[_]| start(folder.path(), flags).unwrap();
        start(&[("name", "a"), ("site", "s"), ("address", "a.example"), ("unsafe-no-fsync", "true")]);
        let again = start(&[]);
        assert_eq!((&*again.name, &*again.cluster.site, again.unsafe_no_fsync), ("a", "s", false));
        assert_eq!(again.advertise_peer, ["https://a.example:2380"]);
        start(&[("address", "b.example"), ("site", "")]);
        let moved = start(&[]);
        assert_eq!((&*moved.advertise_client[0], &*moved.cluster.site), ("https://b.example:2379", ""));
    }

    #[test]
    fn a_damaged_file_is_named_with_a_way_out() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["", "version = 2", "version = 1\nnmae = 'a'", "version = 1\nname = 3", "="] {
            std::fs::write(folder.path().join(SETTINGS_FILE), text).unwrap();
            let failure = start(folder.path(), &[]).unwrap_err();
            assert!(failure.text.contains("settings.toml: damaged") && failure.hint.is_some(), "{failure}");
        }
    }
}
