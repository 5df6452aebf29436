//! What holds for all kinds, and what the tests of the groups (groups/*/tests.rs) are written with.

mod every_kind;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::kinds;
use crate::schema::Schema;
use crate::strategy::{Caller, Context};
use crate::{defaults, json as codec};

static NO_EXTRA: BTreeMap<String, Vec<String>> = BTreeMap::new();
pub(crate) static CONTEXT: Context<'static> =
    Context { now_s: 0, user: Caller { name: "admin", uid: "", groups: &[], extra: &NO_EXTRA } };

pub(crate) fn resource(path: &str) -> &'static Resource {
    let (version, plural) = path.rsplit_once('/').unwrap();
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    kinds::find(group, version, plural).unwrap_or_else(|| panic!("{path}"))
}

/// An object as validation receives it. By default it is named `a` in the namespace `d`.
pub(crate) fn object(path: &str, mut value: Value) -> Value {
    let resource = resource(path);
    let metadata = value.as_object_mut().unwrap().entry("metadata").or_insert_with(|| json!({}));
    let metadata = metadata.as_object_mut().unwrap();
    if !metadata.contains_key("name") && !metadata.contains_key("generateName") {
        metadata.insert("name".into(), "a".into());
    }
    if resource.namespaced {
        metadata.entry("namespace").or_insert_with(|| "d".into());
    }
    codec::prune(Schema::builtin(), resource.type_name, &mut value).unwrap();
    defaults::apply(resource, &mut value);
    kinds::to_storage(resource, value)
}

pub(crate) fn created(path: &str, value: Value) -> String {
    lines(create(resource(path), &object(path, value)))
}

pub(crate) fn updated(path: &str, old: Value, new: Value) -> String {
    lines(update(resource(path), &object(path, new), &object(path, old)))
}

pub(crate) fn lines(errors: Vec<FieldError>) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

pub(crate) fn pod(container: Value) -> Value {
    json!({"spec": {"containers": [container]}})
}

#[test]
fn good_objects_pass() {
    for (path, value) in [
        (
            "v1/pods",
            pod(
                json!({"name": "a", "image": "x", "ports": [{"containerPort": 80, "name": "http"}], "livenessProbe": {"tcpSocket": {"port": 1}}}),
            ),
        ),
        ("v1/configmaps", json!({"data": {"a.b_c-D": "x", ".x": ""}})),
        ("v1/namespaces", json!({})),
        ("v1/nodes", json!({"spec": {"taints": [{"key": "a/b", "effect": "NoSchedule"}]}})),
        ("v1/services", json!({"spec": {"ports": [{"port": 80}], "selector": {"a": "b"}}})),
        ("v1/secrets", json!({"data": {"a": "aGk="}})),
        ("v1/events", json!({"involvedObject": {"namespace": "d"}})),
        (
            "apps/v1/deployments",
            json!({"spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}}),
        ),
        (
            "batch/v1/jobs",
            json!({"spec": {"manualSelector": true, "selector": {"matchLabels": {"a": "b"}}, "template": {
                "metadata": {"labels": {"a": "b"}}, "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}}),
        ),
        (
            "rbac.authorization.k8s.io/v1/roles",
            json!({"metadata": {"name": "system:x"}, "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]}),
        ),
        (
            "rbac.authorization.k8s.io/v1/clusterroles",
            json!({"rules": [{"verbs": ["get"], "nonResourceURLs": ["/healthz"]}]}),
        ),
        (
            "rbac.authorization.k8s.io/v1/rolebindings",
            json!({"roleRef": {"kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": "jiang"}]}),
        ),
        (
            "coordination.k8s.io/v1/leases",
            json!({"spec": {"holderIdentity": "x", "leaseDurationSeconds": 15}}),
        ),
        ("storage.k8s.io/v1/storageclasses", json!({"provisioner": "p"})),
        ("scheduling.k8s.io/v1/priorityclasses", json!({"value": 5})),
        (
            "v1/persistentvolumeclaims",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}),
        ),
        (
            "v1/persistentvolumes",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"}}}),
        ),
        ("scheduling.binnacle.dev/v1alpha1/decisions", json!({"spec": {"podUid": "u"}})),
    ] {
        assert_eq!(created(path, value.clone()), "", "{path}");
        assert_eq!(updated(path, value.clone(), value), "", "{path}");
    }
}

#[test]
fn metadata_is_validated_the_same_for_all_kinds() {
    for (path, value, expected) in [
        (
            "v1/configmaps",
            json!({"metadata": {"name": ""}}),
            "metadata.name: Required value: name or generateName is required",
        ),
        (
            "v1/configmaps",
            json!({"metadata": {"name": "A"}}),
            "metadata.name: Invalid value: \"A\": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
        ),
        ("v1/configmaps", json!({"metadata": {"generateName": "a-"}}), ""),
        (
            "v1/nodes",
            json!({"metadata": {"name": "n", "namespace": "d"}}),
            "metadata.namespace: Forbidden: not allowed on this type",
        ),
        (
            "v1/configmaps",
            json!({"metadata": {"name": "a", "namespace": ""}}),
            "metadata.namespace: Required value",
        ),
        (
            "v1/configmaps",
            json!({"metadata": {"name": "a", "finalizers": ["x"]}}),
            "metadata.finalizers[0]: Invalid value: \"x\": name is neither a standard finalizer name nor is it fully qualified",
        ),
        (
            "v1/configmaps",
            json!({"metadata": {"name": "a", "ownerReferences": [
            {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "1", "controller": true},
            {"apiVersion": "v1", "kind": "Pod", "name": "q", "uid": "", "controller": true}]}}),
            "metadata.ownerReferences.uid: Invalid value: \"\": must not be empty\nmetadata.ownerReferences: Invalid value: [{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"name\":\"p\",\"uid\":\"1\",\"controller\":true},{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"name\":\"q\",\"uid\":\"\",\"controller\":true}]: Only one reference can have Controller set to true. Found \"true\" in references for Pod/p and Pod/q",
        ),
    ] {
        assert_eq!(created(path, value), expected);
    }
    let long = "x".repeat(300 * 1024);
    assert_eq!(
        created("v1/configmaps", json!({"metadata": {"name": "a", "annotations": {"k": long}}})),
        "metadata.annotations: Too long: may not be more than 262144 bytes"
    );
    let bad_label = created("v1/configmaps", json!({"metadata": {"name": "a", "labels": {"a b": "c"}}}));
    assert!(
        bad_label.starts_with("metadata.labels: Invalid value: \"a b\": name part must consist of"),
        "{bad_label}"
    );
}

#[test]
fn metadata_that_may_not_change_is_named() {
    assert_eq!(
        updated(
            "v1/configmaps",
            json!({"metadata": {"name": "a", "uid": "1"}}),
            json!({"metadata": {"name": "a", "uid": "2"}})
        ),
        "metadata.uid: Invalid value: \"2\": field is immutable\n".repeat(2).trim_end()
    );
    assert_eq!(
        updated(
            "v1/configmaps",
            json!({"metadata": {"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a/b"]}}),
            json!({"metadata": {"name": "a", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a/b", "c/d"]}}),
        ),
        "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{\"c/d\"}\n".repeat(2).trim_end()
    );
}

#[test]
fn values_of_any_shape_do_not_panic() {
    for shape in [
        json!(null),
        json!([]),
        json!("x"),
        json!({"metadata": 1, "spec": []}),
        json!({"spec": {"containers": {"a": 1}, "template": 5, "ports": [1]}, "rules": [1], "data": 7}),
    ] {
        for row in kinds::resources() {
            let _ = create(row, &shape);
            let _ = update(row, &shape, &json!({"spec": {"containers": [1]}}));
            let mut filled = shape.clone();
            defaults::apply(row, &mut filled);
        }
    }
}

#[test]
fn errors_of_the_stored_object_do_not_block_updates() {
    let ports = |first: i64| json!({"spec": {"ports": [{"port": first}, {"port": 2, "name": "b"}]}});
    assert_eq!(updated("v1/services", ports(1), ports(1)), "");
    assert!(updated("v1/services", ports(1), ports(0)).contains("ports[0].port"));
}
