//! Applies `--disabled-metrics` and `--allow-metric-labels` to the text of `/metrics`.
//!
//! Working on the text covers every metric, wherever it is counted. Series that become equal are added up.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use apiconfig::MetricsConfig;
use indexmap::IndexMap;
use regex::{Captures, Regex};

static LABEL: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"(\w+)="((?:[^"\\]|\\.)*)""#).expect("the expression is valid"));

pub(crate) fn restrict(text: Vec<u8>, config: &MetricsConfig) -> Vec<u8> {
    if config.disabled.is_empty() && config.allowed_label_values.is_empty() {
        return text;
    }
    let text = String::from_utf8_lossy(&text);
    // Whole lines, and series with the sum of their values.
    let mut lines: IndexMap<String, Option<f64>> = IndexMap::new();
    let mut metric = "";
    for line in text.lines() {
        let sample = line.rsplit_once(' ').filter(|_| !line.starts_with('#'));
        if sample.is_none() {
            // `# HELP NAME` and `# TYPE NAME` come before the series of a metric.
            metric = line.split(' ').nth(2).unwrap_or_default();
        }
        if config.disabled.iter().any(|disabled| disabled == metric) {
            continue;
        }
        match sample.zip(config.allowed_label_values.get(metric)) {
            Some(((series, value), allowed)) => {
                let sum = lines.entry(relabel(series, allowed)).or_default().get_or_insert(0.0);
                *sum += value.parse::<f64>().unwrap_or(f64::NAN);
            }
            None => drop(lines.insert(line.to_owned(), None)),
        }
    }
    let print = |(line, sum): (String, Option<f64>)| match sum {
        Some(sum) => format!("{line} {sum}\n"),
        None => line + "\n",
    };
    lines.into_iter().map(print).collect::<String>().into_bytes()
}

fn relabel(series: &str, allowed: &BTreeMap<String, Vec<String>>) -> String {
    let replace = |found: &Captures<'_>| match allowed.get(&found[1]) {
        Some(values) if !values.iter().any(|value| *value == found[2]) => {
            format!("{}=\"unexpected\"", &found[1])
        }
        _ => found[0].to_owned(),
    };
    LABEL.replace_all(series, replace).into_owned()
}
