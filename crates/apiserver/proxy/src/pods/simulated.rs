//! The logs and commands of simulated pods, from their settings `log` and `exec`.

use apimachinery::status::{Status, quote};
use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use apimachinery::{Value, meta, time};
use apirequest::info::{query_pairs, query_value};
use rehearsal::exec::{self, Answer};
use rehearsal::pods::{self, Rules};
use storage::{Cacher, item};

use super::parameters::is_true;

/// The pod's annotation, or what the rules say.
fn setting(cacher: &Cacher, pod: &Value, annotation: &str) -> Option<String> {
    let rules = [meta::of(pod).namespace(), pods::FOR_ALL].map(|namespace| {
        let found = cacher.core_object("configmaps", &item(namespace, pods::RULES));
        (namespace, found.map(|found| Rules::read(found.value()).0))
    });
    let ruled = pods::with_rules(pod, |wanted| rules.iter().find(|(name, _)| *name == wanted)?.1.as_ref());
    meta::of(&ruled).annotation(annotation).map(str::to_owned)
}

/// `query` has valid options.
pub(super) fn log(cacher: &Cacher, pod: &Value, query: &str) -> Vec<u8> {
    let Some(text) = setting(cacher, pod, pods::LOG) else {
        let (name, node) = (meta::of(pod).name(), Pod::of(pod).spec().node_name());
        let line = format!(
            "pod {name} is on node {node}, which is simulated: no container was started, so there is no log\n"
        );
        return line.into_bytes();
    };
    let started_s = Pod::of(pod).status().start_time().unix_s().unwrap_or_default();
    select(&text, started_s, query, apirequest::now_s())
}

/// All lines were written at `written_s`.
fn select(text: &str, written_s: i64, query: &str, now_s: i64) -> Vec<u8> {
    let number = |name| query_value(query, name).and_then(|text| text.parse::<usize>().ok());
    let since_s = match number("sinceSeconds") {
        Some(seconds) => Some(now_s.saturating_sub_unsigned(seconds as u64)),
        None => query_value(query, "sinceTime").and_then(|text| time::parse_s(&text)),
    };
    if since_s.is_some_and(|since_s| since_s > written_s) {
        return Vec::new();
    }

    let skipped = text.lines().count().saturating_sub(number("tailLines").unwrap_or(usize::MAX));
    let stamp = if is_true(query, "timestamps") { time::format_s(written_s) + " " } else { String::new() };
    let lines = text.lines().skip(skipped).flat_map(|line| [&stamp, line, "\n"]);
    lines.flat_map(str::bytes).take(number("limitBytes").unwrap_or(usize::MAX)).collect()
}

/// `None` if the pod has no setting for commands.
pub(super) fn answer(cacher: &Cacher, pod: &Value, query: &str) -> Result<Option<Answer>, Status> {
    let Some(setting) = setting(cacher, pod, pods::EXEC) else { return Ok(None) };
    let answers = exec::read(&setting).ok_or_else(|| {
        Status::bad_request(format!("the annotation {} must be {}", pods::EXEC, exec::EXPECTED))
    })?;

    let words: Vec<String> =
        query_pairs(query).filter(|(name, _)| name == "command").map(|(_, word)| word).collect();
    let command = words.join(" ");
    match answers.into_iter().find(|answer| answer.is_for(&command)) {
        Some(answer) => Ok(Some(answer)),
        None => Err(Status::bad_request(format!(
            "pod {} is simulated, and its setting exec has no answer to {}",
            meta::of(pod).name(),
            quote(&command)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_a_log_select_its_lines() {
        for (query, expected) in [
            ("", "one\ntwo\n"),
            ("tailLines=1&timestamps=true", "1970-01-01T00:01:00Z two\n"),
            ("tailLines=0", ""),
            ("limitBytes=5", "one\nt"),
            ("sinceSeconds=40", "one\ntwo\n"),
            ("sinceSeconds=39", ""),
            ("sinceTime=1970-01-01T00:01:01Z", ""),
        ] {
            assert_eq!(select("one\ntwo", 60, query, 100), expected.as_bytes(), "{query}");
        }
    }
}
