//! Refuses the requests that an unreadable policy, webhook configuration, LimitRange or ResourceQuota may restrict.
//!
//! An earlier, readable version in the cache goes on applying, as in an informer of kube-apiserver. Without one it is
//! unknown what the object matches, so admission fails closed.

use apimachinery::status::Status;
use storage::resources::{
    LIMIT_RANGES, MUTATING_POLICIES, MUTATING_POLICY_BINDINGS, MUTATING_WEBHOOKS, PERSISTENT_VOLUME_CLAIMS,
    PODS, RESOURCE_QUOTAS, ResourceId, VALIDATING_POLICIES, VALIDATING_POLICY_BINDINGS, VALIDATING_WEBHOOKS,
};

use crate::plugins::Plugin;
use crate::{Attributes, Operation, policies, webhooks};

pub(crate) fn check(plugins: &[Plugin], attributes: &Attributes<'_>) -> Result<(), Status> {
    if !attributes.cacher().has_unreadable() || attributes.is_from_server() {
        return Ok(());
    }
    let uses_resources = attributes.resource.namespaced
        && matches!(attributes.operation, Operation::Create | Operation::Update)
        && matches!(attributes.subresource, "" | "resize");
    let has_limits = matches!(attributes.resource_id(), PODS | PERSISTENT_VOLUME_CLAIMS);
    let (by_policies, by_webhooks) = (policies::apply_to(attributes), webhooks::apply_to(attributes));
    for plugin in plugins {
        let configured_by: &[ResourceId<'static>] = match plugin {
            Plugin::LimitRanger if uses_resources && has_limits => &[LIMIT_RANGES],
            Plugin::ResourceQuota(_) if uses_resources => &[RESOURCE_QUOTAS],
            Plugin::MutatingAdmissionPolicy if by_policies => &[MUTATING_POLICIES, MUTATING_POLICY_BINDINGS],
            Plugin::ValidatingAdmissionPolicy if by_policies => {
                &[VALIDATING_POLICIES, VALIDATING_POLICY_BINDINGS]
            }
            Plugin::MutatingAdmissionWebhook if by_webhooks => &[MUTATING_WEBHOOKS],
            Plugin::ValidatingAdmissionWebhook if by_webhooks => &[VALIDATING_WEBHOOKS],
            _ => continue,
        };
        for resource in configured_by.iter().map(|id| id.v1()) {
            attributes
                .cacher()
                .check_cached(resource, if resource.namespaced { attributes.namespace } else { "" })?;
        }
    }
    Ok(())
}
