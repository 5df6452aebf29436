//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::{Value, json};

use crate::validate::tests::{created, lines, pod, resource, updated};
use crate::validate::update_status;

#[test]
fn new_objects_get_upstreams_errors() {
    let container = |extra: Value| {
        let mut container = json!({"name": "a", "image": "x"});
        container.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        pod(container)
    };
    for (path, value, expected) in [
        (
            "v1/configmaps",
            json!({"data": {"a b": "x"}}),
            "data[a b]: Invalid value: \"a b\": a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')",
        ),
        (
            "v1/secrets",
            json!({"type": "kubernetes.io/tls", "data": {"tls.crt": ""}}),
            "data[tls.key]: Required value",
        ),
        ("v1/services", json!({"spec": {}}), "spec.ports: Required value"),
        (
            "v1/services",
            json!({"spec": {"ports": [{"port": 1}, {"port": 2, "name": "b"}]}}),
            "spec.ports[0].name: Required value",
        ),
        (
            "v1/services",
            json!({"spec": {"ports": [{"port": 0}]}}),
            "spec.ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive\nspec.ports[0].targetPort: Invalid value: 0: must be between 1 and 65535, inclusive",
        ),
        (
            "v1/bindings",
            json!({"target": {"kind": "Pod", "name": "n"}}),
            "target.kind: Unsupported value: \"Pod\": supported values: \"Node\", \"<empty>\"",
        ),
        (
            "v1/events",
            json!({"involvedObject": {"namespace": "other"}}),
            "involvedObject.namespace: Invalid value: \"other\": does not match event.namespace",
        ),
        (
            "v1/nodes",
            json!({"spec": {"taints": [{"key": "k"}]}}),
            "metadata.taints[0].effect: Required value",
        ),
        (
            "v1/persistentvolumeclaims",
            json!({"spec": {"resources": {"requests": {"storage": "1Gi"}}}}),
            "spec.accessModes: Required value: at least 1 access mode is required",
        ),
        (
            "v1/pods",
            container(json!({"livenessProbe": {"httpGet": {}}})),
            "spec.containers[0].livenessProbe.httpGet.port: Invalid value: 0: must be between 1 and 65535, inclusive",
        ),
        (
            "v1/pods",
            container(json!({"lifecycle": {"preStop": {}}})),
            "spec.containers[0].lifecycle.preStop: Required value: must specify a handler type",
        ),
        (
            "v1/pods",
            container(
                json!({"env": [{"name": "A", "value": "x", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]}),
            ),
            "spec.containers[0].env[0].valueFrom: Invalid value: \"\": may not be specified when `value` is not empty",
        ),
        (
            "v1/pods",
            container(json!({"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "s"}}}]})),
            "spec.containers[0].env[0].valueFrom.secretKeyRef.key: Required value",
        ),
        (
            "v1/pods",
            json!({"spec": {"containers": [{"name": "a", "image": "x"}], "volumes": [{"name": "v", "secret": {}}]}}),
            "spec.volumes[0].secret.secretName: Required value",
        ),
        (
            "v1/services",
            json!({"spec": {"ports": [{"port": 80, "targetPort": "Bad_Name"}]}}),
            "spec.ports[0].targetPort: Invalid value: \"Bad_Name\": must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)",
        ),
    ] {
        assert_eq!(created(path, value), expected, "{path}");
    }
}

#[test]
fn immutable_fields_are_named() {
    for (path, old, new, expected) in [
        (
            "v1/configmaps",
            json!({"immutable": true, "data": {"a": "b"}}),
            json!({"immutable": true, "data": {"a": "c"}}),
            "data: Forbidden: field is immutable when `immutable` is set",
        ),
        (
            "v1/secrets",
            json!({"type": "x"}),
            json!({"type": "y"}),
            "type: Invalid value: \"y\": field is immutable",
        ),
        (
            "v1/persistentvolumeclaims",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}),
            json!({"spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}}),
            "spec: Forbidden: spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims\nchanged: spec.accessModes",
        ),
    ] {
        assert_eq!(updated(path, old, new), expected, "{path}");
    }
}

#[test]
fn pods_get_upstreams_errors() {
    let table = [
        (json!({"spec": {}}), "spec.containers: Required value"),
        (pod(json!({"image": "x"})), "spec.containers[0].name: Required value"),
        (pod(json!({"name": "a"})), "spec.containers[0].image: Required value"),
        (
            pod(json!({"name": "a", "image": " x"})),
            "spec.containers[0].image: Invalid value: \" x\": must not have leading or trailing whitespace",
        ),
        (
            pod(json!({"name": "a", "image": "x", "imagePullPolicy": "Sometimes"})),
            "spec.containers[0].imagePullPolicy: Unsupported value: \"Sometimes\": supported values: \"Always\", \"IfNotPresent\", \"Never\"",
        ),
        (
            pod(json!({"name": "a", "image": "x", "ports": [{}]})),
            "spec.containers[0].ports[0].containerPort: Required value",
        ),
        (
            pod(json!({"name": "a", "image": "x", "ports": [{"containerPort": 70000}]})),
            "spec.containers[0].ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535, inclusive",
        ),
        (
            pod(json!({"name": "a", "image": "x", "ports": [{"containerPort": 1, "protocol": "ICMP"}]})),
            "spec.containers[0].ports[0].protocol: Unsupported value: \"ICMP\": supported values: \"SCTP\", \"TCP\", \"UDP\"",
        ),
        (
            json!({"spec": {"containers": [{"name": "a", "image": "x"}, {"name": "a", "image": "x"}]}}),
            "spec.containers[1].name: Duplicate value: \"a\"",
        ),
        (
            pod(json!({"name": "a", "image": "x", "volumeMounts": [{"name": "v", "mountPath": "/"}]})),
            "spec.containers[0].volumeMounts[0].name: Not found: \"v\"",
        ),
        (
            pod(
                json!({"name": "a", "image": "x", "resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}}),
            ),
            "spec.containers[0].resources.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1",
        ),
        (
            pod(json!({"name": "a", "image": "x", "resources": {"limits": {"memory": "-1"}}})),
            "spec.containers[0].resources.limits[memory]: Invalid value: \"-1\": must be greater than or equal to 0\nspec.containers[0].resources.requests[memory]: Invalid value: \"-1\": must be greater than or equal to 0",
        ),
        (
            pod(json!({"name": "a", "image": "x", "livenessProbe": {}})),
            "spec.containers[0].livenessProbe: Required value: must specify a handler type",
        ),
        (
            json!({"spec": {"restartPolicy": "Maybe", "containers": [{"name": "a", "image": "x"}]}}),
            "spec.restartPolicy: Unsupported value: \"Maybe\": supported values: \"Always\", \"OnFailure\", \"Never\"",
        ),
        (
            json!({"spec": {"containers": [{"name": "a", "image": "x"}], "volumes": [{"name": "v"}, {"name": "v"}]}}),
            "spec.volumes[1].name: Duplicate value: \"v\"",
        ),
        (
            json!({"spec": {"containers": [{"name": "a", "image": "x"}], "volumes": [{"name": "v", "emptyDir": {}, "hostPath": {"path": "/"}}]}}),
            "spec.volumes[0].hostPath: Forbidden: may not specify more than 1 volume type",
        ),
        (
            json!({"spec": {"containers": [{"name": "a", "image": "x"}], "tolerations": [{"operator": "Equal", "value": "x"}]}}),
            "spec.tolerations[0].operator: Invalid value: \"Equal\": operator must be Exists when `key` is empty, which means \"match all values and all keys\"",
        ),
        (
            json!({"spec": {"containers": [{"name": "a", "image": "x"}], "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {}}}}}),
            "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms: Required value: must have at least one node selector term",
        ),
    ];
    for (value, expected) in table {
        assert_eq!(created("v1/pods", value), expected);
    }
}

#[test]
fn a_running_pod_changes_only_where_it_may() {
    let old = || json!({"spec": {"nodeName": "n", "tolerations": [{"key": "k", "operator": "Exists"}], "containers": [{"name": "a", "image": "x"}]}});
    let change = |pointer: &str, value: Value| {
        let mut new = old();
        *new.pointer_mut(pointer).unwrap() = value;
        updated("v1/pods", old(), new)
    };
    assert_eq!(change("/spec/containers/0/image", json!("y")), "");
    assert_eq!(
        change(
            "/spec/tolerations",
            json!([{"key": "k", "operator": "Exists"}, {"key": "l", "operator": "Exists"}])
        ),
        ""
    );
    assert_eq!(
        change("/spec/tolerations", json!([])),
        "spec.tolerations: Forbidden: existing toleration can not be modified except its tolerationSeconds"
    );
    assert_eq!(
        change("/spec/containers", json!([])),
        "spec.containers: Required value\nspec.containers: Forbidden: pod updates may not add or remove containers"
    );
    assert_eq!(
        change("/spec/nodeName", json!("m")),
        "spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)\nchanged: spec.nodeName"
    );
}

#[test]
fn a_status_is_validated_on_its_own_path() {
    for (path, status, expected) in [
        ("v1/pods", json!({"phase": "Running"}), ""),
        (
            "v1/nodes",
            json!({"capacity": {"cpu": "-1"}}),
            "status.capacity.cpu: Invalid value: \"-1\": must be greater than or equal to 0",
        ),
    ] {
        let old = json!({"metadata": {"name": "a"}});
        let new = json!({"metadata": {"name": "a"}, "status": status});
        assert_eq!(lines(update_status(resource(path), &new, &old)), expected);
    }
}

#[test]
fn a_pod_update_compares_as_upstreams_semantic_equality_does() {
    let with = |memory: &str, mut spec: Value| {
        spec["containers"] =
            json!([{"name": "a", "image": "x", "resources": {"limits": {"memory": memory}}}]);
        json!({"spec": spec})
    };
    assert_eq!(updated("v1/pods", with("1Gi", json!({})), with("1073741824", json!({}))), "");
    assert!(
        updated("v1/pods", with("1Gi", json!({})), with("1G", json!({})))
            .ends_with("changed: spec.containers")
    );
    // A pointer to an empty value is not nil.
    let refused = updated("v1/pods", with("1Gi", json!({})), with("1Gi", json!({"preemptionPolicy": ""})));
    assert!(refused.ends_with("changed: spec.preemptionPolicy"), "{refused}");
}
