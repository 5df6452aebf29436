//! Rewrites a command line from the syntax of Go's pflag to that of clap.
//!
//! pflag takes `_` for `-`, the next word as a value whatever it begins with, and an empty value for "not set". One
//! dash is accepted for two.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, Command};

/// The program's name, then each flag as one word `--name=value`. `command` must be built. `refused` has the names of
/// flags that are an error, each with the reason.
pub fn normalize(
    command: &Command,
    refused: &[(&str, &str)],
    arguments: impl IntoIterator<Item = OsString>,
) -> Result<Vec<OsString>, clap::Error> {
    let mut words = vec![OsString::from(command.get_bin_name().unwrap_or(command.get_name()))];
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let Some((name, value)) = argument.to_str().and_then(split_flag) else {
            words.push(argument);
            continue;
        };
        if let Some((_, why)) = refused.iter().find(|(refused, _)| *refused == name) {
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("--{name}: {why}\n")));
        }
        let Some(flag) = command.get_arguments().find(|flag| is_named(flag, &name)) else {
            return Err(clap::Error::raw(ErrorKind::UnknownArgument, format!("unknown flag: --{name}\n")));
        };
        let needs_value = flag.get_num_args().is_some_and(|count| count.min_values() > 0);
        let value = value.map(OsString::from).or_else(|| needs_value.then(|| arguments.next()).flatten());
        let mut word = OsString::from(format!("--{}", flag.get_long().unwrap_or(&name)));
        if let Some(value) = value {
            word.push("=");
            if value.is_empty() && needs_value {
                if !matches!(flag.get_action(), ArgAction::Append) {
                    words.retain(|earlier| !earlier.as_encoded_bytes().starts_with(word.as_encoded_bytes()));
                }
                continue;
            }
            word.push(value);
        }
        words.push(word);
    }
    Ok(words)
}

fn is_named(flag: &Arg, name: &str) -> bool {
    flag.get_long() == Some(name)
        || flag.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
        || flag.get_short().is_some_and(|short| name.chars().eq([short]))
}

/// `--name=value`, `--name`, the same with one dash, or `-v2`.
fn split_flag(argument: &str) -> Option<(String, Option<&str>)> {
    if let Some(level) = argument.strip_prefix("-v").filter(|level| level.parse::<u32>().is_ok()) {
        return Some(("v".to_owned(), Some(level)));
    }
    let name = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'))?;
    if !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return None;
    }
    let (name, value) = name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value)));
    Some((name.replace('_', "-"), value))
}
