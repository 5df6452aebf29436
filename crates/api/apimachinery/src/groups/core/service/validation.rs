//! Validation of a Service.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;

use super::{
    PROTOCOLS, cluster_ips, is_externally_accessible, is_on_nodes, needs_cluster_ip, needs_health_check_port,
};
use crate::checks::{go, ip, labels};
use crate::views::ListAt;
use crate::views::corev1::{ServiceAt, ServicePort, ServiceSpec, ServiceSpecAt, ServiceType};
use crate::{checks, names};

const AFFINITY_S_MAX: i64 = 86_400;
pub(super) const OLD_TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-aware-hints";
pub(super) const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";
const OLD_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";

pub(super) fn service(service: ServiceAt<'_>) {
    let [mode, old_mode] =
        [TOPOLOGY_MODE, OLD_TOPOLOGY_MODE].map(|key| service.metadata().annotations().key(key));
    if mode.is_set() && old_mode.is_set() && mode.text() != old_mode.text() {
        mode.invalid(format!("must match annotations[{OLD_TOPOLOGY_MODE}] when both are specified"));
    }
    let spec = service.spec();
    let (ports, type_) = (spec.ports(), spec.type_().text());
    let headless = has_no_address(spec.view());
    if ports.is_empty() && !headless && type_ != "ExternalName" {
        ports.required("");
    }
    if headless && is_on_nodes(spec.view()) {
        spec.cluster_ips()
            .item(0)
            .invalid_as("None", format!("may not be set to 'None' for {type_} services"));
    }
    if type_ == "ExternalName" {
        external_name(spec);
    }
    ports_of(ports);
    labels::labels(spec.selector());
    session_affinity(spec);
    if type_ != "ExternalName" {
        ip_families(spec);
    }
    for address in spec.external_ips() {
        if let Some(given) = ip::address(&address) {
            ip::reachable(&address, given);
        }
    }
    spec.type_().require_one_of(&["ClusterIP", "ExternalName", "LoadBalancer", "NodePort"]);
    unique_ports(ports, type_);
    load_balancer(service);
    traffic_policies(spec);
}

/// A Service that becomes dual-stack gets its second address even if the client has set the first to `None`.
fn has_no_address(spec: ServiceSpec<'_>) -> bool {
    cluster_ips(spec) == ["None"]
}

fn external_name(spec: ServiceSpecAt<'_>) {
    const WHY: &str = "may not be set for ExternalName services";
    for list in [spec.cluster_ips(), spec.ip_families()].iter().filter(|list| !list.is_empty()) {
        list.forbidden(WHY);
    }
    spec.ip_family_policy().forbid_if_set(WHY);
    let name = spec.external_name();
    match name.text().strip_suffix('.').unwrap_or(name.text()) {
        "" => name.required(""),
        bare => name.format_of(bare, names::dns1123_subdomain),
    }
}

fn ports_of(ports: ListAt<'_, ServicePort<'_>>) {
    let mut seen = BTreeSet::new();
    for port in ports {
        let name = port.name();
        if name.is_empty() {
            if ports.len() > 1 {
                name.required("");
            }
        } else {
            name.format(names::dns1123_label);
            if !seen.insert(name.text()) {
                name.duplicate();
            }
        }
        checks::port_number(&port.port());
        port.protocol().require_one_of(PROTOCOLS);
        checks::port_number_or_name(port.target_port());
        port.app_protocol().format_if_set(names::qualified_name);
    }
}

fn unique_ports(ports: ListAt<'_, ServicePort<'_>>, type_: &str) {
    let (mut nodes, mut own) = (BTreeSet::new(), BTreeSet::new());
    for port in ports.iter().filter(|port| port.node_port().int() != 0) {
        let node = port.node_port();
        if type_ == "ClusterIP" {
            node.forbidden("may not be used when `type` is 'ClusterIP'");
        }
        if !nodes.insert((port.protocol().text(), node.int())) {
            node.duplicate();
        }
    }
    for port in ports {
        if !own.insert((port.protocol().text(), port.port().int())) {
            port.duplicate_as(go::shown(port.json(), go::SERVICE_PORT));
        }
    }
}

fn session_affinity(spec: ServiceSpecAt<'_>) {
    let affinity = spec.session_affinity();
    affinity.require_one_of(&["ClientIP", "None"]);
    let timeout = spec.session_affinity_config().client_ip().timeout_seconds();
    if affinity.text() == "ClientIP" && !(1..=AFFINITY_S_MAX).contains(&timeout.int()) {
        timeout.invalid(format!("must be greater than 0 and less than {AFFINITY_S_MAX}"));
    }
}

/// Checks the cluster IPs and their IP families.
pub(super) fn ip_families(spec: ServiceSpecAt<'_>) {
    let (address, addresses) = (spec.cluster_ip(), spec.cluster_ips());
    let (given, policy) = (spec.ip_families(), spec.ip_family_policy());
    match addresses.view().first() {
        Some(_) if address.is_empty() => addresses.invalid("must be empty when `clusterIP` is not specified"),
        Some(first) if first != address.text() => addresses.invalid("first value must match `clusterIP`"),
        _ => {}
    }
    let mut seen = BTreeSet::new();
    for family in given {
        family.one_of_even_empty(&["IPv4", "IPv6"]);
        if !seen.insert(family.text()) {
            family.duplicate();
        }
    }
    policy.one_of_if_set(&["PreferDualStack", "RequireDualStack", "SingleStack"]);
    let headless = addresses.view().first() == Some("None");
    if headless && addresses.len() > 1 {
        addresses.invalid("'None' must be the first and only value");
    }
    let named = addresses.iter().skip(headless.into());
    let found: Vec<IpAddr> = named.filter_map(|address| ip::address(&address)).collect();
    if addresses.len() > 2 {
        addresses.invalid("may only hold up to 2 values");
    }
    if found.len() != addresses.len() {
        return;
    }
    if found.len() > 1 && found.iter().all(|address| address.is_ipv4() == found[0].is_ipv4()) {
        addresses.invalid("may specify no more than one IP for each IP family");
    }
    for (index, ((address, found), family)) in addresses.iter().zip(&found).zip(given.texts()).enumerate() {
        if matches!((family, found.is_ipv4()), ("IPv4", false) | ("IPv6", true)) {
            address.invalid(format!("expected an {family} value as indicated by `ipFamilies[{index}]`"));
        }
    }
}

fn load_balancer(service: ServiceAt<'_>) {
    const ONLY: &str = "may only be used when `type` is 'LoadBalancer'";
    let spec = service.spec();
    let balanced = spec.type_().text() == "LoadBalancer";
    let ranges = spec.load_balancer_source_ranges().reported_as(&spec, "LoadBalancerSourceRanges");
    let old_ranges = service.metadata().annotations().key(OLD_RANGES);
    if !ranges.is_empty() {
        if !balanced {
            ranges.forbidden(ONLY);
        }
        for range in ranges {
            ip::range_in(&range, range.text().trim());
        }
    } else if old_ranges.is_set() {
        if !balanced {
            old_ranges.forbidden(ONLY);
        }
        for range in old_ranges.text().split(',').filter(|_| !old_ranges.text().trim().is_empty()) {
            ip::range_in(&old_ranges, range.trim());
        }
    }
    if balanced {
        spec.load_balancer_class().format_if_set(names::qualified_name);
    } else {
        spec.allocate_load_balancer_node_ports().forbid_if_set(ONLY);
        spec.load_balancer_class().forbid_if_set(ONLY);
    }
}

fn traffic_policies(spec: ServiceSpecAt<'_>) {
    let policy = spec.external_traffic_policy();
    if is_externally_accessible(spec.view()) {
        policy.require_one_of(&["Cluster", "Local"]);
    } else if !policy.is_empty() {
        policy.invalid("may only be set for externally-accessible services");
    }
    let port = spec.health_check_node_port();
    if port.int() != 0 && needs_health_check_port(spec.view()) {
        checks::port_number(&port);
    } else if port.int() != 0 {
        port.invalid("may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'");
    }
    spec.internal_traffic_policy().one_of_if_set(&["Cluster", "Local"]);
    spec.traffic_distribution().one_of_if_set(&["PreferClose", "PreferSameZone", "PreferSameNode"]);
}

/// Whether the second address and family may come or go is decided before (families.rs).
pub(super) fn update(spec: ServiceSpecAt<'_>, old: ServiceSpec<'_>) {
    const WHY: &str = "may not change once set";
    let new = spec.view();
    if needs_cluster_ip(new) && needs_cluster_ip(old) {
        let addresses = spec.cluster_ips();
        for (address, _) in addresses.iter().zip(cluster_ips(old)).filter(|(new, old)| new.text() != *old) {
            address.invalid_as(json!(cluster_ips(new)), WHY);
        }
        let families = spec.ip_families();
        let is_changed = families.texts().zip(old.ip_families()).any(|(new, old)| new != old);
        if is_changed && !has_no_address(old) && !has_no_address(new) {
            // Upstream shows the addresses if the number of families changes.
            let shown = if families.len() == old.ip_families().len() { families } else { addresses };
            families.item(0).invalid_as(shown.json().clone(), WHY);
        }
    }
    let stays_balanced =
        new.type_enum() == ServiceType::LoadBalancer && old.type_enum() == ServiceType::LoadBalancer;
    if stays_balanced && new.load_balancer_class() != old.load_balancer_class() {
        spec.load_balancer_class().invalid(WHY);
    }
    let port = spec.health_check_node_port();
    if needs_health_check_port(old)
        && needs_health_check_port(new)
        && port.differs_from(old.health_check_node_port())
    {
        port.forbidden("field is immutable");
    }
}
