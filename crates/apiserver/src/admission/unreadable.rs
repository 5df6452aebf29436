//! Refuses the requests that an unreadable policy, webhook configuration, LimitRange or ResourceQuota may restrict.
//!
//! An earlier, readable version in the cache goes on applying, as in an informer of kube-apiserver. Without one it is
//! unknown what the object matches, so admission fails closed.

use apimachinery::kinds;
use apimachinery::status::Status;

use super::plugins::Plugin;
use super::policies::subject::GROUP;
use super::{Attributes, Operation, policies, webhooks};
use crate::registry::Registry;

pub(super) fn check(
    plugins: &[Plugin],
    registry: &Registry,
    attributes: &Attributes<'_>,
) -> Result<(), Status> {
    let write = attributes.write;
    if registry.storage().unreadable().is_empty() || write.is_own() {
        return Ok(());
    }
    let uses_resources = write.resource.namespaced
        && matches!(attributes.operation, Operation::Create | Operation::Update)
        && matches!(write.subresource, "" | "resize");
    let has_limits = attributes.is_about("", "pods") || attributes.is_about("", "persistentvolumeclaims");
    let (by_policies, by_webhooks) = (policies::apply_to(attributes), webhooks::apply_to(attributes));
    for plugin in plugins {
        let (group, plurals): (&str, &[&str]) = match plugin {
            Plugin::LimitRanger if uses_resources && has_limits => ("", &["limitranges"]),
            Plugin::ResourceQuota(_) if uses_resources => ("", &["resourcequotas"]),
            Plugin::MutatingAdmissionPolicy if by_policies => {
                (GROUP, &["mutatingadmissionpolicies", "mutatingadmissionpolicybindings"])
            }
            Plugin::ValidatingAdmissionPolicy if by_policies => {
                (GROUP, &["validatingadmissionpolicies", "validatingadmissionpolicybindings"])
            }
            Plugin::MutatingAdmissionWebhook if by_webhooks => (GROUP, &["mutatingwebhookconfigurations"]),
            Plugin::ValidatingAdmissionWebhook if by_webhooks => {
                (GROUP, &["validatingwebhookconfigurations"])
            }
            _ => continue,
        };
        for resource in plurals.iter().filter_map(|plural| kinds::find(group, "v1", plural)) {
            registry.check_cached(resource, if resource.namespaced { write.namespace } else { "" })?;
        }
    }
    Ok(())
}
