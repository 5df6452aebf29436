//! Counts what objects use of a ResourceQuota: the kind that each name refers to, the amount, and the scopes.
//!
//! Admission and the controller use the same functions, so they get the same numbers. Source: upstream
//! `pkg/quota/v1/evaluator/core` and apiserver `pkg/quota/v1/generic`. What each kind uses is in its strategy
//! (groups/). Not here: comparing with the limit (admission), the quota's status (controllers).

use std::collections::{BTreeMap, BTreeSet};

use crate::Value;
use crate::amounts::{self, Amounts, Side};
use crate::groups::core::persistent_volume_claim::{self, BY_STORAGE_CLASS};
use crate::groups::core::pod;
use crate::groups::core::resources::is_native;
use crate::groups::resource::claim::BY_DEVICE_CLASS;
use crate::kinds::Resource;
use crate::views::View;
use crate::views::corev1::{Pod, ResourceQuota};

/// Resources that each container must specify if a quota limits them.
const REQUIRED: &[&str] =
    &["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];

/// With the name of a DeviceClass after it, the extended resource by which pods request its devices.
pub const OF_DEVICE_CLASS: &str = pod::usage::OF_DEVICE_CLASS;

/// Group and plural of the kind that this name of a quota counts. `None` if it counts nothing.
pub fn counted(name: &str) -> Option<(&str, &str)> {
    if let Some(counted) = name.strip_prefix("count/") {
        return Some(counted.split_once('.').map_or(("", counted), |(plural, group)| (group, plural)));
    }
    if let Some((_, name)) = name.split_once(BY_STORAGE_CLASS) {
        let of_claims = matches!(name, "persistentvolumeclaims" | "requests.storage");
        return of_claims.then_some(("", "persistentvolumeclaims"));
    }
    match name {
        "configmaps" | "secrets" | "replicationcontrollers" | "resourcequotas" => Some(("", name)),
        "services" | "services.nodeports" | "services.loadbalancers" => Some(("", "services")),
        "persistentvolumeclaims" | "requests.storage" => Some(("", "persistentvolumeclaims")),
        _ if name.ends_with(BY_DEVICE_CLASS) => Some(("resource.k8s.io", "resourceclaims")),
        "pods" | "cpu" | "memory" | "ephemeral-storage" => Some(("", "pods")),
        "requests.cpu" | "requests.memory" | "requests.ephemeral-storage" => Some(("", "pods")),
        "limits.cpu" | "limits.memory" | "limits.ephemeral-storage" => Some(("", "pods")),
        _ if name.trim_start_matches("requests.").starts_with("hugepages-") => Some(("", "pods")),
        _ => {
            let requested = name.strip_prefix("requests.")?;
            (!is_native(name) || requested.starts_with(OF_DEVICE_CLASS)).then_some(("", "pods"))
        }
    }
}

/// The DeviceClass whose devices this name of a quota counts.
pub fn device_class(name: &str) -> Option<&str> {
    name.strip_suffix(BY_DEVICE_CLASS)
}

/// Whether this name of a quota counts objects of the resource.
pub fn counts(resource: &Resource, name: &str) -> bool {
    counted(name) == Some((&resource.group, &resource.plural))
}

/// Whether a device plugin offers the resource, such as `nvidia.com/gpu`.
pub fn is_extended(name: &str) -> bool {
    pod::usage::is_extended(name)
}

/// The usage of an object, for all names that a quota may contain.
pub fn usage(resource: &Resource, object: &Value, now_s: i64) -> Amounts {
    let mut used = Amounts::default();
    used.set_count(format!("count/{}", resource.group_resource()), 1);
    resource.rules().quota_usage(object, now_s, &mut used);
    used
}

/// Whether the pod counts. A pod that has ended, or whose deletion is overdue, does not.
pub fn holds_resources(pod: &Value, now_s: i64) -> bool {
    pod::usage::holds_resources(Pod::of(pod), now_s)
}

/// The annotation is older than the field and takes precedence.
pub fn storage_class(claim: &Value) -> &str {
    persistent_volume_claim::storage_class(View::of(claim))
}

/// `scopes` and `scopeSelector` of a quota, as requirements.
pub fn scopes(quota: &Value) -> Vec<Value> {
    let spec = ResourceQuota::of(quota).spec();
    let named =
        spec.scopes().iter().map(|scope| serde_json::json!({"scopeName": scope, "operator": "Exists"}));
    named.chain(spec.scope_selector().match_expressions().as_slice().iter().cloned()).collect()
}

/// Whether a quota with these scopes counts the object.
pub fn is_in_scope(resource: &Resource, scopes: &[Value], object: &Value) -> bool {
    scopes.iter().all(|scope| fits_scope(resource, scope, object))
}

/// Whether the object matches one requirement (`scopeName`, `operator`, `values`).
pub fn fits_scope(resource: &Resource, scope: &Value, object: &Value) -> bool {
    resource.rules().matches_quota_scope(object, scope)
}

/// A pod with a deadline.
pub fn is_terminating(pod: &Value) -> bool {
    pod::usage::has_deadline(Pod::of(pod))
}

/// The containers that do not specify a resource which a quota with these names requires: `must specify cpu for: a,b`.
pub fn unsaid<'a>(pod: &Value, names: impl Iterator<Item = &'a str>) -> Option<String> {
    let required: Vec<&str> = names.filter(|name| REQUIRED.contains(name)).collect();
    if required.is_empty() || amounts::has_own_resources(pod) {
        return None;
    }
    let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let spec = Pod::of(pod).spec();
    for container in spec.containers().iter().chain(spec.init_containers()) {
        for name in &required {
            let (side, resource) = match name.strip_prefix("limits.") {
                Some(resource) => (Side::Limits, resource),
                None => (Side::Requests, name.trim_start_matches("requests.")),
            };
            if !side.of(container.resources()).contains_key(resource) {
                missing.entry(name).or_default().insert(container.name());
            }
        }
    }
    let missing = missing.into_iter().map(|(name, containers)| {
        format!("{name} for: {}", containers.into_iter().collect::<Vec<_>>().join(","))
    });
    let missing: Vec<String> = missing.collect();
    (!missing.is_empty()).then(|| format!("must specify {}", missing.join("; ")))
}

#[cfg(test)]
mod tests;
