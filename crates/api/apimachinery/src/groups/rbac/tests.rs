//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::{created, updated};

#[test]
fn new_objects_get_upstreams_errors() {
    for (path, value, expected) in [
        (
            "rbac.authorization.k8s.io/v1/roles",
            json!({"rules": [{"apiGroups": [""], "resources": ["pods"]}]}),
            "rules[0].verbs: Required value: verbs must contain at least one value",
        ),
        (
            "rbac.authorization.k8s.io/v1/rolebindings",
            json!({"roleRef": {"kind": "Thing", "name": "r"}}),
            "roleRef.kind: Unsupported value: \"Thing\": supported values: \"Role\", \"ClusterRole\"",
        ),
    ] {
        assert_eq!(created(path, value), expected, "{path}");
    }
}

#[test]
fn immutable_fields_are_named() {
    let (path, old, new, expected) = (
        "rbac.authorization.k8s.io/v1/rolebindings",
        json!({"roleRef": {"kind": "Role", "name": "r", "apiGroup": "rbac.authorization.k8s.io"}}),
        json!({"roleRef": {"kind": "Role", "name": "s", "apiGroup": "rbac.authorization.k8s.io"}}),
        "roleRef: Invalid value: {\"APIGroup\":\"rbac.authorization.k8s.io\",\"Kind\":\"Role\",\"Name\":\"s\"}: cannot change roleRef",
    );
    assert_eq!(updated(path, old, new), expected, "{path}");
}

#[test]
fn an_account_without_a_namespace_is_that_of_the_binding() {
    let binding = |kind: &str| json!({"roleRef": {"kind": kind, "name": "r"}, "subjects": [{"kind": "ServiceAccount", "name": "default"}]});
    assert_eq!(created("rbac.authorization.k8s.io/v1/rolebindings", binding("Role")), "");
    assert_eq!(
        created("rbac.authorization.k8s.io/v1/clusterrolebindings", binding("ClusterRole")),
        "subjects[0].namespace: Required value"
    );
}
