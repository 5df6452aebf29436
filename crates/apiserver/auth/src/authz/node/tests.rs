//! Permissions of the kubelet of `n1` in a small cluster, one line per request.

use std::sync::Arc;

use serde_json::json;
use storage::feed::{Change, Reader};
use storage::object::Object;

use super::*;

fn put(graph: &Graph, group: &str, plural: &str, item: &str, value: Option<serde_json::Value>) {
    let (namespace, name) = item.split_once('/').unwrap_or(("", item));
    let new = value.map(|mut value| {
        apimachinery::meta::of_mut(&mut value).set_name(name).set_namespace(namespace);
        Arc::new(Object::new(value, 1, 1))
    });
    let resource = apimachinery::kinds::find(group, "v1", plural).cloned();
    assert!(resource.is_some(), "{plural}");
    graph.observe(&Change { resource, namespace: namespace.to_owned(), name: name.to_owned(), new });
}

fn cluster() -> (Nodes, Arc<Graph>) {
    let graph = Arc::new(Graph::default());
    let pod = |node: &str, suffix: &str| {
        let name = |kind: &str| format!("{kind}-{suffix}");
        json!({"metadata": {}, "spec": {
            "nodeName": node, "serviceAccountName": name("account"),
            "imagePullSecrets": [{"name": name("pull")}],
            "containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": name("env")}}}], "envFrom": [{"configMapRef": {"name": name("settings")}}]}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name("claim")}}, {"name": "e", "ephemeral": {}},
                        {"name": "s", "projected": {"sources": [{"secret": {"name": name("projected")}}]}}],
            "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}],
        }, "status": {"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": name("gpu")}]}})
    };
    put(&graph, "", "pods", "d/one", Some(pod("n1", "1")));
    put(&graph, "", "pods", "d/two", Some(pod("n2", "2")));
    put(&graph, "", "pods", "d/unbound", Some(pod("", "3")));
    let mut mirror = pod("n1", "stolen");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    put(&graph, "", "pods", "d/mirror", Some(mirror));
    for number in ["1", "2"] {
        let csi = json!({"nodeStageSecretRef": {"name": format!("stage-{number}"), "namespace": "storage"},
                         "controllerExpandSecretRef": {"name": format!("expand-{number}"), "namespace": "storage"}});
        let claim = json!({"name": format!("claim-{number}"), "namespace": "d"});
        let volume = json!({"metadata": {}, "spec": {"claimRef": claim, "csi": csi}});
        put(&graph, "", "persistentvolumes", &format!("volume-{number}"), Some(volume));
        let own = json!({"metadata": {}, "spec": {"nodeName": format!("n{number}")}});
        put(
            &graph,
            "storage.k8s.io",
            "volumeattachments",
            &format!("attachment-{number}"),
            Some(own.clone()),
        );
        put(&graph, "resource.k8s.io", "resourceslices", &format!("slice-{number}"), Some(own));
    }
    (Nodes::new(graph.clone(), &Gates::default()), graph)
}

/// `verb group/resource[/subresource] [namespace/]name [field selector]`; `.` is absent, `core` the core group.
fn ask(nodes: &Nodes, user: &User, line: &str) -> Decision {
    let mut words = line.split_whitespace().map(|word| if word == "." { "" } else { word });
    let mut next = || words.next().unwrap_or_default();
    let (verb, path, item, field_selector) = (next(), next(), next(), next());
    let mut path = path.split('/');
    let mut part = || path.next().unwrap_or_default();
    let (group, resource, subresource) = (part(), part(), part());
    let (namespace, name) = item.split_once('/').unwrap_or(("", item));
    nodes.decide(&Attributes {
        verb,
        api_group: if group == "core" { "" } else { group },
        resource,
        subresource,
        namespace,
        name,
        field_selector,
        is_resource: true,
        ..Attributes::of_user(user)
    })
}

#[test]
fn a_kubelet_reads_what_its_pods_use_and_writes_what_is_its_own() {
    let (nodes, graph) = cluster();
    let kubelet = User::new("system:node:n1", &["system:nodes"]);
    let allowed = [
        "get core/secrets d/pull-1",
        "watch core/secrets d/env-1",
        "list core/secrets d/projected-1",
        "get core/secrets storage/stage-1",
        "get core/configmaps d/settings-1",
        "get core/persistentvolumeclaims d/claim-1",
        "get core/persistentvolumeclaims d/one-e",
        "patch core/persistentvolumeclaims/status d/claim-1",
        "get core/persistentvolumes volume-1",
        "get resource.k8s.io/resourceclaims d/gpu-1",
        "get storage.k8s.io/volumeattachments attachment-1",
        "create core/serviceaccounts/token d/account-1",
        "get core/serviceaccounts d/account-1",
        "update coordination.k8s.io/leases kube-node-lease/n1",
        "create coordination.k8s.io/leases kube-node-lease/",
        "get storage.k8s.io/csinodes n1",
        "list resource.k8s.io/resourceslices . spec.nodeName=n1",
        "delete resource.k8s.io/resourceslices slice-1",
        "create resource.k8s.io/resourceslices",
        "watch core/nodes n1",
        "create core/nodes",
        "patch core/nodes/status n1",
        "get core/pods d/one",
        "watch core/pods . spec.nodeName=n1",
        "create core/pods/eviction d/one",
        "watch core/services",
        "list storage.k8s.io/csidrivers",
        "watch node.k8s.io/runtimeclasses",
        "create certificates.k8s.io/certificatesigningrequests",
        "create authentication.k8s.io/tokenreviews",
        "create authorization.k8s.io/subjectaccessreviews",
        "patch events.k8s.io/events d/x",
    ];
    for line in allowed {
        assert_eq!(ask(&nodes, &kubelet, line), Decision::Allow(String::new()), "{line}");
    }
    let unrelated = "no relationship found between node 'n1' and this object";
    for (line, why) in [
        ("get core/secrets d/pull-2", unrelated),
        ("get core/secrets d/pull-3", unrelated),
        ("get core/secrets d/env-stolen", unrelated),
        ("get core/secrets storage/stage-2", unrelated),
        ("get core/secrets storage/expand-1", unrelated),
        ("get core/persistentvolumes volume-2", unrelated),
        ("create core/serviceaccounts/token d/account-2", unrelated),
        ("get core/pods d/two", unrelated),
        ("delete resource.k8s.io/resourceslices slice-2", unrelated),
        ("list core/secrets d/", "No Object name found"),
        ("list core/secrets .", "can only read namespaced object of this type"),
        ("update core/secrets d/pull-1", "can only read resources of this type"),
        ("delete core/persistentvolumes volume-1", "can only get individual resources of this type"),
        (
            "get coordination.k8s.io/leases kube-node-lease/n2",
            "can only access node lease with the same name as the requesting node",
        ),
        (
            "get coordination.k8s.io/leases kube-system/n1",
            "can only access leases in the \"kube-node-lease\" system namespace",
        ),
        (
            "patch storage.k8s.io/csinodes n2",
            "can only access CSINode with the same name as the requesting node",
        ),
        ("list core/nodes", "node 'n1' cannot read all nodes, only its own Node object"),
        ("get core/nodes n2", "node 'n1' cannot read 'n2', only its own Node object"),
        ("list core/pods", "can only list/watch pods with spec.nodeName field selector"),
        ("list core/pods . spec.nodeName!=n1", "can only list/watch pods with spec.nodeName field selector"),
        ("list core/pods . spec.nodeName=n2", "can only list/watch pods with spec.nodeName field selector"),
        ("get core/pods/log d/one", ""),
        ("delete core/nodes n1", ""),
        ("get core/nodes/proxy n1", ""),
        ("list rbac.authorization.k8s.io/clusterroles", ""),
    ] {
        assert_eq!(ask(&nodes, &kubelet, line), Decision::NoOpinion(why.to_owned()), "{line}");
    }
    put(&graph, "", "pods", "d/one", None);
    for line in ["get core/secrets d/pull-1", "get core/persistentvolumes volume-1", "get core/pods d/one"] {
        assert_eq!(
            ask(&nodes, &kubelet, line),
            Decision::NoOpinion(unrelated.to_owned()),
            "{line} after the pod"
        );
    }
}

#[test]
fn a_claim_that_is_made_for_a_running_pod_becomes_readable() {
    let (nodes, graph) = cluster();
    let kubelet = User::new("system:node:n1", &["system:nodes"]);
    let line = "get resource.k8s.io/resourceclaims d/made-later";
    let mut pod = json!({"metadata": {}, "spec": {
        "nodeName": "n1", "containers": [], "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "t"}],
    }, "status": {"phase": "Pending"}});
    for (phase, claim, allowed) in
        [("Pending", None, false), ("Running", None, false), ("Running", Some("made-later"), true)]
    {
        pod["status"] = json!({"phase": phase});
        if let Some(claim) = claim {
            pod["status"]["resourceClaimStatuses"] = json!([{"name": "gpu", "resourceClaimName": claim}]);
        }
        put(&graph, "", "pods", "d/late", Some(pod.clone()));
        assert_eq!(matches!(ask(&nodes, &kubelet, line), Decision::Allow(_)), allowed, "{phase} {claim:?}");
    }
    // It is created again twice before a node asks.
    for node in ["n3", "n2"] {
        pod["spec"]["nodeName"] = json!(node);
        put(&graph, "", "pods", "d/late", Some(pod.clone()));
    }
    for (node, allowed) in [("n1", false), ("n3", false), ("n2", true)] {
        let kubelet = User::new(format!("system:node:{node}"), &["system:nodes"]);
        assert_eq!(matches!(ask(&nodes, &kubelet, line), Decision::Allow(_)), allowed, "{node}");
    }
}

#[test]
fn only_a_name_and_a_group_together_make_a_kubelet() {
    let (nodes, _) = cluster();
    for (name, groups, why) in [
        ("system:node:n1", &[][..], ""),
        ("jiang", &["system:nodes"], ""),
        ("system:node:", &["system:nodes"], "unknown node for user \"system:node:\""),
    ] {
        let user = User::new(name, groups);
        assert_eq!(ask(&nodes, &user, "get core/nodes n1"), Decision::NoOpinion(why.to_owned()), "{name}");
    }
}
