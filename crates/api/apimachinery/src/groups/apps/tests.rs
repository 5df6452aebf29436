//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::{Value, json};

use crate::validate::tests::{created, object, resource, updated};
use crate::validate::warnings;

#[test]
fn new_objects_get_upstreams_errors() {
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let deployment = |strategy: Value| {
        json!({"spec": {"strategy": strategy, "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}})
    };
    for (path, value, expected) in [
        (
            "apps/v1/deployments",
            json!({"spec": {"template": template}}),
            "spec.selector: Required value\nspec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not match template `labels`",
        ),
        (
            "apps/v1/deployments",
            json!({"spec": {"selector": {"matchLabels": {"a": "c"}}, "template": template}}),
            "spec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not match template `labels`",
        ),
        (
            "apps/v1/deployments",
            json!({"spec": {"replicas": -1, "selector": {"matchLabels": {"a": "b"}}, "template": template}}),
            "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
        ),
        (
            "apps/v1/deployments",
            deployment(json!({"type": "Recreate", "rollingUpdate": {}})),
            "spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'",
        ),
        (
            "apps/v1/deployments",
            deployment(json!({"rollingUpdate": {"maxSurge": 0, "maxUnavailable": 0}})),
            "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0",
        ),
    ] {
        assert_eq!(created(path, value), expected, "{path}");
    }
}

#[test]
fn immutable_fields_are_named() {
    let template = json!({"metadata": {"labels": {"a": "b", "c": "d"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let (path, old, new, expected) = (
        "apps/v1/deployments",
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}}),
        json!({"spec": {"selector": {"matchLabels": {"c": "d"}}, "template": template}}),
        "spec.selector: Invalid value: {\"matchLabels\":{\"c\":\"d\"}}: field is immutable",
    );
    assert_eq!(updated(path, old, new), expected, "{path}");
}

#[test]
fn a_stateful_set_mounts_its_own_claims() {
    let set = |mounted: &str| {
        json!({"spec": {
            "selector": {"matchLabels": {"a": "b"}}, "serviceName": "s",
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [
                {"name": "c", "image": "i", "volumeMounts": [{"name": mounted, "mountPath": "/data"}]}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}],
        }})
    };
    assert_eq!(created("apps/v1/statefulsets", set("data")), "");
    assert_eq!(updated("apps/v1/statefulsets", set("data"), set("data")), "");
    let expected = "spec.template.spec.containers[0].volumeMounts[0].name: Not found: \"other\"";
    assert_eq!(created("apps/v1/statefulsets", set("other")), expected);
}

#[test]
fn warnings_name_the_field() {
    let container = json!({"name": "c", "image": "i", "env": [{"name": "A", "value": "1"}, {"name": "B", "value": "1"},
        {"name": "A", "value": "2"}, {"name": "B", "value": "$(B),2"}], "ports": [{"containerPort": 1}, {"containerPort": 1}]});
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [container]}});
    let set = object(
        "apps/v1/replicasets",
        json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": template}}),
    );
    assert_eq!(
        warnings(resource("apps/v1/replicasets"), &set),
        [
            "spec.template.spec.containers[0].env[2]: hides previous definition of \"A\", which may be dropped when using apply",
            "spec.template.spec.containers[0].ports[1]: duplicate port definition with spec.template.spec.containers[0].ports[0]",
        ]
    );
}

#[test]
fn errors_of_a_status_name_only_fields_of_its_kind() {
    let sets = "apps/v1/replicasets";
    let new = object(sets, json!({"status": {"replicas": -1}}));
    let errors = crate::validate::update_status(resource(sets), &new, &object(sets, json!({})));
    let fields: Vec<&str> = errors.iter().map(|error| error.field.trim_start_matches("status.")).collect();
    assert_eq!(fields, ["replicas", "fullyLabeledReplicas", "readyReplicas", "availableReplicas"]);
}
