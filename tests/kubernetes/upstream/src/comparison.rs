//! Compares our answer with a recorded one, in which placeholders stand for what is random.

use std::collections::{BTreeMap, HashMap, HashSet};

use regex::Regex;
use serde_json::Value;

use crate::server::Answer;

/// From the worst to the least.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Only our server accepts the request.
    Accepted,
    /// Only our server refuses it.
    Refused,
    /// Both accept it, and the objects differ.
    Stored,
    /// Both refuse it, with other codes, fields or reasons.
    Reasons,
    /// Only the texts of errors differ.
    Wording,
    Warnings,
}

/// These lists have no fixed order upstream: it is that of a Go map, or depends on the second of each write.
const UNORDERED: &[&str] =
    &[".details.causes", ".metadata.managedFields", ".status.resourceRules", ".status.nonResourceRules"];

pub(crate) struct Comparer {
    placeholders: BTreeMap<String, String>,
    patterns: HashMap<String, Option<Regex>>,
}

impl Comparer {
    pub(crate) fn new(placeholders: BTreeMap<String, String>) -> Comparer {
        Comparer { placeholders, patterns: HashMap::new() }
    }

    /// One line for each thing that differs, the worst first.
    pub(crate) fn differences(&mut self, ours: &Answer, real: &Answer) -> Vec<(Class, String)> {
        let is_ok = |answer: &Answer| (200..300).contains(&answer.code);
        let class = match (is_ok(ours), is_ok(real)) {
            (true, false) => return vec![(Class::Accepted, complaint(real))],
            (false, true) => return vec![(Class::Refused, complaint(ours))],
            (true, true) => Class::Stored,
            (false, false) if reasons(ours) == reasons(real) => Class::Wording,
            (false, false) => Class::Reasons,
        };
        let mut lines = Vec::new();
        if ours.code != real.code {
            lines.push(format!(
                "code {} {}, real {} {}",
                ours.code,
                complaint(ours),
                real.code,
                complaint(real)
            ));
        } else {
            self.compare("", Some(&ours.body), Some(&real.body), &mut lines);
        }
        // These follow from the other lines.
        lines.sort_by_key(|line| line.starts_with(".metadata.managedFields") || line.starts_with(".message"));
        let mut found: Vec<_> = lines.drain(..).map(|line| (class, line)).collect();
        let [ours, real] =
            [ours, real].map(|each| each.warnings.iter().map(|text| text.as_str().into()).collect());
        self.compare_unordered("warning", ours, real, &mut lines);
        found.extend(lines.into_iter().map(|line| (Class::Warnings, line)));
        found
    }

    fn compare(&mut self, path: &str, ours: Option<&Value>, real: Option<&Value>, lines: &mut Vec<String>) {
        match (ours, real) {
            _ if ours == real => {}
            (Some(Value::Object(ours)), Some(Value::Object(real))) => {
                for name in real.keys().chain(ours.keys().filter(|name| !real.contains_key(*name))) {
                    self.compare(&format!("{path}.{name}"), ours.get(name), real.get(name), lines);
                }
            }
            (Some(Value::Array(ours)), Some(Value::Array(real)))
                if UNORDERED.iter().any(|end| path.ends_with(end)) =>
            {
                self.compare_unordered(path, ours.clone(), real.clone(), lines);
            }
            (Some(Value::Array(ours)), Some(Value::Array(real))) if ours.len() == real.len() => {
                for (index, (ours, real)) in ours.iter().zip(real).enumerate() {
                    self.compare(&format!("{path}[{index}]"), Some(ours), Some(real), lines);
                }
            }
            (Some(Value::String(ours)), Some(Value::String(real))) if self.fits(ours, real) => {}
            (Some(Value::Number(ours)), Some(Value::String(real))) if self.fits(&ours.to_string(), real) => {}
            _ => {
                let [ours, real] =
                    [ours, real].map(|each| each.map_or("nothing".to_owned(), Value::to_string));
                lines.push(format!("{path}: ours {ours}, real {real}"));
            }
        }
    }

    fn compare_unordered(
        &mut self,
        path: &str,
        mut ours: Vec<Value>,
        mut real: Vec<Value>,
        lines: &mut Vec<String>,
    ) {
        // Upstream validates some fields twice, and names each error once in the message.
        for items in [&mut ours, &mut real].into_iter().filter(|_| path.ends_with(".causes")) {
            let mut seen = HashSet::new();
            items.retain(|item| seen.insert(item.to_string()));
        }
        // Equal items first, so that a placeholder does not take the partner of another item.
        real.retain(|item| ours.iter().position(|each| each == item).map(|at| ours.remove(at)).is_none());
        real.retain(|item| {
            let partner = ours.iter().position(|each| {
                let mut lines = Vec::new();
                self.compare("", Some(each), Some(item), &mut lines);
                lines.is_empty()
            });
            partner.map(|at| ours.remove(at)).is_none()
        });
        if let ([ours], [real]) = (ours.as_slice(), real.as_slice()) {
            let which = real.get("field").or(real.get("manager")).and_then(Value::as_str).unwrap_or_default();
            return self.compare(&format!("{path}[{which}]"), Some(ours), Some(real), lines);
        }
        lines.extend(real.iter().map(|item| format!("{path}: only real {item}")));
        lines.extend(ours.iter().map(|item| format!("{path}: only ours {item}")));
    }

    fn fits(&mut self, ours: &str, recorded: &str) -> bool {
        let pattern = self.patterns.entry(recorded.to_owned()).or_insert_with(|| {
            let literal = regex::escape(recorded);
            let pattern =
                self.placeholders.iter().fold(literal.clone(), |text, (name, each)| text.replace(name, each));
            (pattern != literal).then(|| Regex::new(&format!("^{pattern}$")).ok()).flatten()
        });
        pattern.as_ref().is_some_and(|pattern| pattern.is_match(ours))
    }
}

fn causes(answer: &Answer) -> &[Value] {
    answer.body["details"]["causes"].as_array().map_or(&[], Vec::as_slice)
}

fn reasons(answer: &Answer) -> (u16, Vec<[Option<&str>; 2]>) {
    let mut fields: Vec<_> =
        causes(answer).iter().map(|each| [each["field"].as_str(), each["reason"].as_str()]).collect();
    fields.sort_unstable();
    fields.dedup();
    (answer.code, fields)
}

fn complaint(answer: &Answer) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    match causes(answer) {
        [] => text(answer.body.get("message").unwrap_or(&answer.body)),
        causes => {
            let each =
                causes.iter().map(|each| format!("{}: {}", text(&each["field"]), text(&each["message"])));
            each.collect::<Vec<_>>().join("; ")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class(ours: (u16, Value), real: (u16, Value)) -> Option<Class> {
        let [ours, real] = [ours, real].map(|(code, body)| Answer { code, body, warnings: Vec::new() });
        let mut comparer = Comparer::new([("<port>".to_owned(), "3[0-9]{4}".to_owned())].into());
        comparer.differences(&ours, &real).first().map(|(class, _)| *class)
    }

    #[test]
    fn a_placeholder_stands_only_for_its_pattern() {
        let with = |port| class((200, json!({"port": port})), (200, json!({"port": "<port>"})));
        assert_eq!(with(31000), None);
        assert_eq!(with(80), Some(Class::Stored));
        assert_eq!(class((200, json!({})), (200, json!({"port": "<port>"}))), Some(Class::Stored));
    }

    #[test]
    fn refusals_are_compared_by_their_causes_in_any_order() {
        let refusal = |causes: &[(&str, &str)]| {
            let causes: Vec<_> =
                causes.iter().map(|(field, text)| json!({"field": field, "message": text})).collect();
            (422, json!({"details": {"causes": causes}}))
        };
        let real = || refusal(&[("a", "x"), ("b", "y")]);
        assert_eq!(class(refusal(&[("b", "y"), ("a", "x")]), real()), None);
        assert_eq!(class(refusal(&[("b", "y"), ("a", "z")]), real()), Some(Class::Wording));
        assert_eq!(class(refusal(&[("a", "x")]), real()), Some(Class::Reasons));
        assert_eq!(class((201, json!({})), real()), Some(Class::Accepted));
        assert_eq!(class(real(), (201, json!({}))), Some(Class::Refused));
    }
}
