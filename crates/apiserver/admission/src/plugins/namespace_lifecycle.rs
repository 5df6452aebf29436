//! Objects are written only in namespaces that exist, and not created in terminating ones. Protects some namespaces.
//!
//! Plugins: NamespaceLifecycle, NamespaceExists, and NamespaceAutoProvision, which creates missing namespaces.

use apimachinery::status::{Cause, Status};
use apimachinery::views::View;
use apimachinery::views::corev1::{Namespace, NamespacePhase};
use storage::resources::{LOCAL_SUBJECT_ACCESS_REVIEWS, NAMESPACES};

use crate::{Attributes, Operation};

/// Source: upstream plugin/namespace/lifecycle `immortalNamespaces`.
const IMMORTAL: &[&str] = &["default", "kube-system", "kube-public"];

pub(crate) async fn check(attributes: &Attributes<'_>) -> Result<(), Status> {
    if attributes.operation == Operation::Delete {
        let is_immortal =
            attributes.is(Operation::Delete, NAMESPACES, "") && IMMORTAL.contains(&attributes.name);
        return attributes.require(!is_immortal, "this namespace may not be deleted");
    }
    let is_update = attributes.operation == Operation::Update;
    if !attributes.resource.namespaced || is_update && attributes.is_from_server() {
        return Ok(());
    }
    // The response to a permission review must not reveal which namespaces exist.
    if attributes.is_about(LOCAL_SUBJECT_ACCESS_REVIEWS) {
        return Ok(());
    }
    // Another member may have created it a moment ago.
    let Some(namespace) = attributes.look_up(NAMESPACES, attributes.namespace).await? else {
        return Err(Status::not_found(NAMESPACES.into(), attributes.namespace));
    };
    if is_update || !is_terminating(Namespace::of(namespace.value())) {
        return Ok(());
    }
    let why = format!(
        "unable to create new content in namespace {} because it is being terminated",
        attributes.namespace
    );
    Err(attributes.forbidden(why).with_cause(Cause {
        reason: "NamespaceTerminating".to_owned(),
        message: format!("namespace {} is being terminated", attributes.namespace),
        field: "metadata.namespace".to_owned(),
    }))
}

/// Also for deletes, which NamespaceLifecycle ignores.
pub(crate) async fn must_exist(attributes: &Attributes<'_>) -> Result<(), Status> {
    if !attributes.resource.namespaced
        || attributes.look_up(NAMESPACES, attributes.namespace).await?.is_some()
    {
        return Ok(());
    }
    Err(Status::not_found(NAMESPACES.into(), attributes.namespace))
}

/// Whether a new object is to be stored in a namespace that does not exist.
pub(crate) fn is_missing(attributes: &Attributes<'_>) -> bool {
    attributes.operation == Operation::Create
        && !attributes.options.dry_run
        && attributes.resource.namespaced
        && attributes.cached(NAMESPACES, attributes.namespace).is_none()
}

fn is_terminating(namespace: Namespace<'_>) -> bool {
    namespace.metadata().deletion_timestamp().is_some()
        || namespace.status().phase_enum() == NamespacePhase::Terminating
}
