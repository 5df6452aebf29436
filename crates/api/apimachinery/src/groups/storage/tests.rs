//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::json;

use crate::validate::tests::updated;

#[test]
fn immutable_fields_are_named() {
    let (path, old, new, expected) = (
        "storage.k8s.io/v1/storageclasses",
        json!({"provisioner": "p"}),
        json!({"provisioner": "q"}),
        "provisioner: Invalid value: \"q\": field is immutable",
    );
    assert_eq!(updated(path, old, new), expected, "{path}");
}
