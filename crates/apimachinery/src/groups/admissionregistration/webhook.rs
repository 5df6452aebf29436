//! ValidatingWebhookConfiguration and MutatingWebhookConfiguration.

use std::collections::BTreeSet;

use serde_json::json;

use super::matching;
use super::{FAILURE_POLICIES, REINVOCATION_POLICIES};
use crate::checks::labels;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, integer};
use crate::strategy::{Options, Strategy};
use crate::url::Url;
use crate::views::admissionregistrationv1::{
    MutatingWebhookConfiguration, MutatingWebhookConfigurationAt, MutatingWebhookMut, ServiceReferenceMut,
    ValidatingWebhookAt, ValidatingWebhookConfiguration, ValidatingWebhookConfigurationAt,
    ValidatingWebhookMut, WebhookClientConfigAt,
};
use crate::views::{Cursor, Fill, TextsAt};
use crate::{Value, names};

const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const WEB_ADDRESS_FORM: &str = "; desired format: https://host[/path]";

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
        let mut names = BTreeSet::new();
        for hook in configuration.webhooks() {
            webhook(hook, None, &mut names);
        }
    }

    fn validate_update(_new: ValidatingWebhookConfigurationAt<'_>, _old: ValidatingWebhookConfiguration<'_>) {
    }

    fn warnings(new: ValidatingWebhookConfigurationAt<'_>) {
        super::name_warning(new.metadata());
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
        let mut names = BTreeSet::new();
        for hook in configuration.webhooks() {
            webhook(hook.cast(), Some(&hook.reinvocation_policy()), &mut names);
        }
    }

    fn validate_update(_new: MutatingWebhookConfigurationAt<'_>, _old: MutatingWebhookConfiguration<'_>) {}

    fn warnings(new: MutatingWebhookConfigurationAt<'_>) {
        super::name_warning(new.metadata());
    }

    fn cells(configuration: MutatingWebhookConfiguration<'_>, now: Now) -> Vec<Value> {
        cells![configuration.metadata().name(), configuration.webhooks().len(), now.age(configuration)]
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

/// The address of a webhook: a URL or a service.
fn client_config(client: WebhookClientConfigAt<'_>) {
    let (address, service) = (client.url(), client.service());
    if address.is_set() == service.is_set() {
        client.required("exactly one of url or service is required");
    } else if address.is_set() {
        url(&address);
    } else {
        // Upstream mixes up the two fields.
        service.namespace().reported_at(&service.name()).require("");
        service.name().reported_at(&service.namespace()).require("");
        let port = service.port();
        let wrong = names::port_number(port.int());
        if !wrong.is_empty() {
            port.invalid(format!("port is not valid: {}", wrong.join(", ")));
        }
        service_path(&service.path());
    }
}

fn url(at: &Cursor<'_>) {
    let url = match Url::parse(at.text()) {
        Ok(url) => url,
        Err(why) => return at.required(&format!("url must be a valid URL: {why}{WEB_ADDRESS_FORM}")),
    };
    if url.scheme != "https" {
        at.invalid_as(url.scheme, format!("'https' is the only allowed URL scheme{WEB_ADDRESS_FORM}"));
    }
    if url.host.is_empty() {
        at.invalid_as("", format!("host must be specified{WEB_ADDRESS_FORM}"));
    }
    let authority = at.text().split(['/', '?', '#']).nth(2).filter(|_| url.has_user);
    for (part, noun) in [
        (authority.and_then(|text| Some(text.rsplit_once('@')?.0)), "user information is"),
        (Some(&*url.fragment).filter(|part| !part.is_empty()), "fragments are"),
        (Some(&*url.query).filter(|part| !part.is_empty()), "query parameters are"),
    ] {
        if let Some(part) = part {
            at.invalid_as(part, format!("{noun} not permitted in the URL"));
        }
    }
}

fn service_path(path: &Cursor<'_>) {
    if matches!(path.text(), "" | "/") {
        return;
    }
    if path.text() == "//" {
        path.invalid("segment[0] may not be empty");
        return;
    }
    if !path.text().starts_with('/') {
        path.invalid("must start with a '/'");
    }
    // Upstream skips one byte, whatever it is.
    let rest = &*String::from_utf8_lossy(&path.text().as_bytes()[1..]);
    for (index, segment) in rest.strip_suffix('/').unwrap_or(rest).split('/').enumerate() {
        if segment.is_empty() {
            path.invalid(format!("segment[{index}] may not be empty"));
            continue;
        }
        for why in names::dns1123_subdomain(segment) {
            path.invalid(format!("segment[{index}]: {why}"));
        }
    }
}
