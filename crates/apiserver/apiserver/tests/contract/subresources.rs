//! A subresource resets what it may not change, and then has the validation of its kind.

use serde_json::{Value, json};

use crate::client::{Server, start};

const PODS: &str = "/api/v1/namespaces/default/pods";
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/app";

async fn create(server: &Server, path: &str, object: Value) -> Value {
    let created = server.post(path, &object).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
    created.json()
}

fn pod(name: &str) -> Value {
    let resources = json!({"requests": {"cpu": "1", "memory": "1Gi"},
        "limits": {"cpu": "2", "memory": "2Gi", "example.com/gpu": "1"}});
    json!({"metadata": {"name": name}, "spec": {"restartPolicy": "Never",
        "containers": [{"name": "app", "image": "i", "resources": resources}]}})
}

/// Sends each strategic merge patch as a dry run. An empty text means that it is accepted.
async fn check(server: &Server, path: &str, cases: impl IntoIterator<Item = (Value, &'static str)>) {
    for (patch, expected) in cases {
        let answer = server.patch("strategic-merge", &format!("{path}?dryRun=All"), &patch).await;
        let text = String::from_utf8_lossy(&answer.bytes);
        assert_eq!(answer.code, if expected.is_empty() { 200 } else { 422 }, "{patch}: {text}");
        assert!(text.contains(expected), "{patch}: {text}");
    }
}

#[tokio::test]
async fn a_resize_changes_only_valid_amounts_of_cpu_and_memory() {
    let server = start().await;
    create(&server, PODS, pod("a")).await;
    let resources =
        |resources: Value| json!({"spec": {"containers": [{"name": "app", "resources": resources}]}});
    let gpus = json!({"example.com/gpu": "8"});
    let cases = [
        (resources(json!({"requests": {"cpu": "2"}})), ""),
        (json!({"spec": {"resources": {"limits": {"cpu": "4"}}}}), ""),
        (resources(json!({"requests": {"cpu": "-1"}})), "must be greater than or equal to 0"),
        (resources(json!({"requests": gpus, "limits": gpus})), "only cpu and memory resources are mutable"),
        (resources(json!({"limits": {"cpu": null}})), "resource limits cannot be removed"),
        (resources(json!({"requests": {"cpu": "2", "memory": "2Gi"}})), "Pod QOS Class may not change"),
        (
            json!({"spec": {"containers": [{"name": "more", "image": "i"}]}}),
            "may not be added or removed on resize",
        ),
    ];
    check(&server, &format!("{PODS}/a/resize"), cases).await;
    let others =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "app", "image": "j"}]}});
    let kept = server.patch("strategic-merge", &format!("{PODS}/a/resize"), &others).await.json();
    assert_eq!(
        (&kept["metadata"]["labels"], &kept["spec"]["containers"][0]["image"]),
        (&Value::Null, &json!("i"))
    );

    let running = json!({"status": {"containerStatuses": [{"name": "app", "state": {"running": {}}}]}});
    server.patch("merge", &format!("{PODS}/a/status"), &running).await;
    let more = resources(json!({"requests": {"cpu": "2"}}));
    check(&server, &format!("{PODS}/a/resize"), [(more, "node without support for resize")]).await;
}

#[tokio::test]
async fn a_resize_is_charged_to_the_quota() {
    let server = start().await;
    create(&server, PODS, pod("a")).await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let hard = json!({"requests.cpu": "1500m"});
    create(&server, quotas, json!({"metadata": {"name": "q"}, "spec": {"hard": hard}})).await;
    let counted = json!({"status": {"hard": hard, "used": {"requests.cpu": "1"}}});
    server.patch("merge", &format!("{quotas}/q/status"), &counted).await;
    for (cpu, code) in [("2", 403), ("1500m", 200)] {
        let patch =
            json!({"spec": {"containers": [{"name": "app", "resources": {"requests": {"cpu": cpu}}}]}});
        assert_eq!(server.patch("strategic-merge", &format!("{PODS}/a/resize"), &patch).await.code, code);
    }
    assert_eq!(server.get(&format!("{quotas}/q")).await.json()["status"]["used"]["requests.cpu"], "1500m");
}

#[tokio::test]
async fn ephemeral_containers_are_validated_and_admitted_like_others() {
    let server = start().await;
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    create(&server, "/api/v1/namespaces", json!({"metadata": {"name": "team", "labels": labels}})).await;
    create(&server, "/api/v1/namespaces/team/pods", pod("a")).await;
    let path = "/api/v1/namespaces/team/pods/a/ephemeralcontainers";
    let with = |field: &str, value: Value| json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "i", field: value}]}});
    let cases = [
        (with("name", json!("Bad Name")), "spec.ephemeralContainers[0].name: Invalid value"),
        (with("targetContainerName", json!("other")), "targetContainerName: Not found"),
        (with("volumeMounts", json!([{"name": "v", "mountPath": "/v"}])), "volumeMounts[0].name: Not found"),
        (with("lifecycle", json!({})), "cannot be set for an Ephemeral Container"),
    ];
    check(&server, path, cases).await;
    let privileged = with("securityContext", json!({"privileged": true}));
    assert_eq!(server.patch("strategic-merge", path, &privileged).await.code, 403);
    assert_eq!(server.patch("strategic-merge", path, &with("tty", json!(true))).await.code, 200);
    let removed = json!({"spec": {"ephemeralContainers": null}});
    check(
        &server,
        path,
        [(with("image", json!("j")), "may not be changed"), (removed, "may not be removed")],
    )
    .await;
}

#[tokio::test]
async fn annotations_that_kubelets_act_on_are_fixed_at_creation() {
    let server = start().await;
    create(&server, PODS, pod("a")).await;
    let mut confined = pod("b");
    confined["metadata"]["annotations"] = json!({APP_ARMOR: "runtime/default"});
    let confined = create(&server, PODS, confined).await;
    assert_eq!(
        confined["spec"]["containers"][0]["securityContext"]["appArmorProfile"]["type"],
        "RuntimeDefault"
    );
    let annotated = |name: &str, value: Value| json!({"metadata": {"annotations": {name: value}}});
    for part in ["", "/status"] {
        let cases = [
            (annotated("note", json!("x")), ""),
            (annotated(APP_ARMOR, json!("unconfined")), "may not add AppArmor annotations"),
            (annotated("kubernetes.io/config.mirror", json!("x")), "may not add mirror pod annotation"),
            (annotated("controller.kubernetes.io/pod-deletion-cost", json!("x")), "must be a 32bit integer"),
        ];
        check(&server, &format!("{PODS}/a{part}"), cases).await;
        let removed = (annotated(APP_ARMOR, Value::Null), "may not remove or update AppArmor annotations");
        check(&server, &format!("{PODS}/b{part}"), [removed]).await;
    }
}

#[tokio::test]
async fn the_status_of_a_pod_is_completed_and_validated() {
    let server = start().await;
    let mut bound = pod("a");
    bound["spec"]["nodeName"] = json!("n");
    create(&server, PODS, bound).await;
    let path = format!("{PODS}/a/status");
    let state = |state: Value| json!([{"name": "app", "state": state}]);
    let status = json!({"podIP": "10.0.0.1", "qosClass": null,
        "containerStatuses": state(json!({"terminated": {"exitCode": 1}}))});
    let status = server.patch("merge", &path, &json!({"status": status})).await.json()["status"].take();
    assert_eq!((&status["podIPs"], &status["qosClass"]), (&json!([{"ip": "10.0.0.1"}]), &json!("Burstable")));
    let cases = [
        (json!({"podIP": "x"}), "must be a valid IP address"),
        (
            json!({"podIPs": [{"ip": "10.0.0.1"}, {"ip": "10.0.0.2"}]}),
            "no more than one IP for each IP family",
        ),
        (json!({"nominatedNodeName": "m"}), "already bound to a node"),
        (json!({"resourceClaimStatuses": [{"name": "c"}]}), "must match the name of an entry"),
        (json!({"containerStatuses": state(json!({"running": {}}))}), "may not be transitioned"),
    ];
    check(&server, &path, cases.map(|(status, expected)| (json!({"status": status}), expected))).await;
}

#[tokio::test]
async fn a_status_gets_its_defaults() {
    let server = start().await;
    let services = "/api/v1/namespaces/default/services";
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    create(&server, services, json!({"metadata": {"name": "a"}, "spec": spec})).await;
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    let service = server.patch("merge", &format!("{services}/a/status"), &status).await.json();
    assert_eq!(service["status"]["loadBalancer"]["ingress"][0]["ipMode"], "VIP");
}

#[tokio::test]
async fn each_kind_decides_which_metadata_its_status_may_change() {
    let server = start().await;
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let workload = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let attachment = json!({"attacher": "a", "nodeName": "n", "source": {"persistentVolumeName": "v"}});
    let flow = json!({"priorityLevelConfiguration": {"name": "catch-all"}});
    for (path, spec, expected) in [
        (PODS, pod("a")["spec"].take(), "labels annotations finalizers"),
        (
            "/apis/apps/v1/namespaces/default/deployments",
            workload.clone(),
            "annotations finalizers ownerReferences",
        ),
        (
            "/apis/apps/v1/namespaces/default/replicasets",
            workload,
            "labels annotations finalizers ownerReferences",
        ),
        ("/apis/resource.k8s.io/v1/namespaces/default/resourceclaims", json!({}), ""),
        ("/apis/storage.k8s.io/v1/volumeattachments", attachment, ""),
        ("/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas", flow, ""),
        ("/apis/networking.k8s.io/v1/servicecidrs", json!({"cidrs": ["10.200.0.0/24"]}), ""),
    ] {
        create(&server, path, json!({"metadata": {"name": "a"}, "spec": spec})).await;
        let metadata = json!({"labels": {"a": "b"}, "annotations": {"a": "b"}, "finalizers": ["a.example/b"],
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u"}]});
        let written =
            server.patch("merge", &format!("{path}/a/status"), &json!({"metadata": metadata})).await;
        assert_eq!(written.code, 200, "{:?}", written.bytes);
        let written = written.json();
        let sent = metadata.as_object().unwrap().iter();
        let changed: Vec<&str> = sent
            .filter(|(name, value)| written["metadata"][name] == **value)
            .map(|(name, _)| &**name)
            .collect();
        assert_eq!(changed.join(" "), expected, "{path}");
    }
    let renamed = json!({"metadata": {"labels": {"kubernetes.io/metadata.name": "kube-system"}}});
    let namespace = server.patch("merge", "/api/v1/namespaces/default/status", &renamed).await.json();
    assert_eq!(namespace["metadata"]["labels"]["kubernetes.io/metadata.name"], "default");
}
