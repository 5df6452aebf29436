//! Converts HorizontalPodAutoscalers between `autoscaling/v1` and `autoscaling/v2`, in which they are stored.
//!
//! Version 1 has only one metric, the CPU utilization. Other metrics, the behavior and the conditions are stored in
//! annotations, in upstream's format: metrics with the fields of an older version, which the table of kinds lacks, and
//! the behavior with the names of Go's types. Source: upstream's `pkg/apis/autoscaling/v1/conversion.go`.

use serde_json::json;

use super::{horizontal_pod_autoscaler, metrics};
use crate::schema::Schema;
use crate::strategy::Conversion;
use crate::views::autoscalingv2::{
    HPAScalingRules, HorizontalPodAutoscalerBehavior, HorizontalPodAutoscalerCondition,
    HorizontalPodAutoscalerMut, HorizontalPodAutoscalerSpec, HorizontalPodAutoscalerStatus, MetricSourceType,
    MetricSpec, MetricStatus,
};
use crate::views::metav1::LabelSelector;
use crate::views::{List, View, ViewMut, autoscalingv1};
use crate::{Object, Value, json, schema};

const METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/metrics";
const BEHAVIOR_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/behavior";
const CONDITIONS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/conditions";
const CURRENT_METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const ANNOTATIONS: [&str; 4] =
    [METRICS_ANNOTATION, BEHAVIOR_ANNOTATION, CONDITIONS_ANNOTATION, CURRENT_METRICS_ANNOTATION];

pub(super) const V1: Conversion =
    Conversion { stored_as: ("autoscaling", "v2"), to_storage: to_v2, from_storage: to_v1 };

/// A field of one kind of metric: its older name, its path in version 2, and whether it is written as `"0"` if it is
/// unset, in a specification and in a status. `*` stands for `target` in the former and for `current` in the latter.
type Field = (&'static str, &'static [&'static str], [bool; 2]);

const OPTIONAL: [bool; 2] = [false, false];
const NAME: Field = ("metricName", &["metric", "name"], OPTIONAL);
const SELECTOR: &[&str] = &["metric", "selector"];
const UTILIZATION: Field = ("*AverageUtilization", &["*", "averageUtilization"], OPTIONAL);
const AVERAGE: &[&str] = &["*", "averageValue"];
const VALUE: &[&str] = &["*", "value"];
const RESOURCE: [Field; 4] = [
    ("name", &["name"], OPTIONAL),
    UTILIZATION,
    ("*AverageValue", AVERAGE, [false, true]),
    ("container", &["container"], OPTIONAL),
];

/// In the order in which upstream writes them.
const SOURCES: &[(&str, &[Field])] = &[
    (
        "object",
        &[
            ("target", &["describedObject"], OPTIONAL),
            NAME,
            ("*Value", VALUE, [true, true]),
            ("selector", SELECTOR, OPTIONAL),
            ("averageValue", AVERAGE, OPTIONAL),
        ],
    ),
    ("pods", &[NAME, ("*AverageValue", AVERAGE, [true, true]), ("selector", SELECTOR, OPTIONAL)]),
    ("resource", &RESOURCE),
    ("containerResource", &RESOURCE),
    (
        "external",
        &[
            NAME,
            ("metricSelector", SELECTOR, OPTIONAL),
            ("*Value", VALUE, [false, true]),
            ("*AverageValue", AVERAGE, OPTIONAL),
        ],
    ),
];

/// The annotations exist only in version 1.
pub(super) fn remove_annotations(mut autoscaler: HorizontalPodAutoscalerMut<'_>) {
    let tolerances =
        ["up", "down"].map(|way| format!("autoscaling.alpha.kubernetes.io/scale-{way}-tolerance"));
    for name in ANNOTATIONS.into_iter().chain(tolerances.iter().map(String::as_str)) {
        if autoscaler.view().metadata().annotation(name).is_some() {
            autoscaler.metadata().remove_annotation(name);
        }
    }
}

fn to_v2(mut object: Value) -> Value {
    let mut v1 = autoscalingv1::HorizontalPodAutoscalerMut::of(&mut object);
    let target = v1.spec().target_cpu_utilization_percentage().remove();
    let current = v1.status().current_cpu_utilization_percentage().remove();
    let mut v2 = HorizontalPodAutoscalerMut::of(&mut object);
    v2.api_version().set("autoscaling/v2");
    let [targets, behavior, conditions, current_metrics] =
        ANNOTATIONS.map(|name| serde_json::from_str::<Value>(v2.view().metadata().annotation(name)?).ok());
    if v2.spec().is_set() {
        let targets = targets.and_then(|all| newer(&all, "target"));
        v2.spec().metrics().set_json(typed::<HorizontalPodAutoscalerSpec<'_>>("metrics", targets));
        if let Some(percentage) = target.as_i64() {
            v2.spec().metrics().push(metrics::cpu_target(percentage));
        }
        let behavior = typed::<HorizontalPodAutoscalerSpec<'_>>("behavior", behavior.map(plain_names));
        let sent = HorizontalPodAutoscalerBehavior::of(&behavior);
        // Upstream validates the rules before they get their defaults.
        let lacks = |rules: HPAScalingRules<'_>| rules.is_set() && rules.policies().is_empty();
        let is_invalid = lacks(sent.scale_up()) || lacks(sent.scale_down());
        if !json::is_zero(&behavior) {
            v2.spec().behavior().set_json(behavior.clone());
        }
        horizontal_pod_autoscaler::default_spec(v2.spec());
        if is_invalid {
            v2.spec().behavior().set_json(behavior);
        }
    }
    if v2.status().is_set() {
        let cpu = json!([{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": current}}}]);
        // The annotation has more details about the CPU utilization than the field.
        let all =
            current_metrics.and_then(|all| newer(&all, "current")).or((!current.is_null()).then_some(cpu));
        v2.status()
            .current_metrics()
            .set_json(typed::<HorizontalPodAutoscalerStatus<'_>>("currentMetrics", all));
        v2.status()
            .conditions()
            .set_json(typed::<HorizontalPodAutoscalerStatus<'_>>("conditions", conditions));
    }
    remove_annotations(v2);
    object
}

/// What the field of the type `V` holds of `value`. Upstream ignores an annotation with values of other types.
fn typed<'a, V: View<'a>>(field: &str, value: Option<Value>) -> Value {
    let (schema::Kind::Ref(type_name), Some(value)) = (V::schema_kind(), value) else { return Value::Null };
    let mut owner = json!({field: value});
    json::prune(Schema::union(), type_name, &mut owner).map_or(Value::Null, |_| owner[field].take())
}

fn to_v1(mut object: Value) -> Value {
    let mut v2 = HorizontalPodAutoscalerMut::of(&mut object);
    let (targets, behavior) = (v2.spec().metrics().remove(), v2.spec().behavior().remove());
    let (current, conditions) = (v2.status().current_metrics().remove(), v2.status().conditions().remove());
    let (targets, current) = (List::<MetricSpec>::of(&targets), List::<MetricStatus>::of(&current));
    let cpu_target = |metric: MetricSpec<'_>| {
        let is_cpu = metric.type_enum() == MetricSourceType::Resource && metric.resource().name() == "cpu";
        metric.resource().target().average_utilization().filter(|_| is_cpu)
    };
    let cpu_use = |metric: MetricStatus<'_>| {
        let is_cpu = metric.type_enum() == MetricSourceType::Resource && metric.resource().name() == "cpu";
        metric.resource().current().average_utilization().filter(|_| is_cpu)
    };
    let others = targets.iter().filter(|metric| cpu_target(*metric).is_none());
    let conditions: Vec<Value> = List::of(&conditions).iter().map(older_condition).collect();

    let mut v1 = autoscalingv1::HorizontalPodAutoscalerMut::of(&mut object);
    v1.api_version().set("autoscaling/v1");
    v1.spec().target_cpu_utilization_percentage().set_json(targets.iter().find_map(cpu_target).into());
    v1.status().current_cpu_utilization_percentage().set_json(current.iter().rev().find_map(cpu_use).into());
    for (name, carried) in [
        (METRICS_ANNOTATION, others.map(|metric| older(metric.json(), "target")).collect()),
        (BEHAVIOR_ANNOTATION, behavior.option().map(|behavior| go_behavior(View::of(behavior))).into()),
        (CURRENT_METRICS_ANNOTATION, current.iter().map(|metric| older(metric.json(), "current")).collect()),
        (CONDITIONS_ANNOTATION, Value::Array(conditions)),
    ] {
        if !json::is_zero(&carried) {
            v1.metadata().set_annotation(name, &crate::status::go_json(&carried));
        }
    }
    object
}

/// A metric in the format of the annotation.
fn older(metric: &Value, which: &str) -> Value {
    let mut renamed = json!({"type": metric["type"]});
    for (source, fields) in SOURCES.iter().filter(|(source, _)| metric[source].is_object()) {
        renamed[source] = json!({});
        for (name, path, has_zero) in *fields {
            let found = path.iter().fold(&metric[source], |value, step| &value[step.replace('*', which)]);
            renamed[source][name.replace('*', which)] = match found {
                Value::Null if has_zero[usize::from(which == "current")] => "0".into(),
                Value::Null => continue,
                _ if *path == SELECTOR => older_selector(View::of(found)),
                Value::Object(_) => in_order(found, &["kind", "name", "apiVersion"]),
                _ => found.clone(),
            };
        }
    }
    renamed
}

fn older_condition(condition: HorizontalPodAutoscalerCondition<'_>) -> Value {
    in_order(
        condition.json(),
        &["type", "status", "lastTransitionTime", "reason", "message", "observedGeneration"],
    )
}

fn older_selector(selector: LabelSelector<'_>) -> Value {
    let mut sorted = in_order(selector.json(), &["matchLabels", "matchExpressions"]);
    // The fields of a requirement are in alphabetical order too.
    sorted.as_object_mut().into_iter().flatten().for_each(|(_, part)| part.sort_all_objects());
    sorted
}

fn in_order(value: &Value, names: &[&str]) -> Value {
    let members = names.iter().filter_map(|name| Some(((*name).to_owned(), value.get(name)?.clone())));
    members.collect::<Object>().into()
}

/// Converts the metrics of an annotation to version 2. `None` if they are no list.
fn newer(metrics: &Value, which: &str) -> Option<Value> {
    let newer = |metric: &Value| {
        let mut renamed = json!({"type": metric["type"]});
        for (source, fields) in SOURCES.iter().filter(|(source, _)| metric[source].is_object()) {
            let own = &mut renamed[source];
            for (name, path, has_zero) in *fields {
                let value = match &metric[source][name.replace('*', which)] {
                    Value::Null if has_zero[usize::from(which == "current")] => "0".into(),
                    value => value.clone(),
                };
                *path.iter().fold(&mut *own, |owner, step| &mut owner[step.replace('*', which)]) = value;
            }
            if which == "target" {
                set_target_type(source, &mut own[which]);
            }
        }
        renamed
    };
    Some(metrics.as_array()?.iter().map(newer).collect())
}

fn set_target_type(source: &str, target: &mut Value) {
    let has = |field: &str| !target[field].is_null();
    let type_ = match source {
        _ if has("averageUtilization") => "Utilization",
        "object" if !has("averageValue") => "Value",
        "external" if has("value") => "Value",
        _ => "AverageValue",
    };
    if type_ == "AverageValue" && target["value"] == "0" {
        target["value"] = Value::Null;
    }
    target["type"] = type_.into();
}

/// A behavior with the names of upstream's internal types.
fn go_behavior(behavior: HorizontalPodAutoscalerBehavior<'_>) -> Value {
    let rules = |rules: HPAScalingRules<'_>| {
        let policies = rules.policies().iter().map(|policy| {
            json!({"Type": policy.type_(), "Value": policy.value(), "PeriodSeconds": policy.period_seconds()})
        });
        json!({
            "StabilizationWindowSeconds": rules.stabilization_window_seconds(), "SelectPolicy": rules.select_policy(),
            "Policies": policies.collect::<Value>(), "Tolerance": rules.tolerance().json(),
        })
    };
    json!({"ScaleUp": behavior.scale_up().option().map(rules), "ScaleDown": behavior.scale_down().option().map(rules)})
}

/// Makes the first letter of all names small and drops nulls, because the annotation may have been written in either
/// format.
fn plain_names(value: Value) -> Value {
    match value {
        Value::Object(members) => {
            let members = members.into_iter().filter(|(_, value)| !value.is_null()).map(|(name, value)| {
                let mut letters = name.chars();
                let first = letters.next().map(|first| first.to_ascii_lowercase());
                (first.into_iter().chain(letters).collect::<String>(), plain_names(value))
            });
            Value::Object(members.collect())
        }
        Value::Array(items) => items.into_iter().map(plain_names).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_version_1_does_not_know_travels_in_annotations() {
        let stored = json!({
            "apiVersion": "autoscaling/v2", "metadata": {"name": "a"},
            "spec": {"minReplicas": 1, "maxReplicas": 3, "metrics": [
                {"type": "Pods", "pods": {"metric": {"name": "x"}, "target": {"type": "AverageValue", "averageValue": "1500m"}}},
                {"type": "Object", "object": {"describedObject": {"kind": "Service", "name": "s"},
                    "metric": {"name": "y"}, "target": {"type": "Value", "value": "9"}}},
                {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}},
            ]},
        });
        let shown = to_v1(stored.clone());
        assert_eq!(
            shown["spec"],
            json!({"minReplicas": 1, "maxReplicas": 3, "targetCPUUtilizationPercentage": 50})
        );
        assert_eq!(
            shown["metadata"]["annotations"][METRICS_ANNOTATION],
            r#"[{"type":"Pods","pods":{"metricName":"x","targetAverageValue":"1500m"}},{"type":"Object","object":{"target":{"kind":"Service","name":"s"},"metricName":"y","targetValue":"9"}}]"#
        );
        assert_eq!(to_v2(shown), stored);
    }
}
