//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    let (path, value, expected) = (
        "scheduling.k8s.io/v1/priorityclasses",
        json!({"value": 2_000_000_000}),
        "value: Forbidden: maximum allowed value of a user defined priority is 1000000000",
    );
    assert_eq!(created(path, value), expected, "{path}");
}
