//! The status of a pod, as kubelets, schedulers and controllers write it. Source: upstream `ValidatePodStatusUpdate`.

use std::collections::{BTreeMap, BTreeSet};

use super::{spec, update};
use crate::checks::{go, ip};
use crate::groups::core::shown;
use crate::names;
use crate::quantity::Quantity;
use crate::views::corev1::{
    Container, ContainerRestartRule, ContainerRestartRuleAction, ContainerStatus, LinuxContainerUserAt, Pod,
    PodAt, PodExtendedResourceClaimStatusAt, PodIPAt, PodResourceClaimStatus, PodSpec, ResourceStatusAt,
};
use crate::views::{At, Cursor, List, ListAt, View};

const HEALTH_MESSAGE_BYTES_MAX: usize = 1024;

pub(super) fn validate(pod: PodAt<'_>, old: Pod<'_>) {
    let (metadata, spec, status) = (pod.metadata(), pod.spec(), pod.status());
    update::fixed_annotations(pod, old);
    spec::annotations(metadata.annotations(), spec);
    for condition in status.conditions() {
        generation(condition.observed_generation());
        let type_ = condition.type_();
        if !matches!(type_.text(), "PodScheduled" | "Ready" | "Initialized") {
            type_.reported_as(&condition, "Type").format_even_empty(names::qualified_name);
        }
    }
    let node = status.nominated_node_name();
    if !node.is_empty() && node.differs_from(old.status().nominated_node_name()) {
        node.format(names::dns1123_subdomain);
        if !spec.node_name().is_empty() && pod.gates().is_on("ClearingNominatedNodeNameAfterBinding") {
            node.forbidden("may not be set on pods that are already bound to a node");
        }
    }
    generation(status.observed_generation());
    if !old.status().qos_class().is_empty() {
        status.qos_class().require_unchanged(old.status().qos_class());
    }
    let (spec, before) = (spec.view(), old.status());
    let (regular, init, ephemeral) = (
        status.container_statuses(),
        status.init_container_statuses(),
        status.ephemeral_container_statuses(),
    );
    let (containers, init_containers) = (by_name(spec.containers()), by_name(spec.init_containers()));
    let mut rules =
        spec.init_containers().iter().chain(spec.containers()).flat_map(|one| one.restart_policy_rules());
    if !rules.any(|rule| rule.action_enum() == ContainerRestartRuleAction::RestartAllContainers) {
        // Without the gate, the pod's policy also counts for a status that names no container.
        let unnamed =
            (!pod.gates().is_on("ContainerRestartRules")).then(|| Container::of(&crate::Value::Null));
        stay_terminated(regular, before.container_statuses(), |name, code| {
            containers.get(name).copied().or(unnamed).is_some_and(|container| restarts(spec, container, code))
        });
        stay_terminated(init, before.init_container_statuses(), |name, code| {
            init_containers
                .get(name)
                .copied()
                .or(unnamed)
                .is_some_and(|container| restarts(spec, container, code))
        });
    }
    stay_terminated(ephemeral, before.ephemeral_container_statuses(), |_, _| false);
    claims(status.resource_claim_statuses(), spec);
    extended_claim(status.extended_resource_claim_status(), |name| {
        containers.get(name).or(init_containers.get(name)).copied()
    });
    addresses(&status.pod_ips(), status.pod_ips().iter());
    let hosts = status.host_ips();
    if let Some(first) = hosts.iter().next().filter(|first| first.ip().text() != status.host_ip().text()) {
        first.ip().invalid("must be equal to `hostIP`");
    }
    addresses(&hosts, hosts.iter().map(|host| host.cast()));
    [regular, init, ephemeral].into_iter().flatten().for_each(|one| user(one.user().linux(), spec));
    let made = status.view().extended_resource_claim_status();
    let extended = made.request_mappings().iter().filter(|_| pod.is_since(37)).filter_map(|mapping| {
        let name = mapping.container_name();
        let container = containers.get(name).or(init_containers.get(name))?;
        let amount = container.resources().requests().get(mapping.resource_name())?.amount()?;
        (amount != Quantity::ZERO).then(|| (name, made.resource_claim_name(), mapping.request_name()))
    });
    let extended: BTreeSet<_> = extended.collect();
    for (statuses, containers) in [(regular, &containers), (init, &init_containers)] {
        for one in statuses {
            for resource in one.allocated_resources_status() {
                health(resource, containers.get(one.name().text()).copied(), &extended);
            }
        }
    }
    for resources in
        ephemeral.iter().map(|one| one.allocated_resources_status()).filter(|all| !all.is_empty())
    {
        resources.forbidden("must not be specified in container status");
    }
}

fn by_name<'a>(containers: List<'a, Container<'a>>) -> BTreeMap<&'a str, Container<'a>> {
    containers.iter().map(|container| (container.name(), container)).collect()
}

fn generation(observed: At<'_, i64>) {
    if observed.view() < 0 {
        observed.invalid("must be a non-negative integer");
    }
}

/// A container that has ended stays ended, unless `restarts` says so for its name and exit code.
fn stay_terminated(
    statuses: ListAt<'_, ContainerStatus<'_>>,
    old: List<'_, ContainerStatus<'_>>,
    restarts: impl Fn(&str, i64) -> bool,
) {
    let alive = statuses.view().iter().filter(|now| !now.state().terminated().is_set());
    let alive: BTreeSet<&str> = alive.map(|now| now.name()).collect();
    for (index, before) in old.iter().enumerate() {
        let Some(ended) = before.state().terminated().option() else { continue };
        if alive.contains(before.name()) && !restarts(before.name(), ended.exit_code()) {
            statuses.item(index).state().forbidden("may not be transitioned to non-terminated state");
        }
    }
}

/// Whether the container's rules, its policy or that of the pod start it again.
fn restarts(spec: PodSpec<'_>, container: Container<'_>, exit_code: i64) -> bool {
    let matches = |rule: ContainerRestartRule<'_>| {
        let is_listed = rule.exit_codes().values().iter().any(|code| code == exit_code);
        rule.exit_codes().operator() == if is_listed { "In" } else { "NotIn" }
    };
    match container.restart_policy().unwrap_or(spec.restart_policy()) {
        _ if container.restart_policy_rules().iter().any(matches) => true,
        "Never" => false,
        "OnFailure" => exit_code != 0,
        _ => true,
    }
}

fn claims(statuses: ListAt<'_, PodResourceClaimStatus<'_>>, spec: PodSpec<'_>) {
    let known: BTreeSet<&str> = spec.resource_claims().iter().map(|claim| claim.name()).collect();
    let mut seen = BTreeSet::new();
    for status in statuses {
        let (name, claim) = (status.name(), status.resource_claim_name());
        if !known.contains(name.text()) {
            name.invalid("must match the name of an entry in `spec.resourceClaims`");
        }
        if !seen.insert(name.text()) {
            name.duplicate();
        }
        claim.format_if_set(names::dns1123_subdomain);
    }
}

/// The claim that the scheduler creates for extended resources.
fn extended_claim<'a>(
    status: PodExtendedResourceClaimStatusAt<'_>,
    named: impl Fn(&str) -> Option<Container<'a>>,
) {
    if !status.is_set() {
        return;
    }
    let mappings = status.request_mappings();
    mappings.require("at least one request mapping is required");
    let mut seen = BTreeSet::new();
    for mapping in mappings {
        let fields = [mapping.container_name(), mapping.resource_name(), mapping.request_name()];
        let [container, resource, request] = fields;
        match named(container.text()) {
            None => container.invalid("must match the name of an entry in spec.initContainers.name or spec.containers.name"),
            Some(found) if !found.resources().requests().contains_key(resource.text()) => resource.invalid(
                "must match the extended resource name of an entry in spec.initContainers.resources.requests or \
                 spec.containers.resources.requests",
            ),
            Some(_) => {}
        }
        request.reported_in(&status).format_even_empty(names::dns1123_label);
        if !seen.insert([container.text(), resource.text(), request.text()]) {
            fields.iter().for_each(|field| field.duplicate());
        }
    }
    status.resource_claim_name().require_format(names::dns1123_subdomain);
}

fn addresses<'a>(list: &Cursor<'_>, entries: impl Iterator<Item = PodIPAt<'a>>) {
    let mut found = Vec::new();
    for (index, entry) in entries.enumerate() {
        ip::address(&entry.ip().reported_at(&entry));
        found.push(
            ip::of(entry.ip().text()).map(|address| address.to_canonical()).ok_or((index, entry.ip().text())),
        );
    }
    if found.len() < 2 {
        return;
    }
    match found.into_iter().collect::<Result<Vec<_>, _>>() {
        Ok(found) if ip::one_of_each_family(&found) => return,
        Ok(_) => {}
        Err((index, text)) => {
            list.internal(format!("failed to check for dual stack with error:invalid IP[{index}]: {text}"))
        }
    }
    list.invalid_as(
        go::shown(list.json(), shown::POD_IP),
        "may specify no more than one IP for each IP family",
    );
}

fn user(linux: LinuxContainerUserAt<'_>, spec: PodSpec<'_>) {
    if linux.is_set() && spec.os().name() == "windows" {
        return linux.forbidden("cannot be set for a windows pod");
    }
    let groups = linux.supplemental_groups();
    linux.uid().between(0, if linux.is_since(37) { u32::MAX.into() } else { i32::MAX.into() });
    for id in [linux.gid()].into_iter().chain(groups.iter()) {
        id.between(0, i64::from(i32::MAX));
    }
}

/// The health of the devices that a container has for one resource or claim. `extended` has the container, the claim
/// and the request of each extended resource that a claim provides.
fn health<'a>(
    resource: ResourceStatusAt<'a>,
    container: Option<Container<'a>>,
    extended: &BTreeSet<(&'a str, &'a str, &'a str)>,
) {
    let name = resource.name();
    match (container.map(|container| container.resources()), name.text().strip_prefix("claim:")) {
        (Some(resources), Some(claim)) => {
            let (claim, request) =
                claim.split_once('/').map_or((claim, None), |(claim, request)| (claim, Some(request)));
            let is_own = resources.claims().iter().any(|one| {
                one.name() == claim && Some(one.request()).filter(|own| !own.is_empty()) == request
            });
            let is_extended = container
                .zip(request)
                .is_some_and(|(one, request)| extended.contains(&(one.name(), claim, request)));
            if name.is_since(37) && !is_own && !is_extended {
                name.invalid(
                    "must match one of the container's resource claims as 'claim:<claimName>/<requestName>' when \
                     container.resources.claims[*].request is set or 'claim:<claimName>' when it is empty",
                );
            } else if !is_own && !is_extended {
                name.invalid(
                    "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or \
                     'claim:<claimName>' if request is empty",
                );
            }
        }
        (Some(resources), None) if !resources.requests().contains_key(name.text()) => {
            name.invalid("must match one of the container's resource requests");
        }
        _ => {}
    }
    let mut seen = BTreeSet::new();
    for device in resource.resources() {
        device.health().one_of_even_empty(&["Healthy", "Unhealthy", "Unknown"]);
        let message = device.message();
        if message.is_set() && message.require("must be non-empty if specified") {
            message.max_bytes(HEALTH_MESSAGE_BYTES_MAX);
        }
        if !seen.insert(device.resource_id().text()) {
            device.resource_id().duplicate();
        }
    }
}
