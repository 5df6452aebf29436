//! Delays the deletion of failed daemon pods, so that a pod that a kubelet keeps rejecting is not replaced in a loop.

use std::collections::BTreeMap;

use apimachinery::views::appsv1::DaemonSet;
use reconciler::prelude::*;

/// The pause between deletions of failed pods of one DaemonSet on one node doubles from the first to the longest, and
/// is forgotten after twice that. Source: upstream's `failedPodsBackoff`.
const PAUSE_MS: u64 = 1000;
const PAUSE_MS_MAX: u64 = 15 * 60_000;
const FAILURES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct FailedPodsBackoff {
    /// When the last failed pod was deleted, and the pause after it.
    failures: BTreeMap<Place, (u64, u64)>,
}

/// Uid and generation of a DaemonSet, and a node: a change of the set ends the pause, because it may be the remedy.
type Place = (String, i64, String);

fn place(set: DaemonSet<'_>, node: &str) -> Place {
    (set.meta().uid().to_owned(), set.status().observed_generation(), node.to_owned())
}

impl FailedPodsBackoff {
    pub(super) fn failed_pod_deleted(&mut self, set: DaemonSet<'_>, node: &str, now_ms: u64) {
        if self.failures.len() >= FAILURES_MAX {
            self.failures.pop_first();
        }
        let place = place(set, node);
        let recent =
            self.failures.get(&place).filter(|(deleted_ms, _)| now_ms < deleted_ms + 2 * PAUSE_MS_MAX);
        let pause_ms = recent.map_or(PAUSE_MS, |(_, pause_ms)| (pause_ms * 2).min(PAUSE_MS_MAX));
        self.failures.insert(place, (now_ms, pause_ms));
    }

    /// The time before which no failed pod of the set on this node is deleted.
    pub(super) fn kept_until_ms(&self, set: DaemonSet<'_>, node: &str) -> u64 {
        self.failures.get(&place(set, node)).map_or(0, |(deleted_ms, pause_ms)| deleted_ms + pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pause_for_failing_daemon_pods_doubles_and_is_forgotten() {
        let [set, changed] = [1, 2].map(
            |generation| json!({"metadata": {"uid": "u"}, "status": {"observedGeneration": generation}}),
        );
        let mut backoff = FailedPodsBackoff::default();
        for (now_ms, until_ms) in [(0, 1000), (1000, 3000), (3000, 7000), (9_000_000, 9_001_000)] {
            backoff.failed_pod_deleted(DaemonSet::of(&set), "n", now_ms);
            assert_eq!(backoff.kept_until_ms(DaemonSet::of(&set), "n"), until_ms);
        }
        assert_eq!(backoff.kept_until_ms(DaemonSet::of(&set), "other"), 0);
        assert_eq!(backoff.kept_until_ms(DaemonSet::of(&changed), "n"), 0);
    }
}
