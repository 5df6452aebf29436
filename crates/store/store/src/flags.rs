//! Parses etcd's flags and their `ETCD_` environment variables.
//!
//! Each flag is one row of a table. The syntax is that of Go's `flag` package (`-name value`, `--name=value`,
//! `--switch`). The last of several values counts. The command line takes precedence over the environment, and a
//! configuration file (file.rs) replaces both. Not here: the meaning of values (config.rs).

mod file;
mod rows;

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    path::{Path, PathBuf},
};

pub(crate) use rows::ROWS;

/// Switches of etcd's first releases that it still accepts, with any value. Source: etcd etcdmain/config.go `ignored`.
const RETIRED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-election-timeout",
    "peer-heartbeat-interval",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
];

/// Whether a flag takes a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Requires a value.
    Value,
    /// `--name` alone means true. Another value needs the form `--name=false`.
    Switch,
}

/// How far this program supports a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Support {
    /// Fully supported.
    Honoured,
    /// Supported as far as its help says. Other values than the default cause a warning.
    Partly,
    /// Accepted without effect, because the store does not need it. Other values than the default cause a warning.
    Ignored,
    /// Not supported. Other values than the default are refused, because ignoring them would mislead.
    Missing,
}

/// One flag.
#[derive(Debug)]
pub(crate) struct Row {
    pub name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    pub support: Support,
    pub help: &'static str,
}

/// Why the command line is invalid. The texts are those of Go's flag package and etcd.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FlagError {
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    #[error("'{0}' is not a valid flag")]
    Stray(String),
    #[error("invalid boolean value {value:?} for -{name}: parse error")]
    Switch { name: &'static str, value: String },
    #[error("argument {0:?} is not valid UTF-8")]
    Encoding(OsString),
    #[error("--{0} is not supported by this store: {instead}", instead = instead(.0))]
    Missing(&'static str),
    #[error(
        "etcd grpc-proxy is not part of this store: use etcd gateway start, or give clients the endpoints of all members"
    )]
    GrpcProxy,
    #[error("couldn't read the configuration file {path}: {reason}", path = .path.display())]
    File { path: PathBuf, reason: String },
    #[error("both --{former} and --{name} flags are set. Use only --{name}")]
    Twice { former: String, name: &'static str },
    #[error("the configuration file has a value of the wrong kind for {name}")]
    FileValue { name: &'static str },
}

/// The given values by flag name. Other flags have the default of their row.
#[derive(Debug, Default)]
pub struct Flags {
    values: BTreeMap<&'static str, String>,
    /// The name under which each flag was given.
    spellings: BTreeMap<&'static str, String>,
    /// Warnings to print once logging is set up.
    pub warnings: Vec<String>,
    pub(crate) is_from_file: bool,
    pub help: bool,
    pub version: bool,
}

/// What to use instead of an unsupported flag.
fn instead(name: &str) -> &'static str {
    match name.starts_with("discovery") {
        true => "name the members with --initial-cluster",
        false => "run etcd gateway start as a process of its own",
    }
}

/// The flag without which this one has no effect.
fn needs(name: &str) -> Option<&'static str> {
    match name {
        "discovery-srv" | "discovery-srv-name" => Some("discovery-srv"),
        "backup-key-file" | "backup-retention" => Some("backup-to"),
        _ => name.starts_with("discovery-").then_some("discovery-endpoints"),
    }
}

impl Flags {
    /// Parses the arguments (without the program's name), then the environment for flags that are not given.
    pub fn parse(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Flags, FlagError> {
        let mut flags = Flags::default();
        flags.read_arguments(arguments)?;
        flags.read_environment(environment)?;
        let path = flags.value("config-file").to_owned();
        if !path.is_empty() && !flags.help && !flags.version {
            flags = file::read(Path::new(&path))?;
            flags.is_from_file = true;
            flags.warnings.push(format!(
                "settings come from {path}; other flags and environment variables are ignored"
            ));
        }
        flags.check_support()?;
        Ok(flags)
    }

    fn read_arguments(&mut self, arguments: impl IntoIterator<Item = OsString>) -> Result<(), FlagError> {
        let mut arguments = arguments.into_iter();
        while let Some(argument) = arguments.next() {
            let argument = argument.into_string().map_err(FlagError::Encoding)?;
            let Some(body) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
                return Err(match argument.as_str() {
                    "grpc-proxy" => FlagError::GrpcProxy,
                    _ => FlagError::Stray(argument),
                });
            };
            let (name, inline) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            match name {
                "" if argument == "--" && arguments.next().is_none() => break,
                "" => return Err(FlagError::Stray(argument)),
                "h" | "help" => self.help = true,
                "version" => self.version = inline.as_deref() != Some("false"),
                _ if RETIRED.contains(&name) => {
                    self.warnings.push(format!("--{name} has no effect on this store"))
                }
                _ => {
                    let row = find(name).ok_or_else(|| FlagError::Unknown(name.to_owned()))?;
                    let value = match (inline, row.kind) {
                        (Some(value), _) => value,
                        (None, Kind::Switch) => "true".to_owned(),
                        (None, Kind::Value) => arguments
                            .next()
                            .ok_or_else(|| FlagError::NoValue(name.to_owned()))?
                            .into_string()
                            .map_err(FlagError::Encoding)?,
                    };
                    self.set(row, name, value)?;
                }
            }
        }
        Ok(())
    }

    fn read_environment(
        &mut self,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<(), FlagError> {
        let given: BTreeSet<&str> = self.values.keys().copied().collect();
        for (key, value) in environment {
            let (Ok(key), Ok(value)) = (key.into_string(), value.into_string()) else { continue };
            let Some(name) = key.strip_prefix("ETCD_") else { continue };
            let name = name.to_ascii_lowercase().replace('_', "-");
            match find(&name) {
                _ if value.is_empty() => {}
                None if name == "version" || name == "unsupported-arch" => {}
                None => self.warnings.push(format!("unrecognized environment variable {key}")),
                Some(row) if given.contains(row.name) => {
                    self.warnings.push(format!(
                        "recognized environment variable {key}, but shadowed by --{}",
                        row.name
                    ));
                }
                Some(row) => self.set(row, &name, value)?,
            }
        }
        Ok(())
    }

    fn set(&mut self, row: &'static Row, spelling: &str, value: String) -> Result<(), FlagError> {
        if let Some(other) = self.spellings.insert(row.name, spelling.to_owned())
            && other != spelling
        {
            let former = if spelling == row.name { other } else { spelling.to_owned() };
            return Err(FlagError::Twice { former, name: row.name });
        }
        let value = match row.kind {
            Kind::Value => value,
            Kind::Switch => match value.as_str() {
                "1" | "t" | "T" | "true" | "TRUE" | "True" => "true".to_owned(),
                "0" | "f" | "F" | "false" | "FALSE" | "False" => "false".to_owned(),
                _ => return Err(FlagError::Switch { name: row.name, value }),
            },
        };
        self.values.insert(row.name, value);
        Ok(())
    }

    /// Warns about flags without effect and refuses unsupported ones.
    fn check_support(&mut self) -> Result<(), FlagError> {
        for (name, value) in &self.values {
            let Some(row) = find(name) else { continue };
            if value == row.default {
                continue;
            }
            match row.support {
                Support::Honoured => {
                    if let Some(needed) = needs(name).filter(|needed| self.value(needed).is_empty()) {
                        self.warnings.push(format!("--{name} has no effect without --{needed}"));
                    }
                }
                Support::Partly => {
                    self.warnings.push(format!("--{name} has less effect on this store: {}", row.help))
                }
                Support::Ignored => self.warnings.push(format!("--{name} has no effect on this store")),
                Support::Missing
                    if name.starts_with("discovery") && crate::layout::has_data(&self.data_dir()) =>
                {
                    self.warnings.push(format!("--{name} has no effect on a member with data"));
                }
                Support::Missing => return Err(FlagError::Missing(row.name)),
            }
        }
        Ok(())
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        match self.value("data-dir") {
            "" => PathBuf::from(format!("{}.etcd", self.value("name"))),
            given => PathBuf::from(given),
        }
    }

    /// Whether the flag was given on the command line or in the environment.
    pub fn given(&self, name: &'static str) -> bool {
        self.values.contains_key(name)
    }

    /// The flag's value, or its default.
    pub fn value(&self, name: &'static str) -> &str {
        self.values.get(name).map_or_else(|| find(name).map_or("", |row| row.default), String::as_str)
    }

    /// The value of a switch.
    pub fn is_on(&self, name: &'static str) -> bool {
        self.value(name) == "true"
    }
}

/// The row of a flag. `experimental-` names are aliases.
fn find(name: &str) -> Option<&'static Row> {
    let exact = |name: &str| ROWS.iter().find(|row| row.name == name);
    exact(name).or_else(|| name.strip_prefix("experimental-").and_then(exact))
}

/// The text of `--help`.
pub(crate) fn help() -> String {
    let mut text = String::from(
        "Usage:\n\n  etcd [flags]\n    Start a member of the store.\n\n  etcd --version\n    Show the version.\n\n  etcd -h | --help\n    Show this text.\n\nFlags (each also as ETCD_ variable):\n",
    );
    for row in ROWS {
        let note = match row.support {
            Support::Honoured | Support::Partly => "",
            Support::Ignored => " (accepted, without effect on this store)",
            Support::Missing => " (not supported)",
        };
        text.push_str(&format!("  --{} '{}'\n    {}{note}\n", row.name, row.default, row.help));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Flags, FlagError> {
        Flags::parse(
            arguments.iter().map(|text| OsString::from(*text)),
            environment.iter().map(|(key, value)| (OsString::from(*key), OsString::from(*value))),
        )
    }

    #[test]
    fn arguments_are_read_as_go_reads_them() {
        let flags =
            parse(&["-name", "a", "--name=b", "--client-cert-auth", "--pre-vote=false"], &[]).unwrap();
        assert_eq!(flags.value("name"), "b");
        assert!(flags.is_on("client-cert-auth") && !flags.is_on("pre-vote"));
        assert_eq!(flags.value("heartbeat-interval"), "100");
        for (arguments, text) in [
            (&["--bogus"][..], "flag provided but not defined: -bogus"),
            (&["--name"], "flag needs an argument: -name"),
            (&["name"], "'name' is not a valid flag"),
            (&["--pre-vote", "false"], "'false' is not a valid flag"),
            (
                &["grpc-proxy", "start"],
                "etcd grpc-proxy is not part of this store: use etcd gateway start, or give clients the endpoints of all members",
            ),
            (
                &["--discovery=http://a"],
                "--discovery is not supported by this store: name the members with --initial-cluster",
            ),
            (
                &["--proxy=on"],
                "--proxy is not supported by this store: run etcd gateway start as a process of its own",
            ),
            (
                &["--experimental-max-learners=1", "--max-learners", "2"],
                "both --experimental-max-learners and --max-learners flags are set. Use only --max-learners",
            ),
            (&["--pre-vote=maybe"], "invalid boolean value \"maybe\" for -pre-vote: parse error"),
        ] {
            assert_eq!(parse(arguments, &[]).unwrap_err().to_string(), text);
        }
    }

    #[test]
    fn the_command_line_wins_over_the_environment() {
        let flags =
            parse(&["--name=a"], &[("ETCD_NAME", "b"), ("ETCD_DATA_DIR", "d"), ("ETCD_X", "1")]).unwrap();
        assert_eq!((flags.value("name"), flags.value("data-dir")), ("a", "d"));
        assert_eq!(flags.warnings.len(), 2, "{:?}", flags.warnings);
    }

    #[test]
    fn a_flag_of_a_discovery_that_is_not_used_causes_a_warning() {
        let flags =
            parse(&["--discovery-srv=a", "--discovery-srv-name=b", "--discovery-user=c"], &[]).unwrap();
        assert_eq!(flags.warnings, ["--discovery-user has no effect without --discovery-endpoints"]);
    }

    #[test]
    fn former_experimental_names_mean_the_same_flag() {
        let flags = parse(&["--experimental-watch-progress-notify-interval=1s"], &[]).unwrap();
        assert_eq!(flags.value("watch-progress-notify-interval"), "1s");
        let flags = parse(&["--max-learners=2"], &[("ETCD_EXPERIMENTAL_MAX_LEARNERS", "3")]).unwrap();
        assert_eq!((flags.value("max-learners"), flags.warnings.len()), ("2", 1));
    }

    #[test]
    fn every_row_is_unique_and_its_default_is_valid() {
        let names: BTreeSet<_> = ROWS.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), ROWS.len());
        for row in ROWS.iter().filter(|row| row.kind == Kind::Switch) {
            assert!(["true", "false"].contains(&row.default), "{}", row.name);
        }
    }
}
