//! DenyServiceExternalIPs: a service may keep its external IPs, but not get new ones.

use std::collections::HashSet;

use apimachinery::Value;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::Service;
use storage::resources::SERVICES;

use crate::Attributes;

pub(crate) fn check(attributes: &Attributes<'_>, service: &Value) -> Result<(), Status> {
    if !attributes.creates_or_updates(SERVICES) {
        return Ok(());
    }
    let old = Service::of(attributes.old.unwrap_or(&Value::Null));
    let known: HashSet<&str> = old.spec().external_ips().iter().collect();
    let has_no_new = Service::of(service).spec().external_ips().iter().all(|ip| known.contains(ip));
    attributes.require(has_no_new, "Use of external IPs is denied by admission control")
}
