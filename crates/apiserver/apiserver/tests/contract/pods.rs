//! What only pods have: bindings, evictions, containers for debugging, resizes.

use serde_json::json;

use crate::client::{names, start, version};
use crate::writes::{PODS, pod};

#[tokio::test]
async fn a_pod_is_pending_until_it_is_bound_once() {
    let server = start().await;
    let mut sent = pod("a");
    sent["status"] = json!({"phase": "Running"});
    let created = server.post(PODS, &sent).await.json();
    assert_eq!(created["status"], json!({"phase": "Pending", "qosClass": "BestEffort"}));
    assert_eq!(created["spec"]["priority"], 0);
    let keys: Vec<_> = created["spec"]["tolerations"]
        .as_array()
        .unwrap()
        .iter()
        .map(|toleration| &toleration["key"])
        .collect();
    assert_eq!(keys, ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"]);
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "a"}, "target": {"kind": "Node", "name": "n1"}});
    let bound = server.post(&format!("{PODS}/a/binding"), &binding).await;
    assert_eq!((bound.code, &bound.json()["status"]), (201, &json!("Success")));
    let now = server.get(&format!("{PODS}/a")).await.json();
    assert_eq!(now["spec"]["nodeName"], "n1");
    assert_eq!(now["status"]["conditions"][0]["type"], "PodScheduled");
    let again = server.post(&format!("{PODS}/a/binding"), &binding).await;
    assert_eq!(
        again.error(),
        (
            409,
            "Operation cannot be fulfilled on pods/binding \"a\": pod a is already assigned to node \"n1\""
                .to_owned()
        )
    );
    assert_eq!(
        server
            .post(&format!("{PODS}/b/binding"), &json!({"metadata": {"name": "b"}, "target": {"name": "n"}}))
            .await
            .code,
        404
    );
    let graceful = server.delete(&format!("{PODS}/a")).await.json();
    assert_eq!(graceful["metadata"]["deletionGracePeriodSeconds"], 30);
    assert_eq!(server.get(&format!("{PODS}/a")).await.code, 200);
    let forced = server.delete(&format!("{PODS}/a?gracePeriodSeconds=0")).await;
    assert_eq!((forced.code, &forced.json()["kind"]), (200, &json!("Pod")));
    assert_eq!(server.get(&format!("{PODS}/a")).await.code, 404);
}

#[tokio::test]
async fn an_eviction_deletes_unless_a_budget_forbids_it() {
    let server = start().await;
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    let budget = json!({"metadata": {"name": "b"}, "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "x"}}}});
    assert_eq!(server.post(budgets, &budget).await.code, 201);
    let status = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": 1, "currentHealthy": 2, "desiredHealthy": 1, "expectedPods": 2}});
    let set = server.patch("merge", &format!("{budgets}/b/status"), &status).await;
    assert_eq!(set.code, 200, "{:?}", set.bytes);
    for name in ["a", "b", "c"] {
        let mut pod = pod(name);
        pod["metadata"]["labels"] = json!({"app": if name == "c" { "y" } else { "x" }});
        server.post(PODS, &pod).await;
        let ready =
            json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        assert_eq!(server.patch("merge", &format!("{PODS}/{name}/status"), &ready).await.code, 200);
    }
    let evict = |name: &'static str| {
        // Old clients know the first version only.
        let version = if name == "c" { "policy/v1beta1" } else { "policy/v1" };
        let eviction = json!({"apiVersion": version, "kind": "Eviction", "metadata": {"name": name, "namespace": "default"}});
        let server = &server;
        async move { server.post(&format!("{PODS}/{name}/eviction"), &eviction).await }
    };
    assert_eq!(evict("a").await.code, 201);
    let refused = evict("b").await;
    assert_eq!(
        refused.error(),
        (429, "Cannot evict pod as it would violate the pod's disruption budget.".to_owned())
    );
    assert_eq!(refused.json()["details"]["causes"][0]["reason"], "DisruptionBudget");
    assert_eq!(evict("c").await.code, 201);
    assert_eq!(names(&server.get(PODS).await.json()), ["b"]);
}

#[tokio::test]
async fn debug_containers_and_sizes_of_a_pod_change_through_paths_of_their_own() {
    let server = start().await;
    let mut sized = pod("a");
    sized["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "500m"}});
    server.post(PODS, &sized).await;
    let path = format!("{PODS}/a");
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "d"}]}});
    assert_eq!(server.patch("strategic-merge", &path, &debug).await.code, 422);
    let added = server.patch("strategic-merge", &format!("{path}/ephemeralcontainers"), &debug).await;
    assert_eq!(
        (added.code, &added.json()["spec"]["ephemeralContainers"][0]["name"]),
        (200, &json!("debug")),
        "{:?}",
        added.bytes
    );
    assert_eq!(added.json()["metadata"]["generation"], 2);
    let removed = server
        .patch(
            "merge",
            &format!("{path}/ephemeralcontainers"),
            &json!({"spec": {"ephemeralContainers": null}}),
        )
        .await;
    assert_eq!(removed.code, 422, "{:?}", removed.bytes);
    let size = json!({"spec": {"containers": [{"name": "c", "image": "ignored", "resources": {"requests": {"cpu": "1"}}}]}});
    let resized = server.patch("strategic-merge", &format!("{path}/resize"), &size).await;
    assert_eq!(resized.code, 200, "{:?}", resized.bytes);
    let container = &resized.json()["spec"]["containers"][0];
    assert_eq!((&container["image"], &container["resources"]["requests"]["cpu"]), (&json!("i"), &json!("1")));
    let unsized_again = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": null}}]}});
    let refused = server.patch("strategic-merge", &format!("{path}/resize"), &unsized_again).await;
    assert!(refused.error().1.contains("Pod QOS Class may not change"), "{:?}", refused.bytes);
    let over = json!({"spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "500m"}}}]}});
    assert_eq!(server.patch("strategic-merge", &format!("{path}/resize"), &over).await.code, 422);
}

#[tokio::test]
async fn a_binding_changes_the_pod_and_nobodys_fields() {
    let server = start().await;
    let node = json!({"metadata": {"name": "n", "labels": {"topology.kubernetes.io/zone": "z"}}});
    assert_eq!(server.post("/api/v1/nodes", &node).await.code, 201);
    let created = server.post(PODS, &pod("a")).await.json();
    let mut events = server.watch(&format!("{PODS}?watch=1&resourceVersion={}", version(&created))).await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"kind": "Node", "name": "n"}});
    let bind = |name: &str| format!("{PODS}/{name}/binding");
    let dry = server.post(&format!("{}?dryRun=All", bind("a")), &binding).await;
    assert_eq!((dry.code, dry.json()["status"].as_str()), (201, Some("Success")));
    assert_eq!(server.post(&bind("a"), &binding).await.code, 201);

    let mut expected = created.clone();
    let bound = events.next().await.unwrap()["object"].take();
    expected["metadata"]["resourceVersion"] = bound["metadata"]["resourceVersion"].clone();
    expected["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "z"});
    expected["spec"]["nodeName"] = json!("n");
    expected["status"]["conditions"] = bound["status"]["conditions"].clone();
    assert_eq!(bound, expected);
    assert_eq!(bound["status"]["conditions"][0]["status"], "True");
    assert_eq!(server.get(&format!("{PODS}/a")).await.json(), bound);

    assert_eq!(server.post(&bind("a"), &binding).await.code, 409);
    let missing = json!({"metadata": {"name": "b"}, "target": {"name": "n"}});
    assert_eq!(server.post(&bind("b"), &missing).await.error().0, 404);
}
