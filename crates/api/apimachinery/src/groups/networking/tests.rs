//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    let (path, value, expected) = (
        "networking.k8s.io/v1/ingresses",
        json!({"spec": {}}),
        "spec: Invalid value: null: either `defaultBackend` or `rules` must be specified",
    );
    assert_eq!(created(path, value), expected, "{path}");
}
