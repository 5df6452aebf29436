//! Deletes default roles and bindings of earlier releases that granted too much; reconciliation only adds rights.
//!
//! An object stays if an administrator has switched its autoupdate annotation off.

use apimachinery::views::View;
use apimachinery::views::rbacv1::ClusterRoleBindingList;
use auth::authz::policy::{RETIRED_BINDINGS, RETIRED_ROLES};
use http::Method;

use super::{CallError, ROLES, call, existing, is_auto_updated};
use crate::ApiServer;

pub(super) async fn delete(server: &ApiServer) -> Result<(), CallError> {
    let is_default = |plural: &str, name: &str| {
        existing(server, plural, "", name).is_some_and(|found| is_auto_updated(&found))
    };
    for name in RETIRED_BINDINGS {
        if is_default("clusterrolebindings", name) {
            delete_one(server, "clusterrolebindings", name).await?;
        }
    }
    for (name, stays_while_bound) in RETIRED_ROLES {
        if is_default("clusterroles", name) && !(*stays_while_bound && is_bound(server, name).await?) {
            delete_one(server, "clusterroles", name).await?;
        }
    }
    Ok(())
}

async fn is_bound(server: &ApiServer, role: &str) -> Result<bool, CallError> {
    for plural in ["clusterrolebindings", "rolebindings"] {
        let bindings = call(server, Method::GET, &format!("{ROLES}/{plural}"), None).await?;
        let mut roles =
            ClusterRoleBindingList::of(&bindings).items().iter().map(|binding| binding.role_ref());
        if roles.any(|bound| bound.kind() == "ClusterRole" && bound.name() == role) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn delete_one(server: &ApiServer, plural: &str, name: &str) -> Result<(), CallError> {
    match call(server, Method::DELETE, &format!("{ROLES}/{plural}/{name}"), None).await {
        Err(CallError::Refused { status, .. }) if status.code == 404 => Ok(()),
        other => other.map(drop),
    }
}
