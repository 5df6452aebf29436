//! An object during a request, as text and as tree; each form is created from the other on demand.
//!
//! Invariants: the tree never changes, `metadata.resourceVersion` is the revision in decimal, and the managed fields
//! are kept as text (apimachinery::managed_fields). Objects live as long as a request uses them; caches keep the text
//! (record.rs).
//! Not here: the requested format (crates/apiserver/apirequest), conversion between versions (conversion.rs).

use std::sync::{Arc, OnceLock};

use apimachinery::kinds::Resource;
use apimachinery::{Value, managed_fields, meta};

use crate::record::{Encoded, Record};

/// At least one of `record` and `tree` is set at creation.
#[derive(Debug)]
pub struct Object {
    revision: i64,
    /// Approximate size of the text.
    size_bytes: usize,
    record: OnceLock<Arc<Record>>,
    tree: OnceLock<Arc<Value>>,
}

impl Object {
    pub fn of(record: &Arc<Record>) -> Arc<Object> {
        Arc::new(Object {
            revision: record.revision(),
            size_bytes: record.size_bytes(),
            record: OnceLock::from(record.clone()),
            tree: OnceLock::new(),
        })
    }

    /// An object that the request will replace or delete.
    pub fn last(record: &Arc<Record>) -> Arc<Object> {
        Arc::new(Object {
            revision: record.revision(),
            size_bytes: record.size_bytes(),
            record: OnceLock::from(record.clone()),
            tree: OnceLock::from(record.last_tree()),
        })
    }

    /// `value` at `revision`, with a text of about `size_bytes`.
    pub fn new(mut value: Value, revision: i64, size_bytes: usize) -> Object {
        meta::of_mut(&mut value).set_resource_version(&revision.to_string());
        Object { revision, ..Object::unsaved(value, size_bytes) }
    }

    /// The result of a dry run, which has no revision.
    pub fn unsaved(mut value: Value, size_bytes: usize) -> Object {
        managed_fields::fold(&mut value);
        Object { revision: 0, size_bytes, record: OnceLock::new(), tree: OnceLock::from(Arc::new(value)) }
    }

    /// The same version of the object with another representation.
    pub(crate) fn with_value(&self, value: Value) -> Object {
        match self.revision {
            0 => Object::unsaved(value, self.size_bytes),
            revision => Object::new(value, revision, self.size_bytes),
        }
    }

    /// `value` after it was written at `revision` in encoded form.
    pub fn written(value: Value, encoded: &Encoded, revision: i64) -> Object {
        let object = Object::new(value, revision, encoded.text().len());
        let record = object.record.get_or_init(|| Arc::new(Record::new(encoded, revision)));
        // A new object is often changed soon after.
        record.keep(object.value());
        object
    }

    /// The object in the version of `resource`. `make` is called once for each stored version; `None` means that the
    /// versions do not differ.
    pub fn view(
        self: &Arc<Object>,
        resource: &Arc<Resource>,
        make: impl FnOnce() -> Option<Object>,
    ) -> Arc<Object> {
        let mut made = None;
        let record = self.record().view(resource, || {
            let object = Arc::new(make()?);
            let record = object.record().clone();
            made = Some(object);
            Some(record)
        });
        match made {
            Some(object) => object,
            None if Arc::ptr_eq(&record, self.record()) => self.clone(),
            None => Object::of(&record),
        }
    }

    pub(crate) fn has_view(&self, resource: &Arc<Resource>) -> bool {
        self.record().has_view(resource)
    }

    pub fn value(&self) -> &Arc<Value> {
        self.tree.get_or_init(|| self.record().tree())
    }

    pub fn record(&self) -> &Arc<Record> {
        self.record.get_or_init(|| {
            let encoded = Encoded::with_capacity(self.value(), self.size_bytes);
            Arc::new(Record::new(&encoded, self.revision))
        })
    }

    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The store's revision of this version.
    pub fn revision(&self) -> i64 {
        self.revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_tree_are_the_same_object() {
        let value =
            serde_json::json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "a"}, "spec": {}});
        let object = Object::new(value, 7, 100);
        let again = Object::of(object.record());
        assert_eq!((again.value(), again.revision()), (object.value(), 7));
        assert_eq!(again.value()["metadata"]["resourceVersion"], "7");
    }
}
