//! Deletes pods from nodes with a taint with the effect `NoExecute` that they do not tolerate, or no longer tolerate.
//!
//! Invariant: the time of an eviction is fixed when this process first sees the pod with such a taint. It stays while
//! the pod tolerates the node's taints for a limited time, also if these are replaced. Source of rules and texts:
//! upstream's `pkg/controller/tainteviction`.

use std::collections::BTreeMap;

use apimachinery::views::corev1::{Node, Pod, Taint, TaintEffect};
use placement::tolerates;
use reconciler::prelude::*;

use super::eviction::{Cause, evict};
use super::pending_events::PendingEvents;

const CAUSE: Cause = Cause {
    reason: "DeletionByTaintManager",
    message: "Taint manager: deleting due to NoExecute taint",
    has_observed_generation: true,
};

/// Keys are pods.
#[derive(Default)]
pub(crate) struct TaintEvictionController {
    due_ms: BTreeMap<Key, u64>,
    events: PendingEvents,
}

/// How long a pod may stay on its node.
enum Stay {
    NotAtAll,
    Seconds(u64),
    Unlimited,
}

impl Controller for TaintEvictionController {
    fn name(&self) -> &'static str {
        "taint-eviction-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node, Kind::Pod]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if let Some(versions) = change.of::<Node>()
            && let Some(node) = versions.new
            && versions.differs(|node| evicting(node).map(View::json).collect::<Vec<_>>())
        {
            for pod in cache.pods_on(node.meta().name()) {
                self.schedule(pod, stay(pod, node), change.at_ms, keys);
            }
        } else if let Some(versions) = change.of::<Pod>()
            && versions
                .differs(|pod| (pod.meta().uid(), pod.spec().node_name(), pod.spec().tolerations().json()))
        {
            if let Some(gone) = versions.old.filter(|_| versions.differs(|pod| pod.meta().uid())) {
                self.schedule(gone, Stay::Unlimited, change.at_ms, keys);
            }
            if let Some(pod) = versions.new
                && let Some(node) = cache.get("", pod.spec().node_name())
            {
                self.schedule(pod, stay(pod, node), change.at_ms, keys);
            }
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = self.events.take(key);
        match self.due_ms.get(key).zip(context.cache.get::<Pod>(&key.namespace, &key.name)) {
            Some((&due_ms, _)) if due_ms > context.now.ms => plan.wake_in_ms(due_ms - context.now.ms),
            Some((_, pod)) => plan
                .actions
                .extend(evict(&[pod], &CAUSE, context.now, |pod| event(pod, "Marking for deletion"))),
            None => {}
        }
        plan
    }
}

impl TaintEvictionController {
    fn schedule(&mut self, pod: Pod<'_>, stay: Stay, now_ms: u64, keys: &mut Vec<Key>) {
        let key = pod.key();
        let pending_ms = self.due_ms.remove(&key).filter(|due_ms| *due_ms > now_ms);
        if pending_ms.is_some() && !matches!(stay, Stay::Seconds(_)) {
            self.events.push(key.clone(), event(pod, "Cancelling deletion of"));
        }
        let due_ms = match stay {
            Stay::NotAtAll => Some(now_ms),
            Stay::Seconds(seconds) => pending_ms.or(Some(now_ms + seconds * 1000)),
            Stay::Unlimited => None,
        };
        self.due_ms.extend(due_ms.map(|due_ms| (key.clone(), due_ms)));
        keys.extend(due_ms.or(pending_ms).map(|_| key));
    }
}

fn event(pod: Pod<'_>, what: &str) -> Action {
    Action::event(
        pod,
        "TaintManagerEviction",
        format!("{what} Pod {}/{}", pod.meta().namespace(), pod.meta().name()),
    )
}

fn evicting(node: Node<'_>) -> impl Iterator<Item = Taint<'_>> {
    node.spec().taints().iter().filter(|taint| taint.effect_enum() == TaintEffect::NoExecute)
}

/// Of each taint, the first toleration that matches counts.
fn stay(pod: Pod<'_>, node: Node<'_>) -> Stay {
    let mut limits_s = Vec::new();
    for taint in evicting(node) {
        match pod.spec().tolerations().iter().find(|toleration| tolerates(*toleration, taint)) {
            Some(toleration) => limits_s.extend(toleration.toleration_seconds()),
            None => return Stay::NotAtAll,
        }
    }
    // Timers cannot be set further ahead.
    let bounded = |seconds: i64| Stay::Seconds(seconds.clamp(0, i32::MAX.into()).unsigned_abs());
    limits_s.into_iter().min().map_or(Stay::Unlimited, bounded)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn toleration_seconds_count_from_when_pod_and_taint_met() {
        let mut cluster = TestCluster::new(1);
        let pod = |name: &str| {
            let toleration = json!({"operator": "Exists", "tolerationSeconds": 20});
            json!({"metadata": {"name": name}, "spec": {"nodeName": "node-1", "tolerations": [toleration],
                "containers": [{"name": "c", "image": name}]}})
        };
        cluster.create(Kind::Pod, pod("early")).unwrap();
        cluster.wait_s(100);
        let taints = json!([{"key": "k", "effect": "NoExecute", "timeAdded": "2020-01-01T00:00:00Z"}]);
        cluster.change(Kind::Node, "node-1", |node| node["spec"]["taints"] = taints);
        cluster.wait_s(15);
        cluster.change(Kind::Node, "node-1", |node| node["spec"]["taints"][0]["key"] = json!("other"));
        cluster.create(Kind::Pod, pod("late")).unwrap();
        cluster.settle();
        assert_eq!(cluster.pods(), "1 Running early, 1 Running late");
        cluster.wait_s(15);
        assert_eq!(cluster.pods(), "1 Running late");
        cluster.wait_s(15);
        assert_eq!(cluster.pods(), "");
    }
}
