//! Scheduling terms against a scripted API server: each test decides when and how a request is answered.
//!
//! Time is simulated. Writes of Events and Decisions succeed and are not checked.

mod server;

use http::Method;
use http_body_util::BodyExt as _;
use kubeclient::{Body, BoxError, LocalService, Transport, full_body};
use serde_json::{Value, json};

use super::*;
use server::{HeldRequest, Server};

fn node(name: &str, open: bool) -> Value {
    json!({"metadata": {"name": name, "resourceVersion": "1"}, "spec": {"unschedulable": !open},
        "status": {"allocatable": {"cpu": "1", "pods": "10"}}})
}

/// Requests 600m of the 1000m cpu of a node, so that one pod fits.
fn pod(name: &str, version: u64, on: Option<&str>) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "d", "uid": name, "resourceVersion": version.to_string()},
        "spec": {"nodeName": on.unwrap_or_default(),
            "containers": [{"resources": {"requests": {"cpu": "600m"}}}]},
        "status": {"phase": "Pending"}})
}

fn event(change: &str, object: Value) -> Value {
    json!({"type": change, "object": object})
}

const FULL: &str = "0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption: 0/1 nodes are \
                    available: 1 No preemption victims found for incoming pod.";

#[tokio::test(start_paused = true)]
async fn a_binding_in_flight_at_the_end_of_a_term_keeps_its_resources_in_the_next() {
    let (mut server, pending) = (Server::start(), PendingBindings::default());
    let first = server.term(&pending);
    let _watches = server.answer_watches(&[node("n1", true)], &[pod("z", 2, None)]).await;
    let binding = server.expect_request("bind z to n1").await;
    assert_eq!(first.end().await, Handover::LetLeaseExpire);
    assert!(binding.answer.is_closed(), "the request is cancelled when the term ends");

    let second = server.term(&pending);
    // Without the pending binding, `a` would be scheduled first because of its name.
    let nodes = [node("n1", true)];
    let (_nodes, pods) = server.answer_watches(&nodes, &[pod("a", 3, None), pod("z", 2, None)]).await;
    let again = server.expect_request("bind z to n1").await;
    server.expect_request(&format!("condition of a: {FULL}")).await.answer(200, json!({}));
    // The binding of the first term has taken effect.
    again.conflict();
    server.expect_request("read z").await.answer(200, pod("z", 4, Some("n1")));
    pods.send(event("MODIFIED", pod("z", 4, Some("n1")))).unwrap();
    server.expect_no_request().await;
    pods.send(event("DELETED", pod("z", 5, Some("n1")))).unwrap();
    server.expect_request("bind a to n1").await.answer(201, json!({}));
    second.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_pending_binding_is_dropped_if_its_pod_was_bound_or_deleted() {
    let (mut server, pending) = (Server::start(), PendingBindings::default());
    let first = server.term(&pending);
    let nodes = [node("n1", true), node("n2", true)];
    let _watches = server.answer_watches(&nodes, &[pod("a", 2, None), pod("b", 2, None)]).await;
    let (one, other) = (server.requests.recv().await.unwrap(), server.requests.recv().await.unwrap());
    assert!(one.what.starts_with("bind a to") && other.what.starts_with("bind b to"));
    first.end().await;
    let second = server.term(&pending);
    let _watches = server.answer_watches(&nodes, &[pod("a", 3, Some("n2"))]).await; // b was deleted
    server.expect_no_request().await;
    second.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_counts_on_its_node_until_the_outcome_of_its_binding_is_known() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let (_nodes, pods) = server.answer_watches(&[node("n1", true)], &[pod("a", 2, None)]).await;
    server.expect_request("bind a to n1").await.break_connection();
    let again = server.expect_request("bind a to n1").await;
    pods.send(event("ADDED", pod("b", 10, None))).unwrap();
    server.expect_request(&format!("condition of b: {FULL}")).await.answer(200, json!({}));
    again.conflict();
    server.expect_request("read a").await.answer(200, pod("a", 11, Some("n1")));
    pods.send(event("MODIFIED", pod("a", 11, Some("n1")))).unwrap();
    server.expect_no_request().await;
    pods.send(event("DELETED", pod("a", 12, Some("n1")))).unwrap();
    server.expect_request("bind b to n1").await.answer(201, json!({}));
    term.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_rejected_binding_frees_the_resources_and_a_pod_bound_elsewhere_counts_there() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let nodes = [node("n1", true), node("n2", false)];
    let (_nodes, pods) = server.answer_watches(&nodes, &[pod("a", 2, None)]).await;
    server.expect_request("bind a to n1").await.conflict();
    server.expect_request("read a").await.answer(200, pod("a", 2, None));
    let refused = "condition of a: running Bind plugin \"DefaultBinder\": pod is already assigned to a node";
    server.expect_request(refused).await.answer(200, json!({}));
    let again = server.expect_request("bind a to n1").await; // after its backoff
    pods.send(event("ADDED", pod("b", 10, None))).unwrap();
    let full = "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) were unschedulable. no new claims to \
                deallocate, preemption: 0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 \
                Preemption is not helpful for scheduling.";
    server.expect_request(&format!("condition of b: {full}")).await.answer(200, json!({}));
    again.conflict();
    server.expect_request("read a").await.answer(200, pod("a", 11, Some("n2")));
    server.expect_request("bind b to n1").await.answer(201, json!({}));
    term.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_term_that_ends_waits_for_binding_responses_and_sends_nothing_more() {
    let answers: [fn(HeldRequest); 3] = [
        |request| request.answer(201, json!({})),
        |request| {
            request.answer(
                404,
                json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound"}),
            )
        },
        HeldRequest::conflict,
    ];
    for answer in answers {
        let (mut server, pending) = (Server::start(), PendingBindings::default());
        let term = server.term(&pending);
        let _watches =
            server.answer_watches(&[node("n1", true)], &[pod("a", 2, None), pod("b", 2, None)]).await;
        let binding = server.expect_request("bind a to n1").await;
        server.expect_request(&format!("condition of b: {FULL}")).await.answer(200, json!({}));
        term.end.cancel();
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(!term.task.is_finished());
        answer(binding);
        assert_eq!(term.task.await.unwrap(), Handover::ReleaseLease);
        assert!(pending.is_empty());
        server.expect_no_request().await;
    }
}

/// The connection breaks after the term ended, so the outcome stays unknown.
#[tokio::test(start_paused = true)]
async fn a_binding_without_a_response_at_the_end_of_a_term_lets_the_lease_expire() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let _watches = server.answer_watches(&[node("n1", true)], &[pod("a", 2, None)]).await;
    let binding = server.expect_request("bind a to n1").await;
    term.end.cancel();
    tokio::time::sleep(Duration::from_secs(1)).await;
    binding.break_connection();
    assert_eq!(term.task.await.unwrap(), Handover::LetLeaseExpire);
    server.expect_no_request().await;
}

/// A rejected retry does not prove that the first request, which had no response, failed.
#[tokio::test(start_paused = true)]
async fn a_rejected_retry_does_not_free_the_resources() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let (_nodes, pods) = server.answer_watches(&[node("n1", true)], &[pod("a", 2, None)]).await;
    server.expect_request("bind a to n1").await.break_connection();
    server.expect_request("bind a to n1").await.conflict();
    server.expect_request("read a").await.answer(200, pod("a", 2, None));
    let again = server.expect_request("bind a to n1").await;
    pods.send(event("ADDED", pod("b", 10, None))).unwrap();
    server.expect_request(&format!("condition of b: {FULL}")).await.answer(200, json!({}));
    again.answer(201, json!({}));
    assert_eq!(term.end().await, Handover::ReleaseLease);
}

/// Simulates a process that was suspended until its lease had expired: its term is cancelled too late.
#[tokio::test(start_paused = true)]
async fn a_suspended_scheduler_binds_nothing_after_its_lease_expired() {
    let mut server = Server::start();
    let (ended, pending) = (CancellationToken::new(), PendingBindings::default());
    let (sender, until) = tokio::sync::watch::channel(Instant::now() + Duration::from_secs(10));
    let term = kubeclient::Term::new(ended.clone(), until);
    let running = tokio::spawn(run(server.client.clone(), Config::default(), pending.clone(), term));
    let (_nodes, pods) =
        server.answer_watches(&[node("n1", true), node("n2", true)], &[pod("a", 2, None)]).await;
    let sent = server.requests.recv().await.unwrap();
    tokio::time::sleep(Duration::from_secs(11)).await;
    pods.send(event("ADDED", pod("b", 10, None))).unwrap();
    sent.break_connection();
    server.expect_no_request().await;
    ended.cancel();
    assert_eq!(running.await.unwrap(), Handover::LetLeaseExpire, "the outcome for pod a is unknown");
    assert_eq!(pending.take().into_keys().collect::<Vec<_>>(), [PodUid::from("a")]);
    drop(sender);
}

#[tokio::test(start_paused = true)]
async fn pods_of_lower_priority_leave_and_the_room_is_kept() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let mut high = pod("high", 3, None);
    high["spec"]["priority"] = json!(10);
    let (_nodes, pods) = server.answer_watches(&[node("n1", true)], &[pod("low", 2, Some("n1")), high]).await;
    let unscheduled = "condition of high: 0/1 nodes are available: 1 Insufficient cpu.; high gets room on n1";
    let disrupted = "condition of low: default-scheduler: preempting to accommodate a higher priority pod";
    for request in server.expect_requests(&[disrupted, unscheduled]).await {
        request.answer(200, json!({}));
    }
    server.expect_request("delete low").await.answer(200, json!({}));
    // The room is not for others, although nothing else uses it.
    pods.send(event("DELETED", pod("low", 5, Some("n1")))).unwrap();
    pods.send(event("ADDED", pod("other", 6, None))).unwrap();
    let requests = server.expect_requests(&["bind high to n1", &format!("condition of other: {FULL}")]).await;
    requests.into_iter().for_each(|request| request.answer(200, json!({})));
    term.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_condition_that_a_binding_overtakes_is_not_written() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let (_nodes, pods) =
        server.answer_watches(&[node("n1", true)], &[pod("a", 2, Some("n1")), pod("b", 3, None)]).await;
    let unscheduled = format!("condition of b: {FULL}");
    let first = server.expect_request(&unscheduled).await;
    assert_eq!(first.body["metadata"]["resourceVersion"], "3");
    first.conflict();
    server.expect_request("read b").await.answer(200, pod("b", 10, None));
    let second = server.expect_request(&unscheduled).await;
    assert_eq!(second.body["metadata"]["resourceVersion"], "10");
    pods.send(event("DELETED", pod("a", 11, Some("n1")))).unwrap();
    server.expect_request("bind b to n1").await.answer(201, json!({}));
    second.conflict();
    server.expect_request("read b").await.answer(200, pod("b", 12, Some("n1")));
    server.expect_no_request().await;
    term.end().await;
}

fn claim(version: u64, annotations: Value, volume: &str) -> Value {
    json!({"metadata": {"name": "claim", "namespace": "d", "uid": "c", "resourceVersion": version.to_string(),
            "annotations": annotations},
        "spec": {"storageClassName": "later", "accessModes": ["ReadWriteOnce"], "volumeName": volume,
            "resources": {"requests": {"storage": "1Gi"}}}})
}

/// The node n1, and a pod whose volume is made once it has a node. Returns the senders for later events of nodes,
/// pods, classes, claims and volumes.
async fn answer_with_user(server: &mut Server) -> Vec<server::Frames> {
    let class = json!({"metadata": {"name": "later"}, "provisioner": "example.com/disks",
        "volumeBindingMode": "WaitForFirstConsumer"});
    let lists: [(&str, &[Value]); 5] = [
        ("nodes", &[node("n1", true)]),
        ("pods", &[user(2)]),
        ("storageclasses", &[class]),
        ("persistentvolumeclaims", &[claim(3, json!({}), "")]),
        ("persistentvolumes", &[]),
    ];
    server.answer_all(&lists).await
}

fn user(version: u64) -> Value {
    let mut user = pod("user", version, None);
    user["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "claim"}}]);
    user
}

#[tokio::test(start_paused = true)]
async fn a_pod_whose_volume_cannot_be_made_on_its_node_is_no_longer_nominated_there() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let frames = answer_with_user(&mut server).await;
    server.expect_request("user gets room on n1").await.answer(200, json!({}));
    let selected = json!({"volume.kubernetes.io/selected-node": "n1"});
    server.expect_request("claim is for n1").await.answer(200, claim(4, selected, ""));
    let mut nominated = user(5);
    nominated["status"]["nominatedNodeName"] = json!("n1");
    frames[1].send(event("MODIFIED", nominated)).unwrap();
    server.expect_no_request().await;
    // The provisioner gives up by taking the node back.
    frames[3]
        .send(event(
            "MODIFIED",
            claim(6, json!({"volume.kubernetes.io/storage-provisioner": "example.com/disks"}), ""),
        ))
        .unwrap();
    let why =
        "running PreBind plugin \"VolumeBinding\": binding volumes: provisioning failed for PVC \"claim\"";
    server.expect_request(&format!("condition of user: {why}; user has no room any more")).await;
    term.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_bound_once_the_volume_made_for_its_node_is_there() {
    let mut server = Server::start();
    let term = server.term(&PendingBindings::default());
    let frames = answer_with_user(&mut server).await;
    server.expect_request("user gets room on n1").await.answer(200, json!({}));
    let selected = json!({"volume.kubernetes.io/selected-node": "n1"});
    server.expect_request("claim is for n1").await.answer(200, claim(4, selected, ""));
    server.expect_no_request().await;
    let volume = json!({"metadata": {"name": "disk", "resourceVersion": "5"},
        "spec": {"storageClassName": "later", "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "claimRef": {"namespace": "d", "name": "claim", "uid": "c"}}});
    frames[4].send(event("ADDED", volume)).unwrap();
    let bound = json!({"volume.kubernetes.io/selected-node": "n1", "pv.kubernetes.io/bind-completed": "yes"});
    frames[3].send(event("MODIFIED", claim(6, bound, "disk"))).unwrap();
    server.expect_request("bind user to n1").await.answer(201, json!({}));
    term.end().await;
}

/// The extender knows no other node than n2, prefers none, and binds pods itself.
async fn extend(request: http::Request<Body>) -> Result<http::Response<Body>, BoxError> {
    assert_eq!(request.method(), Method::POST);
    let answer = match request.uri().path() {
        "/v1/filter" => json!({"NodeNames": ["n2"], "FailedNodes": {"n1": "too warm"}}),
        "/v1/bind" => json!({"error": ""}),
        other => panic!("unexpected call of {other}"),
    };
    Ok(http::Response::new(full_body(answer.to_string())))
}

fn with_extender(service: LocalService, node_cache_capable: bool) -> Config {
    let mut config = Config::default();
    config.settings.extenders = vec![Extender {
        url: "http://extender/v1".to_owned(),
        path: "/v1".to_owned(),
        client: Client::new(Transport::local(service), "test/1.0"),
        filter_verb: "filter".to_owned(),
        prioritize_verb: String::new(),
        preempt_verb: String::new(),
        bind_verb: if node_cache_capable { "bind" } else { "" }.to_owned(),
        weight: 1,
        node_cache_capable,
        resources: Vec::new(),
        ignorable: false,
    }];
    config
}

/// The extender accepts the nodes that have an annotation.
async fn keep_annotated(request: http::Request<Body>) -> Result<http::Response<Body>, BoxError> {
    let mut arguments: Value = serde_json::from_slice(&request.into_body().collect().await?.to_bytes())?;
    arguments["Nodes"]["items"]
        .as_array_mut()
        .unwrap()
        .retain(|node| node["metadata"]["annotations"].is_object());
    Ok(http::Response::new(full_body(
        json!({"Nodes": arguments["Nodes"], "FailedNodes": {"n1": "no cards"}}).to_string(),
    )))
}

#[tokio::test(start_paused = true)]
async fn an_extender_sees_the_current_annotations_of_a_node() {
    let mut server = Server::start();
    let config = with_extender(LocalService::new(tower::service_fn(keep_annotated)), false);
    let term = server.term_with(&PendingBindings::default(), config);
    let mut node = node("n1", true);
    let (nodes, _pods) = server.answer_watches(&[node.clone()], &[pod("a", 2, None)]).await;
    server
        .expect_request(&format!("condition of a: {}", FULL.replace("Insufficient cpu", "no cards")))
        .await
        .answer(200, json!({}));
    (node["metadata"]["annotations"], node["metadata"]["resourceVersion"]) =
        (json!({"cards": "2"}), json!("3"));
    nodes.send(event("MODIFIED", node)).unwrap();
    server.expect_request("bind a to n1").await.answer(201, json!({}));
    term.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_extender_filters_nodes_and_binds() {
    let mut server = Server::start();
    let config = with_extender(LocalService::new(tower::service_fn(extend)), true);
    let term = server.term_with(&PendingBindings::default(), config);
    let nodes = [node("n1", true), node("n2", true)];
    let (_nodes, pods) = server.answer_watches(&nodes, &[pod("a", 2, None)]).await;
    server.expect_no_request().await; // the extender has bound the pod
    pods.send(event("MODIFIED", pod("a", 3, Some("n2")))).unwrap();
    pods.send(event("ADDED", pod("b", 4, None))).unwrap();
    let message = "condition of b: 0/2 nodes are available: 1 Insufficient cpu, 1 too warm. no new claims to deallocate, \
                   preemption: 0/2 nodes are available: 2 No preemption victims found for incoming pod.";
    server.expect_request(message).await.answer(200, json!({}));
    term.end().await;
}
