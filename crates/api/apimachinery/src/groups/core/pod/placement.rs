//! Rules for the placement of a pod: affinity, tolerations, topology spread.

use std::collections::{BTreeMap, BTreeSet};

use crate::checks::labels;
use crate::names;
use crate::views::corev1::{
    AffinityAt, NodeSelectorAt, NodeSelectorTermAt, PodAffinityTermAt, Toleration, TopologySpreadConstraint,
};
use crate::views::metav1::LabelSelector;
use crate::views::{At, Cursor, List, ListAt, TextsAt, View};

pub(crate) const TAINT_EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];

pub(super) fn affinity(affinity: AffinityAt<'_>) {
    let node = affinity.node_affinity();
    let required = node.required_during_scheduling_ignored_during_execution();
    if required.is_set() {
        node_selector(required);
    }
    for term in node.preferred_during_scheduling_ignored_during_execution() {
        weight(term.weight());
        node_term(term.preference(), false);
    }
    for pods in [affinity.pod_affinity(), affinity.pod_anti_affinity().cast()] {
        for term in pods.required_during_scheduling_ignored_during_execution() {
            pod_term(term);
        }
        for term in pods.preferred_during_scheduling_ignored_during_execution() {
            weight(term.weight());
            pod_term(term.pod_affinity_term());
        }
    }
}

fn weight(weight: At<'_, i64>) {
    if !(1..=100).contains(&weight.int()) {
        weight.invalid_as(weight.int(), "must be in the range 1-100");
    }
}

pub(crate) fn node_selector(selector: NodeSelectorAt<'_>) {
    let terms = selector.node_selector_terms();
    terms.require("must have at least one node selector term");
    for term in terms {
        node_term(term, true);
    }
}

/// `strict` also checks the values. Preferences are not strict, because one that no node meets does no harm.
fn node_term(term: NodeSelectorTermAt<'_>, strict: bool) {
    for requirement in term.match_expressions() {
        let (operator, values) = (requirement.operator(), requirement.values());
        match operator.text() {
            "In" | "NotIn" if values.is_empty() => {
                values.required("must be specified when `operator` is 'In' or 'NotIn'");
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                values.forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
            }
            "Gt" | "Lt" if values.len() != 1 => {
                values.required("must be specified single value when `operator` is 'Lt' or 'Gt'");
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
            other => operator.invalid_as(other, "not a valid selector operator"),
        }
        requirement.key().format_even_empty(names::qualified_name);
        for value in values.iter().filter(|_| strict) {
            value.format(names::label_value);
        }
    }
    for requirement in term.match_fields() {
        let (operator, values, key) = (requirement.operator(), requirement.values(), requirement.key());
        match operator.text() {
            "In" | "NotIn" if values.len() != 1 => {
                let why = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
                values.required(why);
            }
            "In" | "NotIn" => {}
            other => operator.invalid_as(other, "not a valid selector operator"),
        }
        if key.text() == "metadata.name" {
            values.iter().for_each(|value| value.format_even_empty(names::dns1123_subdomain));
        } else {
            key.invalid_as(key.text(), "not a valid field selector key");
        }
    }
}

fn pod_term(term: PodAffinityTermAt<'_>) {
    labels::selector(term.label_selector());
    labels::selector(term.namespace_selector());
    for namespace in term.namespaces().texts() {
        term.child("namespace").format_of(namespace, names::dns1123_label);
    }
    label_keys(
        &term,
        term.label_selector().view(),
        term.match_label_keys(),
        Some(term.mismatch_label_keys()),
    );
    term.topology_key().require("can not be empty");
    term.topology_key().format_even_empty(names::qualified_name);
}

pub(crate) fn tolerations(tolerations: ListAt<'_, Toleration<'_>>) {
    for toleration in tolerations {
        let (key, operator, value) = (toleration.key(), toleration.operator(), toleration.value().text());
        key.format(names::qualified_name);
        if key.is_empty() && operator.text() != "Exists" {
            let why =
                "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            operator.invalid_as(operator.text(), why);
        }
        let effect = toleration.effect();
        if toleration.toleration_seconds().is_set() && effect.text() != "NoExecute" {
            effect.invalid_as(effect.text(), "effect must be 'NoExecute' when `tolerationSeconds` is set");
        }
        match operator.text() {
            "" | "Equal" => {
                let reasons = names::label_value(value);
                if !reasons.is_empty() {
                    operator.invalid_as(value, reasons.join(";"));
                }
            }
            "Exists" if !value.is_empty() => {
                operator.invalid_as(value, "value must be empty when `operator` is 'Exists'");
            }
            "Exists" => {}
            "Lt" | "Gt" => operator.unsupported(&["Equal", "Exists", "Lt", "Gt"]),
            _ => operator.unsupported(&["Equal", "Exists"]),
        }
        effect.one_of(TAINT_EFFECTS);
    }
}

pub(super) fn topology_spread(constraints: ListAt<'_, TopologySpreadConstraint<'_>>) {
    let pairs = constraints.view().iter().map(|one| (one.topology_key(), one.when_unsatisfiable()));
    let last_index: BTreeMap<_, usize> = pairs.zip(0..).collect();
    for (index, constraint) in constraints.iter().enumerate() {
        let (skew, domains) = (constraint.max_skew(), constraint.min_domains());
        if skew.int() <= 0 {
            skew.invalid_as(skew.int(), "must be greater than zero");
        }
        let (topology, action) = (constraint.topology_key(), constraint.when_unsatisfiable());
        topology.require("can not be empty");
        if !matches!(action.text(), "DoNotSchedule" | "ScheduleAnyway") {
            action.unsupported_as(action.text(), &["DoNotSchedule", "ScheduleAnyway"]);
        }
        if last_index[&(topology.text(), action.text())] > index {
            let shown = format!("{{{}, {}}}", topology.text(), action.text());
            constraint.child("{topologyKey, whenUnsatisfiable}").duplicate_as(shown);
        }
        if domains.number().is_some_and(|domains| domains <= 0) {
            domains.invalid("must be greater than zero");
        }
        if domains.is_set() && action.text() != "DoNotSchedule" {
            let why =
                format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {}", action.text());
            domains.invalid(why);
        }
        constraint.node_affinity_policy().one_of_if_set(&["Honor", "Ignore"]);
        constraint.node_taints_policy().one_of_if_set(&["Honor", "Ignore"]);
        label_keys(&constraint, constraint.label_selector().view(), constraint.match_label_keys(), None);
        labels::selector(constraint.label_selector());
    }
}

/// Label keys whose values are added to a selector. They need a selector and must not occur in it.
fn label_keys<'a>(
    owner: &Cursor<'_>,
    selector: LabelSelector<'_>,
    matching: TextsAt<'a>,
    mismatching: Option<TextsAt<'a>>,
) {
    for keys in [Some(matching), mismatching].into_iter().flatten() {
        if !selector.is_set() && !keys.is_empty() {
            keys.forbidden("must not be specified when labelSelector is not set");
        } else {
            keys.iter().for_each(|key| key.format_even_empty(names::qualified_name));
        }
    }
    // For each of these keys, the server adds one expression to the selector of a new pod (prepare.rs). A second one
    // must be from the client.
    let indexes: BTreeMap<&str, usize> = matching.texts().zip(0..).collect();
    let mut selected: BTreeSet<&str> = selector.match_labels().keys().collect();
    for key in selector.match_expressions().iter().map(|expression| expression.key()) {
        if !selected.insert(key)
            && let Some(index) = indexes.get(key)
        {
            // Upstream omits `matchLabelKeys` in this path.
            owner
                .typed::<List<'_, &str>>()
                .item(*index)
                .invalid_as(key, "exists in both matchLabelKeys and labelSelector");
        }
    }
    let excluded: BTreeSet<&str> = mismatching.into_iter().flat_map(|keys| keys.texts()).collect();
    for key in matching.iter().filter(|key| excluded.contains(key.text())) {
        key.invalid("exists in both matchLabelKeys and mismatchLabelKeys");
    }
}
