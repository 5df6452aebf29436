//! Flags that are accepted and change nothing, because they tune or enable parts that a program of ours lacks.
//!
//! Invariant: a value is named in the log, with what happens instead, unless it describes what the program does anyway.

use clap::{Arg, ArgMatches};

use crate::GoBool;

pub const HEADING: &str = "Flags without effect";

/// Name, the values that cause no warning, and what happens whatever the value.
pub type Row = (&'static str, Same, &'static str);

/// The values that describe what the program does.
#[derive(Clone, Copy)]
pub enum Same {
    /// Of a boolean flag.
    Switch(bool),
    Values(&'static [&'static str]),
    /// The flag makes no difference that a client could see.
    Any,
    AnySwitch,
}

use Same::{Any, AnySwitch, Switch, Values};

pub const NONE: Same = Values(&[]);

pub fn arguments(rows: &[Row]) -> impl Iterator<Item = Arg> {
    rows.iter().map(|(name, same, instead)| {
        let argument = Arg::new(*name).long(*name).help(*instead).help_heading(HEADING).value_name("VALUE");
        match same {
            Switch(_) | AnySwitch => {
                argument.num_args(0..=1).require_equals(true).default_missing_value("true")
            }
            Values(_) | Any => argument,
        }
    })
}

/// A line for the log about each value that is not honoured.
pub fn warnings(rows: &[Row], matches: &ArgMatches) -> Vec<String> {
    let warning = |(name, same, instead): &Row| {
        let value = matches.get_one::<String>(name).filter(|value| !same.includes(value))?;
        Some(format!("--{name}={value} has no effect: {instead}"))
    };
    rows.iter().filter_map(warning).collect()
}

impl Same {
    fn includes(self, value: &str) -> bool {
        let duration = |text: &str| duration::parse(text.trim_start_matches('+')).ok();
        match self {
            Switch(same) => value.parse().is_ok_and(|GoBool(value)| value == same),
            Values(same) => same.iter().any(|same| {
                *same == value || duration(same).is_some_and(|same| duration(value) == Some(same))
            }),
            Any | AnySwitch => true,
        }
    }
}
