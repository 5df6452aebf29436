//! One step on the way to a field, in the form that managed fields use.
//!
//! Steps have a total order, that of the JSON text that is stored. Source: structured-merge-diff `fieldpath`.

use std::cmp::Ordering;
use std::fmt;

use serde_json::Map;

use crate::Value;
use crate::json::text::write_escaped;
use crate::status::quote;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// A member of a struct or map.
    Field(String),
    /// The item of a list whose members have these values; sorted by name.
    Key(Vec<(String, Scalar)>),
    /// The item of a set.
    Item(Scalar),
    Index(i64),
}

/// A JSON value that can be compared with any other.
#[derive(Clone, Debug)]
pub(in crate::patch) struct Scalar(pub(in crate::patch) Value);

impl Step {
    pub(super) fn encode(&self) -> String {
        match self {
            Step::Field(name) => format!("f:{name}"),
            Step::Key(fields) => {
                let mut text = "k:{".to_owned();
                for (name, value) in fields {
                    text.push_str(if text.ends_with('{') { "\"" } else { ",\"" });
                    write_escaped(&mut text, name);
                    text.push_str("\":");
                    match &value.0 {
                        Value::String(value) => {
                            text.push('"');
                            write_escaped(&mut text, value);
                            text.push('"');
                        }
                        other => text.push_str(&other.to_string()),
                    }
                }
                text.push('}');
                text
            }
            Step::Item(value) => format!("v:{}", value.0),
            Step::Index(index) => format!("i:{index}"),
        }
    }

    /// `None` for a step of a kind that this version does not know, or that is malformed.
    pub(super) fn decode(text: &str) -> Option<Step> {
        let (kind, rest) = text.split_once(':')?;
        match kind {
            "f" => Some(Step::Field(rest.to_owned())),
            "v" => serde_json::from_str(rest).ok().map(|value| Step::Item(Scalar(value))),
            "k" => {
                let fields: Map<String, Value> = serde_json::from_str(rest).ok()?;
                let mut fields: Vec<(String, Scalar)> =
                    fields.into_iter().map(|(name, value)| (name, Scalar(value))).collect();
                fields.sort();
                Some(Step::Key(fields))
            }
            "i" => rest.parse().ok().map(Step::Index),
            _ => None,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Field(name) => write!(f, ".{name}"),
            Step::Key(fields) => {
                let fields: Vec<String> =
                    fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
                write!(f, "[{}]", fields.join(","))
            }
            Step::Item(value) => write!(f, "[={value}]"),
            Step::Index(index) => write!(f, "[{index}]"),
        }
    }
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Value::String(text) => f.write_str(&quote(text)),
            other => write!(f, "{other}"),
        }
    }
}

impl Scalar {
    fn rank(&self) -> u8 {
        match self.0 {
            Value::Number(_) => 0,
            Value::String(_) => 1,
            Value::Bool(_) => 2,
            Value::Array(_) => 3,
            Value::Object(_) => 4,
            Value::Null => 5,
        }
    }
}

impl Ord for Scalar {
    fn cmp(&self, other: &Scalar) -> Ordering {
        match (&self.0, &other.0) {
            (Value::Number(a), Value::Number(b)) => match (a.as_i64(), b.as_i64()) {
                (Some(a), Some(b)) => a.cmp(&b),
                _ => a.as_f64().unwrap_or(0.0).total_cmp(&b.as_f64().unwrap_or(0.0)),
            },
            (Value::String(a), Value::String(b)) => a.cmp(b),
            (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
            // lists and maps cannot be items of a set; their text is order enough
            (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => {
                self.0.to_string().cmp(&other.0.to_string())
            }
            _ => self.rank().cmp(&other.rank()),
        }
    }
}

impl PartialOrd for Scalar {
    fn partial_cmp(&self, other: &Scalar) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scalar {
    fn eq(&self, other: &Scalar) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scalar {}
