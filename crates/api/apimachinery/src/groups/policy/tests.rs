//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    for (path, value, expected) in [
        ("policy/v1/poddisruptionbudgets", json!({"spec": {"minAvailable": "50%"}}), ""),
        (
            "policy/v1/poddisruptionbudgets",
            json!({"spec": {"maxUnavailable": "101%"}}),
            "spec.maxUnavailable: Invalid value: \"101%\": must not be greater than 100%",
        ),
    ] {
        assert_eq!(created(path, value), expected, "{path}");
    }
}
