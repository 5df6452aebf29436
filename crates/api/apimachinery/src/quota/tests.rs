//! Quotas: which names count which kinds, what objects use, and which scopes they are in.

use serde_json::json;

use super::*;
use crate::kinds::find;
use crate::meta;

fn used(group: &str, plural: &str, object: &Value) -> Value {
    usage(find(group, "v1", plural).unwrap(), object, 1_000).to_value()
}

#[test]
fn each_name_of_a_quota_counts_one_kind() {
    for (name, group, plural) in [
        ("pods", "", "pods"),
        ("requests.cpu", "", "pods"),
        ("hugepages-2Mi", "", "pods"),
        ("requests.hugepages-2Mi", "", "pods"),
        ("requests.nvidia.com/gpu", "", "pods"),
        ("services.nodeports", "", "services"),
        ("requests.storage", "", "persistentvolumeclaims"),
        ("gold.storageclass.storage.k8s.io/requests.storage", "", "persistentvolumeclaims"),
        ("gold.storageclass.storage.k8s.io/persistentvolumeclaims", "", "persistentvolumeclaims"),
        ("gpu.deviceclass.resource.k8s.io/devices", "resource.k8s.io", "resourceclaims"),
        ("configmaps", "", "configmaps"),
        ("count/configmaps", "", "configmaps"),
        ("count/deployments.apps", "apps", "deployments"),
        ("count/widgets.shop.example", "shop.example", "widgets"),
    ] {
        assert_eq!(counted(name), Some((group, plural)), "{name}");
    }
    for name in ["storage", "example.com/x", "gold.storageclass.storage.k8s.io/pods", ""] {
        assert_eq!(counted(name), None, "{name}");
    }
}

#[test]
fn objects_use_what_they_hold() {
    let container = json!({"name": "c", "resources": {
        "requests": {"cpu": "100m", "example.com/gpu": "2"}, "limits": {"memory": "1Gi", "example.com/gpu": "2"}}});
    let pod = json!({"spec": {"containers": [container]}});
    let whole = json!({"count/pods": "1", "pods": "1", "cpu": "100m", "requests.cpu": "100m", "limits.memory": "1Gi",
        "requests.example.com/gpu": "2"});
    assert_eq!(used("", "pods", &pod), whole);
    let mut finished = pod.clone();
    finished["status"]["phase"] = json!("Succeeded");
    let mut lost = pod.clone();
    meta::of_mut(&mut lost).set_deletion("1970-01-01T00:00:30Z", 30);
    for pod in [finished, lost] {
        assert_eq!(used("", "pods", &pod), json!({"count/pods": "1"}), "{pod}");
    }
    let service = |spec: Value| {
        let used = used("", "services", &json!({"spec": spec}));
        (used["services.nodeports"].clone(), used["services.loadbalancers"].clone())
    };
    let ports = json!([{"port": 1, "nodePort": 30_001}, {"port": 2}]);
    assert_eq!(service(json!({"ports": ports})), (json!("0"), json!("0")));
    assert_eq!(service(json!({"type": "NodePort", "ports": ports})), (json!("2"), json!("0")));
    assert_eq!(service(json!({"type": "LoadBalancer", "ports": ports})), (json!("2"), json!("1")));
    let few = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": ports});
    assert_eq!(service(few), (json!("1"), json!("1")));
    let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}},
        "status": {"allocatedResources": {"storage": "2Gi"}}});
    assert_eq!(
        used("", "persistentvolumeclaims", &claim),
        json!({"count/persistentvolumeclaims": "1", "persistentvolumeclaims": "1", "requests.storage": "2Gi",
            "gold.storageclass.storage.k8s.io/persistentvolumeclaims": "1",
            "gold.storageclass.storage.k8s.io/requests.storage": "2Gi"})
    );
    let devices = json!({"spec": {"devices": {"requests": [
        {"exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2}},
        {"firstAvailable": [{"deviceClassName": "gpu", "count": 1}, {"deviceClassName": "gpu", "count": 3},
            {"deviceClassName": "nic", "allocationMode": "All"}]}]}}});
    assert_eq!(
        used("resource.k8s.io", "resourceclaims", &devices),
        json!({"count/resourceclaims.resource.k8s.io": "1", "gpu.deviceclass.resource.k8s.io/devices": "5",
            "nic.deviceclass.resource.k8s.io/devices": "32"})
    );
    assert_eq!(used("apps", "deployments", &json!({})), json!({"count/deployments.apps": "1"}));
}

#[test]
fn a_scope_selects_pods_by_what_they_are() {
    let pods = find("", "v1", "pods").unwrap();
    let fits = |scopes: Value, spec: Value| {
        let quota = json!({"spec": scopes});
        is_in_scope(pods, &super::scopes(&quota), &json!({"spec": spec}))
    };
    let class = |operator: &str, values: Value| json!({"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}});
    let busy = json!([{"name": "c", "resources": {"requests": {"cpu": "1"}}}]);
    for (scopes, spec, expected) in [
        (json!({}), json!({}), true),
        (json!({"scopes": ["Terminating"]}), json!({"activeDeadlineSeconds": 5}), true),
        (json!({"scopes": ["Terminating"]}), json!({}), false),
        (json!({"scopes": ["NotTerminating", "BestEffort"]}), json!({"containers": [{"name": "c"}]}), true),
        (json!({"scopes": ["NotTerminating", "BestEffort"]}), json!({"containers": busy}), false),
        (json!({"scopes": ["NotBestEffort"]}), json!({"containers": busy}), true),
        (class("In", json!(["high"])), json!({"priorityClassName": "high"}), true),
        (class("In", json!(["high"])), json!({"priorityClassName": "low"}), false),
        (class("In", json!(["high"])), json!({}), false),
        (class("NotIn", json!(["high"])), json!({}), true),
        (class("NotIn", json!(["high"])), json!({"priorityClassName": "high"}), false),
        (class("Exists", json!(null)), json!({"priorityClassName": "high"}), true),
        (class("DoesNotExist", json!(null)), json!({"priorityClassName": "high"}), false),
        (
            json!({"scopes": ["CrossNamespacePodAffinity"]}),
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"namespaces": ["a"]}]}}}),
            true,
        ),
        (json!({"scopes": ["CrossNamespacePodAffinity"]}), json!({"affinity": {"podAffinity": {}}}), false),
    ] {
        assert_eq!(fits(scopes.clone(), spec.clone()), expected, "{scopes} {spec}");
    }
    let maps = find("", "v1", "configmaps").unwrap();
    assert!(!is_in_scope(maps, &super::scopes(&json!({"spec": {"scopes": ["BestEffort"]}})), &json!({})));
}

#[test]
fn a_quota_makes_containers_say_what_they_need() {
    let pod = json!({"spec": {"containers": [
        {"name": "b", "resources": {"requests": {"cpu": "1"}}}, {"name": "a"}], "initContainers": [{"name": "i"}]}});
    let unsaid = |names: &[&str], pod: &Value| super::unsaid(pod, names.iter().copied());
    let names = ["pods", "requests.cpu", "limits.memory", "requests.storage"];
    let expected = "must specify limits.memory for: a,b,i; requests.cpu for: a,i";
    assert_eq!(unsaid(&names, &pod).as_deref(), Some(expected));
    assert_eq!(unsaid(&["pods", "requests.example.com/gpu"], &pod), None);
    let mut whole = pod;
    whole["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
    assert_eq!(unsaid(&names, &whole), None);
}

#[test]
fn a_kind_that_a_quota_counts_by_its_plural_uses_one() {
    let counted = crate::kinds::resources().iter().filter(|resource| counts(resource, &resource.plural));
    let used: Vec<_> = counted
        .map(|resource| usage(resource, &json!({}), 0).get(&resource.plural).map(|one| one.to_units()))
        .collect();
    assert_eq!(used, [Some(1); 7]);
}
