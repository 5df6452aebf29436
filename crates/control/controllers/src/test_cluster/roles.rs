//! Checks the actions of controllers against the default roles of the API server. The requests of `Action::Live` are
//! not known here.

use reconciler::{Action, Part};

use crate::identities::account;
use crate::registry;

const ROLES: &str = include_str!("../../../../apiserver/auth/src/authz/policy/roles.txt");

/// The rules of a controller, each as verbs, groups and resources.
fn rules(controller: &str) -> Vec<Vec<&'static str>> {
    let role = match account(controller) {
        _ if controller.starts_with("simulated-") => "binnacle:simulated-nodes".to_owned(),
        Some(account) => format!("system:controller:{account}"),
        None => "system:kube-controller-manager".to_owned(),
    };
    let mut is_own = false;
    let of_role = ROLES.lines().filter(|line| {
        let is_rule = line.starts_with(' ');
        if !is_rule {
            is_own = line.split(" if ").next().and_then(|name| name.rsplit('/').next()) == Some(&role);
        }
        is_rule && is_own
    });
    of_role.map(|line| line.split('|').map(str::trim).collect()).collect()
}

pub(super) fn check(controller: &str, action: &Action) {
    let (kind, verb, subresource) = match action {
        Action::Create { kind, .. } => (kind, "create", ""),
        Action::Update { kind, part: Part::Main, .. } => (kind, "update", ""),
        Action::Update { kind, part: Part::Status, .. } => (kind, "update", "/status"),
        Action::Update { kind, part: Part::Ownership | Part::Labels, .. } => (kind, "patch", ""),
        Action::Update { kind, part: Part::PatchedStatus, .. } => (kind, "patch", "/status"),
        Action::Delete { kind, .. } => (kind, "delete", ""),
        Action::Confirm { kind, .. } => (kind, "get", ""),
        Action::Event(_) | Action::Live(_) | Action::Regardless => return,
    };
    let resource = kind.resource();
    let group = if resource.group.is_empty() { "core" } else { &resource.group };
    let name = format!("{}{subresource}", resource.plural);
    let has = |column: &str, wanted: &str| column.split(',').any(|word| word == wanted || word == "*");
    let allows = |rule: &Vec<&str>| {
        let has_verb = has(rule[0], verb) || has(rule[0], if verb == "get" { "read" } else { "write" });
        has_verb && has(rule[1], group) && has(rule[2], &name)
    };
    assert!(rules(controller).iter().any(allows), "the role of {controller} does not allow {verb} {name}");
}

#[test]
fn every_controller_but_that_of_tokens_has_an_account_with_a_role() {
    for controller in registry::names() {
        assert_eq!(account(controller).is_none(), controller == "serviceaccount-token-controller");
        assert!(!rules(controller).is_empty(), "{controller}");
    }
}
