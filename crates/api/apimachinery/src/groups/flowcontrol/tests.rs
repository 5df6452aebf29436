//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    let (path, value, expected) = (
        "flowcontrol.apiserver.k8s.io/v1/flowschemas",
        json!({"spec": {"priorityLevelConfiguration": {"name": "a"}, "rules": [{"subjects": [{"kind": "User", "user": {"name": "a"}}]}]}}),
        "spec.rules[0]: Required value: at least one of resourceRules and nonResourceRules has to be non-empty",
    );
    assert_eq!(created(path, value), expected, "{path}");
}
