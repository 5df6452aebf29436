//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    let (path, value, expected) = (
        "coordination.k8s.io/v1/leases",
        json!({"spec": {"leaseDurationSeconds": 0}}),
        "spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0",
    );
    assert_eq!(created(path, value), expected, "{path}");
}
