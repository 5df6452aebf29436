//! The group `rbac.authorization.k8s.io`. Not here: whether the caller may grant a permission (the authorizer).

mod role;
mod role_binding;

pub(crate) use role::{ClusterRoleStrategy, RoleStrategy};
pub(crate) use role_binding::{ClusterRoleBindingStrategy, RoleBindingStrategy};

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[role_binding::DEFAULTS];

#[cfg(test)]
mod tests;
