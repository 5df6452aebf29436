//! Finds the first step after which two runs of a history differ.

use std::collections::BTreeSet;

use kubeclient::Value;

use crate::family::Manager;
use crate::observer::{EVENT, MUTED, Observation};
use crate::recording::Recording;
use crate::step::EVERYTHING;

const VALUE_LENGTH_MAX: usize = 240;

pub(crate) struct Difference {
    pub(crate) step: usize,
    /// One for each field that differs.
    pub(crate) lines: Vec<String>,
}

pub(crate) fn first_difference(
    manager: &Manager,
    upstream: &Recording,
    ours: &Recording,
) -> Option<Difference> {
    let (mut expected, mut found) = (Observation::new(), Observation::new());
    upstream.steps.iter().zip(&ours.steps).enumerate().find_map(|(step, (theirs, ours))| {
        theirs.apply(manager, &mut expected);
        ours.apply(manager, &mut found);
        let is_undetermined = |key: &str| {
            let is_its_kind = |kind: &String| kind == EVERYTHING || key.split('/').next() == Some(kind);
            theirs.step.undetermined.iter().any(is_its_kind)
        };
        let is_muted = |key: &str| {
            let muted = key.split_once(EVENT).map(|(subject, _)| format!("{subject}{MUTED}"));
            key.ends_with(MUTED)
                || muted.is_some_and(|key| expected.contains_key(&key) || found.contains_key(&key))
        };
        let keys: BTreeSet<&String> = expected.keys().chain(found.keys()).collect();
        let mut lines = Vec::new();
        for key in keys.into_iter().filter(|key| !is_undetermined(key) && !is_muted(key)) {
            compare(key, expected.get(key), found.get(key), &mut lines);
        }
        (!lines.is_empty()).then_some(Difference { step, lines })
    })
}

fn compare(path: &str, upstream: Option<&Value>, ours: Option<&Value>, lines: &mut Vec<String>) {
    match (upstream, ours) {
        _ if upstream == ours => {}
        (Some(Value::Object(upstream)), Some(Value::Object(ours))) => {
            for key in upstream.keys().chain(ours.keys()).collect::<BTreeSet<_>>() {
                compare(&format!("{path}.{key}"), upstream.get(key), ours.get(key), lines);
            }
        }
        (Some(Value::Array(upstream)), Some(Value::Array(ours))) => {
            for index in 0..upstream.len().max(ours.len()) {
                compare(&format!("{path}[{index}]"), upstream.get(index), ours.get(index), lines);
            }
        }
        _ => lines.push(format!("{path}: upstream {}, ours {}", shown(upstream), shown(ours))),
    }
}

fn shown(value: Option<&Value>) -> String {
    match value {
        None => "nothing".to_owned(),
        Some(object) if object.get("metadata").is_some() => "the object".to_owned(),
        Some(value) => value.to_string().chars().take(VALUE_LENGTH_MAX).collect(),
    }
}
