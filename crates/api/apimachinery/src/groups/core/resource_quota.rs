//! ResourceQuota. Not here: what objects use of it (quota.rs, and `quota_usage` of each strategy).

use std::collections::{BTreeMap, BTreeSet};

use super::{resources, shown};
use crate::amounts::Amounts;
use crate::checks::go;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::corev1::{
    ResourceQuota, ResourceQuotaAt, ScopeSelectorAt, ScopeSelectorOperator, ScopedResourceSelectorRequirement,
};
use crate::views::{Cursor, ResourceListAt};
use crate::{Value, printer};

const SCOPES: &[&str] = &[
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "VolumeAttributesClass",
    "CrossNamespacePodAffinity",
];

pub(crate) struct ResourceQuotaStrategy;

impl<'a> Strategy<'a> for ResourceQuotaStrategy {
    type Object = ResourceQuota<'a>;

    const OPTIONS: Options = Options {
        configures_admission: true,
        returns_deleted_object: true,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Request", "Request represents a minimum amount of cpu/memory that a container may consume."),
        column(
            "Limit",
            "Limits control the maximum amount of cpu/memory that a container may use independent of contention on the node.",
        ),
        AGE,
    ];

    fn validate(quota: ResourceQuotaAt<'_>, _old: Option<ResourceQuota<'_>>) {
        let spec = quota.spec();
        let hard = spec.hard();
        amounts(hard);
        let scopes = spec.scopes();
        let conflicts = |at: &Cursor<'_>, used: &BTreeSet<&str>| {
            for pair in [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]] {
                if pair.iter().all(|scope| used.contains(scope)) {
                    at.invalid_as(scopes.json().clone(), "conflicting scopes");
                }
            }
        };
        let used: BTreeSet<&str> = scopes.texts().collect();
        if used.iter().any(|scope| !SCOPES.contains(scope)) {
            scopes.invalid("unsupported scope");
        }
        if !apply_to_all(&used, hard) {
            scopes.invalid("unsupported scope applied to resource");
        }
        conflicts(&scopes, &used);
        let (selector, expressions) = (spec.scope_selector(), spec.scope_selector().match_expressions());
        let used = expressions.view().iter().map(|expression| expression.scope_name()).collect();
        if !apply_to_all(&used, hard) {
            let shown = go::shown(selector.json(), shown::SCOPE_SELECTOR);
            expressions.invalid_as(shown, "unsupported scope applied to resource");
        }
        scope_selector(selector);
        conflicts(&expressions, &used);
    }

    fn validate_update(quota: ResourceQuotaAt<'_>, old: ResourceQuota<'_>) {
        let scopes = quota.spec().scopes();
        if scopes.texts().collect::<BTreeSet<_>>() != old.spec().scopes().iter().collect() {
            scopes.invalid("field is immutable");
        }
    }

    fn create_warnings(quota: ResourceQuotaAt<'_>) {
        let hard = Amounts::of(quota.spec().hard().view());
        for resource in ["cpu", "memory", "ephemeral-storage"] {
            let (requests, limits) = (format!("requests.{resource}"), format!("limits.{resource}"));
            // `cpu` and `memory` are older names of their requests.
            let is_older = hard.get(&requests).is_none() && resource != "ephemeral-storage";
            let requests = if is_older { resource } else { &requests };
            if let Some((request, limit)) = hard.get(requests).zip(hard.get(&limits)).filter(|(a, b)| a > b) {
                quota.warn(format!(
                    "ResourceQuota {requests} ({request}) should be less than {limits} ({limit})"
                ));
            }
        }
    }

    fn cells(quota: ResourceQuota<'_>, now: Now) -> Vec<Value> {
        let status = quota.status();
        let (mut requests, mut limits) = (Vec::new(), Vec::new());
        for (resource, hard) in status.hard().iter().collect::<BTreeMap<_, _>>() {
            let (used, hard) =
                (printer::amount(status.used().get(resource), "0"), printer::amount(hard, "0"));
            let list = if resource.starts_with("limits.") { &mut limits } else { &mut requests };
            list.push(format!("{resource}: {used}/{hard}"));
        }
        cells![quota.metadata().name(), requests.join(", "), limits.join(", "), now.age(quota)]
    }

    fn quota_usage(_object: ResourceQuota<'_>, _now_s: i64, used: &mut Amounts) {
        used.set_count("resourcequotas", 1);
    }
}

impl Subresource<'_, Status> for ResourceQuotaStrategy {
    fn validate(quota: ResourceQuotaAt<'_>, _old: ResourceQuota<'_>) {
        amounts(quota.status().hard());
        amounts(quota.status().used());
    }
}

/// Whether a requirement matches an object with these values, with the operators of label selectors.
pub(super) fn selects<'a>(
    scope: ScopedResourceSelectorRequirement<'_>,
    values: impl IntoIterator<Item = &'a str>,
) -> bool {
    let values: Vec<&str> = values.into_iter().filter(|value| !value.is_empty()).collect();
    let is_listed = |value: &&str| scope.values().contains(value);
    match scope.operator_enum() {
        ScopeSelectorOperator::In => values.iter().any(is_listed),
        ScopeSelectorOperator::NotIn => values.is_empty() || !values.iter().all(is_listed),
        ScopeSelectorOperator::Exists => !values.is_empty(),
        ScopeSelectorOperator::DoesNotExist => values.is_empty(),
        _ => false,
    }
}

fn amounts(amounts: ResourceListAt<'_>) {
    for (resource, at) in amounts.entries() {
        resources::name(&at, resource);
        if !resource.contains('/') && !resources::is_quota(resource) {
            at.invalid_as(resource, "must be a standard resource for quota");
        }
        resources::amount(&at, resource);
    }
}

/// Upstream omits the index of an expression in these paths.
fn scope_selector(selector: ScopeSelectorAt<'_>) {
    let expressions = selector.match_expressions();
    for expression in expressions {
        let (scope, operator) = (expression.scope_name().text(), expression.operator().text());
        let values = expression.values().reported_in(&expressions);
        if !SCOPES.contains(&scope) {
            expression.scope_name().reported_in(&expressions).invalid("unsupported scope");
        }
        let at_operator = expression.operator().reported_in(&expressions);
        if !matches!(scope, "PriorityClass" | "VolumeAttributesClass")
            && SCOPES.contains(&scope)
            && operator != "Exists"
        {
            at_operator.invalid(
                "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, \
                 ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or \
                 ResourceQuotaScopeCrossNamespacePodAffinity",
            );
        }
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                values.required(
                    "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
                );
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                values.invalid(
                    "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector",
                );
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => at_operator.invalid("not a valid selector operator"),
        }
    }
}

fn apply_to_all(used: &BTreeSet<&str>, hard: ResourceListAt<'_>) -> bool {
    let applies = |scope| {
        hard.view().keys().all(|resource| !resources::is_quota(resource) || applies_to(scope, resource))
    };
    SCOPES.iter().copied().filter(|scope| used.contains(scope)).all(applies)
}

/// Whether a scope can be used with this resource.
fn applies_to(scope: &str, resource: &str) -> bool {
    let computes = ["cpu", "memory", "limits.cpu", "limits.memory", "requests.cpu", "requests.memory"];
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => resource == "pods" || computes.contains(&resource),
    }
}
