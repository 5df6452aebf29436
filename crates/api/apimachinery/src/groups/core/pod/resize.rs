//! What `pods/resize` may change: the amounts of CPU and memory. Source: upstream `ValidatePodResize`.

use super::{container, qos};
use crate::amounts::{Amounts, Side};
use crate::status::WHOLE_OBJECT;
use crate::views;
use crate::views::corev1::{
    Container, ContainerAt, ContainerMut, Pod, PodAt, PodSpec, PodSpecAt, PodSpecMut, ResourceRequirements,
    ResourceRequirementsAt,
};
use crate::views::{Fill, List, ListAt, View, ViewMut};

const SIDES: [Side; 2] = [Side::Requests, Side::Limits];
const ONLY_CPU_AND_MEMORY: &str = "only cpu and memory resources are mutable";

/// Takes only the resources from the request. One that adds or removes containers stays, and validation refuses it.
pub(super) fn prepare(mut spec: PodSpecMut<'_>, old: PodSpec<'_>) {
    let counts = |spec: PodSpec<'_>| (spec.containers().len(), spec.init_containers().len());
    if counts(spec.view()) != counts(old) {
        return;
    }
    let sent = std::mem::replace(spec.place().object(), old.json().clone());
    let sent = PodSpec::of(&sent);
    spec.resources().copy_from(sent.resources());
    take_resources(spec.containers(), sent.containers(), old.containers());
    take_resources(spec.init_containers(), sent.init_containers(), old.init_containers());
}

/// A list with other containers than the pod's stays as it was sent, so that validation refuses it.
fn take_resources<'a>(
    mut containers: views::ListMut<'a, ContainerMut<'a>>,
    sent: List<'_, Container<'_>>,
    old: List<'_, Container<'_>>,
) {
    if !sent.iter().map(|one| one.name()).eq(old.iter().map(|one| one.name())) {
        return containers.copy_from(sent);
    }
    for (mut container, sent) in containers.items().zip(sent) {
        container.resources().copy_from(sent.resources());
        container.resize_policy().copy_from(sent.resize_policy());
    }
}

pub(super) fn validate(pod: PodAt<'_>, old: Pod<'_>) {
    let (spec, before) = (pod.spec(), old.spec());
    let class = if pod.is_since(37) { qos::class_since_37 } else { qos::class };
    if class(spec.view()) != qos::reported(old) {
        spec.invalid_as(
            pod.status().qos_class().text(),
            "Pod QOS Class may not change as a result of resizing",
        );
    }
    // A kubelet that can resize reports the resources of running containers.
    let running = old.status().container_statuses().iter().find(|one| one.state().running().is_set());
    if running.is_some_and(|status| !status.resources().is_set()) {
        spec.forbidden("Pod running on node without support for resize");
    }
    let is_of_whole_pod = has_amounts(spec.resources().view()) || has_amounts(before.resources());
    if is_of_whole_pod && !pod.gates().is_on("InPlacePodLevelResourcesVerticalScaling") {
        return pod.child(WHOLE_OBJECT).forbidden(
            "resize of pods with pod-level resources is forbidden when \
             InPlacePodLevelResourcesVerticalScalingEnabled feature gate is disabled",
        );
    }
    pod_level(spec, before.resources());
    let errors_before = spec.error_count();
    same_containers(spec.containers(), before.containers(), "containers");
    same_containers(spec.init_containers(), before.init_containers(), "initContainers");
    if spec.error_count() != errors_before {
        return;
    }
    let regular = || spec.containers().iter().zip(before.containers());
    let init = || spec.init_containers().iter().zip(before.init_containers());
    let is_resizable = |container: Container<'_>| {
        container::is_sidecar(container) || pod.gates().is_on("InPlacePodVerticalScalingInitContainers")
    };
    for (container, known) in init().filter(|(_, known)| is_resizable(*known)).chain(regular()) {
        nothing_removed(container.resources(), known.resources(), "resource");
    }
    for (container, known) in regular() {
        if !differs_only_in_size(container.view(), known) {
            spec.forbidden(ONLY_CPU_AND_MEMORY);
        }
    }
    for (container, known) in init() {
        if is_resizable(known) {
            init_container(container, known);
        } else if container.differs_from(known) {
            spec.forbidden("resources for non-sidecar init containers are immutable");
        }
    }
}

fn has_amounts(resources: ResourceRequirements<'_>) -> bool {
    SIDES.iter().any(|side| !side.of(resources).is_empty())
}

fn pod_level(spec: PodSpecAt<'_>, old: ResourceRequirements<'_>) {
    let resources = spec.resources();
    if !has_amounts(resources.view()) && !has_amounts(old) {
        if resources.is_set() != old.is_set() && spec.error_count() == 0 {
            spec.forbidden(ONLY_CPU_AND_MEMORY);
        }
        return;
    }
    if !resources.is_set() {
        return resources.forbidden("pod-level resources cannot be removed");
    }
    nothing_removed(resources, old, "pod-level resource");
    if !has_same_others(resources.view(), old) || resources.claims().differs_from(old.claims()) {
        spec.forbidden(format!("{ONLY_CPU_AND_MEMORY} at pod-level"));
    }
}

fn same_containers(containers: ListAt<'_, Container<'_>>, old: List<'_, Container<'_>>, field: &str) {
    if containers.len() != old.len() {
        return containers.forbidden(format!("{field} may not be added or removed on resize"));
    }
    for (container, known) in containers.iter().zip(old) {
        if container.name().differs_from(known.name()) {
            container.name().forbidden(format!("{field} may not be renamed or reordered on resize"));
        }
    }
}

fn nothing_removed(resources: ResourceRequirementsAt<'_>, old: ResourceRequirements<'_>, what: &str) {
    for (side, amounts) in SIDES.into_iter().zip([resources.requests(), resources.limits()]) {
        if side.of(old).keys().any(|name| !amounts.view().contains_key(name)) {
            amounts.forbidden(format!("{what} {} cannot be removed", side.name()));
        }
    }
}

fn init_container(container: ContainerAt<'_>, old: Container<'_>) {
    if !differs_only_in_size(container.view(), old) {
        container.forbidden("only cpu and memory resources for init or sidecar containers are mutable");
    }
    if container.view().is_same(old) || container::is_sidecar(container.view()) {
        return;
    }
    for policy in container.resize_policy() {
        if policy.restart_policy().text() == "RestartContainer" {
            container.forbidden(
                "non-sidecar init containers with a resize policy of RestartContainer cannot be resized",
            );
        }
    }
}

/// `prepare` has reset all other fields of the container. As upstream, one that uses claims cannot be resized.
fn differs_only_in_size(new: Container<'_>, old: Container<'_>) -> bool {
    has_same_others(new.resources(), old.resources())
        && new.resize_policy().is_same(old.resize_policy())
        && old.resources().claims().is_empty()
}

/// Whether the amounts of all resources but CPU and memory are equal.
fn has_same_others(new: ResourceRequirements<'_>, old: ResourceRequirements<'_>) -> bool {
    let others = |side: Side, resources: ResourceRequirements<'_>| {
        let mut amounts = Amounts::of(side.of(resources));
        amounts.retain(|name, _| !qos::COMPUTE.contains(&name));
        amounts
    };
    SIDES.into_iter().all(|side| others(side, new) == others(side, old))
}
