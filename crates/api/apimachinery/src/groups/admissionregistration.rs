//! The group `admissionregistration.k8s.io`: webhooks and admission policies. Not here: compiling their expressions.

mod field_ref;
mod matching;
mod mutating_policy;
mod policy_parts;
mod printing;
mod validating_policy;
mod webhook;

pub(crate) use mutating_policy::{MutatingAdmissionPolicyBindingStrategy, MutatingAdmissionPolicyStrategy};
pub(crate) use validating_policy::{
    ValidatingAdmissionPolicyBindingStrategy, ValidatingAdmissionPolicyStrategy,
};
pub(crate) use webhook::{MutatingWebhookConfigurationStrategy, ValidatingWebhookConfigurationStrategy};

use crate::defaulter::Defaulter;
use crate::strategy::{Options, UpdateWarnings};
use crate::views::metav1::ObjectMetaAt;

pub(super) const DEFAULTS: &[&[Defaulter]] =
    &[matching::DEFAULTS, mutating_policy::DEFAULTS, validating_policy::DEFAULTS, webhook::DEFAULTS];

/// Of every kind of this group.
const OPTIONS: Options = Options {
    has_plain_finalizers: true,
    update_warnings: UpdateWarnings::Always,
    configures_admission: true,
    ..Options::DEFAULT
};
const FAILURE_POLICIES: &[&str] = &["Fail", "Ignore"];
const REINVOCATION_POLICIES: &[&str] = &["IfNeeded", "Never"];

fn name_warning(metadata: ObjectMetaAt<'_>) {
    if let Some(why) = why_reserved(metadata) {
        metadata.name().warn(why);
    }
}

/// A stored object stays writable, because its error is not new.
fn unreserved_name(metadata: ObjectMetaAt<'_>) {
    if let Some(why) = why_reserved(metadata).filter(|_| metadata.is_since(37)) {
        metadata.name().invalid(why);
    }
}

fn why_reserved(metadata: ObjectMetaAt<'_>) -> Option<String> {
    const SUFFIX: &str = ".static.k8s.io";
    metadata.name().text().ends_with(SUFFIX).then(|| {
        format!(
            "names ending with {SUFFIX:?} are reserved for static manifest-based configurations and cannot be managed \
             via the API"
        )
    })
}

#[cfg(test)]
mod tests;
