//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::{Value, json};

use crate::validate::tests::created;

#[test]
fn new_objects_get_upstreams_errors() {
    let hook = |extra: Value| {
        let mut hook = json!({"name": "a.b.example", "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"service": {"name": "s", "namespace": "n"}}});
        hook.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        json!({"webhooks": [hook]})
    };
    let mutating = |operation: &str, mutation: Value| {
        let rule = json!({"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
        json!({"spec": {
            "failurePolicy": "Fail", "reinvocationPolicy": "Never", "mutations": [mutation],
            "matchConstraints": {
                "matchPolicy": "Exact", "namespaceSelector": {}, "objectSelector": {}, "resourceRules": [rule]},
        }})
    };
    let applied =
        json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": "Object{}"}});
    for (path, value, expected) in [
        ("admissionregistration.k8s.io/v1/validatingwebhookconfigurations", hook(json!({})), ""),
        (
            "admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            hook(json!({"clientConfig": {"url": "https://u@h/x?q#f"}})),
            "webhooks[0].clientConfig.url: Invalid value: \"u\": user information is not permitted in the URL\nwebhooks[0].clientConfig.url: Invalid value: \"f\": fragments are not permitted in the URL\nwebhooks[0].clientConfig.url: Invalid value: \"q\": query parameters are not permitted in the URL",
        ),
        (
            "admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            hook(
                json!({"rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["*/*", "pods"]}]}),
            ),
            "webhooks[0].rules[0].resources: Invalid value: [\"*/*\",\"pods\"]: if '*/*' is present, must not specify other resources",
        ),
        (
            "admissionregistration.k8s.io/v1/mutatingadmissionpolicies",
            mutating("CREATE", applied.clone()),
            "",
        ),
        (
            "admissionregistration.k8s.io/v1/mutatingadmissionpolicies",
            mutating("DELETE", applied),
            "spec.matchConstraints.resourceRules.operations: Unsupported value: \"DELETE\": supported values: \"*\", \"CONNECT\", \"CREATE\", \"UPDATE\"",
        ),
        (
            "admissionregistration.k8s.io/v1/mutatingadmissionpolicies",
            mutating("CREATE", json!({"patchType": "JSONPatch", "applyConfiguration": {"expression": "x"}})),
            "spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch\nspec.mutations[0].applyConfiguration: Invalid value: \"{applyConfiguration}\": must not be specified when patchType is JSONPatch",
        ),
    ] {
        assert_eq!(created(path, value), expected, "{path}");
    }
}
