//! Test of the default groups' permissions on every endpoint of the catalog.
//!
//! `matrix.txt` has one line for each resource and subresource. A new endpoint fails here until its line is added, so
//! that none is opened by accident.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use apiconfig::Config;
use apimachinery::kinds::{Catalog, Resource, Subresources};
use apirequest::User;
use serde_json::json;

use super::{Attributes, Authorizer, Decision, policy};

const EXPECTED: &str = include_str!("matrix.txt");

/// One letter per verb.
const VERBS: [(&str, char); 8] = [
    ("get", 'g'),
    ("list", 'l'),
    ("watch", 'w'),
    ("create", 'c'),
    ("update", 'u'),
    ("patch", 'p'),
    ("delete", 'd'),
    ("deletecollection", 'D'),
];

/// Each of the last three has the role of the same name in the namespace `d`.
fn callers() -> Vec<User> {
    let user = |name: &str, groups: &[&str]| User::new(name, &[groups, &["system:authenticated"]].concat());
    vec![
        User::anonymous(),
        user("user", &[]),
        user("system:serviceaccount:d:a", &["system:serviceaccounts", "system:serviceaccounts:d"]),
        user("system:node:n", &["system:nodes"]),
        user("system:bootstrap:abcdef", &["system:bootstrappers"]),
        user("system:kube-proxy", &[]),
        user("system:kube-scheduler", &[]),
        user("system:kube-controller-manager", &[]),
        user("view", &[]),
        user("edit", &[]),
        user("admin", &[]),
    ]
}

fn authorizer() -> Authorizer {
    let authorizer = Authorizer::new(&Config::default(), apirequest::metrics::Metrics::default()).unwrap();
    for object in policy::objects(&Default::default()) {
        authorizer.index.set(object.plural, object.namespace, object.name, Some(&object.value));
    }
    for role in ["view", "edit", "admin"] {
        let binding = json!({
            "roleRef": {"kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "User", "name": role}],
        });
        authorizer.index.set("rolebindings", "d", role, Some(&binding));
    }
    authorizer
}

/// Without `..`, so that a new subresource must be added here.
fn subresources(resource: &Resource) -> Vec<&'static str> {
    let Subresources {
        status,
        scale,
        binding,
        eviction,
        token,
        finalize,
        approval,
        ephemeral_containers,
        resize,
        log,
        exec,
        attach,
        portforward,
        proxy,
    } = resource.subresources;
    let all = [
        (true, ""),
        (status, "status"),
        (scale, "scale"),
        (binding, "binding"),
        (eviction, "eviction"),
        (token, "token"),
        (finalize, "finalize"),
        (approval, "approval"),
        (ephemeral_containers, "ephemeralcontainers"),
        (resize, "resize"),
        (log, "log"),
        (exec, "exec"),
        (attach, "attach"),
        (portforward, "portforward"),
        (proxy, "proxy"),
    ];
    all.into_iter().filter(|(exists, _)| *exists).map(|(_, name)| name).collect()
}

async fn cell(authorizer: &Authorizer, user: &User, resource: &Resource, subresource: &str) -> String {
    let mut letters = String::new();
    for (verb, letter) in VERBS {
        let attributes = Attributes {
            verb,
            is_resource: true,
            namespace: if resource.namespaced { "d" } else { "" },
            api_group: &resource.group,
            api_version: &resource.version,
            resource: &resource.plural,
            subresource,
            name: if matches!(verb, "get" | "update" | "patch" | "delete") { "x" } else { "" },
            ..Attributes::of_user(user)
        };
        if matches!(authorizer.decide(&attributes).await, Decision::Allow(_)) {
            letters.push(letter);
        }
    }
    if letters.is_empty() { "-".to_owned() } else { letters }
}

#[tokio::test]
async fn every_endpoint_is_open_to_those_whom_the_matrix_names() {
    let authorizer = authorizer();
    let mut found = BTreeMap::new();
    for resource in Catalog::builtin().resources() {
        for subresource in subresources(resource) {
            let group = if resource.group.is_empty() { "core" } else { &resource.group };
            let slash = if subresource.is_empty() { "" } else { "/" };
            let mut line = String::new();
            for user in callers() {
                write!(line, " {}", cell(&authorizer, &user, resource, subresource).await).unwrap();
            }
            // All versions of a resource must have the same permissions.
            found.insert(format!("{group} {}{slash}{subresource}", resource.plural), line);
        }
    }
    let found: Vec<String> = found.into_iter().map(|(endpoint, line)| endpoint + &line).collect();
    let expected: Vec<&str> =
        EXPECTED.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let missing: Vec<&String> = found.iter().filter(|line| !expected.contains(&line.as_str())).collect();
    let stale: Vec<&&str> =
        expected.iter().filter(|line| !found.iter().any(|found| found == **line)).collect();
    let lines = |all: &[&String]| all.iter().map(|line| line.as_str()).collect::<Vec<_>>().join("\n");
    assert!(
        missing.is_empty() && stale.is_empty(),
        "check these lines and write them into matrix.txt:\n{}\ninstead of {stale:#?}",
        lines(&missing)
    );
}
