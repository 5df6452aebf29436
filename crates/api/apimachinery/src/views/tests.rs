//! Views read what Go would read, and write what Go would write.

use serde_json::json;

use super::corev1::{Node, NodeMut, Pod, PodMut};
use super::{View, ViewMut};

#[test]
fn unset_differs_from_zero_only_in_pointers() {
    let pod = json!({"metadata": {"name": "a"}, "spec": {"priority": 0, "runtimeClassName": null, "containers": [
        {"name": "c", "securityContext": {"allowPrivilegeEscalation": false}}, {"name": "d"}]}});
    let (pod, spec) = (Pod::of(&pod), Pod::of(&pod).spec());
    assert_eq!((pod.metadata().name(), spec.node_name(), spec.host_pid()), ("a", "", false));
    assert_eq!((spec.priority(), spec.active_deadline_seconds()), (Some(0), None));
    assert_eq!(spec.runtime_class_name(), None);
    let contexts = spec.containers().iter().map(|container| container.security_context());
    let found: Vec<_> =
        contexts.map(|context| (context.is_set(), context.allow_privilege_escalation())).collect();
    assert_eq!(found, [(true, Some(false)), (false, None)]);
}

#[test]
fn a_value_of_another_type_reads_as_unset() {
    let pod = json!({"spec": {"priority": "high", "containers": {}, "nodeSelector": [], "affinity": 1}});
    let spec = Pod::of(&pod).spec();
    assert_eq!((spec.priority(), spec.containers().len(), spec.node_selector().len()), (None, 0, 0));
    assert!(!spec.affinity().node_affinity().is_set());
}

#[test]
fn quantities_and_times_are_parsed_on_request() {
    let node = json!({"spec": {"podCIDRs": ["10.0.0.0/24"], "taints": [{"timeAdded": "1970-01-01T00:01:00Z"}]},
        "status": {"capacity": {"cpu": "1500m"}}});
    let node = Node::of(&node);
    assert!(node.spec().pod_cidrs().contains("10.0.0.0/24"));
    assert_eq!(node.spec().taints().first().unwrap().time_added().unix_s(), Some(60));
    assert_eq!(node.status().capacity().get("cpu").unwrap().amount().unwrap().to_millis(), 1500);
}

#[test]
fn only_a_write_creates_objects() {
    let mut value = json!({"ofANewerServer": 1});
    let mut pod = PodMut::of(&mut value);
    pod.spec().affinity().node_affinity().remove();
    pod.spec().tolerations().retain(|_| false);
    pod.spec().host_network().set(false);
    assert_eq!(pod.spec().containers().items().count() + pod.spec().node_selector().entries().count(), 0);
    assert_eq!(value, json!({"ofANewerServer": 1}));

    let mut pod = PodMut::of(&mut value);
    let mut spec = pod.spec();
    spec.security_context().run_as_user().set(0);
    spec.containers().push(json!({"name": "c"})).resources().limits().insert("cpu", "1");
    assert_eq!(spec.view().security_context().run_as_user(), Some(0));
    let container = json!({"name": "c", "resources": {"limits": {"cpu": "1"}}});
    let spec = json!({"securityContext": {"runAsUser": 0}, "containers": [container]});
    assert_eq!(value, json!({"ofANewerServer": 1, "spec": spec}));
}

#[test]
fn what_go_omits_is_removed() {
    let mut node = json!({"spec": {"unschedulable": true, "taints": [{"key": "a"}, {"key": "b"}]}});
    NodeMut::of(&mut node).spec().unschedulable().set(false);
    NodeMut::of(&mut node).spec().taints().retain(|taint| taint.key() == "b");
    assert_eq!(node, json!({"spec": {"taints": [{"key": "b"}]}}));
    NodeMut::of(&mut node).spec().taints().retain(|taint| taint.key() == "a");
    assert_eq!(node, json!({"spec": {}}));
}

#[test]
fn views_are_compared_by_meaning() {
    let pod = |memory: &str, more: serde_json::Value| json!({"spec": {"overhead": {"memory": memory}, "containers": [more]}});
    let is_same = |a, b| Pod::of(&a).spec().is_same(Pod::of(&b).spec());
    assert!(is_same(pod("1Gi", json!({"tty": false})), pod("1073741824", json!({}))));
    assert!(!is_same(pod("1Gi", json!({"securityContext": {}})), pod("1Gi", json!({}))));
}

#[test]
fn cursors_keep_their_paths_in_any_order_of_use() {
    let pod = json!({"spec": {"containers": [{"name": "a"}, {"resources": {"limits": {"cpu": "1"}}}]}});
    let errors = super::collect_errors(&pod, |pod| {
        let spec = pod.typed::<super::corev1::Pod<'_>>().spec();
        let (first, second) = (spec.containers().item(0), spec.containers().item(1));
        let (name, cpu) = (first.name(), second.resources().limits().key("cpu"));
        assert_eq!((name.view(), spec.host_users().view(), spec.host_pid().view()), ("a", None, false));
        cpu.child("below").required("");
        spec.affinity().node_affinity().required("");
        name.required("");
        name.reported_in(&spec).required("");
    });
    let fields: Vec<&str> = errors.iter().map(|error| &*error.field).collect();
    assert_eq!(
        fields,
        [
            "spec.containers[1].resources.limits[cpu].below",
            "spec.affinity.nodeAffinity",
            "spec.containers[0].name",
            "spec.name"
        ]
    );
}
