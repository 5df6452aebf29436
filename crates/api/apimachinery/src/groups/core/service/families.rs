//! The IP families of a Service, from what the client has set and what the cluster has.
//!
//! The registry calls this before it allocates addresses, and so before validation, as upstream does
//! (`pkg/registry/core/service/storage/alloc.go`). Not here: whether a family may change (validation.rs).

use serde_json::json;

use super::{is_headless, needs_cluster_ip, validation};
use crate::Value;
use crate::checks::ip;
use crate::cidr::Family;
use crate::status::FieldError;
use crate::views::corev1::{Service, ServiceMut, ServiceSpec, ServiceSpecAt, ServiceSpecMut};
use crate::views::{View, ViewMut, collect_errors};

const SINGLE: &str = "SingleStack";
const PREFER: &str = "PreferDualStack";
const REQUIRE: &str = "RequireDualStack";

/// Sets `ipFamilyPolicy` and `ipFamilies`, and drops the second address of a Service that becomes single-stack.
/// `configured` are the families of the cluster, the default one first.
pub fn complete_families(
    service: &mut Value,
    old: Option<&Value>,
    configured: &[Family],
) -> Result<(), Vec<FieldError>> {
    let (sent, old) = (Service::of(service).spec(), old.map(|old| Service::of(old).spec()));
    if !needs_cluster_ip(sent) || old.is_some_and(|old| is_settled(sent, old)) {
        return Ok(());
    }
    let is_free = takes_any_family(sent);
    let policy = sent.ip_family_policy().or(old.and_then(|old| old.ip_family_policy()));
    let policy = policy.unwrap_or(if is_free { REQUIRE } else { SINGLE }).to_owned();
    ServiceMut::of(service).spec().ip_family_policy().set(policy.as_str());
    check(service, validation::ip_families)?;
    if let Some(old) = old.filter(|_| policy == SINGLE) {
        drop_second(ServiceMut::of(service).spec(), old);
    }
    check(service, |spec| {
        fits_policy(spec, old);
        addresses_are_configured(spec, configured);
    })?;
    if !is_free {
        check(service, |spec| families_are_configured(spec, configured))?;
    }
    let spec = Service::of(service).spec();
    let mut families: Vec<Family> = spec.ip_families().iter().filter_map(Family::named).collect();
    families.extend(spec.cluster_ips().iter().skip(families.len()).filter_map(ip::of).map(Family::of));
    if families.is_empty() {
        families.extend(configured.first());
    }
    if families.len() == 1 && policy != SINGLE && (is_free || configured.len() == 2) {
        families.push(families[0].other());
    }
    let names = families.into_iter().map(Family::name);
    ServiceMut::of(service).spec().ip_families().set_json(names.collect());
    Ok(())
}

/// Without an address and a selector, its endpoints are a client's, which may be of any family.
fn takes_any_family(spec: ServiceSpec<'_>) -> bool {
    is_headless(spec) && spec.selector().is_empty()
}

/// An update that is about other fields leaves these alone, also if the cluster has got other families.
fn is_settled(new: ServiceSpec<'_>, old: ServiceSpec<'_>) -> bool {
    new.type_() == old.type_()
        && !old.ip_families().is_empty()
        && new.ip_families().is_same(old.ip_families())
        && new.cluster_ips().is_same(old.cluster_ips())
        && new.ip_family_policy() == old.ip_family_policy()
        && (new.ip_family_policy() == Some(PREFER) || takes_any_family(new) == takes_any_family(old))
}

fn check(service: &Value, rules: impl FnOnce(ServiceSpecAt<'_>)) -> Result<(), Vec<FieldError>> {
    let errors = collect_errors(service, |at| rules(at.typed::<Service<'_>>().spec()));
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// A client needs to change only the policy.
fn drop_second(mut spec: ServiceSpecMut<'_>, old: ServiceSpec<'_>) {
    let first = |list: &[Value]| json!(list[..1]);
    if old.cluster_ips().len() > 1 && spec.view().cluster_ips().is_same(old.cluster_ips()) {
        spec.cluster_ips().set_json(first(old.cluster_ips().as_slice()));
    }
    if old.ip_families().len() > 1 && spec.view().ip_families().is_same(old.ip_families()) {
        spec.ip_families().set_json(first(old.ip_families().as_slice()));
    }
}

fn fits_policy(spec: ServiceSpecAt<'_>, old: Option<ServiceSpec<'_>>) {
    let policy = spec.ip_family_policy();
    let had = old.map_or([0, 0], |old| [old.cluster_ips().len(), old.ip_families().len()]);
    for (has, had, one, many) in [
        (spec.cluster_ips().len(), had[0], "cluster IP", "cluster IPs"),
        (spec.ip_families().len(), had[1], "IP family", "IP families"),
    ] {
        if policy.text() == SINGLE && has == 2 {
            policy.invalid(format!("must be '{REQUIRE}' or '{PREFER}' when multiple {many} are specified"));
        } else if policy.text() != SINGLE && (1..had).contains(&has) {
            policy.invalid(format!("must be '{SINGLE}' to release the secondary {one}"));
        }
    }
}

/// Of the addresses whose family the client has not named.
fn addresses_are_configured(spec: ServiceSpecAt<'_>, configured: &[Family]) {
    let addresses = spec.cluster_ips();
    for address in addresses.iter().skip(spec.ip_families().len()) {
        if let Some(family) = ip::of(address.text()).map(Family::of).filter(|its| !configured.contains(its)) {
            let why = format!("{} is not configured on this cluster", family.name());
            address.invalid_as(addresses.json().clone(), why);
        }
    }
}

fn families_are_configured(spec: ServiceSpecAt<'_>, configured: &[Family]) {
    if spec.ip_family_policy().text() == REQUIRE && configured.len() < 2 {
        spec.ip_family_policy().invalid("this cluster is not configured for dual-stack services");
    }
    for family in spec.ip_families() {
        if !configured.iter().any(|known| known.name() == family.text()) {
            family.invalid("not configured on this cluster");
        }
    }
}
