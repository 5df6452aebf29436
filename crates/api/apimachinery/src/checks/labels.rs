//! Labels, annotations and label selectors.

use crate::views::metav1::{LabelSelector, LabelSelectorAt, LabelSelectorRequirementAt};
use crate::views::{TextMapAt, TextsAt, View};
use crate::{names, selector};

/// Most bytes of all annotation keys and values together.
const ANNOTATIONS_SIZE_BYTES_MAX: usize = 256 * 1024;

pub(crate) fn labels(labels: TextMapAt<'_>) {
    for (name, value) in labels.view().iter() {
        labels.format_of(name, names::qualified_name);
        labels.format_of(value, names::label_value);
    }
}

pub(crate) fn annotations(annotations: TextMapAt<'_>) {
    let mut size_bytes = 0;
    for (name, value) in annotations.view().iter() {
        for why in names::qualified_name(&name.to_lowercase()) {
            annotations.invalid_as(name, why);
        }
        size_bytes += name.len() + value.len();
    }
    if size_bytes > ANNOTATIONS_SIZE_BYTES_MAX {
        annotations.too_long(ANNOTATIONS_SIZE_BYTES_MAX);
    }
}

pub(crate) fn selector(selector: LabelSelectorAt<'_>) {
    labels(selector.match_labels());
    for one in selector.match_expressions() {
        if !operator_values(one.operator().text(), one.values()) {
            one.operator().invalid_as(one.operator().text(), "not a valid selector operator");
        }
        key_and_values(one);
    }
}

/// Of a requirement on labels or fields. Returns whether the operator is known.
pub(crate) fn operator_values(operator: &str, values: TextsAt<'_>) -> bool {
    match operator {
        "In" | "NotIn" if values.is_empty() => {
            values.required("must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            values.forbidden("may not be specified when `operator` is 'Exists' or 'DoesNotExist'");
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        _ => return false,
    }
    true
}

pub(crate) fn key_and_values(requirement: LabelSelectorRequirementAt<'_>) {
    requirement.key().format_even_empty(names::qualified_name);
    requirement.values().iter().for_each(|value| value.format(names::label_value));
}

/// Whether labels can be matched against it.
pub(crate) fn is_usable(given: LabelSelector<'_>) -> bool {
    selector::LabelSelector::from_value(Some(given.json())).is_ok()
}

/// The selector of a workload must match the labels of its pod template. An invalid selector is no error here.
pub(crate) fn selected_by(labels: TextMapAt<'_>, pods: LabelSelector<'_>) {
    let parsed = selector::LabelSelector::from_value(Some(pods.json()));
    if parsed.is_ok_and(|pods| !pods.matches(|name| labels.view().get(name))) {
        labels.invalid_as(in_order(labels), "`selector` does not match template `labels`");
    }
}

/// Go prints a map in the order of its keys.
pub(crate) fn in_order(labels: TextMapAt<'_>) -> crate::Value {
    let mut shown = labels.json().clone();
    shown.sort_all_objects();
    shown
}
