//! The default roles and bindings of a cluster.
//!
//! `policy/roles.txt` has one rule per line: `verbs | groups | resources [| names]`, or `verbs | url | paths`. `core`
//! is the core group; `read` and `write` stand for the usual verbs. `+view` behind a role's name is the label that
//! makes `view` aggregate it; `<view` says that the role aggregates what carries that label. `policy/bindings.txt`
//! names role and subjects. Facts: plugin/pkg/auth/authorizer/rbac/bootstrappolicy of 1.36. Roles named `binnacle:` are
//! ours. A line that ends with `if GATE` needs that feature gate, one with `if 1.37` that release.
//! Not here: writing them to the store (`crates/apiserver/apiserver`).

use apimachinery::gates::Gates;
use apimachinery::version::Release;
use apimachinery::views::ViewMut;
use apimachinery::views::rbacv1::{ClusterRoleMut, RoleBindingMut};
use apimachinery::{Value, meta};
use serde_json::json;
use storage::resources::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};

use super::rules::Rule;

pub const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const API_GROUP: &str = "rbac.authorization.k8s.io";
const READ: &[&str] = &["get", "list", "watch"];
const WRITE: &[&str] = &["create", "delete", "deletecollection", "patch", "update"];

/// One object of the policy, ready to be created.
#[derive(Debug, Clone)]
pub struct PolicyObject {
    pub plural: &'static str,
    /// Empty for cluster-wide ones.
    pub namespace: &'static str,
    pub name: &'static str,
    pub value: Value,
}

/// The line without its condition, if that holds.
fn enabled(gates: &Gates, line: &'static str) -> Option<&'static str> {
    let Some((line, condition)) = line.split_once(" if ") else { return Some(line) };
    let holds = condition
        .parse::<Release>()
        .map_or_else(|_| gates.is_on(condition), |first| gates.release() >= first);
    holds.then_some(line)
}

/// Roles first, then bindings.
pub fn objects(gates: &Gates) -> Vec<PolicyObject> {
    let enabled = |line| enabled(gates, line);
    let mut objects = Vec::new();
    let mut lines = ROLES_TEXT.lines().filter(|line| !line.trim().is_empty()).peekable();
    while let Some(head) = lines.next() {
        let mut rules = Vec::new();
        while let Some(line) = lines.next_if(|line| line.starts_with("  ")) {
            rules.extend(enabled(line).map(rule));
        }
        objects.extend(enabled(head).map(|head| role(head, &rules)));
    }
    let bindings = BINDINGS_TEXT.lines().map(str::trim).filter(|line| !line.is_empty());
    objects.extend(bindings.filter_map(enabled).map(binding));
    objects
}

/// The rules of one default role.
pub(super) fn rules_of(gates: &Gates, name: &str) -> Vec<Rule> {
    let mut lines =
        ROLES_TEXT.lines().skip_while(|line| line.split_whitespace().next() != Some(name)).skip(1);
    let mut rules = Vec::new();
    while let Some(line) = lines.next().filter(|line| line.starts_with("  ")) {
        rules.extend(enabled(gates, line).map(rule));
    }
    rules
}

/// ClusterRoleBindings of earlier releases that granted too much.
pub const RETIRED_BINDINGS: &[&str] = &["binnacle:node", "binnacle:controllers"];
/// ClusterRoles of earlier releases that granted too much, each with whether it stays while a binding names it.
pub const RETIRED_ROLES: &[(&str, bool)] =
    &[("binnacle:aggregate-to-view", false), ("binnacle:controllers", true)];

fn role(head: &'static str, rules: &[Rule]) -> PolicyObject {
    let mut words = head.split_whitespace();
    let (namespace, name) = scoped(words.next().unwrap_or_default());
    let mut value = base(if namespace.is_empty() { "ClusterRole" } else { "Role" }, namespace, name);
    let mut role = ClusterRoleMut::of(&mut value);
    for word in words {
        let label = |target: &str| format!("{API_GROUP}/aggregate-to-{target}");
        if let Some(target) = word.strip_prefix('+') {
            role.metadata().set_label(&label(target), "true");
        } else if let Some(target) = word.strip_prefix('<') {
            role.aggregation_rule()
                .cluster_role_selectors()
                .set_json(json!([{"matchLabels": {label(target): "true"}}]));
        }
    }
    role.rules().set_json(rules.iter().map(Rule::to_value).collect());
    let plural = if namespace.is_empty() { CLUSTER_ROLES.plural } else { ROLES.plural };
    PolicyObject { plural, namespace, name, value }
}

/// `name -> Kind:role subject...`
fn binding(line: &'static str) -> PolicyObject {
    let (head, tail) = line.split_once(" -> ").unwrap_or((line, ""));
    let (namespace, name) = scoped(head);
    let mut words = tail.split_whitespace();
    let (role_kind, role_name) = words.next().and_then(|word| word.split_once('/')).unwrap_or_default();
    let subject = |word: &str| {
        let (kind, name) = word.split_once('=').unwrap_or_default();
        match name.split_once('/') {
            Some((namespace, name)) => json!({"kind": kind, "name": name, "namespace": namespace}),
            None => json!({"apiGroup": API_GROUP, "kind": kind, "name": name}),
        }
    };
    let mut value =
        base(if namespace.is_empty() { "ClusterRoleBinding" } else { "RoleBinding" }, namespace, name);
    let mut binding = RoleBindingMut::of(&mut value);
    binding.role_ref().set_json(json!({"apiGroup": API_GROUP, "kind": role_kind, "name": role_name}));
    for word in words {
        binding.subjects().push(subject(word));
    }
    let plural = if namespace.is_empty() { CLUSTER_ROLE_BINDINGS.plural } else { ROLE_BINDINGS.plural };
    PolicyObject { plural, namespace, name, value }
}

fn base(kind: &str, namespace: &str, name: &str) -> Value {
    let mut value = json!({
        "apiVersion": format!("{API_GROUP}/v1"),
        "kind": kind,
        "metadata": {
            "name": name,
            "labels": {"kubernetes.io/bootstrapping": "rbac-defaults"},
            "annotations": {AUTOUPDATE: "true"},
        },
    });
    meta::of_mut(&mut value).set_namespace(namespace);
    value
}

/// `namespace/name`, or a cluster-wide name.
fn scoped(text: &'static str) -> (&'static str, &'static str) {
    text.split_once('/').unwrap_or(("", text))
}

fn rule(line: &str) -> Rule {
    let mut columns = line.split('|').map(|column| texts(column.trim()));
    let mut next = || columns.next().unwrap_or_default();
    let verbs = next();
    let groups = next();
    if groups == ["url"] {
        return Rule { verbs, non_resource_urls: next(), ..Rule::default() };
    }
    let api_groups =
        groups.into_iter().map(|group| if group == "core" { String::new() } else { group }).collect();
    Rule { verbs, api_groups, resources: next(), resource_names: next(), ..Rule::default() }
}

fn texts(column: &str) -> Vec<String> {
    let words = column.split(',').map(str::trim).filter(|word| !word.is_empty());
    let mut texts: Vec<String> = Vec::new();
    for word in words {
        match word {
            "read" => texts.extend(READ.iter().map(|verb| (*verb).to_string())),
            "write" => texts.extend(WRITE.iter().map(|verb| (*verb).to_string())),
            word => texts.push(word.to_string()),
        }
    }
    texts.sort();
    texts
}

const ROLES_TEXT: &str = include_str!("policy/roles.txt");
const BINDINGS_TEXT: &str = include_str!("policy/bindings.txt");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::{Attributes, Decision, Index};
    use apirequest::User;

    fn index() -> Index {
        let index = Index::default();
        for object in objects(&Gates::default()) {
            index.set(object.plural, object.namespace, object.name, Some(&object.value));
        }
        index
    }

    #[test]
    fn every_binding_names_a_role_that_exists_and_nothing_is_empty() {
        let objects = objects(&Gates::default().in_release(Release::NEWEST));
        for object in &objects {
            if object.plural.ends_with("bindings") {
                let role = object.value["roleRef"]["name"].as_str().unwrap();
                assert!(
                    objects.iter().any(|other| other.plural.ends_with("roles") && other.name == role),
                    "{role}"
                );
                // The node authorizer replaces this role, so upstream gives it no subjects.
                assert_eq!(
                    object.value.get("subjects").is_none(),
                    object.name == "system:node",
                    "{}",
                    object.name
                );
                continue;
            }
            let rules = Rule::read_all(&object.value);
            assert!(!rules.is_empty() || object.value.get("aggregationRule").is_some(), "{}", object.name);
            for rule in rules {
                let complete = !rule.verbs.is_empty()
                    && (!rule.non_resource_urls.is_empty()
                        || (!rule.api_groups.is_empty() && !rule.resources.is_empty()));
                assert!(complete, "{}: {rule:?}", object.name);
            }
        }
        let mut names: Vec<_> =
            objects.iter().map(|object| (object.plural, object.namespace, object.name)).collect();
        let count = names.len();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn the_defaults_let_everybody_do_what_upstream_lets_them() {
        let index = index();
        let scheduler = User::new("system:kube-scheduler", &["system:authenticated"]);
        let jiang = User::new("jiang", &["dev", "system:authenticated"]);
        let anonymous = User::anonymous();
        let node = User::new("system:node:n1", &["system:nodes", "system:authenticated"]);
        let simulated = User::new("binnacle:simulated-nodes", &["system:nodes"]);
        let manager = User::new("system:kube-controller-manager", &["system:authenticated"]);
        let table: &[(&User, &str, &str, &str, &str, bool)] = &[
            (&scheduler, "create", "", "pods", "binding", true),
            (&scheduler, "watch", "", "pods", "", true),
            (&scheduler, "create", "scheduling.binnacle.dev", "decisions", "", true),
            (&scheduler, "get", "", "secrets", "", false),
            (&manager, "create", "", "serviceaccounts", "token", true),
            (&manager, "delete", "", "pods", "", false),
            (&jiang, "list", "", "pods", "", false),
            (&jiang, "create", "authorization.k8s.io", "selfsubjectaccessreviews", "", true),
            (&jiang, "create", "authentication.k8s.io", "selfsubjectreviews", "", true),
            (&anonymous, "create", "authorization.k8s.io", "selfsubjectaccessreviews", "", false),
            (&node, "patch", "", "nodes", "status", false), // permissions of nodes are in `node.rs`
            (&simulated, "patch", "", "nodes", "status", true),
            (&simulated, "get", "", "secrets", "", false),
        ];
        for (user, verb, api_group, resource, subresource, expected) in table {
            let attributes = Attributes {
                verb,
                api_group,
                resource,
                subresource,
                namespace: "default",
                is_resource: true,
                ..Attributes::of_user(user)
            };
            let allowed = matches!(index.decide(&attributes), Decision::Allow(_));
            assert_eq!(allowed, *expected, "{} {verb} {resource}/{subresource}", user.name);
        }
        for (user, path, expected) in [
            (&jiang, "/api/", true),
            (&jiang, "/metrics", false),
            (&anonymous, "/version", true),
            (&anonymous, "/api", false),
        ] {
            let attributes = Attributes { verb: "get", path, ..Attributes::of_user(user) };
            assert_eq!(
                matches!(index.decide(&attributes), Decision::Allow(_)),
                expected,
                "{} {path}",
                user.name
            );
        }
    }

    #[test]
    fn admin_includes_edit_which_includes_view() {
        let index = index();
        let allowed = |role: &str, verb: &str, resource: &str, group: &str| {
            let user = User::new("x", &[]);
            let subject = json!({"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [{"kind": "User", "name": "x"}]});
            index.set("rolebindings", "ns", "b", Some(&subject));
            let attributes = Attributes {
                verb,
                resource,
                api_group: group,
                namespace: "ns",
                is_resource: true,
                ..Attributes::of_user(&user)
            };
            matches!(index.decide(&attributes), Decision::Allow(_))
        };
        assert!(allowed("view", "get", "pods", "") && !allowed("view", "get", "secrets", ""));
        assert!(allowed("edit", "get", "pods", "") && allowed("edit", "update", "secrets", ""));
        assert!(!allowed("admin", "get", "decisions", "scheduling.binnacle.dev"), "they name nodes");
        assert!(!allowed("edit", "create", "roles", API_GROUP));
        assert!(allowed("admin", "get", "pods", "") && allowed("admin", "create", "roles", API_GROUP));
        assert!(allowed("cluster-admin", "escalate", "clusterroles", API_GROUP));
    }
}
