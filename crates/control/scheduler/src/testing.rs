//! Small clusters and pods for tests, created from API objects as the API server would store them.

use std::sync::Arc;

use apimachinery::version::Release;
use apimachinery::{Value, defaults, kinds, meta};
use serde_json::json;

use crate::cluster::{Cluster, WorkloadKind};
use crate::cycle::{Attempt, Cycle};
use crate::devices::DeviceKind;
use crate::pod::Pod;
use crate::profile::Profile;
use crate::storage::StorageKind;

pub(crate) fn node(name: &str, cpu: &str, memory: &str) -> Value {
    json!({"kind": "Node", "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
           "spec": {}, "status": {"allocatable": {"cpu": cpu, "memory": memory, "pods": "110"}}})
}

pub(crate) fn pod(name: &str, cpu: &str, memory: &str) -> Value {
    json!({"kind": "Pod", "metadata": {"name": name, "namespace": "default", "uid": name},
           "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu, "memory": memory}}}]}})
}

/// A copy of the object with a member set.
pub(crate) fn with(mut value: Value, pointer: &str, key: &str, part: Value) -> Value {
    let target = value.pointer_mut(pointer).and_then(Value::as_object_mut).unwrap();
    target.insert(key.to_owned(), part);
    value
}

pub(crate) fn parsed(pod: &Value) -> Pod {
    Pod::parse(Arc::new(pod.clone()), Release::DEFAULT)
}

/// A cluster with these objects; the `kind` says what each is.
pub(crate) fn cluster<'o>(objects: impl IntoIterator<Item = &'o Value>) -> Cluster {
    let mut cluster = Cluster::default();
    for object in objects {
        let object = Arc::new(object.clone());
        match meta::of(&object).kind() {
            "Node" => drop(cluster.update_node(&object)),
            "Pod" => drop(cluster.update_pod(Arc::new(Pod::parse(object, cluster.release)))),
            "Namespace" => cluster.update_namespace(&object),
            "PersistentVolumeClaim" => cluster.storage.apply(StorageKind::Claim, &object),
            "PersistentVolume" => cluster.storage.apply(StorageKind::Volume, &object),
            "StorageClass" => cluster.storage.apply(StorageKind::Class, &object),
            "CSINode" => cluster.storage.apply(StorageKind::CsiNode, &object),
            "Service" => cluster.workloads.apply(WorkloadKind::Service, &object),
            "PodDisruptionBudget" => cluster.workloads.apply(WorkloadKind::DisruptionBudget, &object),
            "ResourceClaim" => drop(cluster.devices.apply(DeviceKind::Claim, &object)),
            "ResourceSlice" => drop(cluster.devices.apply(DeviceKind::Slice, &object)),
            "DeviceClass" => drop(cluster.devices.apply(DeviceKind::Class, &object)),
            "PriorityClass" | "RuntimeClass" => {}
            other => panic!("no test uses the kind {other:?} yet"),
        }
    }
    cluster.update_node_order();
    cluster
}

/// The pod with what the API server fills in, from defaults and from classes among `others`.
pub(crate) fn admitted(pod: &Value, others: &[Value]) -> Value {
    let mut pod = pod.clone();
    defaults::apply(kinds::find("", "v1", "pods").unwrap(), &mut pod);
    let name = meta::of(&pod).name().to_owned();
    meta::of_mut(&mut pod).set_uid(&name);
    let class = |kind: &str, name: &Value| {
        others.iter().find(|other| other["kind"] == kind && other["metadata"]["name"] == *name)
    };
    let spec = pod["spec"].clone();
    if let Some(priority) = class("PriorityClass", &spec["priorityClassName"]) {
        pod["spec"]["priority"] = priority["value"].clone();
        if let Some(policy) = priority.get("preemptionPolicy") {
            pod["spec"]["preemptionPolicy"] = policy.clone();
        }
    }
    if let Some(runtime) = class("RuntimeClass", &spec["runtimeClassName"]) {
        pod["spec"]["overhead"] = runtime["overhead"]["podFixed"].clone();
    }
    pod
}

/// Places a pod with the default profile; ties go to the first node.
pub(crate) fn decide(cluster: &Cluster, pod: &Value) -> Cycle {
    let (pod, profile) = (parsed(pod), Profile::new("default-scheduler"));
    let mut attempt = Attempt::start(&profile, &pod, cluster, 0);
    attempt.score();
    attempt.choose(|_| 0).unwrap_or_else(|| {
        let search = profile.preemption.map(|limits| attempt.find_candidates(limits, |_| 0));
        attempt.record(attempt.give_up(search))
    })
}

/// The node of a scheduled pod, else why it has none.
pub(crate) fn outcome(cluster: &Cluster, pod: &Value) -> Result<String, String> {
    use crate::cycle::Outcome;
    match decide(cluster, pod).outcome {
        Outcome::Scheduled { node, .. } => Ok(node),
        Outcome::Unschedulable { message, .. } | Outcome::Error { message } => Err(message),
    }
}

pub(crate) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

pub(crate) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
