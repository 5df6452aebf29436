//! A HorizontalPodAutoscaler. Custom resources stand in for the APIs of resource metrics and of external metrics.
//!
//! Steps take other times on the two sides, so windows and periods either end at once or outlast the run.

use apimachinery::version::Release;
use kubeclient::Value;
use serde_json::json;

use super::workloads::{self, *};
use crate::family::{Family, Manager, Program, Scene};
use crate::kubelet::Fate;
use crate::step::{Request, Verb};

pub(super) const FAMILY: Family = Family { name: "autoscaler", manager: &AUTOSCALING, steps: 22, generate };
pub(super) const TUNED: Family =
    Family { name: "tuned-autoscaler", manager: &TUNING, steps: 22, generate: generate_tuned };

const KIND: &str = "HorizontalPodAutoscaler";
const TARGET: &str = "StatefulSet";
const AUTOSCALING: Manager = Manager {
    name: "autoscaling",
    program: Program::Controllers,
    since: Release::DEFAULT,
    controllers: "horizontalpodautoscaling,statefulset,garbagecollector",
    flags: &["--horizontal-pod-autoscaler-sync-period=1s"],
    restarts: &[],
    kinds: &[KIND, TARGET, "Pod"],
    setup: metrics_apis,
    blur,
    quiet_ms: 2300,
    our_quiet_ms: 2300,
    histories_max: 40,
};
const TUNING: Manager = Manager {
    name: "tuned-autoscaling",
    flags: &[
        "--horizontal-pod-autoscaler-sync-period=1s",
        "--horizontal-pod-autoscaler-downscale-stabilization=0s",
        "--horizontal-pod-autoscaler-tolerance=0.45",
        "--horizontal-pod-autoscaler-cpu-initialization-period=0s",
        "--horizontal-pod-autoscaler-initial-readiness-delay=1000h",
    ],
    ..AUTOSCALING
};

/// Any pod that lacks a request may be named.
fn blur(key: String, mut value: Value) -> Option<(String, Value)> {
    for condition in
        value.pointer_mut("/status/conditions").and_then(Value::as_array_mut).into_iter().flatten()
    {
        if let Some((text, _)) = condition["message"].as_str().and_then(|text| text.split_once(" Pod web-")) {
            condition["message"] = json!(text.to_owned());
        }
    }
    workloads::blur(key, value)
}

fn metrics_apis() -> Vec<Request> {
    let definition = |(group, plural, kind): (&str, &str, &str)| {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let object = json!({
            "metadata": {"annotations": {"api-approved.kubernetes.io": "unapproved, for tests"}},
            "spec": {"group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
                     "versions": [{"name": "v1beta1", "served": true, "storage": true, "schema": schema}]}});
        Request::with_object(Verb::Create, "CustomResourceDefinition", &format!("{plural}.{group}"), object)
    };
    [("metrics.k8s.io", "pods", "PodMetrics"), ("external.metrics.k8s.io", "queue", "ExternalMetricValue")]
        .map(definition)
        .to_vec()
}

fn generate(scene: &mut Scene) {
    // The default window of five minutes would end during the run.
    generate_with(scene, 3);
}

fn generate_tuned(scene: &mut Scene) {
    generate_with(scene, usize::MAX);
}

fn generate_with(scene: &mut Scene, steps_without_behavior: usize) {
    if run_kubelet(scene, &[Fate::Available, Fate::Available, Fate::Available, Fate::Unready, Fate::Pending])
    {
        return;
    }
    if scene.number == 0 {
        return create_target(scene);
    }
    let Some(scaler) = scene.get(KIND, NAME) else {
        (0..2).for_each(|ordinal| measure_pod(scene, ordinal));
        measure_queue(scene);
        let version = scene.pick(&["apps/v1", "apps/v1", "apps/v1beta2"]);
        let spec = json!({"scaleTargetRef": {"apiVersion": version, "kind": TARGET, "name": NAME},
                          "minReplicas": 1 + scene.below(2), "maxReplicas": 2 + scene.below(5), "metrics": metrics(scene)});
        return scene.create(KIND, NAME, json!({"spec": spec}));
    };
    let needs_behavior = scaler["spec"]["behavior"].is_null() && scene.number > steps_without_behavior;
    match scene.below(20) {
        choice if choice < 2 || needs_behavior => {
            let behavior = json!({"scaleUp": rules(scene), "scaleDown": rules(scene)});
            change_spec(scene, KIND, json!({"behavior": behavior}));
        }
        2..=4 if scene.release >= Release(37) => scale_to_zero(scene),
        2..=7 => {
            let ordinal = scene.below(scene.all("Pod").len() + 1);
            measure_pod(scene, ordinal);
        }
        8..=10 => measure_queue(scene),
        11..=14 => {
            let (metrics, fewest) = (metrics(scene), scaler["spec"]["minReplicas"].as_i64().max(Some(1)));
            change_spec(scene, KIND, json!({"metrics": metrics, "minReplicas": fewest}));
        }
        15 | 16 => {
            let replicas = scene.below(8);
            change_spec(scene, TARGET, json!({"replicas": replicas}));
        }
        17 => {
            let bounds = json!({"minReplicas": 1 + scene.below(3), "maxReplicas": 3 + scene.below(4)});
            change_spec(scene, KIND, bounds);
        }
        18 => change_fate(scene, &[Fate::Available, Fate::Unready]),
        _ => {
            let target = json!([{"kind": "Unknown", "name": NAME}, {"kind": TARGET, "name": "gone"}]);
            let target = scene.one_of(target);
            change_spec(scene, KIND, json!({"scaleTargetRef": target}));
            scene.then();
            change_spec(scene, KIND, json!({"scaleTargetRef": {"kind": TARGET, "name": NAME}}));
        }
    }
}

/// The queue empties, or fills again. With a target of the type `Value`, upstream would go back and forth between no
/// replicas and some for as long as no pod is ready.
fn scale_to_zero(scene: &mut Scene) {
    let target = json!({"type": "AverageValue", "averageValue": "10"});
    let metrics = json!([{"type": "External", "external": {"metric": {"name": "queue"}, "target": target}}]);
    change_spec(scene, KIND, json!({"minReplicas": 0, "metrics": metrics}));
    scene.then();
    let length = scene.pick(&["0", "0", "0", "21"]);
    set_queue(scene, length);
}

fn create_target(scene: &mut Scene) {
    let mut set = workload(json!({"replicas": 2, "podManagementPolicy": "Parallel"}));
    let requests = json!({"requests": {"cpu": "100m", "memory": "64Mi"}});
    let pod = &mut set["spec"]["template"]["spec"];
    pod["containers"][0]["resources"] = requests.clone();
    match scene.below(5) {
        0 => pod["resources"] = json!({"requests": {"cpu": "200m"}}),
        1 => {
            pod["initContainers"] =
                json!([{"name": "side", "image": "a", "restartPolicy": "Always", "resources": requests}])
        }
        2 => pod["initContainers"] = json!([{"name": "side", "image": "a", "restartPolicy": "Always"}]),
        _ => {}
    }
    scene.create(TARGET, NAME, set);
}

fn measure_pod(scene: &mut Scene, ordinal: usize) {
    let usage = json!({"cpu": scene.pick(&["5m", "30m", "50m", "54m", "80m", "200m"]),
                       "memory": scene.pick(&["8Mi", "32Mi", "100Mi"])});
    let object = json!({"metadata": {"labels": {"app": NAME}}, "timestamp": "<t-60>", "window": "30s",
                        "containers": [{"name": "c", "usage": usage}]});
    scene.send([Request::with_object(Verb::Apply, "PodMetrics", &format!("{NAME}-{ordinal}"), object)]);
}

fn measure_queue(scene: &mut Scene) {
    let length = scene.pick(&["0", "3", "5", "10", "21", "45"]);
    set_queue(scene, length);
}

fn set_queue(scene: &mut Scene, length: &str) {
    let object = json!({"metricName": "queue", "timestamp": "<t-60>", "value": length});
    scene.send([Request::with_object(Verb::Apply, "ExternalMetricValue", "one", object)]);
}

fn metrics(scene: &mut Scene) -> Value {
    let percent = json!({"type": "Utilization", "averageUtilization": 50});
    let average = |amount: &str| json!({"type": "AverageValue", "averageValue": amount});
    let total = json!({"type": "Value", "value": "10"});
    let container = scene.pick(&["c", "c", "none"]);
    let selector = scene.one_of(json!([null, null, {"matchLabels": {"no": "match"}}]));
    let (queue, custom) = (json!({"name": "queue", "selector": selector}), json!({"name": "custom"}));
    let described = json!({"apiVersion": "apps/v1", "kind": TARGET, "name": NAME});
    let all = json!([
        {"type": "Resource", "resource": {"name": "cpu", "target": percent}},
        {"type": "Resource", "resource": {"name": "cpu", "target": percent}},
        {"type": "Resource", "resource": {"name": "memory", "target": percent}},
        {"type": "Resource", "resource": {"name": "memory", "target": average("32Mi")}},
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": container, "target": percent}},
        {"type": "ContainerResource", "containerResource": {"name": "cpu", "container": "c", "target": average("50m")}},
        {"type": "External", "external": {"metric": queue, "target": total}},
        {"type": "External", "external": {"metric": queue, "target": average("10")}},
        {"type": "Pods", "pods": {"metric": custom, "target": average("10")}},
        {"type": "Object", "object": {"metric": custom, "describedObject": described,
                                      "target": scene.pick(&[total.clone(), average("10")])}}]);
    (0..=scene.below(2)).map(|_| scene.one_of(all.clone())).collect()
}

fn rules(scene: &mut Scene) -> Value {
    let policies = json!([{"type": "Pods", "value": 1 + scene.below(2), "periodSeconds": 1800},
                          {"type": "Percent", "value": scene.pick(&[50, 100]), "periodSeconds": 1800}]);
    json!({"stabilizationWindowSeconds": scene.pick(&[0, 0, 0, 3600]), "policies": policies,
           "selectPolicy": scene.pick(&["Max", "Max", "Max", "Min", "Disabled"]),
           "tolerance": scene.one_of(json!([null, "0.0005", "0.7"]))})
}
