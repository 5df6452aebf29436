//! The objects of one resource at one revision.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::object::Object;
use crate::record::Record;

/// `namespace/name` (or `name`) → record, in the order of the store's keys. Cloning is cheap.
#[derive(Debug, Clone, Default)]
pub struct Objects(OrdMap<Arc<str>, Arc<Record>>);

/// How one object differs between two states.
pub struct Change<'a> {
    pub item: &'a Arc<str>,
    pub old: Option<&'a Arc<Record>>,
    pub new: Option<&'a Arc<Record>>,
}

/// A consistent state of one resource.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub objects: Objects,
    pub revision: i64,
}

impl Objects {
    pub fn new() -> Objects {
        Objects::default()
    }

    pub fn insert(&mut self, item: Arc<str>, record: Arc<Record>) {
        self.0.insert(item, record);
    }

    pub fn remove(&mut self, item: &str) {
        self.0.remove(item);
    }

    pub fn record(&self, item: &str) -> Option<&Arc<Record>> {
        self.0.get(item)
    }

    pub fn records(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<Record>)> {
        self.0.iter()
    }

    pub fn values(&self) -> impl Iterator<Item = Arc<Object>> {
        self.0.values().map(Object::of)
    }

    /// What a later state changes. What both share is not looked at.
    pub fn changes<'a>(&'a self, later: &'a Objects) -> impl Iterator<Item = Change<'a>> {
        self.0.diff(&later.0).map(|difference| match difference {
            DiffItem::Add(item, new) => Change { item, old: None, new: Some(new) },
            DiffItem::Update { old: (item, old), new: (_, new) } => {
                Change { item, old: Some(old), new: Some(new) }
            }
            DiffItem::Remove(item, old) => Change { item, old: Some(old), new: None },
        })
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Snapshot {
    /// Records of one namespace (or all), from `start` on, in key order.
    pub fn records(
        &self,
        namespace: &str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, &Arc<Record>)> + use<'_> {
        let prefix = if namespace.is_empty() { String::new() } else { format!("{namespace}/") };
        let from = match start {
            Some(start) if start > prefix.as_str() => start.to_owned(),
            _ => prefix.clone(),
        };
        self.objects
            .0
            .range::<_, str>((Bound::Included(from.as_str()), Bound::Unbounded))
            .take_while(move |(item, _)| item.starts_with(prefix.as_str()))
    }

    /// Like `records`, as objects.
    pub fn scan(
        &self,
        namespace: &str,
        start: Option<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, Arc<Object>)> + use<'_> {
        self.records(namespace, start).map(|(item, record)| (item, Object::of(record)))
    }
}
