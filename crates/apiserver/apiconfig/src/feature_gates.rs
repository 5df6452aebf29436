//! `--feature-gates`: the gates of Kubernetes, and which values of them this server honours.
//!
//! Invariant: a value that is given and not honoured causes a warning; none keeps the server from starting.
//! Not here: the list (`feature_gates/gates.txt`), the fields that gates remove (`crates/apiserver/registry`).

use std::collections::BTreeMap;

use apimachinery::gates::Gates;
use apimachinery::version::Release;

use crate::Releases;

const TABLE: &str = include_str!("feature_gates/gates.txt");

/// The gates that change what this server does, each on or off, and the releases that their defaults are those of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeatureGates {
    gates: Gates,
    releases: Releases,
}

/// A gate in one release.
#[derive(Debug, Clone, Copy)]
pub struct Gate {
    pub name: &'static str,
    /// `Alpha`, `Beta`, `GA` or `Deprecated`; `None` if the release does not have the gate.
    pub stage: Option<&'static str>,
    pub upstream_default: bool,
    /// Kubernetes allows no other value.
    pub is_locked: bool,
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
        FeatureGates::of(Releases::default(), given, warnings)
    }

    /// Like `new`, with the defaults, stages and locks of the emulated release.
    pub fn of(
        releases: Releases,
        given: &BTreeMap<String, bool>,
        warnings: &mut Vec<String>,
    ) -> FeatureGates {
        let table: Vec<Gate> = all(releases.emulated).collect();
        let mut warn = |name: &str, value: bool, why: &str| {
            warnings.push(format!("--feature-gates={name}={value} is not honoured: {why}"));
        };
        for (name, value) in given {
            let is_known = table.iter().any(|gate| gate.name == name && gate.stage.is_some());
            if !is_known && !matches!(name.as_str(), "AllAlpha" | "AllBeta") {
                warn(name, *value, "this version of Kubernetes has no such gate, so it changes nothing");
            }
        }
        let mut off = Vec::new();
        for gate in table {
            let (named, default) = (given.get(gate.name), gate.default);
            if gate.is_locked && named == Some(&!default) {
                warn(gate.name, !default, &format!("the gate is locked to {default}"));
            }
            let stage = gate.stage.filter(|_| !gate.is_locked);
            let value = stage.and_then(|stage| named.or_else(|| given.get(&format!("All{stage}")))).copied();
            match (gate.support, value) {
                (Support::Fields, Some(true)) if !default => {
                    warn(
                        gate.name,
                        true,
                        "the feature's fields are stored, the rest of it is not implemented",
                    );
                }
                (Support::Fixed, Some(value)) if value != default => {
                    warn(gate.name, value, &format!("the server behaves as if the gate were {default}"));
                }
                _ => {}
            }
            if matches!(gate.support, Support::Switch | Support::Fields) && !value.unwrap_or(default) {
                off.push(gate.name);
            }
        }
        FeatureGates { gates: Gates::without(off).in_release(releases.emulated), releases }
    }

    /// For the gates that can be switched; a test compares the names in the code with the table.
    pub fn is_on(&self, name: &str) -> bool {
        self.gates.is_on(name)
    }

    /// For the rules of kinds.
    pub fn gates(&self) -> &Gates {
        &self.gates
    }

    pub fn releases(&self) -> Releases {
        self.releases
    }
}

pub fn all(release: Release) -> impl Iterator<Item = Gate> {
    TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(move |line| parse(line, release))
}

fn parse(line: &'static str, release: Release) -> Option<Gate> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let support = match words.next()? {
        "switch" => Support::Switch,
        "fields" => Support::Fields,
        "fixed" => Support::Fixed,
        "other" => Support::Other,
        _ => return None,
    };
    let own_default = words.next()?.parse().ok();
    let (mut stage, mut upstream_default, mut is_locked) = (None, false, false);
    for change in words {
        let mut parts = change.split(':');
        if parts.next()?.parse::<Release>().ok()? <= release {
            stage = parts.next();
            let Some(default) = parts.next() else { continue };
            upstream_default = default.parse().ok()?;
            is_locked = parts.next() == Some("locked");
        }
    }
    Some(Gate {
        name,
        stage,
        upstream_default,
        is_locked,
        default: own_default.unwrap_or(upstream_default),
        support,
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
    fn defaults_and_locks_are_those_of_the_emulated_release() {
        for (minor, name, value, is_on, warns) in [
            (34, "ImageVolume", None, false, false),
            (35, "ImageVolume", None, true, false),
            (35, "ImageVolume", Some(false), false, false),
            (36, "ImageVolume", Some(false), true, true),
            (35, "NodeDeclaredFeatures", Some(true), true, false),
            (34, "NodeDeclaredFeatures", Some(true), false, true),
        ] {
            let (given, mut warnings) =
                (value.map(|value| (name.to_owned(), value)).into_iter().collect(), Vec::new());
            let gates = FeatureGates::of(Releases::emulating(Release(minor)), &given, &mut warnings);
            assert_eq!(
                (gates.is_on(name), !warnings.is_empty()),
                (is_on, warns),
                "1.{minor} {name} {value:?}"
            );
        }
    }

    #[test]
    fn every_line_of_the_table_is_a_gate() {
        assert_eq!(all(Release::NEWEST).count(), TABLE.lines().filter(|line| !line.starts_with('#')).count());
    }
}
