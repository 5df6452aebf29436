//! Defaults of a Service.

use super::is_externally_accessible;
use crate::defaulter::{Defaulter, defaulters};
use crate::json;
use crate::views::corev1::{ServiceAffinity, ServiceMut, ServicePortMut, ServiceSpecMut, ServiceType};
use crate::views::{View, ViewMut};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    default_ip_modes,
    |mut spec: ServiceSpecMut<'_>| {
        spec.session_affinity().set_default("None");
        spec.type_().set_default("ClusterIP");
        default_by_type(spec);
    },
    |mut port: ServicePortMut<'_>| {
        port.protocol().set_default("TCP");
        default_target_port(port);
    }
];

/// A load balancer with an address delivers to that address, unless it says otherwise.
fn default_ip_modes(mut service: ServiceMut<'_>) {
    if service.view().spec().type_enum() != ServiceType::LoadBalancer {
        return;
    }
    for mut point in service.status().load_balancer().ingress().items() {
        if !point.view().ip().is_empty() {
            point.ip_mode().set_default("VIP");
        }
    }
}

fn default_by_type(mut spec: ServiceSpecMut<'_>) {
    match spec.view().session_affinity_enum() {
        ServiceAffinity::None => drop(spec.session_affinity_config().remove()),
        ServiceAffinity::ClientIP => {
            spec.session_affinity_config().client_ip().timeout_seconds().set_default(10_800)
        }
        _ => {}
    }
    if is_externally_accessible(spec.view()) {
        spec.external_traffic_policy().set_default("Cluster");
    }
    if matches!(
        spec.view().type_enum(),
        ServiceType::ClusterIP | ServiceType::NodePort | ServiceType::LoadBalancer
    ) {
        spec.internal_traffic_policy().set_default("Cluster");
    }
    if spec.view().type_enum() == ServiceType::LoadBalancer {
        spec.allocate_load_balancer_node_ports().set_default(true);
    }
}

fn default_target_port(mut port: ServicePortMut<'_>) {
    let sent = port.view();
    if json::is_zero(sent.target_port().json()) {
        let number = sent.port();
        port.target_port().set(number);
    }
}
