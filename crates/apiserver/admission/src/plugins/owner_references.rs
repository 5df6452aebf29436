//! Requires the permission to delete an object for changes of its owner references, and the permission to update the
//! owner's finalizers for setting `blockOwnerDeletion`.
//!
//! Plugin: OwnerReferencesPermissionEnforcement. Source: upstream plugin/pkg/admission/gc.

use std::collections::HashSet;

use apimachinery::status::Status;
use apimachinery::views::metav1::OwnerReference;
use apimachinery::views::{List, View};
use apimachinery::{Value, meta};
use auth::authz::{self, Decision};
use storage::resources::PODS;

use crate::{Attributes, Operation};

pub(crate) async fn check(attributes: &Attributes<'_>, new: &Value) -> Result<(), Status> {
    // When a pod's status is written, the strategy restores its owners.
    let is_pod_status = attributes.is_about(PODS) && attributes.subresource == "status";
    let (new, old) = (owners(new), owners(attributes.old.unwrap_or(&Value::Null)));
    if attributes.operation == Operation::Delete || is_pod_status || new.is_same(old) {
        return Ok(());
    }
    let resource = attributes.resource;
    if attributes.operation == Operation::Update {
        let asked = authz::Attributes {
            verb: "delete",
            is_resource: true,
            namespace: attributes.namespace,
            api_group: &resource.group,
            api_version: &resource.version,
            resource: &resource.plural,
            subresource: attributes.subresource,
            name: attributes.name,
            ..authz::Attributes::of_user(attributes.caller)
        };
        if let Some(why) = denial(attributes, &asked).await {
            let why = format!("cannot set an ownerRef on a resource you can't delete: {why}, <nil>");
            return Err(attributes.forbidden(why));
        }
    }
    let blocks = |owner: &OwnerReference<'_>| owner.block_owner_deletion() == Some(true);
    let blocked: HashSet<&str> = old.iter().filter(blocks).map(|owner| owner.uid()).collect();
    let newly_blocked: Vec<_> =
        new.iter().filter(blocks).filter(|owner| !blocked.contains(owner.uid())).collect();
    let finalizers = |(api_group, api_version), resource, namespace, name| authz::Attributes {
        verb: "update",
        is_resource: true,
        namespace,
        api_group,
        api_version,
        resource,
        subresource: "finalizers",
        name,
        ..authz::Attributes::of_user(attributes.caller)
    };
    if newly_blocked.is_empty() || denial(attributes, &finalizers(("*", "*"), "*", "", "*")).await.is_none() {
        return Ok(());
    }
    let catalog = attributes.cacher().catalog();
    for owner in newly_blocked {
        let (api_version, kind, name) = (owner.api_version(), owner.kind(), owner.name());
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let Some(owner) = catalog.find_kind(group, version, kind) else {
            return Err(attributes.forbidden(format_args!(
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for APIVersion {api_version} Kind {kind}: no matches for kind {kind:?} in version {api_version:?}"
            )));
        };
        let namespace = if owner.namespaced { attributes.namespace } else { "" };
        if let Some(why) =
            denial(attributes, &finalizers((group, version), &owner.plural, namespace, name)).await
        {
            return Err(attributes.forbidden(format_args!(
                "cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on: {why}, <nil>"
            )));
        }
    }
    Ok(())
}

fn owners(object: &Value) -> List<'_, OwnerReference<'_>> {
    List::of(meta::of(object).field("ownerReferences").unwrap_or(&Value::Null))
}

/// The authorizer's reason, which may be empty; `None` if it allows the action.
async fn denial(attributes: &Attributes<'_>, asked: &authz::Attributes<'_>) -> Option<String> {
    match attributes.environment.authorize(asked).await {
        Decision::Allow(_) => None,
        Decision::NoOpinion(reason)
        | Decision::Deny(reason)
        | Decision::Failed(reason)
        | Decision::FailedClosed(reason) => Some(reason),
    }
}
