//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::{Value, json};

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    let scaler = |extra: Value| {
        let mut spec = json!({"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}});
        spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!({ "spec": spec })
    };
    for (path, value, expected) in [
        ("autoscaling/v2/horizontalpodautoscalers", scaler(json!({})), ""),
        (
            "autoscaling/v2/horizontalpodautoscalers",
            scaler(json!({"metrics": [{"type": "Pods"}]})),
            "spec.metrics[0].pods: Required value: must populate information for the given metric source",
        ),
    ] {
        assert_eq!(created(path, value), expected, "{path}");
    }
}
