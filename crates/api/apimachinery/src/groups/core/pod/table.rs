//! The row of a pod: readiness, status and restarts, from the phase, the conditions and the container states.

use super::container;
use super::has_ended;
use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::views::View;
use crate::views::corev1::{
    ConditionStatus, ContainerStateTerminated, ContainerStatus, Pod, PodCondition, PodConditionType,
};
use crate::{Value, printer, time};

pub(super) const COLUMNS: &[Column<'_>] = &[
    NAME,
    column("Ready", "The aggregate readiness state of this pod for accepting traffic."),
    column("Status", "The aggregate status of the containers in this pod."),
    column(
        "Restarts",
        "The number of times the containers in this pod have been restarted and when the last container in this pod has restarted.",
    ),
    AGE,
    wide(
        "IP",
        "podIP address allocated to the pod. Routable at least within the cluster. Empty if not yet allocated.",
    ),
    wide("Node", "NodeName indicates in which node this pod is scheduled."),
    wide("Nominated Node", "The node whose resources preemption is freeing for this pod."),
    wide("Readiness Gates", "Readiness gates whose condition is true, out of all of them."),
];

struct Summary {
    reason: String,
    ready: usize,
    total: usize,
    restarts: i64,
    last_restart_s: Option<i64>,
}

pub(super) fn row(pod: Pod<'_>, now: Now) -> Vec<Value> {
    let summary = summarize(pod);
    let restarts = match summary.last_restart_s {
        Some(last_s) if summary.restarts != 0 => {
            format!("{} ({} ago)", summary.restarts, time::human_duration(now.0 - last_s))
        }
        _ => summary.restarts.to_string(),
    };
    let status = pod.status();
    cells![
        pod.metadata().name(),
        format!("{}/{}", summary.ready, summary.total),
        summary.reason,
        restarts,
        now.age(pod),
        printer::or(status.pod_ips().first().map(|first| first.ip()), printer::or(status.pod_ip(), "<none>")),
        printer::or(pod.spec().node_name(), "<none>"),
        printer::or(status.nominated_node_name(), "<none>"),
        readiness_gates(pod),
    ]
}

fn is_true(pod: Pod<'_>, type_: &str) -> bool {
    let condition = pod.status().conditions().iter().find(|condition| condition.type_() == type_);
    condition.is_some_and(|condition| condition.status_enum() == ConditionStatus::True)
}

fn summarize(pod: Pod<'_>) -> Summary {
    let (spec, status) = (pod.spec(), pod.status());
    let is_gated = |condition: PodCondition<'_>| {
        condition.type_enum() == PodConditionType::PodScheduled && condition.reason() == "SchedulingGated"
    };
    let reason = if status.conditions().iter().any(is_gated) { "SchedulingGated" } else { status.reason() };
    let mut summary = Summary {
        reason: printer::or(reason, status.phase()).to_owned(),
        ready: 0,
        total: spec.containers().len()
            + spec.init_containers().iter().filter(|one| container::is_sidecar(*one)).count(),
        restarts: 0,
        last_restart_s: None,
    };
    let (initializing, sidecars) = init_containers(pod, &mut summary);
    if !initializing || is_true(pod, "Initialized") {
        (summary.restarts, summary.last_restart_s) = sidecars;
        app_containers(pod, &mut summary);
    }
    if pod.metadata().deletion_timestamp().is_some() {
        if status.reason() == "NodeLost" {
            summary.reason = "Unknown".to_owned();
        } else if !has_ended(pod) {
            summary.reason = "Terminating".to_owned();
        }
    }
    summary
}

/// Reads the init containers up to the first one that has not finished. Returns whether there is one, and the restarts
/// of sidecars.
fn init_containers(pod: Pod<'_>, summary: &mut Summary) -> (bool, (i64, Option<i64>)) {
    let specs = pod.spec().init_containers();
    let mut sidecars = (0, None);
    for (index, container) in pod.status().init_container_statuses().iter().enumerate() {
        let restarts = container.restart_count();
        let last_s = last_termination_s(container);
        let sidecar = specs.iter().any(|spec| spec.name() == container.name() && container::is_sidecar(spec));
        summary.restarts += restarts;
        summary.last_restart_s = summary.last_restart_s.max(last_s);
        if sidecar {
            sidecars = (sidecars.0 + restarts, sidecars.1.max(last_s));
        }
        let terminated = container.state().terminated().option();
        if terminated.is_some_and(|state| state.exit_code() == 0) {
            continue;
        }
        if sidecar && container.started() == Some(true) {
            summary.ready += usize::from(container.ready());
            continue;
        }
        let waiting = container.state().waiting().reason();
        summary.reason = match terminated {
            Some(state) => format!("Init:{}", termination(state)),
            None if !waiting.is_empty() && waiting != "PodInitializing" => format!("Init:{waiting}"),
            None => format!("Init:{index}/{}", specs.len()),
        };
        return (true, sidecars);
    }
    (false, sidecars)
}

fn app_containers(pod: Pod<'_>, summary: &mut Summary) {
    let mut running = false;
    for container in pod.status().container_statuses().iter().rev() {
        summary.restarts += container.restart_count();
        summary.last_restart_s = summary.last_restart_s.max(last_termination_s(container));
        let waiting = container.state().waiting().reason();
        if !waiting.is_empty() {
            summary.reason = waiting.to_owned();
        } else if let Some(state) = container.state().terminated().option() {
            summary.reason = termination(state);
        } else if container.ready() && container.state().running().is_set() {
            running = true;
            summary.ready += 1;
        }
    }
    if summary.reason == "Completed" && running {
        let ready = is_true(pod, "Ready");
        summary.reason = if ready { "Running" } else { "NotReady" }.to_owned();
    }
}

fn termination(state: ContainerStateTerminated<'_>) -> String {
    match (state.reason(), state.signal()) {
        ("", 0) => format!("ExitCode:{}", state.exit_code()),
        ("", signal) => format!("Signal:{signal}"),
        (reason, _) => reason.to_owned(),
    }
}

fn last_termination_s(container: ContainerStatus<'_>) -> Option<i64> {
    container.last_state().terminated().finished_at().unix_s()
}

fn readiness_gates(pod: Pod<'_>) -> String {
    let gates = pod.spec().readiness_gates();
    if gates.is_empty() {
        return "<none>".to_owned();
    }
    let open = gates.iter().filter(|gate| is_true(pod, gate.condition_type())).count();
    format!("{open}/{}", gates.len())
}
