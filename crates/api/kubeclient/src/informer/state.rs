//! The delivered objects, and the events that follow from a newly read object.
//!
//! Invariants: an event always starts from the version delivered before, and no version of an object is returned
//! twice. Pure: no clock, no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::{Arc, Weak};

use apimachinery::meta;

use super::InformerEvent;
use crate::{ObjectText, Value};

/// `namespace/name`
type Key = Box<str>;

/// A delivered object.
#[derive(Debug)]
struct Known {
    text: ObjectText,
    /// The resource version, if it is a number.
    version: Option<NonZeroU64>,
    /// As it was delivered; the receiver may still have it.
    tree: Weak<Value>,
}

impl Known {
    /// Numeric versions of an object increase. Other versions can only be compared for equality.
    fn is_before(&self, version: &str) -> bool {
        match (self.version, version.parse::<u64>()) {
            (Some(own), Ok(other)) => own.get() < other,
            _ => self.text.resource_version() != version,
        }
    }

    fn tree(self) -> Arc<Value> {
        self.tree.upgrade().unwrap_or_else(|| self.text.tree())
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    objects: BTreeMap<Key, Known>,
    /// During a list: the keys read so far.
    seen: Option<BTreeSet<Key>>,
}

impl State {
    pub(super) fn begin_replace(&mut self) {
        self.seen = Some(BTreeSet::new());
    }

    pub(super) fn is_replacing(&self) -> bool {
        self.seen.is_some()
    }

    /// Takes over an object from a list or a watch.
    pub(super) fn apply(&mut self, text: ObjectText) -> Vec<InformerEvent> {
        let object = text.tree();
        let key = key_of(&object);
        if let Some(seen) = &mut self.seen {
            seen.insert(key.clone());
        }
        let version = meta::of(&object).resource_version();
        if self.objects.get(&key).is_some_and(|old| !old.is_before(version)) {
            return Vec::new();
        }
        let known =
            Known { text: text.clone(), version: version.parse().ok(), tree: Arc::downgrade(&object) };
        let old = self.objects.insert(key, known).map(Known::tree);
        match old {
            // deleted and created again while no watch was open
            Some(old) if meta::of(&old).uid() != meta::of(&object).uid() => {
                vec![
                    InformerEvent::Deleted { object: old },
                    InformerEvent::Applied { object, old: None, text },
                ]
            }
            old => vec![InformerEvent::Applied { object, old, text }],
        }
    }

    /// The object was deleted; `text` is its last state.
    pub(super) fn delete(&mut self, text: &ObjectText) -> Option<InformerEvent> {
        let object = text.tree();
        let key = key_of(&object);
        if let Some(seen) = &mut self.seen {
            seen.remove(&key);
        }
        self.objects.remove(&key)?;
        Some(InformerEvent::Deleted { object })
    }

    /// Ends a list. Objects that were not in it have been deleted.
    pub(super) fn end_replace(&mut self) -> Vec<InformerEvent> {
        let Some(seen) = self.seen.take() else { return Vec::new() };
        let gone: Vec<Key> = self.objects.keys().filter(|key| !seen.contains(*key)).cloned().collect();
        let gone = gone.iter().filter_map(|key| self.objects.remove(key));
        gone.map(|known| InformerEvent::Deleted { object: known.tree() }).collect()
    }
}

fn key_of(object: &Value) -> Key {
    let meta = meta::of(object);
    format!("{}/{}", meta.namespace(), meta.name()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn object(name: &str, uid: &str, version: u64) -> ObjectText {
        let object = json!({"metadata": {"name": name, "uid": uid, "resourceVersion": version.to_string()}});
        ObjectText::of(&Arc::new(object))
    }

    /// `+a2`: version 2 of `a` was applied; `-a`: `a` was deleted.
    fn show(events: impl IntoIterator<Item = InformerEvent>) -> String {
        let text = |event: InformerEvent| match event {
            InformerEvent::Applied { object, .. } => {
                format!("+{}{}", meta::of(&object).name(), meta::of(&object).resource_version())
            }
            InformerEvent::Deleted { object } => format!("-{}", meta::of(&object).name()),
            InformerEvent::Synced => "synced".to_owned(),
        };
        events.into_iter().map(text).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_same_version_is_delivered_once() {
        let mut state = State::default();
        assert_eq!(show(state.apply(object("a", "1", 5))), "+a5");
        assert_eq!(show(state.apply(object("a", "1", 5))), "");
        assert_eq!(show(state.apply(object("a", "1", 4))), "");
        assert_eq!(show(state.apply(object("a", "1", 6))), "+a6");
        assert_eq!(show(state.delete(&object("a", "1", 7))), "-a");
        assert_eq!(show(state.delete(&object("a", "1", 7))), "");
    }

    #[test]
    fn a_relist_delivers_only_differences() {
        let mut state = State::default();
        for (name, version) in [("a", 1), ("b", 2), ("c", 3), ("d", 4)] {
            state.apply(object(name, name, version));
        }
        state.begin_replace();
        assert_eq!(show(state.apply(object("a", "a", 1))), "");
        assert_eq!(show(state.apply(object("b", "b", 9))), "+b9");
        assert_eq!(show(state.apply(object("c", "other", 8))), "-c +c8");
        assert_eq!(show(state.end_replace()), "-d");
        assert_eq!(show(state.end_replace()), "");
    }
}
