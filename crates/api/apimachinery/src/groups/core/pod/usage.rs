//! What a pod uses of a ResourceQuota, and the scopes that it is in. Source: upstream `pkg/quota/v1/evaluator/core`.

use super::has_ended;
use super::qos;
use crate::amounts::{Amounts, Side};
use crate::groups::core::{resource_quota, resources};
use crate::views::View;
use crate::views::corev1::{Affinity, Pod, ResourceQuotaScope, ScopedResourceSelectorRequirement};
use crate::{amounts, time};

pub(crate) const OF_DEVICE_CLASS: &str = "deviceclass.resource.kubernetes.io/";

pub(super) fn add(pod: Pod<'_>, now_s: i64, used: &mut Amounts) {
    if !holds_resources(pod, now_s) {
        return;
    }
    used.set_count("pods", 1);
    let requests = amounts::of_pod(pod.json(), Side::Requests);
    for (name, amount) in requests.iter() {
        match name {
            "cpu" | "memory" | "ephemeral-storage" => used.set(name, amount),
            _ if name.starts_with("hugepages-") => used.set(name, amount),
            _ if is_extended(name) || name.starts_with(OF_DEVICE_CLASS) => {}
            _ => continue,
        }
        used.set(format!("requests.{name}"), amount);
    }
    for (name, amount) in amounts::of_pod(pod.json(), Side::Limits).iter() {
        if matches!(name, "cpu" | "memory" | "ephemeral-storage") {
            used.set(format!("limits.{name}"), amount);
        }
    }
}

pub(crate) fn is_extended(name: &str) -> bool {
    !resources::is_native(name) && !name.starts_with("requests.")
}

pub(crate) fn holds_resources(pod: Pod<'_>, now_s: i64) -> bool {
    let metadata = pod.metadata();
    let deletion =
        metadata.deletion_timestamp().and_then(time::parse_s).zip(metadata.deletion_grace_period_s());
    let is_overdue = deletion.is_some_and(|(deleted_s, grace_s)| now_s > deleted_s.saturating_add(grace_s));
    !is_overdue && !has_ended(pod)
}

pub(crate) fn has_deadline(pod: Pod<'_>) -> bool {
    pod.spec().active_deadline_seconds().is_some_and(|seconds| seconds >= 0)
}

pub(super) fn matches_scope(pod: Pod<'_>, scope: ScopedResourceSelectorRequirement<'_>) -> bool {
    let spec = pod.spec();
    match scope.scope_name_enum() {
        ResourceQuotaScope::Terminating => has_deadline(pod),
        ResourceQuotaScope::NotTerminating => !has_deadline(pod),
        ResourceQuotaScope::BestEffort => qos::class(spec) == "BestEffort",
        ResourceQuotaScope::NotBestEffort => qos::class(spec) != "BestEffort",
        ResourceQuotaScope::CrossNamespacePodAffinity => has_cross_namespace_affinity(spec.affinity()),
        ResourceQuotaScope::PriorityClass => resource_quota::selects(scope, [spec.priority_class_name()]),
        _ => false,
    }
}

fn has_cross_namespace_affinity(affinity: Affinity<'_>) -> bool {
    [affinity.pod_affinity(), affinity.pod_anti_affinity().into()].into_iter().any(|terms| {
        let preferred = terms.preferred_during_scheduling_ignored_during_execution().iter();
        let required = terms.required_during_scheduling_ignored_during_execution().iter();
        let mut terms = required.chain(preferred.map(|weighted| weighted.pod_affinity_term()));
        terms.any(|term| !term.namespaces().is_empty() || term.namespace_selector().is_set())
    })
}
