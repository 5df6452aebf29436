//! Events about changes that no object records, from when a controller sees the change until it plans their key.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use reconciler::prelude::*;

#[derive(Default)]
pub(crate) struct PendingEvents(Mutex<BTreeMap<Key, Vec<Action>>>);

impl PendingEvents {
    pub(crate) fn push(&mut self, key: Key, event: Action) {
        self.0.get_mut().entry(key).or_default().push(event);
    }

    /// A plan that begins with the events of the key.
    pub(crate) fn take(&self, key: &Key) -> Plan {
        self.0.lock().remove(key).unwrap_or_default().into()
    }
}
