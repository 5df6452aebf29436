//! What happens to all workloads: their pods start and fail, their writes are refused, they are deleted.

use apimachinery::meta;
use apimachinery::version::Release;
use kubeclient::Value;
use serde_json::json;

use crate::family::{Manager, Program, Scene};
use crate::kubelet::{self, Fate};
use crate::step::{Action, EVERYTHING, REQUEST, Request, Verb};

/// Of the workload, and the label `app` of its pods.
pub(super) const NAME: &str = "web";
pub(super) const HOLD: &str = "example.com/hold";
/// The label of a namespace, or of a cluster-wide object, that says which writes of controllers to it are refused, such
/// as `CREATE.pods` or `UPDATE.nodes.status`.
const REFUSES: &str = "refuses";
/// A CronJob is touched before its Jobs, or the status with the Job that it then creates has a conflict.
const OWNERS: [&str; 8] = [
    "ReplicaSet",
    "ReplicationController",
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "CronJob",
    "Job",
    "PodDisruptionBudget",
];

pub(super) const MANAGER: Manager = Manager {
    name: "workloads",
    program: Program::Controllers,
    since: Release::DEFAULT,
    controllers: "replicaset,replicationcontroller,deployment,statefulset,daemonset,job,cronjob,ttl-after-finished,\
                  disruption,garbagecollector",
    flags: &[],
    kinds: &[
        "ControllerRevision",
        "CronJob",
        "DaemonSet",
        "Deployment",
        "Job",
        "Namespace",
        "Node",
        "PersistentVolumeClaim",
        "Pod",
        "PodDisruptionBudget",
        "ReplicaSet",
        "ReplicationController",
        "StatefulSet",
    ],
    setup,
    blur,
    // The Job controller collects changes for a second.
    quiet_ms: 1500,
    our_quiet_ms: 1500,
    restarts: &[14],
    histories_max: 150,
};

pub(super) fn blur(key: String, mut value: Value) -> Option<(String, Value)> {
    // Progress is seen only if the status was written between the creation of a ReplicaSet and of its pods.
    for condition in
        value.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten()
    {
        if condition["reason"] == "NewReplicaSetCreated" || condition["reason"] == "ReplicaSetUpdated" {
            (condition["reason"], condition["message"]) = ("progress".into(), Value::Null);
        }
        // Any of the refused pods may be named; by a Deployment, one of an earlier ReplicaSet too.
        let is_copied = condition["type"] == "ReplicaFailure" && key.starts_with("Deployment/");
        if condition["reason"] == "FailedDelete" || is_copied {
            condition["message"] = condition["message"].as_str()?.split('"').next().into();
        }
    }
    // Upstream does not watch whether the current revision of a StatefulSet has been collected.
    if key.starts_with("StatefulSet/") && meta::of(&value).has_finalizer("foregroundDeletion") {
        for field in ["currentRevision", "currentReplicas"] {
            value["status"][field] = Value::Null;
        }
    }
    // A StatefulSet reports updates of a pod also when its cache of claims is behind.
    let is_update = key.contains(": Update Pod ");
    // A CronJob misses a Job that it has deleted itself if its cache is behind.
    let is_missing = key.contains(" MissingJob: ");
    // Any of several budgets may be chosen.
    let key = key.split(" Chose ").next()?.to_owned();
    (!is_update && !is_missing).then_some((key, value))
}

/// With a custom kind that has a scale.
fn setup() -> Vec<Request> {
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": schema, "subresources": {"scale": scale}});
    let spec = json!({"group": "example.net", "scope": "Namespaced", "names": {"plural": "fleets", "kind": "Fleet"},
                      "versions": [version]});
    let definition = Request::with_object(
        Verb::Create,
        "CustomResourceDefinition",
        "fleets.example.net",
        json!({"spec": spec}),
    );
    refusal_policy().into_iter().chain([definition]).collect()
}

pub(super) fn refusal_policy() -> Vec<Request> {
    let scopes =
        [("Namespaced", "namespaceSelector", "namespaceObject"), ("Cluster", "objectSelector", "oldObject")];
    let policy = |(scope, selector, labelled): (&str, &str, &str)| {
        let name = if scope == "Cluster" { format!("{REFUSES}-cluster-wide") } else { REFUSES.to_owned() };
        let rule = json!({"apiGroups": ["", "apps", "batch", "discovery.k8s.io", "resource.k8s.io"], "apiVersions": ["v1"], "operations": ["*"], "resources": ["*", "*/status"], "scope": scope});
        let allowed = format!(
            "!request.userInfo.username.matches('-(controller|binder)$') || \
             {labelled}.metadata.labels.{REFUSES} != request.operation + '.' + request.resource.resource + \
             (has(request.subResource) && request.subResource != '' ? '.status' : '')"
        );
        let policy = json!({"spec": {
            "matchConstraints": {
                selector: {"matchExpressions": [{"key": REFUSES, "operator": "Exists"}]},
                "resourceRules": [rule]},
            "validations": [{"expression": allowed, "message": "refused", "reason": "Forbidden"}]}});
        let binding = json!({"spec": {"policyName": name, "validationActions": ["Deny"]}});
        [
            Request::with_object(Verb::Create, "ValidatingAdmissionPolicy", &name, policy),
            Request::with_object(Verb::Create, "ValidatingAdmissionPolicyBinding", &name, binding),
        ]
    };
    scopes.into_iter().flat_map(policy).collect()
}

pub(super) fn name_of(object: &Value) -> &str {
    meta::of(object).name()
}

pub(super) fn is_terminating(object: &Value) -> bool {
    meta::of(object).deletion_timestamp().is_some()
}

pub(super) fn is_active(pod: &Value) -> bool {
    !is_terminating(pod) && !kubelet::has_ended(pod)
}

pub(super) fn containers(version: usize) -> Value {
    json!([{"name": "c", "image": format!("image:{version}")}])
}

pub(super) fn template() -> Value {
    json!({"metadata": {"labels": {"app": NAME, "tier": "a"}}, "spec": {"containers": containers(1)}})
}

/// A workload with the fields of `spec`, a selector and a template.
pub(super) fn workload(mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": NAME}});
    spec["template"] = template();
    json!({"spec": spec})
}

pub(super) fn change_spec(scene: &mut Scene, kind: &str, spec: Value) {
    scene.patch(kind, NAME, json!({"spec": spec}));
}

/// One of few, so that earlier templates return.
pub(super) fn change_image(scene: &mut Scene, kind: &str) {
    let containers = containers(1 + scene.below(4));
    change_spec(scene, kind, json!({"template": {"spec": {"containers": containers}}}));
}

/// Lets the kubelet act if it has work. New pods always get one of `fates` before anything else happens.
pub(super) fn run_kubelet(scene: &mut Scene, fates: &[Fate]) -> bool {
    let pods = scene.all("Pod");
    if pods.iter().any(kubelet::is_new) {
        let fates = (0..3).map(|_| scene.pick(fates)).collect();
        scene.act(Action::StartPods(fates));
    } else if pods.iter().any(kubelet::is_stopping) && scene.chance(55) {
        scene.act(Action::FinishPods);
    } else {
        return false;
    }
    true
}

pub(super) fn change_fate(scene: &mut Scene, fates: &[Fate]) {
    if let Some(pod) = scene.any("Pod", is_active) {
        let fate = scene.pick(fates);
        scene.send(kubelet::set_fate(&pod, fate));
    }
}

/// Lets a pod that is not available become so.
pub(super) fn heal_pod(scene: &mut Scene) {
    let is_unhealthy = |pod: &Value| is_active(pod) && !pod["status"].to_string().contains("<t-500000>");
    if let Some(pod) = scene.any("Pod", is_unhealthy) {
        scene.send(kubelet::set_fate(&pod, Fate::Available));
    }
}

pub(super) fn delete_pod(scene: &mut Scene, pod: &Value) {
    let options = scene.one_of(json!([{}, {}, {"gracePeriodSeconds": 0}]));
    scene.send([Request::new(Verb::Delete, "Pod", name_of(pod), options)]);
}

/// Adds or removes a finalizer that no controller knows.
pub(super) fn toggle_hold(scene: &mut Scene, kind: &str, object: &Value) {
    let patch = match meta::of(object).has_finalizer(HOLD) {
        true => json!({"$deleteFromPrimitiveList/finalizers": [HOLD]}),
        false if is_terminating(object) => return,
        false => json!({"finalizers": [HOLD]}),
    };
    scene.send([Request::new(Verb::StrategicPatch, kind, name_of(object), json!({"metadata": patch}))]);
}

/// Takes an object out of its owner's selector, or brings it back.
pub(super) fn relabel(scene: &mut Scene, kind: &str, object: &Value) {
    let app = if meta::of(object).label("app") == Some(NAME) { "other" } else { NAME };
    scene.patch(kind, name_of(object), json!({"metadata": {"labels": {"app": app}}}));
}

pub(super) fn orphan(scene: &mut Scene, kind: &str, object: &Value) {
    scene.patch(kind, name_of(object), json!({"metadata": {"ownerReferences": null}}));
}

/// What users do to a pod.
pub(super) fn disturb_pod(scene: &mut Scene) {
    let Some(pod) = scene.any("Pod", |_| true) else { return };
    match scene.below(8) {
        0..=2 => delete_pod(scene, &pod),
        3 | 4 => relabel(scene, "Pod", &pod),
        5 => {
            orphan(scene, "Pod", &pod);
            // Upstream does not tell the former owner of a pod that is being deleted.
            if is_terminating(&pod) {
                then_poke(scene);
            }
        }
        6 => scene.patch("Pod", name_of(&pod), json!({"metadata": {"labels": {"tier": null}}})),
        _ => toggle_hold(scene, "Pod", &pod),
    }
}

/// Creates a pod that has the labels of the workload, and no owner.
pub(super) fn add_stray_pod(scene: &mut Scene, pod: Value) {
    scene.create("Pod", &format!("stray-{}", scene.number), pod);
}

/// Makes all controllers of the namespace look at their objects again. Upstream's do not watch everything that they
/// depend on, and retry refused writes after long pauses; so the step before is not compared.
pub(super) fn then_poke(scene: &mut Scene) {
    scene.undetermined(EVERYTHING);
    scene.then();
    // A retry may have deleted an owner already.
    scene.undetermined(REQUEST);
    for kind in OWNERS {
        for owner in scene.all(kind) {
            scene.patch(
                kind,
                name_of(&owner),
                json!({"metadata": {"labels": {"poked": scene.number.to_string()}}}),
            );
        }
    }
}

pub(super) fn is_refusing(scene: &Scene) -> bool {
    scene
        .get("Namespace", &scene.namespace)
        .is_some_and(|namespace| meta::of(&namespace).label(REFUSES).is_some())
}

pub(super) fn set_refusal(scene: &mut Scene, write: Option<&str>) {
    set_refusal_of(scene, "Namespace", &scene.namespace.clone(), write);
}

pub(super) fn set_refusal_of(scene: &mut Scene, kind: &str, name: &str, write: Option<&str>) {
    scene.patch(kind, name, json!({"metadata": {"labels": {REFUSES: write}}}));
}

/// Begins to refuse one of `writes`, or ends the refusal.
pub(super) fn toggle_refusal(scene: &mut Scene, writes: &[&str]) {
    let refused = (!is_refusing(scene)).then(|| scene.pick(writes));
    set_refusal(scene, refused);
    if refused.is_none() {
        then_poke(scene);
    }
}

/// Deletes the workload with any policy. A finalizer may keep it for a while.
pub(super) fn delete_owner(scene: &mut Scene, kind: &str, owner: &Value) {
    if is_terminating(owner) || scene.chance(30) {
        toggle_hold(scene, kind, owner);
    }
    if !is_terminating(owner) {
        let policy = scene.pick(&["Background", "Foreground", "Orphan", "Orphan"]);
        scene.delete(kind, name_of(owner), policy);
    }
}
