//! Defaults of pods. Those of `Pod` itself do not hold in templates. Source: upstream `pkg/apis/core/v1/defaults.go`.

use serde_json::json;

use super::{image, qos};
use crate::amounts;
use crate::amounts::{Amounts, Side};
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::resources;
use crate::meta::MetaMut;
use crate::views::corev1::{
    Container, ContainerMut, ContainerPortMut, EphemeralContainerMut, FileKeySelectorMut, GRPCActionMut,
    HTTPGetActionMut, ObjectFieldSelectorMut, PodMut, PodSpecMut, PodStatusMut, PodTemplateSpecMut, ProbeMut,
};
use crate::views::{Fill, View, ViewMut};

/// Init containers were annotations before they were a field. Old kubelets would run them without any admission.
const INIT_ANNOTATIONS: [&str; 4] = [
    "pod.alpha.kubernetes.io/init-containers",
    "pod.alpha.kubernetes.io/init-container-statuses",
    "pod.beta.kubernetes.io/init-containers",
    "pod.beta.kubernetes.io/init-container-statuses",
];

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut pod: PodMut<'_>| {
        default_pod(&mut pod);
        default_pod_resources(pod.spec(), Limits::AsSent);
    },
    |mut template: PodTemplateSpecMut<'_>| {
        if template.view().metadata().annotations().any(|(name, _)| INIT_ANNOTATIONS.contains(&name)) {
            drop_init_annotations(template.metadata());
        }
    },
    |mut spec: PodSpecMut<'_>| {
        spec.dns_policy().set_default("ClusterFirst");
        spec.restart_policy().set_default("Always");
        spec.scheduler_name().set_default("default-scheduler");
        spec.security_context().set_default(json!({}));
        spec.termination_grace_period_seconds().set_default(30);
        match_service_account(spec);
    },
    match_pod_ips,
    default_container,
    default_ephemeral_container,
    |mut port: ContainerPortMut<'_>| port.protocol().set_default("TCP"),
    |mut selector: FileKeySelectorMut<'_>| selector.optional().set_default(false),
    |mut action: GRPCActionMut<'_>| action.service().set_default(""),
    |mut action: HTTPGetActionMut<'_>| {
        action.path().set_default("/");
        action.scheme().set_default("HTTP");
    },
    |mut selector: ObjectFieldSelectorMut<'_>| selector.api_version().set_default("v1"),
    |mut probe: ProbeMut<'_>| {
        probe.failure_threshold().set_default(3);
        probe.period_seconds().set_default(10);
        probe.success_threshold().set_default(1);
        probe.timeout_seconds().set_default(1);
    }
];

/// The pod's own resources are completed after admission instead (prepare.rs).
pub(super) const DEFAULTS_SINCE_37: &[Defaulter] = defaulters![|mut pod: PodMut<'_>| default_pod(&mut pod)];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Limits {
    /// A pod without limits gets no requests
    AsSent,
    /// A request gets a limit if all containers have one
    FromContainers,
}

fn drop_init_annotations(mut metadata: MetaMut<'_>) {
    for name in INIT_ANNOTATIONS {
        metadata.remove_annotation(name);
    }
}

fn default_pod(pod: &mut PodMut<'_>) {
    if pod.view().metadata().annotations().any(|(name, _)| INIT_ANNOTATIONS.contains(&name)) {
        drop_init_annotations(pod.metadata());
    }
    if !pod.spec().is_set() {
        return;
    }
    let mut spec = pod.spec();
    if spec.view().termination_grace_period_seconds().is_some_and(i64::is_negative) {
        spec.termination_grace_period_seconds().set(1);
    }
    spec.enable_service_links().set_default(true);
    let host_network = spec.view().host_network();
    let complete = |mut container: ContainerMut<'_>| {
        let limits = container.view().resources().limits().json().clone();
        resources::add_missing(container.resources().requests(), limits);
        for mut port in container.ports().items().filter(|_| host_network) {
            let number = port.view().container_port();
            port.host_port().set_default(number);
        }
    };
    spec.containers().items().for_each(complete);
    spec.init_containers().items().for_each(complete);
}

/// Completes the pod's own resources from those of its containers and from its limits.
pub(super) fn default_pod_resources(mut spec: PodSpecMut<'_>, mode: Limits) {
    let sent = spec.view();
    let (mut requests, mut limits) =
        (Amounts::of(sent.resources().requests()), Amounts::of(sent.resources().limits()));
    if requests.is_empty() && limits.is_empty() {
        return;
    }
    let fill = |amounts: &mut Amounts, from: &Amounts, is_wanted: &dyn Fn(&str) -> bool| {
        for (name, amount) in from.iter() {
            if is_wanted(name) && amounts.get(name).is_none() {
                amounts.set(name, amount);
            }
        }
    };
    let is_unrequested = |name: &str| resources::is_huge_pages(name) && requests.get(name).is_none();
    fill(&mut limits, &amounts::of_containers(sent, Side::Limits), &is_unrequested);
    if limits.is_empty() && mode == Limits::AsSent {
        return;
    }
    fill(&mut requests, &amounts::of_containers(sent, Side::Requests), &|name| qos::COMPUTE.contains(&name));
    fill(&mut requests, &limits, &is_of_pods);
    if mode == Limits::FromContainers {
        let of_containers = amounts::of_containers(sent, Side::Limits);
        for (name, request) in requests.iter() {
            let ephemeral = sent.ephemeral_containers().iter().map(Container::from);
            let mut all = sent.containers().iter().chain(sent.init_containers()).chain(ephemeral);
            let is_limited = is_of_pods(name) && all.all(|one| one.resources().limits().contains_key(name));
            if let Some(sum) = of_containers.get(name).filter(|_| is_limited && limits.get(name).is_none()) {
                limits.set(name, if request > sum { request } else { sum });
            }
        }
    }
    if !limits.is_empty() {
        spec.resources().limits().set_json(limits.to_value());
    }
    if !requests.is_empty() {
        spec.resources().requests().set_json(requests.to_value());
    }
}

/// Whether a whole pod can request or limit the resource.
pub(super) fn is_of_pods(name: &str) -> bool {
    qos::COMPUTE.contains(&name) || resources::is_huge_pages(name)
}

/// `serviceAccount` is the old name of `serviceAccountName`: both fields get the same value.
fn match_service_account(mut spec: PodSpecMut<'_>) {
    let sent = spec.view();
    let name =
        [sent.service_account_name(), sent.service_account()].into_iter().find(|name| !name.is_empty());
    if let Some(name) = name.map(str::to_owned) {
        spec.service_account_name().set(name.as_str());
        spec.service_account().set(name);
    }
}

fn default_container(mut container: ContainerMut<'_>) {
    container.termination_message_path().set_default("/dev/termination-log");
    container.termination_message_policy().set_default("File");
    if container.view().image_pull_policy().is_empty() {
        let policy = image::pull_policy(container.view().image());
        container.image_pull_policy().set(policy);
    }
}

fn default_ephemeral_container(container: EphemeralContainerMut<'_>) {
    default_container(container.into());
}

/// The first of `podIPs` is `podIP`. The older field wins, because older kubelets change only that one.
fn match_pod_ips(mut status: PodStatusMut<'_>) {
    let sent = status.view();
    match (sent.pod_ip(), sent.pod_ips().first().map_or("", |first| first.ip())) {
        (single, first) if single == first => {}
        ("", first) => {
            let first = first.to_owned();
            status.pod_ip().set(first);
        }
        (single, _) => {
            let addresses = json!([{"ip": single}]);
            status.pod_ips().set_json(addresses);
        }
    }
}
