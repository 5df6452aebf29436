//! Validation of a pod's spec, in a pod and in a template.

use std::collections::{BTreeMap, BTreeSet};

use super::MIRROR;
use super::{container, placement, security};
use crate::amounts::{self, Side};
use crate::checks::{go, ip, labels};
use crate::groups::core::{json_annotation, resources, shown, volume};
use crate::names;
use crate::status::WHOLE_OBJECT;
use crate::views::corev1::{PodDNSConfigAt, PodResourceClaim, PodSpecAt, Toleration, Volume};
use crate::views::metav1::ObjectMetaAt;
use crate::views::{ListAt, TextMapAt, View};

/// What the rules of containers need to know about their pod.
pub(super) struct PodContext<'a> {
    /// The valid ones, by name
    pub(super) volumes: BTreeMap<&'a str, Volume<'a>>,
    pub(super) claims: BTreeSet<&'a str>,
    pub(super) grace_period_s: Option<i64>,
    pub(super) restart_policy: &'a str,
    pub(super) os: Option<&'a str>,
    /// The containers use the host's user namespace.
    pub(super) host_users: bool,
}

/// `metadata` is `None` in a template.
pub(crate) fn validate(spec: PodSpecAt<'_>, metadata: Option<ObjectMetaAt<'_>>) {
    let grace_period_s = spec.termination_grace_period_seconds().number();
    let pod = PodContext {
        volumes: volumes(spec, metadata),
        claims: resource_claims(spec.resource_claims(), metadata),
        grace_period_s,
        restart_policy: spec.restart_policy().text(),
        os: spec.os().view().option().map(|os| os.name()),
        host_users: spec.host_users().view() != Some(false),
    };
    container::validate_all(spec, &pod);
    pod_resources(spec, &pod);
    if spec.host_network().is_true() {
        host_ports(spec, metadata.is_some());
    }
    spec.restart_policy().require_one_of(&["Always", "OnFailure", "Never"]);
    spec.dns_policy().require_one_of(&["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"]);
    labels::labels(spec.node_selector());
    security::of_pod(spec);
    placement::affinity(spec.affinity());
    dns(spec.dns_config(), spec.dns_policy().text() == "None");
    for gate in spec.readiness_gates() {
        gate.condition_type().format_even_empty(names::qualified_name);
    }
    let mut gates = BTreeSet::new();
    for gate in spec.scheduling_gates() {
        let name = gate.name().text();
        gate.format_of(name, names::qualified_name);
        if !gates.insert(name) {
            gate.duplicate_as(name);
        }
    }
    placement::topology_spread(spec.topology_spread_constraints());
    security::host_processes(spec);
    if !pod.host_users {
        security::user_namespace(spec);
    }
    hostname_override(spec);
    spec.service_account_name().format(names::dns1123_subdomain);
    spec.node_name().format(names::dns1123_subdomain);
    spec.active_deadline_seconds().between(1, i64::from(i32::MAX));
    spec.hostname().format(names::dns1123_label);
    spec.subdomain().format(names::dns1123_label);
    placement::tolerations(spec.tolerations());
    for alias in spec.host_aliases() {
        ip::address(&alias.ip());
        for name in alias.hostnames() {
            name.format_even_empty(names::dns1123_subdomain);
        }
    }
    spec.priority_class_name().format(names::dns1123_subdomain);
    spec.runtime_class_name().format_if_set(names::dns1123_subdomain);
    if spec.preemption_policy().is_set() {
        spec.preemption_policy().require_one_of(&["PreemptLowerPriority", "Never"]);
    }
    resources::overhead(&spec.overhead(), spec.overhead());
    security::operating_system(spec);
    let group = spec.scheduling_group().pod_group_name();
    if spec.scheduling_group().is_set() && !group.is_set() {
        group.invalid("must specify one of: `podGroupName`");
    }
    group.format_if_set(names::dns1123_subdomain);
    container::file_variables(spec);
}

/// Checks annotations with a meaning to the server.
pub(crate) fn annotations(annotations: TextMapAt<'_>, spec: PodSpecAt<'_>) {
    const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
    const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
    let mirror = annotations.key(MIRROR);
    if mirror.is_set() && spec.node_name().is_empty() {
        mirror.invalid("must set spec.nodeName if mirror pod annotation is set");
    }
    let text = annotations.key(TOLERATIONS).text();
    if !text.is_empty() {
        match json_annotation::list::<Toleration<'_>>(text, "core.Toleration") {
            Ok(list) => placement::tolerations(annotations.child(TOLERATIONS).with(&list).typed()),
            Err(why) => annotations.invalid_as(TOLERATIONS, why),
        }
    }
    let cost = annotations.key(DELETION_COST);
    let plain = |text: &str| text == "0" || !text.starts_with(['+', '0']) && text.parse::<i32>().is_ok();
    if cost.is_set() && !plain(cost.text()) {
        cost.invalid("must be a 32bit integer");
    }
    security::annotations(annotations, spec);
}

/// The valid volumes by name.
fn volumes<'v>(spec: PodSpecAt<'v>, metadata: Option<ObjectMetaAt<'_>>) -> BTreeMap<&'v str, Volume<'v>> {
    let pod_name = metadata.map_or("", |metadata| metadata.name().text());
    let list = spec.volumes();
    let mut valid = BTreeMap::new();
    let ephemeral_claims: BTreeSet<String> = list
        .iter()
        .filter(|volume| volume.ephemeral().is_set() && !pod_name.is_empty())
        .map(|volume| format!("{pod_name}-{}", volume.name().text()))
        .collect();
    for volume in list {
        let errors_before = volume.error_count();
        volume::one_source(volume, metadata.map(|_| pod_name));
        let name = volume.name();
        name.require_format(names::dns1123_label);
        if valid.contains_key(name.text()) {
            name.duplicate();
        }
        if volume.error_count() == errors_before {
            valid.insert(name.text(), volume.view());
        }
        let claim = volume.persistent_volume_claim();
        if ephemeral_claims.contains(claim.claim_name().text()) {
            claim.claim_name().invalid("must not reference a PVC that gets created for an ephemeral volume");
        }
    }
    valid
}

fn resource_claims<'v>(
    claims: ListAt<'v, PodResourceClaim<'v>>,
    metadata: Option<ObjectMetaAt<'_>>,
) -> BTreeSet<&'v str> {
    let is_mirror = metadata.is_some_and(|metadata| metadata.annotations().key(MIRROR).is_set());
    let mut seen = BTreeSet::new();
    for claim in claims {
        let name = claim.name();
        let is_repeated = !name.is_empty() && !seen.insert(name.text());
        if is_mirror {
            claim.root().child(WHOLE_OBJECT).forbidden("static pods do not support resource claims");
            continue;
        }
        if is_repeated {
            name.duplicate();
        } else {
            name.require_format(names::dns1123_label);
        }
        let (direct, template) = (claim.resource_claim_name(), claim.resource_claim_template_name());
        if direct.is_set() == template.is_set() {
            let why = match direct.is_set() {
                true => "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
                false => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
            };
            claim.invalid_as(go::shown(claim.json(), shown::POD_RESOURCE_CLAIM), why);
        }
        direct.format_if_set(names::dns1123_subdomain);
        template.format_if_set(names::dns1123_subdomain);
    }
    seen
}

/// Resources of the pod must not be lower than the sum of its containers.
fn pod_resources(spec: PodSpecAt<'_>, pod: &PodContext<'_>) {
    let whole = spec.resources();
    if !whole.is_set() {
        return;
    }
    if pod.os == Some("windows") {
        whole.forbidden("may not be set for a windows pod");
        return;
    }
    whole.claims().forbid_if_set("claims may not be set for Resources at pod-level");
    resources::requirements(whole, resources::Owner::Pod, &pod.claims);
    for (side, own) in [(Side::Requests, whole.requests()), (Side::Limits, whole.limits())] {
        let totals = amounts::of_containers(spec.view(), side);
        // Containers may overcommit the pod's limits, except those of huge pages.
        let counts = |resource: &str| matches!(side, Side::Requests) || resources::is_huge_pages(resource);
        for (resource, amount) in own.entries().filter(|(resource, _)| counts(resource)) {
            if let Some(total) =
                totals.get(resource).filter(|total| amount.quantity().is_some_and(|own| *total > own))
            {
                amount.invalid(format!(
                    "must be greater than or equal to aggregate container {} of {total}",
                    side.name()
                ));
            }
        }
    }
    for container in spec.containers().reported_in(&whole) {
        for (resource, limit) in container.resources().limits().reported_at(&container).entries() {
            if let (Some(of_pod), Some(given)) = (whole.limits().key(resource).quantity(), limit.quantity())
                && given > of_pod
            {
                // Upstream's path: `spec.resources.containers[0][cpu].limits`
                limit
                    .reported_as(&limit, "limits")
                    .invalid(format!("must be less than or equal to pod limits of {of_pod}"));
            }
        }
    }
}

/// On the host's network, a container port must equal its host port.
fn host_ports(spec: PodSpecAt<'_>, of_pod: bool) {
    for container in spec.containers() {
        for port in container.ports() {
            let host = port.host_port();
            if (of_pod || host.int() != 0) && host.int() != port.container_port().int() {
                host.invalid_as(host.int(), "must match `containerPort` when `hostNetwork` is true");
            }
        }
    }
}

fn dns(config: PodDNSConfigAt<'_>, is_only_source: bool) {
    let (servers, searches) = (config.nameservers(), config.searches());
    if is_only_source && !config.is_set() {
        config.required("must provide `dnsConfig` when `dnsPolicy` is None");
        return;
    }
    if is_only_source && servers.is_empty() {
        servers.required("must provide at least one DNS nameserver when `dnsPolicy` is None");
        return;
    }
    if servers.len() > 3 {
        servers.invalid("must not have more than 3 nameservers");
    }
    for server in servers {
        ip::address(&server);
    }
    if searches.len() > 32 {
        searches.invalid("must not have more than 32 search paths");
    }
    if searches.texts().map(|search| search.len() + 1).sum::<usize>() > 2049 {
        searches.invalid("must not have more than 2048 characters (including spaces) in the search list");
    }
    for search in searches.iter().filter(|search| search.text() != ".") {
        let name = search.text().strip_suffix('.').unwrap_or(search.text());
        search.format_of(name, names::dns1123_subdomain_with_underscore);
    }
    for option in config.options() {
        if option.name().is_empty() {
            option.required("must not be empty");
        }
    }
}

fn hostname_override(spec: PodSpecAt<'_>) {
    let name = spec.hostname_override();
    if !name.is_set() {
        return;
    }
    if spec.set_hostname_as_fqdn().is_true() {
        name.forbidden("may not be specified when setHostnameAsFQDN is true");
    }
    if spec.host_network().is_true() {
        name.forbidden("may not be specified when hostNetwork is true");
    }
    name.max_bytes(64);
    name.format_even_empty(names::dns1123_subdomain);
}
