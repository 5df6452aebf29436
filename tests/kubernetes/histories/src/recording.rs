//! What a run of a history has shown, and the files that keep it: one for each family, gzip, a run in each line.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use apimachinery::version::Release;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use kubeclient::Value;
use serde::{Deserialize, Serialize};

use crate::family::Manager;
use crate::observer::Observation;
use crate::run::History;
use crate::step::Step;
use crate::{families, upstream};

#[derive(Clone, Serialize, Deserialize)]
pub struct Recording {
    pub family: String,
    pub(crate) seed: u64,
    /// Of the release of Kubernetes.
    #[serde(default = "default_minor")]
    pub(crate) minor: u32,
    /// The wall clock's time at the start of the run, in seconds since 1970.
    pub(crate) start_s: i64,
    pub(crate) steps: Vec<RecordedStep>,
}

fn default_minor() -> u32 {
    Release::DEFAULT.0
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RecordedStep {
    pub(crate) step: Step,
    /// Of the observation; `null` removes an entry.
    changes: Observation,
}

impl RecordedStep {
    pub(crate) fn between(step: Step, before: &Observation, after: &Observation) -> RecordedStep {
        let removed =
            before.keys().filter(|key| !after.contains_key(*key)).map(|key| (key.clone(), Value::Null));
        let changed = after.iter().filter(|(key, value)| before.get(*key) != Some(value));
        let changes = changed.map(|(key, value)| (key.clone(), value.clone())).chain(removed).collect();
        RecordedStep { step, changes }
    }

    pub(crate) fn apply(&self, manager: &Manager, state: &mut Observation) {
        for (key, value) in
            self.changes.clone().into_iter().filter_map(|(key, value)| (manager.blur)(key, value))
        {
            match value {
                Value::Null => state.remove(&key),
                _ => state.insert(key, value),
            };
        }
    }
}

impl Recording {
    pub fn name(&self) -> String {
        format!("{}-{}", self.family, self.seed)
    }

    /// A history with the same steps.
    pub(crate) fn history(&self) -> Result<History> {
        let steps = self.steps.iter().map(|recorded| recorded.step.clone()).collect();
        Ok(History {
            family: families::find(&self.family)?,
            seed: self.seed,
            release: Release(self.minor),
            steps: Some(steps),
        })
    }
}

/// Splits histories into those that can share a cluster.
pub(crate) fn batches(histories: Vec<History>, size_max: usize) -> Vec<Vec<History>> {
    let mut by_manager: BTreeMap<(&str, Release), Vec<History>> = BTreeMap::new();
    for history in histories {
        by_manager.entry((history.family.manager.name, history.release)).or_default().push(history);
    }
    let split = |all: &Vec<History>| {
        let count = all.len().div_ceil(all[0].family.manager.histories_max.min(size_max));
        all.chunks(all.len().div_ceil(count)).map(<[History]>::to_vec).collect::<Vec<_>>()
    };
    by_manager.values().flat_map(split).collect()
}

pub(crate) fn run_upstream(histories: Vec<History>) -> Result<Vec<Recording>> {
    let recorded: Result<Vec<_>> = batches(histories, usize::MAX).into_iter().map(upstream::run).collect();
    Ok(recorded?.concat())
}

/// Generates histories with the real programs, and replaces the files of these families. No family means all.
pub fn record(
    folder: &Path,
    families: &[String],
    seeds: RangeInclusive<u64>,
    release: Release,
) -> Result<()> {
    let families: Vec<_> = match families {
        [] => families::ALL.iter().copied().filter(|family| family.manager.since <= release).collect(),
        named => named.iter().map(|name| families::find(name)).collect::<Result<_>>()?,
    };
    let of_family = |family| seeds.clone().map(move |seed| History { family, seed, release, steps: None });
    write(folder, &run_upstream(families.into_iter().flat_map(of_family).collect())?)
}

/// Repeats recorded histories with the real programs, and adds these runs to the files.
pub fn record_again(folder: &Path, names: &[String]) -> Result<()> {
    let mut all = read(folder)?;
    let first_runs = names.iter().filter_map(|name| all.iter().find(|run| run.name() == *name));
    let again = run_upstream(first_runs.map(Recording::history).collect::<Result<_>>()?)?;
    all.retain(|run| again.iter().any(|new| new.family == run.family));
    write(folder, &[all, again].concat())
}

fn write(folder: &Path, runs: &[Recording]) -> Result<()> {
    fs::create_dir_all(folder)?;
    for family in families::ALL.iter().filter(|family| runs.iter().any(|run| run.family == family.name)) {
        let path = folder.join(format!("{}.jsonl.gz", family.name));
        let mut file = GzEncoder::new(File::create(path)?, Compression::best());
        for run in runs.iter().filter(|run| run.family == family.name) {
            writeln!(file, "{}", serde_json::to_string(run)?)?;
        }
        file.finish()?;
    }
    Ok(())
}

pub fn read(folder: &Path) -> Result<Vec<Recording>> {
    let entries = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut paths: Vec<PathBuf> = entries.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
    paths.sort();
    let mut runs = Vec::new();
    for path in paths {
        for line in BufReader::new(GzDecoder::new(File::open(&path)?)).lines() {
            runs.push(serde_json::from_str(&line?).with_context(|| path.display().to_string())?);
        }
    }
    Ok(runs)
}
