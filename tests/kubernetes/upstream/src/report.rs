//! The differences of a replay, set against the lists of known ones and grouped by their likely cause.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use regex::Regex;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::comparison::Class;
use crate::recording::Case;

const CHARACTERS_SHOWN: usize = 500;

pub(crate) struct Difference {
    name: String,
    lines: Vec<(Class, String)>,
    exchange: Value,
}

impl Difference {
    pub(crate) fn new(
        case: &Case,
        lines: Vec<(Class, String)>,
        body: Option<Value>,
        ours: Value,
        real: Value,
    ) -> Self {
        let request = format!("{} {}", case.method, case.url);
        let exchange = json!({"request": request, "body": body, "ours": ours, "real": real});
        Difference { name: case.name.clone(), lines, exchange }
    }

    pub(crate) fn in_base(case: &Case) -> Self {
        let line = (Class::Stored, "our stored object lacks the field that the request edits".to_owned());
        Difference::new(case, vec![line], None, Value::Null, Value::Null)
    }

    fn class(&self) -> Class {
        self.lines[0].0
    }
}

/// Of one recording.
pub(crate) struct Outcome {
    recording: String,
    cases: usize,
    refusals: usize,
    differences: Vec<Difference>,
}

impl Outcome {
    pub(crate) fn new(path: &Path) -> Outcome {
        let recording = path.file_name().unwrap_or_default().to_string_lossy().replace(".jsonl.gz", "");
        Outcome { recording, cases: 0, refusals: 0, differences: Vec::new() }
    }

    pub(crate) fn add(&mut self, case: &Case, difference: Option<Difference>) {
        self.cases += 1;
        self.refusals += usize::from(case.refusal.is_some());
        self.differences.extend(difference);
    }

    fn known(&self) -> Result<BTreeSet<String>> {
        #[derive(Deserialize)]
        struct Known {
            #[serde(rename = "reason")]
            _reason: String,
            cases: Vec<String>,
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("known/{}.json", self.recording));
        if !path.exists() {
            return Ok(BTreeSet::new());
        }
        let list: Vec<Known> =
            serde_json::from_slice(&fs::read(&path)?).with_context(|| path.display().to_string())?;
        Ok(list.into_iter().flat_map(|each| each.cases).collect())
    }
}

pub struct Report {
    totals: String,
    unlisted: Vec<Difference>,
    /// Listed differences that the replay did not show.
    pub gone: Vec<String>,
}

impl Report {
    pub(crate) fn new(mut outcomes: Vec<Outcome>) -> Result<Report> {
        outcomes.sort_by(|one, other| one.recording.cmp(&other.recording));
        let mut report = Report { totals: String::new(), unlisted: Vec::new(), gone: Vec::new() };
        for outcome in outcomes {
            let known = outcome.known()?;
            let names: BTreeSet<&str> = outcome.differences.iter().map(|each| each.name.as_str()).collect();
            report.gone.extend(known.iter().filter(|name| !names.contains(name.as_str())).cloned());
            let mut classes = BTreeMap::new();
            outcome.differences.iter().for_each(|each| *classes.entry(each.class()).or_insert(0) += 1);
            let Outcome { recording, cases, refusals, differences } = outcome;
            let (listed, unlisted): (Vec<_>, _) =
                differences.into_iter().partition(|each| known.contains(&each.name));
            let listed = listed.len();
            writeln!(
                report.totals,
                "{recording}: {cases} cases, {refusals} refusals; differ {classes:?}, {listed} known"
            )?;
            report.unlisted.extend(unlisted);
        }
        Ok(report)
    }

    pub fn has_unlisted(&self) -> bool {
        !self.unlisted.is_empty()
    }

    /// The first case of each of the worst `groups_max` groups, and the totals.
    pub fn summary(&self, groups_max: usize) -> Result<String> {
        let values = Regex::new(r#"\\"[^"]*\\"|value: "[^"]*"|\[[^\]]*\]|-?[0-9]+|: ours .*"#)?;
        let mut groups: BTreeMap<_, Vec<&Difference>> = BTreeMap::new();
        for each in &self.unlisted {
            groups.entry((each.class(), values.replace_all(&each.lines[0].1, ""))).or_default().push(each);
        }
        let mut text = String::new();
        for ((class, _), group) in groups.iter().take(groups_max) {
            writeln!(text, "{class:?}, {} like: {}", group.len(), group[0].name)?;
            for (_, line) in group[0].lines.iter().take(3) {
                writeln!(text, "    {}", line.chars().take(CHARACTERS_SHOWN).collect::<String>())?;
            }
        }
        Ok(format!("{text}{}{} groups of unlisted differences\n", self.totals, groups.len()))
    }

    /// One line of JSON for each unlisted difference, with the request and both answers.
    pub fn details(&self) -> String {
        let line = |each: &Difference| {
            let lines: Vec<&String> = each.lines.iter().map(|(_, line)| line).collect();
            let class = format!("{:?}", each.class());
            format!(
                "{}\n",
                json!({"name": each.name, "class": class, "lines": lines, "exchange": each.exchange})
            )
        };
        self.unlisted.iter().map(line).collect()
    }
}
