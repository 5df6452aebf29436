//! Names and amounts of resources, in containers, quotas and limit ranges.

use std::collections::{BTreeMap, BTreeSet};

use crate::quantity::Quantity;
use crate::views::corev1::{ResourceClaim, ResourceRequirementsAt};
use crate::views::{Cursor, ListAt, ResourceListAt};
use crate::{Value, names, views};

const HUGE_PAGES: &str = "hugepages-";
const OBJECT_COUNTS: &[&str] = &[
    "pods",
    "resourcequotas",
    "services",
    "replicationcontrollers",
    "secrets",
    "configmaps",
    "persistentvolumeclaims",
    "services.nodeports",
    "services.loadbalancers",
];
const AMOUNTS: &[&str] = &[
    "cpu",
    "memory",
    "ephemeral-storage",
    "requests.cpu",
    "requests.memory",
    "requests.storage",
    "requests.ephemeral-storage",
    "limits.cpu",
    "limits.memory",
    "limits.ephemeral-storage",
];
const CONTAINER: &[&str] = &["cpu", "memory", "ephemeral-storage"];
const COMPUTE: &[&str] = &["cpu", "memory"];

/// The object that has resources. It determines the allowed names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Container,
    Pod,
}

pub(super) fn is_huge_pages(name: &str) -> bool {
    name.starts_with(HUGE_PAGES)
}

pub(super) fn is_quota(name: &str) -> bool {
    OBJECT_COUNTS.contains(&name)
        || AMOUNTS.contains(&name)
        || is_huge_pages(name)
        || name.strip_prefix("requests.").is_some_and(is_huge_pages)
}

/// Whether Kubernetes itself defines the resource.
pub(crate) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// A resource of a device plugin, such as `nvidia.com/gpu`. It is an integer and cannot be overcommitted.
pub(crate) fn is_extended(name: &str) -> bool {
    !is_native(name)
        && !name.starts_with("requests.")
        && names::qualified_name(&format!("requests.{name}")).is_empty()
}

pub(super) fn may_overcommit(name: &str) -> bool {
    is_native(name) && !is_huge_pages(name)
}

/// For defaults: adds the entries of the resource list `from` that `to` lacks.
pub(super) fn add_missing(to: views::MapMut<'_, views::Place<'_>>, from: Value) {
    let Value::Object(from) = from else { return };
    if from.is_empty() {
        return;
    }
    let to = to.into_map();
    for (name, amount) in from {
        to.entry(name).or_insert(amount);
    }
}

/// Reports an invalid resource name. Returns true if the name is valid.
pub(super) fn name(at: &Cursor<'_>, name: &str) -> bool {
    let reasons = names::qualified_name(name);
    if !reasons.is_empty() {
        for why in reasons {
            at.invalid_as(name, why);
        }
        return false;
    }
    let known = name.contains('/') || is_quota(name) || name == "storage";
    if !known {
        at.invalid_as(name, "must be a standard resource type or fully qualified");
    }
    known
}

pub(crate) fn container_name(at: &Cursor<'_>, resource: &str) {
    name(at, resource);
    if !resource.contains('/') {
        if !CONTAINER.contains(&resource) && !is_huge_pages(resource) {
            at.invalid_as(resource, "must be a standard resource for containers");
        }
    } else if !is_native(resource) && !is_extended(resource) {
        at.invalid_as(resource, "doesn't follow extended resource name standard");
    }
}

/// Requires an amount that is not negative, and an integer for countable resources.
pub(crate) fn amount(at: &Cursor<'_>, resource: &str) {
    let Some(amount) = at.quantity() else { return };
    // The check parses the amount again, which valid objects are spared.
    if amount.is_negative() {
        at.amount_not_negative();
    }
    if (OBJECT_COUNTS.contains(&resource) || is_extended(resource)) && has_fraction(amount) {
        at.invalid("must be an integer");
    }
}

/// An amount that is too large to count in thousandths has none.
fn has_fraction(amount: Quantity) -> bool {
    let millis = amount.to_millis();
    millis % 1000 != 0 && millis.saturating_abs() < i64::MAX
}

fn whole_pages(at: &Cursor<'_>, resource: &str) {
    let (Some(size), Some(amount)) = (resource.strip_prefix(HUGE_PAGES), at.quantity()) else { return };
    let divides = |size: Quantity| {
        size > Quantity::ZERO && size.to_millis() % 1000 == 0 && amount.to_units() % size.to_units() == 0
    };
    if !Quantity::parse(size).is_ok_and(divides) {
        at.invalid(format!("{amount} is not positive integer multiple of {resource}"));
    }
}

/// Warns of an amount of memory or storage that is no whole number of bytes.
pub(super) fn warn_of_fraction(at: &Cursor<'_>) {
    // Only these suffixes and negative exponents can give a fraction.
    let may_be_fraction = at.text().contains(['m', 'n', 'u', '-']);
    if may_be_fraction && at.quantity().is_some_and(has_fraction) {
        at.warn(format!("fractional byte value {:?} is invalid, must be an integer", at.text()));
    }
}

/// `limits`, `requests` and `claims`; `claims` are those of the pod.
pub(super) fn requirements(resources: ResourceRequirementsAt<'_>, owner: Owner, claims: &BTreeSet<&str>) {
    limits_and_requests(&resources, resources.limits(), resources.requests(), owner);
    used_claims(resources.claims(), claims);
}

/// The overhead of a runtime, which has the rules of a container's limits. Errors name it `at.limits`.
pub(crate) fn overhead<'a>(at: &Cursor<'a>, amounts: ResourceListAt<'a>) {
    limits_and_requests(
        at,
        amounts.reported_as(at, "limits"),
        at.child("requests").typed(),
        Owner::Container,
    );
}

fn limits_and_requests<'a>(
    resources: &Cursor<'_>,
    limits: ResourceListAt<'a>,
    requests: ResourceListAt<'a>,
    owner: Owner,
) {
    let check = |resource: &str, at: &Cursor<'_>| {
        match owner {
            Owner::Container => container_name(at, resource),
            Owner::Pod if name(at, resource) && !COMPUTE.contains(&resource) && !is_huge_pages(resource) => {
                at.unsupported_as(resource, &["cpu", HUGE_PAGES, "memory"]);
            }
            Owner::Pod => {}
        }
        amount(at, resource);
    };
    for (resource, limit) in limits.entries() {
        check(resource, &limit);
        whole_pages(&limit, resource);
    }
    for (resource, request) in requests.entries() {
        check(resource, &request);
        match (limits.key(resource).quantity(), request.quantity()) {
            (Some(limit), Some(wanted)) if wanted != limit && !may_overcommit(resource) => {
                let why = format!("must be equal to {resource} limit of {limit}");
                requests.invalid_as(request.json().clone(), why);
            }
            (Some(limit), Some(wanted)) if wanted > limit => {
                let why = format!("must be less than or equal to {resource} limit of {limit}");
                requests.invalid_as(request.json().clone(), why);
            }
            (None, _) if !may_overcommit(resource) => {
                limits.required("Limit must be set for non overcommitable resources");
            }
            _ => {}
        }
        whole_pages(&request, resource);
    }
    let names: Vec<&str> = limits.entries().chain(requests.entries()).map(|(resource, _)| resource).collect();
    if names.iter().any(|name| is_huge_pages(name)) && !names.iter().any(|name| COMPUTE.contains(name)) {
        resources.forbidden("HugePages require cpu or memory");
    }
}

fn used_claims(used: ListAt<'_, ResourceClaim<'_>>, claims: &BTreeSet<&str>) {
    // The requests of each claim; an empty one stands for all.
    let mut seen: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for claim in used {
        let (name, request) = (claim.name().text(), claim.request());
        if name.is_empty() {
            claim.required("");
            continue;
        }
        let requests = seen.entry(name).or_default();
        if requests.contains("") {
            claim.duplicate_as(name);
        } else {
            request.format(names::dns1123_label);
            if requests.contains(request.text()) {
                claim.duplicate_as(format!("{name}/{}", request.text()));
            } else if request.is_empty() && !requests.is_empty() {
                claim.duplicate_as(name);
            }
            requests.insert(request.text());
        }
        if !claims.contains(name) {
            let known = claims.iter().copied().collect::<Vec<_>>().join(", ");
            let known = if known.is_empty() { " which is empty".to_owned() } else { format!(": {known}") };
            claim
                .with(claim.name().json())
                .not_found(&format!("must be one of the names in pod.spec.resourceClaims{known}"));
        }
    }
}
