//! The parts of a pod's status that follow from its spec and the states of its containers, as a kubelet reports them.

use apimachinery::Value;
use apimachinery::views::corev1::{
    Container, ContainerRestartPolicy, ContainerStatus, ContainerStatusMut, Pod, PodConditionMut, PodPhase,
    PodStatus, PodStatusMut, VolumeMount,
};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;

/// The reason and the message of a condition, and whether it is true.
struct Verdict {
    is_true: bool,
    reason: &'static str,
    message: String,
}

impl Verdict {
    fn plain(is_true: bool) -> Verdict {
        Verdict { is_true, reason: "", message: String::new() }
    }

    fn no(reason: &'static str, message: String) -> Verdict {
        Verdict { is_true: false, reason, message }
    }
}

pub(super) fn describe_containers(pod: Pod<'_>, status: &mut Value) {
    let find = |name: &str| {
        let spec = pod.spec();
        spec.containers().iter().chain(spec.init_containers()).find(|container| container.name() == name)
    };
    let describe = |mut reported: ContainerStatusMut<'_>| {
        if let Some(container) = find(reported.view().name()) {
            describe_container(container, reported);
        }
    };

    PodStatusMut::of(status).container_statuses().items().for_each(describe);
    PodStatusMut::of(status).init_container_statuses().items().for_each(describe);
}

fn describe_container(container: Container<'_>, mut reported: ContainerStatusMut<'_>) {
    if !container.volume_mounts().is_empty() {
        reported.volume_mounts().set_json(container.volume_mounts().iter().map(mount_status).collect());
    }

    let id = reported.view().container_id().to_owned();
    if id.is_empty() {
        return;
    }
    if reported.view().state().terminated().is_set() {
        reported.state().terminated().container_id().set(id.clone());
    }
    if reported.view().last_state().terminated().is_set() {
        reported.last_state().terminated().container_id().set(id);
    }

    // A resize takes effect at once. The API server refuses one if running containers report no resources.
    let resources =
        container.resources().option().map_or_else(|| json!({}), |resources| resources.json().clone());
    if resources["requests"].is_object() {
        reported.allocated_resources().set_json(resources["requests"].clone());
    }
    reported.resources().set_json(resources);
}

fn mount_status(mount: VolumeMount<'_>) -> Value {
    let mut status = json!({"name": mount.name(), "mountPath": mount.mount_path()});
    if mount.read_only() {
        let is_recursive = matches!(mount.recursive_read_only(), Some("Enabled" | "IfPossible"));
        status["readOnly"] = true.into();
        status["recursiveReadOnly"] = if is_recursive { "Enabled" } else { "Disabled" }.into();
    }
    status
}

pub(super) fn set_conditions(pod: Pod<'_>, status: &mut Value, now: Now) {
    let view = PodStatus::of(status);
    let verdicts = [
        ("PodReadyToStartContainers", Verdict::plain(view.phase_enum() == PodPhase::Running)),
        ("Initialized", initialized(pod, view)),
        ("Ready", ready(pod, view)),
        ("ContainersReady", containers_ready(pod, view)),
        ("PodScheduled", Verdict::plain(true)),
    ];

    let generation = pod.meta().generation();
    let mut known = pod.copy_conditions();
    for (kind, Verdict { is_true, reason, message }) in verdicts {
        let mut condition =
            conditions::condition(kind, if is_true { "True" } else { "False" }, reason, &message, now);
        condition["lastProbeTime"] = Value::Null;
        conditions::set(&mut known, condition);

        if let Some(condition) = known.iter_mut().find(|known| generation > 0 && known["type"] == kind) {
            PodConditionMut::of(condition).observed_generation().set(generation);
        }
    }

    if generation > 0 {
        PodStatusMut::of(status).observed_generation().set(generation);
    }
    PodStatusMut::of(status).conditions().set_json(json!(known));
}

fn initialized(pod: Pod<'_>, status: PodStatus<'_>) -> Verdict {
    if status.phase_enum() == PodPhase::Succeeded {
        return Verdict { reason: "PodCompleted", ..Verdict::plain(true) };
    }

    let has_run = |container: ContainerStatus<'_>| !container.container_id().is_empty();
    if pod.spec().init_containers().is_empty() || status.container_statuses().iter().any(has_run) {
        return Verdict::plain(true);
    }
    let names: Vec<&str> = pod.spec().init_containers().iter().map(|container| container.name()).collect();
    Verdict::no(
        "ContainersNotInitialized",
        format!("containers with incomplete status: [{}]", names.join(" ")),
    )
}

fn containers_ready(pod: Pod<'_>, status: PodStatus<'_>) -> Verdict {
    let has_run = status.container_statuses().iter().any(|container| !container.container_id().is_empty());
    match status.phase_enum() {
        PodPhase::Succeeded => return Verdict::no("PodCompleted", String::new()),
        PodPhase::Failed if has_run => return Verdict::no("PodFailed", String::new()),
        _ => {}
    }

    let is_sidecar = |reported: &ContainerStatus<'_>| {
        let mut init = pod.spec().init_containers().iter();
        init.any(|one| {
            one.name() == reported.name() && one.restart_policy_enum() == ContainerRestartPolicy::Always
        })
    };
    let serving =
        status.init_container_statuses().iter().filter(is_sidecar).chain(status.container_statuses());
    let unready: Vec<&str> =
        serving.filter(|container| !container.ready()).map(|container| container.name()).collect();
    if unready.is_empty() {
        return Verdict::plain(true);
    }
    Verdict::no("ContainersNotReady", format!("containers with unready status: [{}]", unready.join(" ")))
}

fn ready(pod: Pod<'_>, status: PodStatus<'_>) -> Verdict {
    let containers = containers_ready(pod, status);
    if !containers.is_true {
        return containers;
    }

    let mut closed = Vec::new();
    for gate in pod.spec().readiness_gates().iter().map(|gate| gate.condition_type()) {
        match status
            .conditions()
            .iter()
            .find(|condition| condition.type_() == gate)
            .map(|found| found.status())
        {
            Some("True") => {}
            Some(other) => {
                closed.push(format!("the status of pod readiness gate {gate:?} is not \"True\", but {other}"))
            }
            None => {
                closed.push(format!("corresponding condition of pod readiness gate {gate:?} does not exist."))
            }
        }
    }
    if closed.is_empty() { containers } else { Verdict::no("ReadinessGatesNotReady", closed.join(", ")) }
}
