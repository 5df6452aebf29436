//! When pods become available, and the order in which they are deleted.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use apimachinery::views::corev1::{ContainerRestartPolicy, ContainerStatus, Pod, PodPhase};
use reconciler::prelude::*;

/// The time since which the pod has been ready. A ready pod may lack it.
fn ready_since_s(pod: impl PodState) -> Option<i64> {
    pod.ready_changed_s().filter(|_| pod.is_ready())
}

/// Ready for at least `min_ready_s`.
pub(super) fn is_available(pod: impl PodState, min_ready_s: i64, now: Now) -> bool {
    match min_ready_s {
        0 => pod.is_ready(),
        _ => ready_since_s(pod).is_some_and(|since_s| since_s + min_ready_s <= now.wall_s),
    }
}

/// Seconds until the next ready pod becomes available.
pub(super) fn next_available_in_s(
    pods: impl Iterator<Item = impl PodState>,
    min_ready_s: i64,
    now: Now,
) -> Option<i64> {
    let waiting = pods.filter(|pod| !is_available(*pod, min_ready_s, now)).filter_map(ready_since_s);
    waiting.map(|since_s| since_s + min_ready_s - now.wall_s).min()
}

/// The statuses of init containers that keep running beside the others.
pub(super) fn sidecar_statuses<'a>(pod: Pod<'a>) -> impl Iterator<Item = ContainerStatus<'a>> {
    let sidecars = pod
        .spec()
        .init_containers()
        .iter()
        .filter(|known| known.restart_policy_enum() == ContainerRestartPolicy::Always);
    let names: BTreeSet<&str> = sidecars.map(|sidecar| sidecar.name()).collect();
    pod.status().init_container_statuses().iter().filter(move |status| names.contains(status.name()))
}

/// Sorts pods in the order of deletion. Of pods in the same state, those with the lowest `worth` go first. Source:
/// upstream's `ActivePods` and `ActivePodsWithRanks`.
pub(super) fn sort_for_deletion<W: Ord>(pods: &mut [Pod<'_>], worth: impl Fn(Pod<'_>) -> W) {
    let phase = |pod: Pod<'_>| match pod.status().phase_enum() {
        PodPhase::Running => 2,
        PodPhase::Unknown => 1,
        _ => 0,
    };
    let newest_first = |time_s: Option<i64>| time_s.map_or(i64::MIN, |time_s| -time_s);
    pods.sort_by_cached_key(|&pod| {
        let restarts = pod.status().container_statuses().iter().map(|status| status.restart_count()).max();
        let sidecar_restarts = sidecar_statuses(pod).map(|status| status.restart_count()).max();
        (
            !pod.spec().node_name().is_empty(),
            phase(pod),
            pod.is_ready(),
            worth(pod),
            newest_first(ready_since_s(pod)),
            Reverse((restarts.unwrap_or(0), sidecar_restarts.unwrap_or(0))),
            newest_first(pod.object_meta().creation_timestamp().unix_s()),
        )
    });
}

pub(super) fn deletion_cost(pod: Pod<'_>) -> i32 {
    let annotation = pod.meta().annotation("controller.kubernetes.io/pod-deletion-cost");
    annotation.and_then(|text| text.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_pod_whose_loss_costs_least_goes_first() {
        let pod = |name: &str, node: &str, ready: bool, cost: &str, created: &str| {
            let status = if ready { "True" } else { "False" };
            json!({
                "metadata": {"name": name, "creationTimestamp": created,
                    "annotations": {"controller.kubernetes.io/pod-deletion-cost": cost}},
                "spec": {"nodeName": node},
                "status": {"phase": if node.is_empty() { "Pending" } else { "Running" },
                    "conditions": [{"type": "Ready", "status": status, "lastTransitionTime": created}]}})
        };
        let (early, late) = ("2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
        let pods = [
            pod("old", "n", true, "0", early),
            pod("dear", "n", true, "9", late),
            pod("new", "n", true, "0", late),
            pod("unready", "n", false, "0", early),
            pod("pending", "", false, "0", early),
        ];
        let mut pods = pods.each_ref().map(Pod::of);
        sort_for_deletion(&mut pods, deletion_cost);
        let names: Vec<&str> = pods.iter().map(|pod| pod.meta().name()).collect();
        assert_eq!(names, ["pending", "unready", "new", "old", "dear"]);
    }
}
