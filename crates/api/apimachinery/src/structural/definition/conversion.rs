//! `spec.conversion` of a definition. Errors have the paths of upstream's internal type, which has no `webhook`.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::is_established;
use crate::pem::{self, Block};
use crate::status::FieldError;
use crate::views::apiextensionsv1::{CustomResourceDefinition, WebhookConversion};
use crate::views::{TextsAt, View, collect_errors};
use crate::{Value, checks, names};

const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(super) fn validate(new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    errors.extend(collect_errors(new, |at| {
        let spec = at.typed::<CustomResourceDefinition<'_>>().spec();
        let conversion = spec.conversion();
        if !conversion.is_set() {
            return;
        }
        let (strategy, webhook) = (conversion.strategy(), conversion.webhook());
        if strategy.text() != "None" && spec.preserve_unknown_fields().is_true() {
            strategy.invalid_as(strategy.text(), "must be None if spec.preserveUnknownFields is true");
        }
        strategy.require_one_of(&["None", "Webhook"]);
        let client = webhook.client_config().reported_as(&conversion, "webhookClientConfig");
        let reviews = webhook.conversion_review_versions().reported_in(&conversion);
        if strategy.text() != "Webhook" {
            let why = "should not be set when strategy is not set to Webhook";
            client.forbid_if_set(why);
            if !reviews.is_empty() {
                reviews.forbidden(why);
            }
            return;
        }
        if client.is_set() {
            checks::webhook::client_config(client.typed());
        } else {
            client.required("required when strategy is set to Webhook");
        }
        // Clients rely on an established definition, so its valid bundle must not become invalid.
        if old.is_some_and(|old| is_established(old) && !has_invalid_bundle(old))
            && let Some(why) = bundle_error(new)
        {
            client.ca_bundle().invalid(format!("unable to load root certificates: {why}"));
        }
        review_versions(reviews, old);
    }));
}

/// Whether the conversion webhook has a `caBundle` without a certificate.
pub fn has_invalid_bundle(definition: &Value) -> bool {
    bundle_error(definition).is_some()
}

fn webhook_of(definition: &Value) -> WebhookConversion<'_> {
    CustomResourceDefinition::of(definition).spec().conversion().webhook()
}

fn bundle_error(definition: &Value) -> Option<&'static str> {
    let given = webhook_of(definition).client_config().ca_bundle();
    if given.is_empty() {
        return None;
    }
    let bytes = BASE64.decode(given).unwrap_or_default();
    let mut why = "unable to parse bytes as PEM block";
    let mut is_malformed = false;
    for Block { label, der, .. } in pem::blocks(&String::from_utf8_lossy(&bytes)) {
        why = "no valid certificate authority data seen";
        if label == "CERTIFICATE" {
            X509Certificate::from_der(&der).err()?;
            is_malformed = true;
        }
    }
    Some(if is_malformed { "failed to parse certificate: x509: malformed certificate" } else { why })
}

fn review_versions(reviews: TextsAt<'_>, old: Option<&Value>) {
    if reviews.is_empty() {
        return reviews.required("");
    }
    let mut seen = HashSet::new();
    for version in reviews.iter() {
        match seen.insert(version.text()) {
            true => version.format_even_empty(names::dns1035_label),
            false => version.invalid("duplicate version"),
        }
    }
    let before = old.map(|old| webhook_of(old).conversion_review_versions()).filter(|list| !list.is_empty());
    let had_known = before.is_none_or(|list| list.iter().any(|name| REVIEW_VERSIONS.contains(&name)));
    if had_known && !REVIEW_VERSIONS.iter().any(|name| seen.contains(name)) {
        reviews.invalid(format!("must include at least one of {}", REVIEW_VERSIONS.join(", ")));
    }
}
