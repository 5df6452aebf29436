//! Warnings about a Service: fields that are deprecated, have no effect, or have an unusual notation.

use super::is_headless;
use super::validation::{OLD_TOPOLOGY_MODE, TOPOLOGY_MODE};
use crate::checks::ip;
use crate::views::corev1::ServiceAt;

pub(super) fn service(service: ServiceAt<'_>) {
    if service.metadata().annotations().key(OLD_TOPOLOGY_MODE).is_set() {
        service.warn(format!(
            "annotation {OLD_TOPOLOGY_MODE} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    let spec = service.spec();
    let is_alias = spec.type_().text() == "ExternalName";
    let has_external_ips = !spec.external_ips().is_empty();
    spec.cluster_ips().iter().for_each(|address| ip::warn_of_address(&address));
    if is_headless(spec.view()) && !is_alias {
        for (field, is_used) in [
            ("loadBalancerIP", !spec.load_balancer_ip().is_empty()),
            ("externalIPs", has_external_ips),
            ("SessionAffinity", spec.session_affinity().text() != "None"),
        ] {
            if is_used {
                service.warn(format!("spec.{field} is ignored for headless services"));
            }
        }
    }
    spec.external_ips().iter().for_each(|address| ip::warn_of_address(&address));
    if has_external_ips && !is_headless(spec.view()) && !is_alias {
        service.warn("spec.externalIPs is deprecated and may no longer be implemented in some clusters");
    }
    ip::warn_of_address(&spec.load_balancer_ip());
    spec.load_balancer_source_ranges().iter().for_each(|range| ip::warn_of_range(&range));
    if is_alias && has_external_ips {
        service.warn(r#"spec.externalIPs is ignored when spec.type is "ExternalName""#);
    }
    if !is_alias && !spec.external_name().is_empty() {
        service.warn(r#"spec.externalName is ignored when spec.type is not "ExternalName""#);
    }
    if spec.traffic_distribution().text() == "PreferClose" {
        spec.traffic_distribution().warn(r#""PreferClose" is deprecated; use "PreferSameZone""#);
    }
}
