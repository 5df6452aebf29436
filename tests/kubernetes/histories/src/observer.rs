//! Follows the objects and events of one history, and describes them at rest in a form that two runs can share.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use apimachinery::meta;
use apimachinery::views::View;
use apimachinery::views::corev1::Event;
use kubeclient::Value;
use serde_json::json;

use crate::names::{Names, replace_aliases};

/// Everything since the start of the history.
///
/// | key | value |
/// |---|---|
/// | `Kind/name` | the object |
/// | `Kind/name removed` | how many objects of this name were removed |
/// | `Kind/name Warning event Reason: text` | `true`; the text has no names and numbers |
/// | `Kind/name Warning muted` | `true`: there were so many such events that the recorder may drop others |
/// | `Request/STEP.NUMBER` | the code with which a request of the history was refused |
pub(crate) type Observation = BTreeMap<String, Value>;

pub(crate) const EVENT: &str = " event ";
pub(crate) const MUTED: &str = " muted";
/// Recorders write 25 events of a type about an object at once; some of these may be under way.
const EVENTS_MAX: i64 = 20;

pub(crate) fn objects<'a>(state: &'a Observation, kind: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let of_kind = state.range(format!("{kind}/")..format!("{kind}0"));
    of_kind.map(|(_, value)| value).filter(|value| value.is_object())
}

struct Changed {
    kind: &'static str,
    object: Arc<Value>,
    is_removed: bool,
}

pub(crate) struct Observer {
    pub(crate) names: Names,
    pub(crate) state: Observation,
    /// Since the last rest, in the order in which the objects first changed.
    changed: Vec<Changed>,
    events: Vec<Arc<Value>>,
    /// By object and type, then by the name of the event.
    event_counts: HashMap<String, HashMap<String, i64>>,
}

impl Observer {
    pub(crate) fn new(start_s: i64) -> Observer {
        Observer {
            names: Names::new(start_s),
            state: Observation::new(),
            changed: Vec::new(),
            events: Vec::new(),
            event_counts: HashMap::new(),
        }
    }

    pub(crate) fn see_object(&mut self, kind: &'static str, object: Arc<Value>, is_removed: bool) {
        let uid = meta::of(&object).uid();
        match self.changed.iter().position(|known| meta::of(&known.object).uid() == uid) {
            Some(position) => self.changed[position] = Changed { kind, object, is_removed },
            None => self.changed.push(Changed { kind, object, is_removed }),
        }
    }

    pub(crate) fn see_event(&mut self, event: Arc<Value>) {
        self.events.push(event);
    }

    /// Brings `state` up to date.
    pub(crate) fn rest(&mut self) {
        let changed = std::mem::take(&mut self.changed);
        changed.iter().for_each(|each| self.names.learn_hash(&each.object));
        let mut unnamed: Vec<&Changed> =
            changed.iter().filter(|each| self.names.unnamed_group(&each.object).is_some()).collect();
        unnamed.sort_by_cached_key(|each| {
            let mut content = self.describe(&each.object);
            content["metadata"]["uid"].take();
            content.sort_all_objects();
            content.to_string()
        });
        unnamed.iter().for_each(|each| self.names.learn_name(&each.object, !each.is_removed));
        changed.iter().for_each(|each| self.names.learn_uid(each.kind, &each.object));
        let (removed, present): (Vec<_>, Vec<_>) = changed.iter().partition(|each| each.is_removed);
        for each in removed {
            let key = self.key(each.kind, meta::of(&each.object).name());
            self.state.remove(&key);
            let count = self.state.entry(format!("{key} removed")).or_default();
            *count = json!(count.as_i64().unwrap_or(0) + 1);
        }
        for each in present {
            self.state
                .insert(self.key(each.kind, meta::of(&each.object).name()), self.describe(&each.object));
        }
        for event in std::mem::take(&mut self.events) {
            self.add_event(Event::of(&event));
        }
    }

    fn key(&self, kind: &str, name: &str) -> String {
        format!("{kind}/{}", self.names.to_aliases(name))
    }

    fn add_event(&mut self, event: Event<'_>) {
        let about = event.involved_object();
        let subject = format!("{} {}", self.key(about.kind(), about.name()), event.type_());
        let message = event.message().trim_start_matches("(combined from similar events): ");
        let message = replace_aliases(&self.names.to_aliases(message), |_| "_".to_owned());
        let mut text: Vec<char> =
            message.replace(|letter: char| letter.is_ascii_digit(), "_").chars().collect();
        text.dedup_by(|a, b| (*a, *b) == ('_', '_'));
        let text: String = text.into_iter().collect();
        self.state.insert(format!("{subject}{EVENT}{}: {text}", event.reason()), json!(true));
        let counts = self.event_counts.entry(subject.clone()).or_default();
        counts.insert(event.metadata().name().to_owned(), event.count());
        if counts.values().sum::<i64>() >= EVENTS_MAX {
            self.state.insert(format!("{subject}{MUTED}"), json!(true));
        }
    }

    fn describe(&self, object: &Value) -> Value {
        self.describe_part(object, meta::of(object).generation())
    }

    /// How often an object was written is left out: `observedGeneration` says how far it is behind.
    fn describe_part(&self, part: &Value, generation: i64) -> Value {
        match part {
            Value::String(text) => self.names.to_aliases(text).into(),
            Value::Array(items) => items.iter().map(|item| self.describe_part(item, generation)).collect(),
            Value::Object(fields) => {
                let described = fields.iter().filter_map(|(key, value)| {
                    let value = match (key.as_str(), value) {
                        ("resourceVersion" | "managedFields" | "generation", _) | (_, Value::Null) => {
                            return None;
                        }
                        ("observedGeneration", _) => json!(value.as_i64()? - generation),
                        ("conditions", Value::Array(conditions)) => {
                            let mut conditions = conditions.clone();
                            conditions.sort_by_key(|condition| condition["type"].to_string());
                            self.describe_part(&conditions.into(), generation)
                        }
                        _ => self.describe_part(value, generation),
                    };
                    Some((self.names.to_aliases(key), value))
                });
                Value::Object(described.collect())
            }
            other => other.clone(),
        }
    }
}
