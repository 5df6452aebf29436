//! Complete scheduling cycles on small clusters.

use serde_json::{Value, json};

use super::*;
use crate::testing::{cluster, decide, node, outcome, parsed, pod, with};

fn labelled(node: Value, key: &str, value: &str) -> Value {
    with(node, "/metadata/labels", key, json!(value))
}

fn on(node: &str, pod: Value) -> Value {
    with(pod, "/spec", "nodeName", json!(node))
}

fn with_labels(pod: Value, labels: Value) -> Value {
    with(pod, "/metadata", "labels", labels)
}

#[test]
fn the_emptier_node_wins_and_its_total_is_the_weighted_sum_of_the_scores() {
    let busy = on("n1", pod("busy", "2", "4Gi"));
    let cluster = cluster(&[node("n1", "4", "8Gi"), node("n2", "4", "8Gi"), busy]);
    let cycle = decide(&cluster, &pod("app", "1", "2Gi"));
    let lines: Vec<(&str, i64, String)> = cycle
        .best
        .iter()
        .map(|node| {
            let lines = node.lines.iter().filter(|line| line.normalized != 0);
            let lines = lines.map(|line| format!("{} {}×{}", line.plugin, line.normalized, line.weight));
            (node.name.as_str(), node.total, lines.collect::<Vec<_>>().join(" + "))
        })
        .collect();
    let of = |fit: i64| {
        format!("TaintToleration 100×3 + NodeResourcesFit {fit}×1 + NodeResourcesBalancedAllocation 75×1")
    };
    assert_eq!(lines, [("n2", 450, of(75)), ("n1", 400, of(25))]);
}

#[test]
fn the_message_counts_each_reason_and_sorts_them_as_strings() {
    let taint = json!([{"key": "dedicated", "value": "gpu", "effect": "NoSchedule"}]);
    let tainted = with(node("n2", "8", "8Gi"), "/spec", "taints", taint);
    let cluster = cluster(&[node("n1", "1", "1Gi"), tainted, node("n3", "1", "16Gi")]);
    assert_eq!(
        outcome(&cluster, &pod("big", "4", "2Gi")).unwrap_err(),
        "0/3 nodes are available: 1 Insufficient memory, 1 node(s) had untolerated taint(s), 2 Insufficient cpu. \
         no new claims to deallocate, preemption: 0/3 nodes are available: 3 Preemption is not helpful for scheduling."
    );
}

/// Each case: what is special about the cluster and the pod, and the node or the reason.
#[test]
fn filters_reject_nodes_with_upstreams_reasons() {
    let near = |side: &str, labels: Value| {
        json!({side: {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "zone", "labelSelector": {"matchLabels": labels}}]}})
    };
    let (app, free) = (pod("app", "1", "1Gi"), || node("n1", "4", "8Gi"));
    let zoned = || labelled(free(), "zone", "a");
    let port = json!([{"name": "c", "ports": [{"containerPort": 80, "hostPort": 8080}]}]);
    let spec = |key: &str, value: Value| with(app.clone(), "/spec", key, value);
    let named = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [
        {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["other"]}]}]}}});
    let web = || on("n1", with_labels(pod("web", "1", "1Gi"), json!({"app": "web"})));
    let spread = json!([{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {}}]);
    let claim = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    for (objects, pod, expected) in [
        (vec![], app.clone(), Err("no nodes available to schedule pods")),
        (
            vec![with(free(), "/spec", "unschedulable", json!(true))],
            app.clone(),
            Err("1 node(s) were unschedulable"),
        ),
        (
            vec![with(free(), "/spec", "unschedulable", json!(true))],
            spec("tolerations", json!([{"key": "node.kubernetes.io/unschedulable", "operator": "Exists"}])),
            Ok("n1"),
        ),
        (
            vec![free(), on("n1", with(pod("first", "0", "0"), "/spec", "containers", port.clone()))],
            spec("containers", port),
            Err("1 node(s) didn't have free ports for the requested pod ports"),
        ),
        (vec![free()], spec("affinity", named), Err("1 node(s) didn't satisfy plugin(s) [NodeAffinity]")),
        (vec![zoned(), web()], spec("affinity", near("podAffinity", json!({"app": "web"}))), Ok("n1")),
        (
            vec![free(), web()],
            spec("affinity", near("podAffinity", json!({"app": "web"}))),
            Err("1 node(s) didn't match pod affinity rules"),
        ),
        (
            vec![zoned(), web()],
            spec("affinity", near("podAntiAffinity", json!({"app": "web"}))),
            Err("1 node(s) didn't match pod anti-affinity rules"),
        ),
        (
            vec![zoned(), with(web(), "/spec", "affinity", near("podAntiAffinity", json!({"app": "me"})))],
            with_labels(app.clone(), json!({"app": "me"})),
            Err("1 node(s) didn't satisfy existing pods anti-affinity rules"),
        ),
        (
            vec![free()],
            spec("topologySpreadConstraints", spread),
            Err("1 node(s) didn't match pod topology spread constraints (missing required label)"),
        ),
        (vec![free()], spec("volumes", claim), Err("persistentvolumeclaim \"data\" not found. not found")),
        (
            vec![free()],
            with(spec("hostNetwork", json!(true)), "/spec", "hostUsers", json!(false)),
            Err("1 node(s) didn't match Pod's required features"),
        ),
    ] {
        match (outcome(&cluster(&objects), &pod), expected) {
            (Ok(node), Ok(expected)) => assert_eq!(node, expected),
            (Err(message), Err(expected)) => {
                assert!(message.contains(expected), "{message}\nwant {expected}")
            }
            (found, expected) => panic!("{found:?}, want {expected:?}"),
        }
    }
}

/// An existing volume is reserved, a new one asked for, and a node that reaches neither is rejected.
#[test]
fn claims_that_wait_for_their_pod_are_bound_for_the_chosen_node() {
    let class = |provisioner: &str| {
        json!({"kind": "StorageClass", "metadata": {"name": "late"}, "provisioner": provisioner,
               "volumeBindingMode": "WaitForFirstConsumer"})
    };
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "default", "uid": "c"},
        "spec": {"storageClassName": "late", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let local = json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["b"]}]}]});
    let volume = json!({"kind": "PersistentVolume", "metadata": {"name": "disk"}, "status": {"phase": "Available"},
        "spec": {"storageClassName": "late", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"},
                 "nodeAffinity": {"required": local}}});
    let nodes =
        [labelled(node("n1", "8", "8Gi"), "zone", "a"), labelled(node("n2", "4", "8Gi"), "zone", "b")];
    let app = with(
        pod("app", "1", "1Gi"),
        "/spec",
        "volumes",
        json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]),
    );
    let plan = |objects: Vec<&Value>| match decide(&cluster(objects.into_iter().chain(&nodes)), &app).outcome
    {
        Outcome::Scheduled { node, plan } => Ok((node, plan.volumes)),
        other => Err(format!("{other:?}")),
    };
    let (node, reserved) = plan(vec![&class("kubernetes.io/no-provisioner"), &claim, &volume]).unwrap();
    let written = &reserved.volumes[0].0;
    assert_eq!((node.as_str(), &written["spec"]["claimRef"]["name"]), ("n2", &json!("data")));
    assert_eq!(written["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"], "yes");
    let (node, made) = plan(vec![&class("example.com/disks"), &claim]).unwrap();
    assert_eq!(made.claims[0]["metadata"]["annotations"]["volume.kubernetes.io/selected-node"], json!(node));
    let nothing = plan(vec![&class("kubernetes.io/no-provisioner"), &claim]).unwrap_err();
    assert!(nothing.contains("2 node(s) didn't find available persistent volumes to bind"), "{nothing}");
}

#[test]
fn preferred_labels_decide_between_equal_nodes() {
    let cluster = cluster(&[node("n1", "4", "8Gi"), labelled(node("n2", "4", "8Gi"), "disk", "ssd")]);
    let affinity = json!({"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 1, "preference": {"matchExpressions": [{"key": "disk", "operator": "In", "values": ["ssd"]}]}}]}});
    let choosy = with(pod("app", "1", "1Gi"), "/spec", "affinity", affinity);
    assert_eq!(outcome(&cluster, &choosy).as_deref(), Ok("n2"));
}

#[test]
fn in_a_large_cluster_the_search_stops_after_enough_feasible_nodes() {
    let nodes: Vec<Value> = (0..1000).map(|number| node(&format!("n{number:04}"), "4", "8Gi")).collect();
    let cycle = decide(&cluster(&nodes), &pod("app", "1", "1Gi"));
    assert_eq!((cycle.feasible, cycle.next_start), (420, 420));
}

#[test]
fn a_tie_is_decided_by_the_random_choice() {
    let cluster = cluster(&[node("n1", "4", "8Gi"), node("n2", "4", "8Gi")]);
    let (app, profile) = (parsed(&pod("app", "1", "1Gi")), Profile::new("default-scheduler"));
    let mut attempt = Attempt::start(&profile, &app, &cluster, 0);
    attempt.score();
    let chosen = attempt.choose(|count| count - 1).unwrap().best.remove(0).name;
    assert_eq!(chosen, "n2");
}
