//! Reads the suites and their requirements. The head of `tests/suites.toml` explains the fields.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tier {
    Ci,
    Deep,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Queue {
    Compile,
    Compute,
    Install,
}

/// A suite or a requirement.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Job {
    pub(super) name: String,
    /// `None` for a requirement.
    pub(super) tier: Option<Tier>,
    pub(super) about: String,
    pub(super) needs: Vec<String>,
    pub(super) run: Vec<String>,
    pub(super) cpus: f64,
    pub(super) queue: Option<Queue>,
    pub(super) minutes: Option<f64>,
    pub(super) downloads: bool,
    pub(super) is_lint: bool,
    pub(super) test_marker: Option<String>,
    pub(super) path: Vec<String>,
    pub(super) env: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Table {
    #[serde(rename = "requirement")]
    requirements: Vec<Job>,
    #[serde(rename = "suite")]
    suites: Vec<Job>,
}

impl Table {
    pub(super) fn read(root: &Path) -> Result<Table> {
        let read_file = |name: &str| {
            let parse = || anyhow::Ok(toml::from_str::<Table>(&std::fs::read_to_string(root.join(name))?)?);
            parse().with_context(|| format!("cannot read {name}"))
        };
        let mut table = read_file("tests/requirements.toml")?;
        let rest = read_file("tests/suites.toml")?;
        table.requirements.extend(rest.requirements);
        table.suites.extend(rest.suites);
        for requirement in &mut table.requirements {
            // Package managers do not share their directories.
            requirement.queue.get_or_insert(Queue::Install);
            requirement.downloads = true;
        }
        table.validate()?;
        Ok(table)
    }

    fn validate(&self) -> Result<()> {
        let mut earlier = BTreeMap::new();
        for Job { name, tier, needs, run, .. } in self.requirements.iter().chain(&self.suites) {
            ensure!(!name.is_empty(), "the entry that runs {run:?} has no name");
            ensure!(!run.is_empty(), "{name} has no command");
            // This order rules out cycles.
            for need in needs {
                ensure!(
                    earlier.get(need) == Some(&None),
                    "{name} needs {need}, which is no earlier requirement"
                );
            }
            ensure!(earlier.insert(name, *tier).is_none(), "the name {name} is used twice");
        }
        for Job { name, tier, .. } in &self.requirements {
            ensure!(tier.is_none(), "the requirement {name} cannot have a tier");
        }
        for Job { name, tier, cpus, queue, .. } in &self.suites {
            ensure!(tier.is_some(), "the suite {name} has no tier");
            ensure!(*cpus > 0.0 || queue.is_some(), "the suite {name} has neither cpus nor a queue");
        }
        Ok(())
    }

    /// Returns the named suites in that order, or all suites of the tier.
    pub(super) fn select_suites(&self, tier: Tier, names: &[String]) -> Result<Vec<&Job>> {
        if names.is_empty() {
            return Ok(self.suites.iter().filter(|suite| suite.tier == Some(tier)).collect());
        }
        let mut seen = BTreeSet::new();
        let find = |name: &String| {
            let suite = self.suites.iter().find(|suite| suite.name == *name);
            suite.with_context(|| format!("there is no suite {name:?}; --list shows them"))
        };
        names.iter().filter(|name| seen.insert(*name)).map(find).collect()
    }

    /// Returns what the jobs need, also indirectly, in the order of the table.
    pub(super) fn collect_requirements(&self, jobs: &[&Job]) -> Vec<&Job> {
        let mut needed: BTreeSet<&String> = jobs.iter().flat_map(|job| &job.needs).collect();
        for requirement in self.requirements.iter().rev() {
            if needed.contains(&requirement.name) {
                needed.extend(&requirement.needs);
            }
        }
        self.requirements.iter().filter(|requirement| needed.contains(&requirement.name)).collect()
    }
}
