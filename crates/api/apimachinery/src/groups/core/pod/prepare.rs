//! What the server sets in a new pod and in its status. Source: upstream `pkg/registry/core/pod/strategy.go`.

use std::collections::{BTreeMap, VecDeque};

use serde_json::json;

use super::defaults::{Limits, default_pod_resources};
use super::qos;
use super::security::APP_ARMOR;
use crate::strategy::Part;
use crate::views::corev1::{
    ContainerMut, Pod, PodAffinityMut, PodAffinityTermMut, PodMut, PodStatus, PodStatusMut,
};
use crate::views::metav1::LabelSelectorMut;
use crate::views::{Fill, List, View, ViewMut};
use crate::{Value, time};

pub(super) fn create(mut pod: PodMut<'_>, now_s: i64) {
    if !pod.view().spec().scheduling_gates().is_empty() {
        pod.status().conditions().set_json(json!([{
            "type": "PodScheduled", "status": "False", "lastProbeTime": null,
            "lastTransitionTime": time::format_s(now_s),
            "reason": "SchedulingGated", "message": "Scheduling is blocked due to non-empty scheduling gates",
        }]));
    }
    merge_label_keys(&mut pod);
    copy_app_armor_annotations(&mut pod);
}

/// Completes the pod's own resources, and keeps what clients drop that do not know it.
pub(super) fn since_37(part: Part, mut pod: PodMut<'_>, old: Option<Pod<'_>>) {
    let Some(old) = old else {
        default_pod_resources(pod.spec(), Limits::FromContainers);
        let class = qos::class_since_37(pod.view().spec());
        pod.status().qos_class().set(class);
        return;
    };
    if matches!(part, Part::Main | Part::Resize) && !pod.view().spec().resources().is_set() {
        pod.spec().resources().copy_from(old.spec().resources());
    }
    if part == Part::Resize {
        default_pod_resources(pod.spec(), Limits::FromContainers);
    }
    if part == Part::Status {
        let (mut status, old) = (pod.status(), old.status());
        if status.view().resource_claim_statuses().is_empty() {
            status.resource_claim_statuses().copy_from(old.resource_claim_statuses());
        }
        if !status.view().extended_resource_claim_status().is_set() {
            status.extended_resource_claim_status().copy_from(old.extended_resource_claim_status());
        }
        if status.view().node_allocatable_resource_claim_statuses().is_empty() {
            let known = old.node_allocatable_resource_claim_statuses();
            status.node_allocatable_resource_claim_statuses().copy_from(known);
        }
    }
}

/// Terms with `matchLabelKeys` or `mismatchLabelKeys` select by this pod's values of these labels.
fn merge_label_keys(pod: &mut PodMut<'_>) {
    let sent = pod.view();
    if !sent.spec().affinity().is_set() && sent.spec().topology_spread_constraints().is_empty() {
        return;
    }
    let labels: BTreeMap<String, String> =
        sent.metadata().labels().map(|(key, value)| (key.into(), value.into())).collect();
    let expressions = |keys: List<'_, &str>, operator: &str| -> Vec<Value> {
        let found = keys.iter().filter_map(|key| labels.get_key_value(key));
        found.map(|(key, value)| json!({"key": key, "operator": operator, "values": [value]})).collect()
    };
    let add = |mut selector: LabelSelectorMut<'_>, expressions: Vec<Value>| {
        if selector.is_set() && !expressions.is_empty() {
            selector.match_expressions().into_vec().extend(expressions);
        }
    };
    let merge_term = |mut term: PodAffinityTermMut<'_>| {
        let mut all = expressions(term.view().match_label_keys(), "In");
        all.extend(expressions(term.view().mismatch_label_keys(), "NotIn"));
        add(term.label_selector(), all);
    };
    let merge_terms = |mut affinity: PodAffinityMut<'_>| {
        for mut weighted in affinity.preferred_during_scheduling_ignored_during_execution().items() {
            merge_term(weighted.pod_affinity_term());
        }
        affinity.required_during_scheduling_ignored_during_execution().items().for_each(merge_term);
    };
    let mut spec = pod.spec();
    for mut constraint in spec.topology_spread_constraints().items() {
        let all = expressions(constraint.view().match_label_keys(), "In");
        add(constraint.label_selector(), all);
    }
    merge_terms(spec.affinity().pod_affinity());
    merge_terms(spec.affinity().pod_anti_affinity().into());
}

/// A container without an AppArmor profile of its own gets that of its annotation, which is the older form.
fn copy_app_armor_annotations(pod: &mut PodMut<'_>) {
    let sent = pod.view();
    let profiles: BTreeMap<String, Value> = sent
        .metadata()
        .annotations()
        .filter_map(|(key, value)| Some((key.strip_prefix(APP_ARMOR)?.to_owned(), app_armor_profile(value)?)))
        .filter(|(_, profile)| profile != sent.spec().security_context().app_armor_profile().json())
        .collect();
    if profiles.is_empty() || sent.spec().os().name() == "windows" {
        return;
    }
    let copy = |mut container: ContainerMut<'_>| {
        if let Some(profile) = profiles.get(container.view().name()) {
            container.security_context().app_armor_profile().set_default(profile.clone());
        }
    };
    pod.spec().init_containers().items().for_each(copy);
    pod.spec().containers().items().for_each(copy);
}

pub(super) fn app_armor_profile(annotation: &str) -> Option<Value> {
    const NAME_BYTES_MAX: usize = 4095;
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => {
            let name = annotation.strip_prefix("localhost/")?;
            let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.trim() == name;
            is_valid.then(|| json!({"type": "Localhost", "localhostProfile": name}))
        }
    }
}

/// Keeps what clients omit that do not know a field.
pub(super) fn status(mut status: PodStatusMut<'_>, old: PodStatus<'_>) {
    status.qos_class().set_default(old.qos_class());
    status.observed_generation().set_default(old.observed_generation());
    let mut known: BTreeMap<&str, VecDeque<i64>> = BTreeMap::new();
    for condition in old.conditions() {
        known.entry(condition.type_()).or_default().push_back(condition.observed_generation());
    }
    for mut condition in status.conditions().items() {
        if let Some(generation) = known.get_mut(condition.view().type_()).and_then(VecDeque::pop_front) {
            condition.observed_generation().set_default(generation);
        }
    }
}
