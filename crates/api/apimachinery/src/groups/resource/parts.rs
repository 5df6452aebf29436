//! What device classes, claims and slices have in common.

use std::collections::HashSet;

use crate::groups::core::volume;
use crate::views::resourcev1::{DeviceSelector, OpaqueDeviceConfigurationAt};
use crate::views::{At, Cursor, ListAt, TextsAt};
use crate::{Value, names};

const SELECTORS_MAX: usize = 32;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;
/// Of a driver's parameters, and of the data that it reports.
const DATA_BYTES_MAX: usize = 10 * 1024;
const IDENTIFIER_BYTES_MAX: usize = 32;
const BINDING_CONDITIONS_MAX: usize = 4;

pub(super) const CONFIGURATIONS_MAX: usize = 32;

pub(super) const TAINT_EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];

/// The items of a list that is too long are not validated.
pub(super) fn list<'a, T: Copy>(list: ListAt<'a, T>, items_max: usize, rules: impl Fn(At<'a, T>)) {
    list.max_items(items_max);
    if list.len() <= items_max {
        list.iter().for_each(rules);
    }
}

/// A list whose items must have different keys.
pub(super) fn set<'a, T: Copy, K: Into<Value>>(
    set: ListAt<'a, T>,
    items_max: usize,
    key: impl Fn(At<'a, T>) -> K,
    rules: impl Fn(At<'a, T>),
) {
    list(set, items_max, rules);
    let mut seen = HashSet::new();
    for item in set.iter().filter(|_| set.len() <= items_max) {
        let key: Value = key(item).into();
        if !seen.insert(key.to_string()) {
            item.duplicate_as(key);
        }
    }
}

pub(super) fn selectors(selectors: ListAt<'_, DeviceSelector<'_>>) {
    list(selectors, SELECTORS_MAX, |selector| {
        let cel = selector.cel();
        if !cel.is_set() {
            cel.required("");
        }
        cel.expression().max_bytes(EXPRESSION_BYTES_MAX);
    });
}

/// The path and text of each expression that is within the limits of validation.
pub(crate) fn expressions(selectors: ListAt<'_, DeviceSelector<'_>>) -> Vec<(String, String)> {
    let all = selectors
        .iter()
        .map(|selector| selector.cel())
        .filter(|cel| cel.is_set() && selectors.len() <= SELECTORS_MAX);
    let valid = all.map(|cel| cel.expression()).filter(|expression| expression.len() <= EXPRESSION_BYTES_MAX);
    valid.map(|expression| (expression.path_text(), expression.text().to_owned())).collect()
}

pub(super) fn opaque_configuration(opaque: OpaqueDeviceConfigurationAt<'_>) {
    if !opaque.is_set() {
        return opaque.required("");
    }
    volume::driver_name(&opaque.driver());
    driver_data(&opaque.parameters());
}

/// A JSON object that only the driver understands.
pub(super) fn driver_data(data: &Cursor<'_>) {
    if !data.is_set() {
        data.required("");
    } else if data.json().to_string().len() > DATA_BYTES_MAX {
        data.too_long(DATA_BYTES_MAX);
    } else if !data.json().is_object() {
        data.invalid_as("<value omitted>", "must be a valid JSON object");
    }
}

/// DNS subdomains, separated by slashes.
pub(super) fn pool_name(name: &Cursor<'_>) {
    if name.require("") {
        name.max_bytes(names::SUBDOMAIN_LENGTH_MAX);
        name.text().split('/').for_each(|part| name.format_of(part, names::dns1123_subdomain));
    }
}

/// The name of an attribute or a capacity: `model`, or `gpu.example.com/model`.
pub(super) fn qualified_name(at: &Cursor<'_>, name: &str) {
    let identifier = |text: &str| {
        at.with(&text.into()).max_bytes(IDENTIFIER_BYTES_MAX);
        at.format_of(text, names::c_identifier);
    };
    match name.split('/').collect::<Vec<_>>()[..] {
        [name] => identifier(name),
        [domain, name] => {
            match domain {
                "" => at.invalid_as("", "the domain must not be empty"),
                _ => volume::driver_name(&at.with(&domain.into())),
            }
            match name {
                "" => at.invalid_as("", "the name must not be empty"),
                _ => identifier(name),
            }
        }
        // Upstream accepts names with more slashes.
        _ => {}
    }
}

/// Conditions that a device must, or must not, report before its pod is bound.
pub(super) fn binding_conditions<'a>(needed: TextsAt<'a>, failures: TextsAt<'a>) {
    for conditions in [needed, failures] {
        list(conditions, BINDING_CONDITIONS_MAX, |one| one.format_even_empty(names::qualified_name));
        set(conditions, usize::MAX, |one| one.text(), |_| {});
    }
    let known: HashSet<&str> = needed.texts().collect();
    for failure in failures.iter().filter(|failure| known.contains(failure.text())) {
        failure.invalid("bindingFailureConditions must not overlap with bindingConditions");
    }
    match (needed.is_empty(), failures.is_empty()) {
        (true, false) => needed.invalid("bindingConditions are required to use bindingFailureConditions"),
        (false, true) => failures.invalid("bindingFailureConditions are required to use bindingConditions"),
        _ => {}
    }
}
