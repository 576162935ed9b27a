//! Merges the settings from the configuration file, the `DQLITED_` variables and the flags. Each of these
//! takes precedence over the ones before it, and all of them over remembered and derived values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::failure::Failure;
use crate::flags::{self, Effect, Flag, VARIABLE_PREFIX};
use crate::nearest::nearest;
use crate::urls::{self, Url};
use crate::{file, values};

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// `--address`, from which it is derived.
    Address,
    /// An earlier start, which has written the file with this path.
    Remembered(String),
    /// The configuration file: its path and the key as written in it.
    File(String, String),
    /// An environment variable.
    Variable,
    /// The command line.
    Flag,
}

/// A value and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Given {
    /// The value as text.
    pub text: String,
    /// Where it comes from.
    pub source: Source,
    /// The name that the user wrote, which may be an older one.
    pub name: &'static str,
}

/// The merged settings.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    given: BTreeMap<&'static str, Given>,
    /// Settings that were given with an empty value, which also overrides a remembered one.
    cleared: BTreeSet<&'static str>,
    /// Log lines about these settings.
    pub notices: Notices,
}

/// Log lines about settings that were accepted. They are collected until logging has started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices {
    /// Settings without effect, for example.
    pub infos: Vec<String>,
    /// Settings that are dangerous or probably a mistake.
    pub warnings: Vec<String>,
}

impl Settings {
    /// Merges the three sources. `flags` are in the order of the command line, `variables` is the whole
    /// environment.
    pub fn read(
        flags: Vec<(&'static str, String)>,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Settings, Failure> {
        let mut settings = Settings::default();
        let variables = known_variables(variables, &mut settings.notices.warnings);
        let path = flags
            .iter()
            .rev()
            .find(|(name, _)| *name == "config-file")
            .map(|(_, text)| text.clone())
            .or_else(|| {
                variables.iter().find(|(name, _)| *name == "config-file").map(|(_, text)| text.clone())
            })
            .filter(|path| !path.is_empty());
        let mut counts = [0; 3];
        if let Some(path) = &path {
            for (flag, key, text) in file::read(path)? {
                counts[0] += 1;
                settings.put(flag, text, Source::File(path.clone(), key))?;
            }
        }
        for (name, text) in variables {
            counts[1] += 1;
            settings.put(name, text, Source::Variable)?;
        }
        for (name, text) in flags {
            counts[2] += 1;
            settings.put(name, text, Source::Flag)?;
        }
        if let Some(path) = path {
            let [keys, variables, flags] = counts;
            let text = format!(
                "settings: {keys} from {path}, {variables} from environment variables, {flags} from flags; \
                 later ones take precedence"
            );
            settings.notices.infos.insert(0, text);
        }
        Ok(settings)
    }

    fn put(&mut self, name: &'static str, text: String, source: Source) -> Result<(), Failure> {
        let flag = flags::find(name).expect("names come from the table");
        let target = match flag.effect {
            Effect::AliasOf(newer) => newer,
            _ => name,
        };
        let given = Given { text, source, name };
        // Like in etcd, an empty value restores the default.
        if !given.text.is_empty()
            && let Err(error) = flag.check(&given.text)
        {
            return Err(Failure::usage(format!("{}: {error}", given.label())));
        }
        match flag.effect {
            Effect::Supported => {}
            Effect::AliasOf(newer) => {
                let newer = flags::find(newer).expect("names come from the table");
                self.notices.infos.push(format!(
                    "{}: old name, use {} instead",
                    given.label(),
                    given.source.name_of(newer)
                ));
            }
            Effect::Ignored(reason) => {
                self.notices.infos.push(format!("{}: has no effect: {reason}", given.label()));
            }
            Effect::DefaultOnly(_) if is_default(flag, &given.text) => {}
            Effect::DefaultOnly(reason) => {
                let label = given.label();
                let fault = match flag.default {
                    "" => "not supported".to_string(),
                    default => format!("{:?} is not supported, expected {default:?}", given.text),
                };
                return Err(Failure::usage(format!("{label}: {fault}: {reason}")));
            }
        }
        if given.text.is_empty() {
            self.given.remove(target);
            self.cleared.insert(target);
        } else {
            self.given.insert(target, given);
        }
        Ok(())
    }

    /// Sets a value unless another source has set it.
    pub fn fall_back(&mut self, name: &'static str, text: String, source: Source) -> Result<(), Failure> {
        let is_forgotten = self.cleared.contains(name) && matches!(source, Source::Remembered(_));
        if self.is_given(name) || is_forgotten { Ok(()) } else { self.put(name, text, source) }
    }

    /// Where the value comes from. `None` for a default.
    pub fn source(&self, name: &str) -> Option<&Source> {
        self.given.get(name).map(|given| &given.source)
    }

    /// All values that are not defaults, by name.
    pub fn given(&self) -> impl Iterator<Item = &Given> {
        self.given.values()
    }

    /// Whether any source sets it.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Whether its value differs from the default.
    pub fn is_changed(&self, name: &str) -> bool {
        self.given
            .get(name)
            .is_some_and(|given| given.text != flags::find(name).expect("a known name").default)
    }

    /// The setting as the user wrote it: the flag, the variable, or the file and its key. The flag if it is
    /// not set.
    pub fn label(&self, name: &str) -> String {
        self.given.get(name).map_or_else(|| format!("--{name}"), Given::label)
    }

    /// The setting as the user wrote it, with its value.
    pub fn assigned(&self, name: &str) -> String {
        format!("{}={}", self.label(name), self.text(name))
    }

    /// An error about this setting, named as the user wrote it.
    pub fn error(&self, name: &str, text: impl AsRef<str>) -> Failure {
        Failure::usage(format!("{}: {}", self.label(name), text.as_ref()))
    }

    /// The value as text, or the default.
    pub fn text(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(given) => &given.text,
            None => flags::find(name).expect("names come from the table").default,
        }
    }

    /// The value as text, or `None` if it is empty.
    pub fn optional(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(str::to_string)
    }

    /// The value as a boolean.
    pub fn boolean(&self, name: &str) -> Result<bool, Failure> {
        values::boolean(self.text(name)).map_err(|error| self.error(name, error))
    }

    /// The value as a whole number from 0 to `max`.
    pub fn unsigned(&self, name: &str, max: u64) -> Result<u64, Failure> {
        values::unsigned(self.text(name), max).map_err(|error| self.error(name, error))
    }

    /// The value as a whole number of 32 bits.
    pub fn unsigned32(&self, name: &str) -> Result<u32, Failure> {
        let number = self.unsigned(name, u64::from(u32::MAX))?;
        Ok(u32::try_from(number).expect("bounded on the line above"))
    }

    /// The value as a whole number that may be negative.
    pub fn signed(&self, name: &str) -> Result<i64, Failure> {
        values::signed(self.text(name)).map_err(|error| self.error(name, error))
    }

    /// The value as a duration.
    pub fn duration(&self, name: &str) -> Result<Duration, Failure> {
        values::duration(self.text(name)).map_err(|error| self.error(name, error))
    }

    /// The value as a list of URLs, each of which must pass `check`.
    pub fn urls(&self, name: &str, check: fn(&Url) -> Result<(), String>) -> Result<Vec<Url>, Failure> {
        let urls = urls::list(self.text(name)).map_err(|error| self.error(name, error))?;
        for url in &urls {
            check(url).map_err(|error| self.error(name, error))?;
        }
        Ok(urls)
    }
}

impl Given {
    /// Where the value comes from, for `dqlited status`.
    pub fn origin(&self) -> String {
        match &self.source {
            Source::Address => "follows from address".to_string(),
            Source::Remembered(_) => "remembered".to_string(),
            Source::File(path, _) => format!("file {path}"),
            Source::Variable => format!("variable {}", self.label()),
            Source::Flag => "flag".to_string(),
        }
    }

    fn label(&self) -> String {
        match &self.source {
            Source::File(path, key) => format!("{path}: {key}"),
            source => source.name_of(flags::find(self.name).expect("names come from the table")),
        }
    }
}

impl Source {
    /// The name of a setting in this kind of source.
    fn name_of(&self, flag: &Flag) -> String {
        match self {
            Source::Flag => format!("--{}", flag.name),
            Source::Address => format!("--{} (from --address)", flag.name),
            Source::Remembered(path) => format!("--{} (remembered in {path})", flag.name),
            Source::Variable => flag.variable(),
            Source::File(..) => flag.name.to_string(),
        }
    }
}

fn is_default(flag: &Flag, text: &str) -> bool {
    let is_same = match flag.kind {
        flags::Kind::Bool => values::boolean(text) == values::boolean(flag.default),
        _ => text == flag.default,
    };
    is_same || text.is_empty()
}

/// The variables that set something. Like in etcd, empty ones do not count. Warns about unknown names with
/// our prefix.
fn known_variables(
    variables: impl IntoIterator<Item = (String, String)>,
    warnings: &mut Vec<String>,
) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    let mut variables: Vec<_> = variables
        .into_iter()
        .filter(|(name, text)| name.starts_with(VARIABLE_PREFIX) && !text.is_empty())
        .collect();
    variables.sort();
    for (name, text) in variables {
        match flags::all().find(|flag| flag.variable() == name) {
            Some(flag) => found.push((flag.name, text)),
            None => {
                let known: Vec<String> = flags::all().map(Flag::variable).collect();
                let meant = nearest(&name, known.iter().map(String::as_str))
                    .map(|meant| format!(", did you mean {meant}?"))
                    .unwrap_or_default();
                warnings.push(format!("{name}: ignored, there is no such setting{meant}"));
            }
        }
    }
    found
}
