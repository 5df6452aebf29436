//! Which pods leave nodes that are drained or lost, and which of them are replaced.
//!
//! Sources: kubectl `pkg/drain`; upstream's node lifecycle, taint eviction and pod garbage collection controllers.

use std::sync::Arc;

use apimachinery::version::Release;
use apimachinery::views::{View, ViewMut, corev1};
use apimachinery::{Value, meta};
use serde_json::json;

use super::Fate;
use super::rehearsal::{Rehearsal, belongs_to_node};
use crate::pod::Pod;

const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Cordons all nodes, then empties one after the other. An eviction that a budget refuses is tried again as long as
/// other pods get a node.
pub(super) fn drain(rehearsal: &mut Rehearsal<'_>, nodes: &[String]) {
    for name in nodes {
        taint(rehearsal, name, "node.kubernetes.io/unschedulable", &["NoSchedule"]);
    }
    let mut refused = Vec::new();
    for name in nodes {
        let (fixed, others): (Vec<_>, _) =
            pods_on(rehearsal, name).into_iter().partition(|pod| belongs_to_node(pod));
        for pod in fixed {
            rehearsal.record(&pod, Fate::Stays, Some("it belongs to its node".to_owned()));
        }
        refused.extend(evict_allowed(rehearsal, others));
    }
    loop {
        let (has_placed, count) = (rehearsal.retry(), refused.len());
        refused = evict_allowed(rehearsal, refused);
        if !has_placed && refused.len() == count {
            break;
        }
    }
    for pod in refused {
        let why = rehearsal.budgets.refusal(&pod);
        rehearsal.budgets.block(&pod);
        rehearsal.record(&pod, Fate::Blocked, why);
    }
}

/// Evicts all pods that their budgets let go, places the replacements, and goes on while that frees budgets. Returns
/// the rest.
fn evict_allowed(rehearsal: &mut Rehearsal<'_>, mut pods: Vec<Arc<Pod>>) -> Vec<Arc<Pod>> {
    loop {
        let mut successors = Vec::new();
        for pod in std::mem::take(&mut pods) {
            // A pod that tolerates the cordon may have preempted this one.
            if !rehearsal.cluster.counted(&pod.uid).is_some_and(|counted| Arc::ptr_eq(counted, &pod)) {
                continue;
            }
            if !pod.deleting && rehearsal.budgets.refusal(&pod).is_some() {
                pods.push(pod);
                continue;
            }
            let object = pod.whole();
            let has_data = corev1::Pod::of(&object).spec().volumes().iter().any(|it| it.empty_dir().is_set());
            successors.extend(rehearsal.evict(&pod, has_data.then(|| "its emptyDir is deleted".to_owned())));
        }
        if !rehearsal.place(successors) || pods.is_empty() {
            return pods;
        }
    }
}

/// All nodes fail at once. Unless they are `deleted` they stay in the cluster, so spread constraints still count their
/// zones, and their pods stay Terminating, as no kubelet confirms their end.
pub(super) fn lose(rehearsal: &mut Rehearsal<'_>, nodes: &[String], deleted: bool) {
    let mut successors = Vec::new();
    for name in nodes {
        for pod in pods_on(rehearsal, name).into_iter().filter(|pod| !pod.deleting) {
            let object = pod.whole();
            let is_stateful = meta::of(&object).controller().is_some_and(|owner| owner.kind == "StatefulSet");
            let (fate, why) = match tolerated_s(corev1::Pod::of(&object)) {
                _ if belongs_to_node(&pod) => (Fate::Ends, "it belongs to its node"),
                _ if deleted => {
                    successors.extend(rehearsal.evict(&pod, None));
                    continue;
                }
                None => {
                    (Fate::Lost, "it tolerates an unreachable node without a limit, so it is not evicted")
                }
                Some(_) if is_stateful => (
                    Fate::Lost,
                    "its StatefulSet replaces it only after its Node is deleted or out of service",
                ),
                Some(seconds) => {
                    successors.extend(rehearsal.evict(&pod, Some(format!("evicted after {seconds} s"))));
                    rehearsal.cluster.update_pod(terminating(&object, rehearsal.cluster.release));
                    continue;
                }
            };
            rehearsal.budgets.leave(&pod);
            rehearsal.record(&pod, fate, Some(why.to_owned()));
        }
        if deleted {
            pods_on(rehearsal, name).iter().for_each(|pod| rehearsal.remove(pod));
            rehearsal.cluster.remove_node(name);
        } else {
            taint(rehearsal, name, UNREACHABLE, &["NoSchedule", "NoExecute"]);
        }
    }
    rehearsal.place(successors);
    rehearsal.retry();
}

/// How long the pod stays on an unreachable node; `None` is for ever.
fn tolerated_s(pod: corev1::Pod<'_>) -> Option<i64> {
    let taint = json!({"key": UNREACHABLE, "effect": "NoExecute"});
    let first = pod.spec().tolerations().iter().find(|it| placement::tolerates(*it, View::of(&taint)));
    first.map_or(Some(0), |toleration| toleration.toleration_seconds().map(|seconds| seconds.max(0)))
}

/// With another uid, because the replacement has that of the pod.
fn terminating(pod: &Value, release: Release) -> Arc<Pod> {
    let mut object = pod.clone();
    let (uid, time) = (format!("{}-terminating", meta::of(pod).uid()), meta::of(pod).creation_timestamp());
    meta::of_mut(&mut object).set_uid(&uid).set_deletion(time, 0);
    let object = Arc::new(object);
    let mut pod = Pod { deleting: true, ..Pod::parse(object.clone(), release) };
    pod.keep_as(kubeclient::ObjectText::of(&object));
    Arc::new(pod)
}

/// By namespace and name.
fn pods_on(rehearsal: &Rehearsal<'_>, node: &str) -> Vec<Arc<Pod>> {
    let mut pods = rehearsal.cluster.node(node).map(|node| node.pods().to_vec()).unwrap_or_default();
    pods.sort_by(|left, right| (&left.namespace, &left.name).cmp(&(&right.namespace, &right.name)));
    pods
}

/// As the node lifecycle controller taints a node in this condition. One that is unschedulable is also cordoned.
fn taint(rehearsal: &mut Rehearsal<'_>, name: &str, key: &str, effects: &[&str]) {
    let Some(node) = rehearsal.cluster.node(name) else { return };
    let mut object = Value::clone(&node.object);
    let mut node = corev1::NodeMut::of(&mut object);
    if key != UNREACHABLE {
        node.spec().unschedulable().set(true);
    }
    for effect in effects {
        node.spec().taints().push(json!({"key": key, "effect": effect}));
    }
    rehearsal.cluster.update_node(&Arc::new(object));
}
