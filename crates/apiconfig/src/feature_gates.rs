//! `--feature-gates`: the gates of Kubernetes, and which values of them this server honours.
//!
//! Invariant: a value that is given and not honoured causes a warning; none keeps the server from starting.
//! Not here: the list (`feature_gates/gates.txt`), the fields that gates remove (`crates/registry`).

use std::collections::BTreeMap;

const TABLE: &str = include_str!("feature_gates/gates.txt");

/// The gates that change what this server does, each on or off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureGates {
    /// A short list, because requests search it.
    off: Vec<&'static str>,
}

#[derive(Debug, Clone, Copy)]
pub struct Gate {
    pub name: &'static str,
    /// `Alpha`, `Beta`, `GA` or `Deprecated`
    pub stage: &'static str,
    pub upstream_default: bool,
    /// What this server does without the flag.
    pub default: bool,
    pub support: Support,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// Both values are honoured.
    Switch,
    /// Off removes the feature's fields, and on stores them; the rest of the feature is missing.
    Fields,
    /// The server always behaves as with `default`.
    Fixed,
    /// The same, and Kubernetes has no other value either.
    Locked,
    /// Only other components read the gate.
    Other,
}

impl Default for FeatureGates {
    fn default() -> FeatureGates {
        FeatureGates::new(&BTreeMap::new(), &mut Vec::new())
    }
}

impl FeatureGates {
    /// `given` may contain `AllAlpha` and `AllBeta`, which apply to the gates of that stage that it does not name.
    /// `warnings` gets a line for each value that is not honoured.
    pub fn new(given: &BTreeMap<String, bool>, warnings: &mut Vec<String>) -> FeatureGates {
        let mut warn = |name: &str, value: bool, why: &str| {
            warnings.push(format!("--feature-gates={name}={value} is not honoured: {why}"));
        };
        for (name, value) in given {
            if !matches!(name.as_str(), "AllAlpha" | "AllBeta") && !all().any(|gate| gate.name == name) {
                warn(name, *value, "this version of Kubernetes has no such gate, so it changes nothing");
            }
        }
        let mut off = Vec::new();
        for gate in all() {
            let of_stage =
                || given.get(&format!("All{}", gate.stage)).filter(|_| gate.support != Support::Locked);
            let value = given.get(gate.name).or_else(of_stage).copied();
            let default = gate.default;
            match (gate.support, value) {
                (Support::Fields, Some(true)) => {
                    warn(
                        gate.name,
                        true,
                        "the feature's fields are stored, the rest of it is not implemented",
                    );
                }
                (Support::Fixed, Some(value)) if value != default => {
                    warn(gate.name, value, &format!("the server behaves as if the gate were {default}"));
                }
                (Support::Locked, Some(value)) if value != default => {
                    warn(gate.name, value, &format!("the gate is locked to {default}"));
                }
                _ => {}
            }
            if matches!(gate.support, Support::Switch | Support::Fields) && !value.unwrap_or(default) {
                off.push(gate.name);
            }
        }
        FeatureGates { off }
    }

    /// For the gates that can be switched; a test compares the names in the code with the table.
    pub fn is_on(&self, name: &str) -> bool {
        !self.off.contains(&name)
    }
}

pub fn all() -> impl Iterator<Item = Gate> {
    TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(parse)
}

fn parse(line: &'static str) -> Option<Gate> {
    let mut words = line.split(' ');
    Some(Gate {
        name: words.next()?,
        stage: words.next()?,
        upstream_default: words.next()?.parse().ok()?,
        default: words.next()?.parse().ok()?,
        support: match words.next()? {
            "switch" => Support::Switch,
            "fields" => Support::Fields,
            "fixed" => Support::Fixed,
            "locked" => Support::Locked,
            "other" => Support::Other,
            _ => return None,
        },
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    fn read(given: &[(&str, bool)]) -> (FeatureGates, Vec<String>) {
        let given = given.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        let mut warnings = Vec::new();
        (FeatureGates::new(&given, &mut warnings), warnings)
    }

    #[test]
    fn only_values_that_are_not_honoured_are_named() {
        for (name, value, expected) in [
            ("WatchList", false, None),
            ("SidecarContainers", true, None),
            ("MemoryQoS", true, None),
            ("HPAScaleToZero", false, None),
            ("HPAScaleToZero", true, Some("behaves as if the gate were false")),
            ("SidecarContainers", false, Some("locked to true")),
            ("GenericWorkload", true, Some("fields are stored")),
            ("Nonsense", true, Some("no such gate")),
        ] {
            let warnings = read(&[(name, value)]).1;
            assert_eq!(warnings.len(), usize::from(expected.is_some()), "{name}: {warnings:?}");
            for (line, expected) in warnings.iter().zip(expected) {
                assert!(line.contains(&format!("{name}={value}")) && line.contains(expected), "{line}");
            }
        }
    }

    #[test]
    fn a_named_gate_wins_over_its_stage() {
        let gates = read(&[("AllBeta", false), ("EnvFiles", true)]).0;
        assert!(gates.is_on("EnvFiles") && !gates.is_on("WatchList") && gates.is_on("DRAPrioritizedList"));
    }

    #[test]
    fn every_line_of_the_table_is_a_gate() {
        assert_eq!(all().count(), TABLE.lines().filter(|line| !line.starts_with('#')).count());
    }
}
