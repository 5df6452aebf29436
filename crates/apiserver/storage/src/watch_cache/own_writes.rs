//! Writes of this server whose events have not arrived yet.
//!
//! The store sends the response to a write and its event at about the same time. Whichever is processed first creates
//! the object from the tree that was written. Both use this object, so the text is neither copied nor parsed again.
//! Invariant: an event is matched by its whole value, so it never gets the object of another write.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use apimachinery::Value;
use parking_lot::Mutex;

use super::KindCache;
use crate::object::Object;
use crate::record::{Encoded, Record};

/// Limit per resource. Further writes are decoded like those of other servers.
const WRITES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct OwnWrites(Mutex<VecDeque<Arc<OwnWrite>>>);

struct OwnWrite {
    item: Box<str>,
    encoded: Encoded,
    tree: Mutex<Option<Value>>,
    object: OnceLock<Arc<Object>>,
}

impl OwnWrite {
    /// The object after it was written at `revision`.
    fn at(&self, revision: i64) -> Arc<Object> {
        let undecoded = || Object::of(&Arc::new(Record::new(&self.encoded, revision)));
        let object = self.object.get_or_init(|| {
            let tree = self.tree.lock().take();
            tree.map_or_else(undecoded, |tree| Arc::new(Object::written(tree, &self.encoded, revision)))
        });
        // Otherwise another server has written the same value.
        if object.revision() == revision { object.clone() } else { undecoded() }
    }
}

/// A write that was sent to the store. It is forgotten when this is dropped before the write has succeeded.
pub struct Announced {
    kind: Arc<KindCache>,
    write: Arc<OwnWrite>,
    succeeded: bool,
}

impl Announced {
    /// The object, after the store has carried out the write at `revision`.
    pub fn written(mut self, revision: i64) -> Arc<Object> {
        self.succeeded = true;
        self.write.at(revision)
    }
}

impl Drop for Announced {
    fn drop(&mut self) {
        if !self.succeeded {
            self.kind.own_writes.0.lock().retain(|write| !Arc::ptr_eq(write, &self.write));
        }
    }
}

impl KindCache {
    /// Call it before `encoded` is sent to the store. `tree` is the decoded object; without it, the first request that
    /// needs the tree decodes the text.
    pub fn announce(self: Arc<KindCache>, item: &str, tree: Option<Value>, encoded: &Encoded) -> Announced {
        let write = Arc::new(OwnWrite {
            item: item.into(),
            encoded: encoded.clone(),
            tree: Mutex::new(tree),
            object: OnceLock::new(),
        });
        let mut writes = self.own_writes.0.lock();
        if writes.len() >= WRITES_MAX {
            writes.pop_front();
        }
        writes.push_back(write.clone());
        drop(writes);
        Announced { kind: self, write, succeeded: false }
    }

    /// The object for the event of a write of this server, which has the text `value`.
    pub(crate) fn take_own_write(&self, item: &str, revision: i64, value: &[u8]) -> Option<Arc<Record>> {
        let mut writes = self.own_writes.0.lock();
        let is_meant = |write: &Arc<OwnWrite>| *write.item == *item && write.encoded.text() == value;
        let at = writes.iter().position(is_meant)?;
        let write = writes.remove(at)?;
        drop(writes);
        Some(write.at(revision).record().clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn response_and_event_share_one_object() {
        let kind = Arc::new(KindCache::new(10));
        let announce = |name: &str| {
            let value = json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": name}});
            let encoded = Encoded::of(&value);
            (kind.clone().announce(name, Some(value), &encoded), encoded.text().clone())
        };
        let (written, text) = announce("a");
        assert!(
            kind.take_own_write("b", 11, &text).is_none() && kind.take_own_write("a", 11, b"{}").is_none()
        );
        let event = kind.take_own_write("a", 11, &text).unwrap();
        let object = written.written(11);
        assert!(Arc::ptr_eq(object.record(), &event) && event.revision() == 11);
        assert!(kind.take_own_write("a", 11, &text).is_none());

        let (written, text) = announce("a");
        let object = written.written(12);
        assert!(Arc::ptr_eq(object.record(), &kind.take_own_write("a", 12, &text).unwrap()));

        let (failed, text) = announce("a");
        drop(failed);
        assert!(kind.take_own_write("a", 13, &text).is_none());

        let (ours, text) = announce("a");
        let of_another_server = kind.take_own_write("a", 14, &text).unwrap();
        assert_eq!((of_another_server.revision(), ours.written(15).revision()), (14, 15));

        let all: Vec<_> = (0..2 * WRITES_MAX).map(|number| announce(&number.to_string())).collect();
        assert_eq!(kind.own_writes.0.lock().len(), WRITES_MAX);
        drop(all);
        assert!(kind.own_writes.0.lock().is_empty());
    }
}
