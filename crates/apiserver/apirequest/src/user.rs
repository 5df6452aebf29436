//! The identity of a caller, from authentication or impersonation.
//!
//! Not here: verifying it, and its permissions (crates/apiserver/auth).

use std::collections::BTreeMap;

use apimachinery::views::authenticationv1::UserInfoMut;
use apimachinery::views::{List, Map, ViewMut};
use serde_json::{Value, json};

pub const ANONYMOUS: &str = "system:anonymous";
pub const GROUP_UNAUTHENTICATED: &str = "system:unauthenticated";
pub const GROUP_AUTHENTICATED: &str = "system:authenticated";
/// Members of this group may do everything, in every authorization mode.
pub const GROUP_MASTERS: &str = "system:masters";
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

/// An identity as `kubectl auth whoami` shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub uid: String,
    pub groups: Vec<String>,
    pub extra: BTreeMap<String, Vec<String>>,
    /// True only for the server itself. No credential and no impersonation can set it, whatever the name.
    pub is_server: bool,
}

impl User {
    pub fn new(name: impl Into<String>, groups: &[&str]) -> User {
        User {
            name: name.into(),
            groups: groups.iter().map(|group| (*group).to_string()).collect(),
            ..User::default()
        }
    }

    /// The server's own identity, for objects that it creates at start.
    pub fn server() -> User {
        User { is_server: true, ..User::new("system:apiserver", &[GROUP_MASTERS, GROUP_AUTHENTICATED]) }
    }

    pub fn anonymous() -> User {
        User::new(ANONYMOUS, &[GROUP_UNAUTHENTICATED])
    }

    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }
}

/// Namespace and name of a service account's user name.
pub fn split_service_account(user_name: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user_name.strip_prefix(SERVICE_ACCOUNT_PREFIX)?.split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}

/// The user that a UserInfo or a SubjectAccessReview names in these fields.
pub fn read_user<'a>(
    name: &str,
    uid: &str,
    groups: List<'a, &'a str>,
    extra: Map<'a, List<'a, &'a str>>,
) -> User {
    User {
        name: name.to_owned(),
        uid: uid.to_owned(),
        groups: groups.iter().map(str::to_owned).collect(),
        extra: extra
            .iter()
            .map(|(key, values)| (key.to_owned(), values.iter().map(str::to_owned).collect()))
            .collect(),
        is_server: false,
    }
}

/// As a UserInfo, with `username` even if that is empty.
pub fn user_info(user: &User) -> Value {
    let mut value = json!({ "username": user.name });
    let mut info = UserInfoMut::of(&mut value);
    info.uid().set(&user.uid);
    if !user.groups.is_empty() {
        info.groups().set_json(json!(user.groups));
    }
    if !user.extra.is_empty() {
        info.extra().set_json(json!(user.extra));
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_account_name_has_exactly_a_namespace_and_a_name() {
        assert_eq!(split_service_account("system:serviceaccount:ns:sa"), Some(("ns", "sa")));
        for other in
            ["system:serviceaccount:ns", "system:serviceaccount::sa", "system:serviceaccount:a:b:c", "jiang"]
        {
            assert_eq!(split_service_account(other), None, "{other}");
        }
    }
}
