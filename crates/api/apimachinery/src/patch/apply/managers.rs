//! `metadata.managedFields`: the owners of fields, read and written.
//!
//! Entries are kept in upstream's order, and what a write does not concern stays as it is stored, unparsed. At most ten
//! managers that updated are kept apart; older ones are merged. The result is written as text (managed_fields.rs).
//! Lists, as clients send them, can be read too.
//! Source: apimachinery `pkg/util/managedfields/internal`.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use serde_json::Map;

use super::set::FieldSet;
use super::stored;
use crate::checks::metadata::{SUBRESOURCE_BYTES_MAX, field_manager};
use crate::json::text::{items, members, write_escaped};
use crate::status::{Path, quote};
use crate::{Value, managed_fields, meta, time};

const UPDATE_MANAGERS_MAX: usize = 10;
const OLD_MANAGER: &str = "ancient-changes";
/// The managers of Kubernetes' programs, and the names under which ours wrote until release 0.2.0.
const FORMER_NAMES: &[(&str, &str)] = &[
    ("kube-controller-manager", "binnacle-controllers"),
    ("kube-scheduler", "binnacle-scheduler"),
    ("kubelet", "binnacle-nodes"),
];

/// The manager: a name, how it wrote, in which version (updates only), through which subresource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Manager {
    pub(super) name: String,
    pub(super) applies: bool,
    /// Empty when it applies: a manager can apply in any version.
    pub(super) api_version: String,
    pub(super) subresource: String,
}

#[derive(Clone, Debug)]
pub(super) struct Owned {
    pub(super) fields: Fields,
    pub(super) api_version: String,
    /// RFC 3339, seconds.
    pub(super) time: Option<String>,
}

/// A set of fields, decoded from its stored form on first use.
#[derive(Clone, Debug)]
pub(super) struct Fields {
    stored: Option<String>,
    set: OnceCell<FieldSet>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Managers {
    pub(super) entries: BTreeMap<Manager, Owned>,
}

impl From<FieldSet> for Fields {
    fn from(set: FieldSet) -> Fields {
        Fields { stored: None, set: OnceCell::from(set) }
    }
}

impl Fields {
    pub(super) fn of_stored(text: String) -> Fields {
        Fields { stored: Some(text), set: OnceCell::new() }
    }

    pub(super) fn set(&self) -> &FieldSet {
        self.set.get_or_init(|| self.stored.as_deref().map(FieldSet::from_text).unwrap_or_default())
    }

    /// Whether they and `others` may have a field in common.
    pub(super) fn may_meet(&self, others: &FieldSet) -> bool {
        let stored = self.stored.as_deref();
        !others.is_empty() && stored.and_then(|stored| stored::meets(stored, others)).unwrap_or(true)
    }

    /// Adds fields. Only the affected part of a stored set is parsed.
    pub(super) fn with(self, more: FieldSet) -> Fields {
        match self.stored.as_deref().and_then(|stored| stored::with(stored, &more)) {
            Some(text) => Fields::of_stored(text),
            None => more.union(self.set()).into(),
        }
    }

    /// Removes fields.
    pub(super) fn without(self, gone: &FieldSet) -> Fields {
        if self.may_meet(gone) { self.set().difference(gone).into() } else { self }
    }

    fn is_empty(&self) -> bool {
        match &self.stored {
            Some(stored) => !stored.starts_with("{\""),
            None => self.set().is_empty(),
        }
    }

    fn into_text(self) -> String {
        self.stored.unwrap_or_else(|| self.set.into_inner().unwrap_or_default().to_text())
    }
}

impl Manager {
    pub(super) fn new(name: &str, applies: bool, api_version: &str, subresource: &str) -> Manager {
        let name = if name.is_empty() { "unknown" } else { name };
        let api_version = if applies { "" } else { api_version };
        Manager {
            name: name.to_owned(),
            applies,
            api_version: api_version.to_owned(),
            subresource: subresource.to_owned(),
        }
    }

    fn has_valid_names(&self) -> bool {
        self.subresource.len() <= SUBRESOURCE_BYTES_MAX
            && field_manager(&Path::new(""), &self.name).is_empty()
    }

    /// As conflicts name it: `"kubectl" using apps/v1`.
    pub(super) fn describe(&self) -> String {
        let mut text = quote(&self.name);
        if !self.subresource.is_empty() {
            text.push_str(&format!(" with subresource {}", quote(&self.subresource)));
        }
        if !self.applies {
            text.push_str(&format!(" using {}", self.api_version));
        }
        text
    }
}

/// The members of one entry, not yet checked.
#[derive(Default)]
struct Entry {
    manager: String,
    operation: String,
    api_version: String,
    subresource: String,
    fields_type: String,
    time: Option<String>,
    fields: String,
}

impl Entry {
    fn read(text: &str, start: usize) -> Entry {
        let mut entry = Entry::default();
        for (name, value) in members(text.as_bytes(), start) {
            let value = &text[value];
            let word = || match value.strip_prefix('"').and_then(|word| word.strip_suffix('"')) {
                Some(word) if !word.contains('\\') => word.to_owned(),
                _ => serde_json::from_str(value).unwrap_or_default(),
            };
            match &text[name] {
                "manager" => entry.manager = word(),
                "operation" => entry.operation = word(),
                "apiVersion" => entry.api_version = word(),
                "subresource" => entry.subresource = word(),
                "fieldsType" => entry.fields_type = word(),
                "time" => entry.time = Some(word()).filter(|time| !time.is_empty()),
                "fieldsV1" => entry.fields = value.to_owned(),
                _ => {}
            }
        }
        entry
    }
}

impl Managers {
    /// Gives `name` the fields that it owns under its former name.
    pub(super) fn inherit(&mut self, name: &str) {
        let Some((_, former)) = FORMER_NAMES.iter().find(|(current, _)| *current == name) else { return };
        let inherited: Vec<_> = self.entries.extract_if(.., |manager, _| manager.name == *former).collect();

        for (manager, mut owned) in inherited {
            let manager = Manager { name: name.to_owned(), ..manager };
            if let Some(own) = self.entries.remove(&manager) {
                owned = Owned { fields: own.fields.with(owned.fields.set().clone()), ..own };
            }
            self.entries.insert(manager, owned);
        }
    }

    pub(super) fn read(object: &Value) -> Option<Managers> {
        meta::of(object).field("managedFields").map_or(Some(Managers::default()), Managers::of)
    }

    /// `None` if an entry is malformed.
    pub(super) fn of(list: &Value) -> Option<Managers> {
        match list {
            Value::String(text) => Managers::of_text(text),
            Value::Array(entries) => {
                let mut steps =
                    entries.iter().filter_map(|entry| entry["fieldsV1"].as_object()).flat_map(Map::keys);
                let is_readable = steps.all(|step| step == "." || step.get(1..2) == Some(":"));
                Managers::of_text(&list.to_string()).filter(|_| is_readable)
            }
            _ => Some(Managers::default()),
        }
    }

    fn of_text(text: &str) -> Option<Managers> {
        let mut managers = Managers::default();
        for place in items(text.as_bytes(), 0)? {
            let entry = Entry::read(text, place.start);
            let applies = match entry.operation.as_str() {
                "Apply" => true,
                "Update" => false,
                _ => return None,
            };
            if entry.api_version.is_empty() || entry.fields_type != "FieldsV1" {
                return None;
            }
            let manager = Manager::new(&entry.manager, applies, &entry.api_version, &entry.subresource);
            let fields = if entry.fields.starts_with('{') { entry.fields } else { "{}".to_owned() };
            let (fields, time) = (Fields::of_stored(fields), entry.time);
            managers.entries.insert(manager, Owned { fields, api_version: entry.api_version, time });
        }
        Some(managers)
    }

    pub(super) fn write(self, object: &mut Value) {
        let has_bad_name = !self.entries.keys().all(Manager::has_valid_names);
        let is_alone = self.entries.len() < 2;
        let seconds = |owned: &Owned| match &owned.time {
            Some(time) if !is_alone => time::parse_s(time).unwrap_or(0),
            _ => 0,
        };
        let sorted = self.entries.into_iter().map(|(manager, owned)| (seconds(&owned), manager, owned));
        let mut sorted: Vec<(i64, Manager, Owned)> = sorted.collect();
        sorted.sort_by(|(a_seconds, a, a_owned), (b_seconds, b, b_owned)| {
            (!a.applies, a_seconds, &a.name, &a_owned.api_version, &a.subresource).cmp(&(
                !b.applies,
                b_seconds,
                &b.name,
                &b_owned.api_version,
                &b.subresource,
            ))
        });
        let mut text = "[".to_owned();
        for (_, manager, owned) in sorted {
            let mut member = |begin: &str, value: &str, end: &str| {
                text.push_str(begin);
                write_escaped(&mut text, value);
                text.push_str(end);
            };
            member("{\"manager\":\"", &manager.name, "\",");
            member("\"operation\":\"", if manager.applies { "Apply" } else { "Update" }, "\",");
            member("\"apiVersion\":\"", &owned.api_version, "\",");
            if let Some(time) = &owned.time {
                member("\"time\":\"", time, "\",");
            }
            text.push_str("\"fieldsType\":\"FieldsV1\",\"fieldsV1\":");
            text.push_str(&owned.fields.into_text());
            if !manager.subresource.is_empty() {
                text.push_str(",\"subresource\":\"");
                write_escaped(&mut text, &manager.subresource);
                text.push('"');
            }
            text.push_str("},");
        }
        let has_entries = text.pop() == Some(',');
        text.push(']');
        meta::of_mut(object).set("managedFields", has_entries.then_some(Value::String(text)));
        // Validation reads a list, and no text.
        if has_bad_name {
            managed_fields::unfold(object);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn drop_empty(&mut self) {
        self.entries.retain(|_, owned| !owned.fields.is_empty());
    }

    /// Merges the oldest managers that updated, so that the list does not grow for ever.
    pub(super) fn cap(&mut self) {
        if self.entries.len() <= UPDATE_MANAGERS_MAX {
            return;
        }
        let updaters = self.entries.iter().filter(|(manager, _)| !manager.applies);
        let mut updaters: Vec<(i64, Manager)> = updaters
            .map(|(manager, owned)| {
                (owned.time.as_deref().and_then(time::parse_s).unwrap_or(0), manager.clone())
            })
            .collect();
        updaters.sort();
        let mut count = updaters.len();
        let mut first_of: BTreeMap<String, Manager> = BTreeMap::new();
        for (_, manager) in updaters {
            if count <= UPDATE_MANAGERS_MAX {
                return;
            }
            let version = manager.api_version.clone();
            let Some(first) = first_of.get(&version).cloned() else {
                first_of.insert(version, manager);
                continue;
            };
            let bucket = Manager::new(OLD_MANAGER, false, &version, "");
            if !self.entries.contains_key(&bucket)
                && let Some(owned) = self.entries.remove(&first)
            {
                self.entries.insert(bucket.clone(), owned);
            }
            if let Some(owned) = self.entries.remove(&manager)
                && let Some(old) = self.entries.get_mut(&bucket)
            {
                old.fields = old.fields.set().clone().union(owned.fields.set()).into();
                old.time = owned.time;
            }
            count -= 1;
        }
    }
}
