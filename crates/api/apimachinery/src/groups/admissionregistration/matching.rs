//! Which requests a webhook or a policy applies to.

use std::collections::BTreeSet;

use serde_json::json;

use crate::checks::labels;
use crate::defaulter::{Defaulter, defaulters};
use crate::views::admissionregistrationv1::{
    MatchCondition, MatchResourcesAt, MatchResourcesMut, NamedRuleWithOperationsMut, RuleWithOperationsAt,
    RuleWithOperationsMut,
};
use crate::views::{Fill, ListAt, TextsAt};
use crate::{checks, names};

const MATCH_CONDITIONS_MAX: usize = 64;
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut resources: MatchResourcesMut<'_>| {
        resources.match_policy().set_default("Equivalent");
        resources.namespace_selector().set_default(json!({}));
        resources.object_selector().set_default(json!({}));
    },
    |mut rule: NamedRuleWithOperationsMut<'_>| rule.scope().set_default("*"),
    |mut rule: RuleWithOperationsMut<'_>| rule.scope().set_default("*")
];

pub(super) const MATCH_POLICIES: &[&str] = &["Equivalent", "Exact"];

pub(super) fn match_resources(resources: MatchResourcesAt<'_>) {
    if !resources.is_set() {
        return;
    }
    resources.match_policy().one_of_even_empty(MATCH_POLICIES);
    for selector in [resources.namespace_selector(), resources.object_selector()] {
        if selector.is_set() {
            labels::selector(selector);
        } else {
            selector.required("");
        }
    }
    for rules in [resources.resource_rules(), resources.exclude_resource_rules()] {
        for rule in rules {
            let mut known = BTreeSet::new();
            for name in rule.resource_names() {
                name.format_even_empty(names::path_segment);
                if !known.insert(name.text()) {
                    name.duplicate();
                }
            }
            rule_with_operations(rule.cast());
        }
    }
}

pub(super) fn match_conditions(conditions: ListAt<'_, MatchCondition<'_>>) {
    conditions.max_items(MATCH_CONDITIONS_MAX);
    let mut known = BTreeSet::new();
    for condition in conditions {
        let (expression, name) = (condition.expression(), condition.name());
        if expression.text().trim().is_empty() {
            expression.required("");
        }
        name.require_format(names::qualified_name);
        if !name.is_empty() && !known.insert(name.text()) {
            name.duplicate();
        }
    }
}

pub(super) fn rule_with_operations(rule: RuleWithOperationsAt<'_>) {
    let operations = rule.operations();
    operations.require("");
    checks::wildcard_alone(operations, "operations");
    for operation in operations.iter().filter(|operation| !OPERATIONS.contains(&operation.text())) {
        operation.unsupported(OPERATIONS);
    }
    let (groups, versions) = (rule.api_groups(), rule.api_versions());
    groups.require("");
    checks::wildcard_alone(groups, "API groups");
    versions.require("");
    checks::wildcard_alone(versions, "API versions");
    for version in versions {
        version.require("");
    }
    resources(rule.resources());
    rule.scope().one_of_if_set(&["*", "Cluster", "Namespaced"]);
}

fn resources(resources: TextsAt<'_>) {
    resources.require("");
    let (mut all_below, mut below_all) = (BTreeSet::new(), BTreeSet::new());
    let mut plain = false;
    for resource in resources.iter().filter(|resource| resource.require("")) {
        let Some((owner, part)) = resource.text().split_once('/') else {
            plain = resource.text() != "*";
            continue;
        };
        if all_below.contains(owner) {
            resource.invalid(format!("if '{owner}/*' is present, must not specify {owner}/{part}"));
        }
        if below_all.contains(part) {
            resource.invalid(format!("if '*/{part}' is present, must not specify {owner}/{part}"));
        }
        if part == "*" {
            all_below.insert(owner);
        }
        if owner == "*" {
            below_all.insert(part);
        }
    }
    if resources.len() > 1 && resources.texts().any(|resource| resource == "*/*") {
        resources.invalid("if '*/*' is present, must not specify other resources");
    }
    if plain && resources.texts().any(|resource| resource == "*") {
        resources.invalid("if '*' is present, must not specify other resources without subresources");
    }
}
