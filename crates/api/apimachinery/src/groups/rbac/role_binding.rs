//! RoleBinding and ClusterRoleBinding.

use serde_json::json;

use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::strategy::{Options, Strategy};
use crate::views::rbacv1::{
    ClusterRoleBinding, ClusterRoleBindingAt, RoleBinding, RoleBindingAt, RoleRefMut, SubjectMut,
};
use crate::views::{View, ViewMut};
use crate::{Value, names, printer};

const GROUP: &str = "rbac.authorization.k8s.io";

const COLUMNS: &[Column] = &[
    NAME,
    column("Role", "The role that is bound."),
    AGE,
    wide("Users", "Users in the binding"),
    wide("Groups", "Groups in the binding"),
    wide("ServiceAccounts", "ServiceAccounts in the binding"),
];

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut role: RoleRefMut<'_>| role.api_group().set_default("rbac.authorization.k8s.io"),
    default_subject
];

pub(crate) struct RoleBindingStrategy;

impl<'a> Strategy<'a> for RoleBindingStrategy {
    type Object = RoleBinding<'a>;

    const OPTIONS: Options = Options { name_format: names::path_segment, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = COLUMNS;

    fn validate(binding: RoleBindingAt<'_>, _old: Option<RoleBinding<'_>>) {
        validate(binding, true);
    }

    fn validate_update(binding: RoleBindingAt<'_>, old: RoleBinding<'_>) {
        let role = binding.role_ref();
        if role.json() != old.role_ref().json() {
            let (group, kind, name) = (role.api_group().json(), role.kind().json(), role.name().json());
            let why = if role.is_since(37) { "field is immutable" } else { "cannot change roleRef" };
            role.invalid_as(json!({"APIGroup": group, "Kind": kind, "Name": name}), why);
        }
    }

    fn cells(binding: RoleBinding<'_>, now: Now) -> Vec<Value> {
        let role = format!("{}/{}", binding.role_ref().kind(), binding.role_ref().name());
        let [users, groups, accounts] = ["User", "Group", "ServiceAccount"].map(|kind| {
            let subjects = binding.subjects().iter().filter(|subject| subject.kind() == kind);
            let names = subjects.map(|subject| match subject.namespace() {
                namespace if namespace.is_empty() || kind != "ServiceAccount" => subject.name().to_owned(),
                namespace => format!("{namespace}/{}", subject.name()),
            });
            printer::join(names, ", ")
        });
        cells![binding.metadata().name(), role, now.age(binding), users, groups, accounts]
    }
}

pub(crate) struct ClusterRoleBindingStrategy;

impl<'a> Strategy<'a> for ClusterRoleBindingStrategy {
    type Object = ClusterRoleBinding<'a>;

    const OPTIONS: Options = Options { name_format: names::path_segment, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = COLUMNS;

    fn validate(binding: ClusterRoleBindingAt<'_>, _old: Option<ClusterRoleBinding<'_>>) {
        validate(binding.cast(), false);
    }

    fn validate_update(binding: ClusterRoleBindingAt<'_>, old: ClusterRoleBinding<'_>) {
        RoleBindingStrategy::validate_update(binding.cast(), old.into());
    }

    fn cells(binding: ClusterRoleBinding<'_>, now: Now) -> Vec<Value> {
        RoleBindingStrategy::cells(binding.into(), now)
    }
}

fn default_subject(mut subject: SubjectMut<'_>) {
    if matches!(subject.view().kind(), "User" | "Group") {
        subject.api_group().set_default(GROUP);
    }
}

fn validate(binding: RoleBindingAt<'_>, namespaced: bool) {
    let role = binding.role_ref();
    let kinds: &[&str] = if namespaced { &["Role", "ClusterRole"] } else { &["ClusterRole"] };
    if role.api_group().text() != GROUP {
        role.api_group().unsupported_as(role.api_group().text(), &[GROUP]);
    }
    if !kinds.contains(&role.kind().text()) {
        role.kind().unsupported_as(role.kind().text(), kinds);
    }
    role.name().require_format(names::path_segment);
    for subject in binding.subjects() {
        let (name, kind, group) = (subject.name(), subject.kind(), subject.api_group());
        name.require("");
        match kind.text() {
            "ServiceAccount" => {
                name.format(names::dns1123_subdomain);
                if !group.is_empty() {
                    group.unsupported(&[""]);
                }
                if !namespaced {
                    subject.namespace().require("");
                }
            }
            "User" | "Group" if group.text() != GROUP => group.unsupported_as(group.text(), &[GROUP]),
            "User" | "Group" => {}
            other => kind.unsupported_as(other, &["ServiceAccount", "User", "Group"]),
        }
    }
}
