//! Wakes only the watches of the node whose pods have changed.
//!
//! A watch that is not woken does not read, and unread events may be removed from the history. So all watches are woken
//! from time to time, early enough that none misses an event.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::ItemChange;
use crate::record::Record;

#[derive(Default)]
pub(super) struct ByNode {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    nodes: HashMap<String, watch::Sender<u64>>,
    /// All watches were woken for events up to this sequence number.
    all_woken: u64,
}

impl ByNode {
    pub(super) fn subscribe(&self, node: &str) -> watch::Receiver<u64> {
        let mut state = self.state.lock();
        state.nodes.retain(|_, watchers| watchers.receiver_count() > 0);
        state.nodes.entry(node.to_owned()).or_insert_with(|| watch::Sender::new(0)).subscribe()
    }

    /// The nodes of changed pods, before and after the change. `None` if there are no watches; then a watch that starts
    /// before the events are readable must be woken, too.
    pub(super) fn affected_nodes(&self, changes: &[ItemChange]) -> Option<BTreeSet<String>> {
        if self.state.lock().nodes.is_empty() {
            return None;
        }
        let nodes = changes.iter().flat_map(|change| [&change.old, &change.new]).filter_map(node_of);
        Some(nodes.collect())
    }

    /// The history starts at `first`, and `next` is the number of the next event. `nodes` is `None` for all.
    pub(super) fn wake(&self, nodes: Option<&BTreeSet<String>>, first: u64, next: u64) {
        let mut state = self.state.lock();
        let Some(nodes) = nodes.filter(|_| first + (next - first) / 2 < state.all_woken) else {
            state.all_woken = next;
            for watchers in state.nodes.values() {
                watchers.send_replace(next);
            }
            return;
        };
        for watchers in nodes.iter().filter_map(|node| state.nodes.get(node)) {
            watchers.send_replace(next);
        }
    }
}

fn node_of(record: &Option<Arc<Record>>) -> Option<String> {
    serde_json::from_slice(record.as_ref()?.find(&["spec", "nodeName"])?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Encoded;
    use serde_json::json;

    fn pod(node: &str) -> Option<Arc<Record>> {
        Some(Arc::new(Record::new(&Encoded::of(&json!({"spec": {"nodeName": node}})), 1)))
    }

    #[test]
    fn a_change_wakes_the_nodes_that_it_concerns_and_now_and_then_all() {
        let by_node = ByNode::default();
        let (mut one, mut two) = (by_node.subscribe("one"), by_node.subscribe("two"));
        let mut woken = |by_node: &ByNode, old, new, first, next| {
            let changes = [ItemChange { item: Arc::from("d/a"), old, new }];
            by_node.wake(by_node.affected_nodes(&changes).as_ref(), first, next);
            let state = [&mut one, &mut two].map(|watcher| watcher.has_changed().unwrap());
            one.mark_unchanged();
            two.mark_unchanged();
            state
        };
        assert_eq!(woken(&by_node, None, pod("other"), 0, 100), [true, true], "the first time");
        assert_eq!(woken(&by_node, None, pod("one"), 0, 101), [true, false]);
        assert_eq!(woken(&by_node, pod("one"), pod("two"), 0, 102), [true, true]);
        assert_eq!(woken(&by_node, pod("other"), None, 0, 103), [false, false]);
        assert_eq!(woken(&by_node, None, pod("other"), 60, 160), [true, true], "before 100 is dropped");
    }

    #[test]
    fn who_begins_to_watch_while_a_change_is_applied_learns_of_it() {
        let by_node = ByNode::default();
        by_node.wake(None, 0, 100);
        let changes = [ItemChange { item: Arc::from("d/a"), old: None, new: pod("one") }];
        let affected_nodes = by_node.affected_nodes(&changes);
        let watcher = by_node.subscribe("one");
        by_node.wake(affected_nodes.as_ref(), 0, 101);
        assert!(watcher.has_changed().unwrap());
    }
}
