//! The stand-in for scheduler and kubelet. It acts only in the steps of a history.
//!
//! Invariants: the times that it writes are far from the present, so no timer of a controller ends by chance. The pods
//! of one owner have different counts of restarts, so the order in which they are deleted has no ties.

use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use kubeclient::Value;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::step::{Request, Verb};

/// Longer ago than the longest backoff of a Job.
const PAST: &str = "<t-5000>";
/// A backoff that begins then does not end.
const FUTURE: &str = "<t+90000>";
/// A `minReadySeconds` between [`Fate::Ready`] and [`Fate::Available`].
pub(crate) const MIN_READY_S: i64 = 50_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Fate {
    Unbound,
    Pending,
    Unknown,
    Unready,
    /// Not ready since a time in the future.
    UnreadyLate,
    /// Since a minute.
    Ready,
    /// Ready without a time, as tests of operators write it.
    ReadyWithoutTime,
    /// Ready, and available in two seconds.
    NearlyAvailable,
    /// Ready for days.
    Available,
    /// Ready for weeks.
    Old,
    /// Has ended with this exit code.
    Exited(i64),
    /// The same at a time in the future.
    ExitedLate(i64),
}

/// Whether the kubelet has not seen the pod yet.
pub(crate) fn is_new(pod: &Value) -> bool {
    let pod = Pod::of(pod);
    pod.status().container_statuses().is_empty() && pod.metadata().deletion_timestamp().is_none()
}

/// Whether the deletion of the pod waits for its kubelet.
pub(crate) fn is_stopping(pod: &Value) -> bool {
    Pod::of(pod).metadata().deletion_grace_period_s().is_some_and(|seconds| seconds > 0)
}

pub(crate) fn has_ended(pod: &Value) -> bool {
    matches!(Pod::of(pod).status().phase(), "Succeeded" | "Failed")
}

/// The node that the affinity of a DaemonSet's pod names.
pub(crate) fn wanted_node(pod: &Value) -> Option<&str> {
    let required =
        Pod::of(pod).spec().affinity().node_affinity().required_during_scheduling_ignored_during_execution();
    required.node_selector_terms().first()?.match_fields().first()?.values().first()
}

/// Tells the pods of one owner apart.
fn number(pod: Pod<'_>) -> i64 {
    let name = pod.metadata().name();
    let last = name.trim_end_matches('>').rsplit(['#', '-']).next().and_then(|digits| digits.parse().ok());
    let index = pod.metadata().annotation("batch.kubernetes.io/job-completion-index");
    let index: i64 = index.and_then(|text| text.parse().ok()).unwrap_or(0);
    last.unwrap_or(0) + 20 * index + if name.contains('#') { 0 } else { 200 }
}

/// Binds the pod if it needs a node, and writes its status.
pub(crate) fn set_fate(object: &Value, fate: Fate) -> Vec<Request> {
    let pod = Pod::of(object);
    let name = pod.metadata().name();
    let mut requests = Vec::new();
    if fate != Fate::Unbound && pod.spec().node_name().is_empty() {
        let node = wanted_node(object).map_or_else(|| format!("node-{}", number(pod) % 2), str::to_owned);
        let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"name": node}});
        requests.push(Request::new(Verb::Create, "Pod", name, binding).to("binding"));
    }
    requests.push(
        Request::new(Verb::StrategicPatch, "Pod", name, json!({"status": status(pod, fate)})).to("status"),
    );
    requests
}

pub(crate) fn finish(pod: &Value) -> Vec<Request> {
    let meta = Pod::of(pod).metadata();
    // Only a finalizer lets anybody see the last status.
    let is_seen = meta.finalizers().next().is_some() && !has_ended(pod);
    let mut requests = if is_seen { set_fate(pod, Fate::Exited(137)) } else { Vec::new() };
    requests.push(Request::removal("Pod", pod));
    requests
}

fn status(pod: Pod<'_>, fate: Fate) -> Value {
    let nearly = format!("<now-{}>", MIN_READY_S - 2);
    let (phase, is_ready, since) = match fate {
        Fate::Unbound | Fate::Pending => ("Pending", false, Some(PAST)),
        Fate::Unknown => ("Unknown", false, Some(PAST)),
        Fate::Unready => ("Running", false, Some(PAST)),
        Fate::UnreadyLate => ("Running", false, Some(FUTURE)),
        Fate::Ready => ("Running", true, Some("<t-60>")),
        Fate::ReadyWithoutTime => ("Running", true, None),
        Fate::NearlyAvailable => ("Running", true, Some(nearly.as_str())),
        Fate::Available => ("Running", true, Some("<t-500000>")),
        Fate::Old => ("Running", true, Some("<t-4000000>")),
        Fate::Exited(0) | Fate::ExitedLate(0) => ("Succeeded", false, Some(PAST)),
        Fate::Exited(_) | Fate::ExitedLate(_) => ("Failed", false, Some(PAST)),
    };
    let state = match fate {
        Fate::Unbound | Fate::Pending => json!({"waiting": {}}),
        Fate::Exited(code) => json!({"terminated": {"exitCode": code, "finishedAt": PAST}}),
        Fate::ExitedLate(code) => json!({"terminated": {"exitCode": code, "finishedAt": FUTURE}}),
        _ => json!({"running": {}}),
    };
    // Restarts in place count against the limit of a Job.
    let restarts = if pod.spec().restart_policy() == "OnFailure" { 0 } else { number(pod) };
    let statuses: Vec<Value> = (pod.spec().containers().iter())
        .map(|container| json!({"name": container.name(), "restartCount": restarts, "state": state}))
        .collect();
    let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }, "lastTransitionTime": since});
    json!({"phase": phase, "startTime": PAST, "conditions": [ready], "containerStatuses": statuses})
}
