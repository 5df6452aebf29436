//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration.

use std::collections::BTreeSet;

use serde_json::json;

use super::matching;
use super::{FAILURE_POLICIES, REINVOCATION_POLICIES};
use crate::checks::labels;
use crate::checks::webhook::client_config;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, integer};
use crate::strategy::{Options, Strategy};
use crate::views::admissionregistrationv1::{
    MutatingWebhookConfiguration, MutatingWebhookConfigurationAt, MutatingWebhookMut, ServiceReferenceMut,
    ValidatingWebhookAt, ValidatingWebhookConfiguration, ValidatingWebhookConfigurationAt,
    ValidatingWebhookMut,
};
use crate::views::{Cursor, Fill, TextsAt};
use crate::{Value, names};

const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

const COLUMNS: &[Column] = &[
    NAME,
    integer("Webhooks", "Webhooks indicates the number of webhooks registered in this configuration"),
    AGE,
];

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut hook: MutatingWebhookMut<'_>| {
        hook.failure_policy().set_default("Fail");
        hook.match_policy().set_default("Equivalent");
        hook.namespace_selector().set_default(json!({}));
        hook.object_selector().set_default(json!({}));
        hook.reinvocation_policy().set_default("Never");
        hook.timeout_seconds().set_default(10);
    },
    |mut hook: ValidatingWebhookMut<'_>| {
        hook.failure_policy().set_default("Fail");
        hook.match_policy().set_default("Equivalent");
        hook.namespace_selector().set_default(json!({}));
        hook.object_selector().set_default(json!({}));
        hook.timeout_seconds().set_default(10);
    },
    |mut service: ServiceReferenceMut<'_>| service.port().set_default(443)
];

pub(crate) struct ValidatingWebhookConfigurationStrategy;

impl<'a> Strategy<'a> for ValidatingWebhookConfigurationStrategy {
    type Object = ValidatingWebhookConfiguration<'a>;

    const OPTIONS: Options = super::OPTIONS;
    const COLUMNS: &'static [Column<'static>] = COLUMNS;

    fn validate(
        configuration: ValidatingWebhookConfigurationAt<'_>,
        _old: Option<ValidatingWebhookConfiguration<'_>>,
    ) {
        super::unreserved_name(configuration.metadata());
        let mut names = BTreeSet::new();
        for hook in configuration.webhooks() {
            webhook(hook, None, &mut names);
        }
    }

    fn validate_update(_new: ValidatingWebhookConfigurationAt<'_>, _old: ValidatingWebhookConfiguration<'_>) {
    }

    fn warnings(new: ValidatingWebhookConfigurationAt<'_>) {
        super::name_warning(new.metadata());
        new.webhooks().iter().for_each(warn_of_reviews);
    }

    fn cells(configuration: ValidatingWebhookConfiguration<'_>, now: Now) -> Vec<Value> {
        cells![configuration.metadata().name(), configuration.webhooks().len(), now.age(configuration)]
    }
}

pub(crate) struct MutatingWebhookConfigurationStrategy;

impl<'a> Strategy<'a> for MutatingWebhookConfigurationStrategy {
    type Object = MutatingWebhookConfiguration<'a>;

    const OPTIONS: Options = super::OPTIONS;
    const COLUMNS: &'static [Column<'static>] = COLUMNS;

    fn validate(
        configuration: MutatingWebhookConfigurationAt<'_>,
        _old: Option<MutatingWebhookConfiguration<'_>>,
    ) {
        super::unreserved_name(configuration.metadata());
        let mut names = BTreeSet::new();
        for hook in configuration.webhooks() {
            webhook(hook.cast(), Some(&hook.reinvocation_policy()), &mut names);
        }
    }

    fn validate_update(_new: MutatingWebhookConfigurationAt<'_>, _old: MutatingWebhookConfiguration<'_>) {}

    fn warnings(new: MutatingWebhookConfigurationAt<'_>) {
        super::name_warning(new.metadata());
        new.webhooks().iter().for_each(|hook| warn_of_reviews(hook.cast()));
    }

    fn cells(configuration: MutatingWebhookConfiguration<'_>, now: Now) -> Vec<Value> {
        cells![configuration.metadata().name(), configuration.webhooks().len(), now.age(configuration)]
    }
}

/// From 1.37 on, webhooks do not see reviews.
fn warn_of_reviews(hook: ValidatingWebhookAt<'_>) {
    const REVIEWS: &[(&str, &[&str])] = &[
        ("authentication.k8s.io", &["selfsubjectreviews", "tokenreviews"]),
        (
            "authorization.k8s.io",
            &[
                "localsubjectaccessreviews",
                "selfsubjectaccessreviews",
                "selfsubjectrulesreviews",
                "subjectaccessreviews",
            ],
        ),
    ];
    for rule in hook.rules().iter().filter(|_| hook.is_since(37)) {
        let lists = |list: TextsAt<'_>, name: &str| {
            list.texts().any(|each| each == name) && list.texts().all(|each| each != "*")
        };
        for (group, plurals) in REVIEWS.iter().filter(|(group, _)| lists(rule.api_groups(), group)) {
            for plural in plurals.iter().filter(|plural| lists(rule.resources(), plural)) {
                rule.warn(format!(
                    "{plural}.{group} is excluded from admission webhooks; this rule will have no effect"
                ));
            }
        }
    }
}

/// `known` has the names of the webhooks before this one.
fn webhook<'a>(hook: ValidatingWebhookAt<'a>, reinvocation: Option<&Cursor>, known: &mut BTreeSet<&'a str>) {
    let (name, effects, timeout) = (hook.name(), hook.side_effects(), hook.timeout_seconds());
    if name.require("") {
        let wrong = names::dns1123_subdomain(name.text());
        if !wrong.is_empty() {
            name.invalid(wrong.join(","));
        } else if name.text().split('.').count() < 3 {
            name.invalid("should be a domain with at least three segments separated by dots");
        }
    }
    for rule in hook.rules() {
        matching::rule_with_operations(rule);
    }
    hook.failure_policy().one_of_if_set(FAILURE_POLICIES);
    hook.match_policy().one_of_if_set(matching::MATCH_POLICIES);
    if !effects.is_set() {
        effects.required("must specify one of None, NoneOnDryRun");
    }
    effects.one_of_if_set(&["None", "NoneOnDryRun"]);
    if timeout.number().is_some_and(|seconds| !(1..=30).contains(&seconds)) {
        timeout.invalid("the timeout value must be between 1 and 30 seconds");
    }
    labels::selector(hook.namespace_selector());
    labels::selector(hook.object_selector());
    if let Some(policy) = reinvocation {
        policy.one_of_if_set(REINVOCATION_POLICIES);
    }
    client_config(hook.client_config());
    matching::match_conditions(hook.match_conditions());
    review_versions(hook.admission_review_versions());
    if !name.is_empty() && !known.insert(name.text()) {
        name.duplicate();
    }
}

fn review_versions(versions: TextsAt<'_>) {
    if !versions.require("must specify one of v1, v1beta1") {
        return;
    }
    let mut seen = BTreeSet::new();
    for version in versions {
        if seen.insert(version.text()) {
            version.format_even_empty(names::dns1035_label);
        } else {
            version.invalid("duplicate version");
        }
    }
    if !REVIEW_VERSIONS.iter().any(|version| seen.contains(version)) {
        versions.invalid("must include at least one of v1, v1beta1");
    }
}
