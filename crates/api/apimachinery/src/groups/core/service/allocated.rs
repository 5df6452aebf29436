//! Allocated values of a Service: an update keeps those that the client omits, and drops those of the old type.
//!
//! Source: upstream's `pkg/registry/core/service/{strategy.go,storage/storage.go}`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{
    cluster_ips, is_externally_accessible, is_on_nodes, needs_cluster_ip, needs_health_check_port,
    needs_node_ports,
};
use crate::views::corev1::{ServiceInternalTrafficPolicy, ServiceSpec, ServiceSpecMut, ServiceType};
use crate::views::{View, ViewMut};

pub(super) fn prepare_create(mut spec: ServiceSpecMut<'_>) {
    let sent = spec.view();
    if !sent.cluster_ip().is_empty() && sent.cluster_ips().is_empty() {
        let addresses = json!([sent.cluster_ip()]);
        spec.cluster_ips().set_json(addresses);
    }
    drop_idle_policy(&mut spec);
}

pub(super) fn prepare_update(mut spec: ServiceSpecMut<'_>, old: ServiceSpec<'_>) {
    for step in [keep_allocated, match_cluster_ips, drop_for_new_type] {
        let before = spec.view().json().clone();
        step(&mut spec, ServiceSpec::of(&before), old);
    }
    drop_idle_policy(&mut spec);
}

/// Upstream validates this field of an ExternalName Service, and never shows it.
fn drop_idle_policy(spec: &mut ServiceSpecMut<'_>) {
    let is_valid = matches!(
        spec.view().internal_traffic_policy_enum(),
        ServiceInternalTrafficPolicy::Cluster | ServiceInternalTrafficPolicy::Local
    );
    drop_if(is_valid && !needs_cluster_ip(spec.view()), spec.internal_traffic_policy());
}

fn node_ports(spec: ServiceSpec<'_>) -> BTreeSet<i64> {
    spec.ports().iter().map(|port| port.node_port()).filter(|number| *number != 0).collect()
}

/// Clients that do not know the allocated values must not remove them.
fn keep_allocated(spec: &mut ServiceSpecMut<'_>, new: ServiceSpec<'_>, old: ServiceSpec<'_>) {
    if needs_cluster_ip(new) && needs_cluster_ip(old) {
        spec.cluster_ip().set_default(old.cluster_ip());
        if new.cluster_ips().is_empty() && !cluster_ips(old).is_empty() {
            spec.cluster_ips().set_json(json!(cluster_ips(old)));
        }
    }
    if needs_health_check_port(new) && needs_health_check_port(old) {
        spec.health_check_node_port().set_default(old.health_check_node_port());
    }
    if !needs_node_ports(new) || !needs_node_ports(old) {
        return;
    }
    let used = node_ports(new);
    let by_name: BTreeMap<&str, i64> =
        old.ports().iter().map(|port| (port.name(), port.node_port())).collect();
    for (mut port, sent) in spec.ports().items().zip(new.ports()) {
        if let Some(known) = by_name.get(sent.name()).filter(|known| !used.contains(known)) {
            port.node_port().set_default(*known);
        }
    }
}

/// The first of `clusterIPs` is `clusterIP`; a client may set only one of the fields.
fn match_cluster_ips(spec: &mut ServiceSpecMut<'_>, new: ServiceSpec<'_>, old: ServiceSpec<'_>) {
    if new.cluster_ip() != old.cluster_ip() && new.cluster_ips().iter().eq(cluster_ips(old)) {
        let address = Some(new.cluster_ip()).filter(|address| !address.is_empty());
        spec.cluster_ips().set_json(address.map(|address| json!([address])).into());
    }
}

/// Removes fields that only the old type uses, unless the client has changed them, which validation then refuses.
fn drop_for_new_type(spec: &mut ServiceSpecMut<'_>, new: ServiceSpec<'_>, old: ServiceSpec<'_>) {
    if needs_cluster_ip(old) && !needs_cluster_ip(new) {
        let is_unchanged = new.cluster_ip() == old.cluster_ip() && cluster_ips(new) == cluster_ips(old);
        drop_if(is_unchanged, spec.cluster_ip());
        drop_if(is_unchanged, spec.cluster_ips());
        drop_if(new.ip_families().is_same(old.ip_families()), spec.ip_families());
        drop_if(new.ip_family_policy() == old.ip_family_policy(), spec.ip_family_policy());
    }
    if is_on_nodes(old) && !is_on_nodes(new) {
        let are_known = node_ports(new).is_subset(&node_ports(old));
        spec.ports().items().for_each(|mut port| drop_if(are_known, port.node_port()));
    }
    if is_externally_accessible(old) && !is_externally_accessible(new) {
        drop_if(
            new.external_traffic_policy() == old.external_traffic_policy(),
            spec.external_traffic_policy(),
        );
    }
    if needs_health_check_port(old) && !needs_health_check_port(new) {
        drop_if(new.health_check_node_port() == old.health_check_node_port(), spec.health_check_node_port());
    }
    if old.type_enum() == ServiceType::LoadBalancer && new.type_enum() != ServiceType::LoadBalancer {
        let is_unchanged = new.allocate_load_balancer_node_ports() == old.allocate_load_balancer_node_ports();
        drop_if(is_unchanged, spec.allocate_load_balancer_node_ports());
        drop_if(new.load_balancer_class() == old.load_balancer_class(), spec.load_balancer_class());
    }
}

fn drop_if<'a>(condition: bool, mut field: impl ViewMut<'a>) {
    if condition {
        field.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Value;

    fn updated(mut new: Value, old: Value) -> Value {
        prepare_update(ViewMut::of(&mut new), View::of(&old));
        new
    }

    #[test]
    fn a_replacement_without_allocated_values_keeps_them() {
        let old = json!({"type": "NodePort", "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"], "ports": [
            {"name": "a", "port": 80, "nodePort": 30080}, {"name": "b", "port": 81, "nodePort": 30081}]});
        let sent = json!({"type": "NodePort", "ports": [
            {"name": "a", "port": 8080}, {"name": "b", "port": 81, "nodePort": 30000}, {"name": "c", "port": 82}]});
        let new = updated(sent, old.clone());
        assert_eq!((&new["clusterIP"], &new["clusterIPs"]), (&old["clusterIP"], &old["clusterIPs"]));
        assert_eq!(
            (&new["ports"][0]["nodePort"], &new["ports"][1]["nodePort"]),
            (&json!(30080), &json!(30000))
        );
        assert!(new["ports"][2].get("nodePort").is_none());
        let swapped = json!({"type": "NodePort", "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 81, "nodePort": 30080}]});
        assert!(updated(swapped, old)["ports"][0].get("nodePort").is_none());
    }

    #[test]
    fn another_type_loses_what_it_cannot_have_but_not_what_the_client_changed() {
        let old = json!({"type": "NodePort", "clusterIP": "10.0.0.9", "ports": [{"port": 80, "nodePort": 30080}], "externalTrafficPolicy": "Cluster"});
        let mut sent = old.clone();
        sent["type"] = json!("ClusterIP");
        let new = updated(sent, old.clone());
        assert_eq!(
            new,
            json!({"type": "ClusterIP", "clusterIP": "10.0.0.9", "clusterIPs": ["10.0.0.9"], "ports": [{"port": 80}]})
        );
        let mut sent = old.clone();
        sent["type"] = json!("ExternalName");
        assert!(updated(sent.clone(), old.clone()).get("clusterIP").is_none());
        sent["clusterIP"] = json!("10.0.0.10");
        assert_eq!(updated(sent, old)["clusterIP"], "10.0.0.10");
    }
}
