//! The metrics of a HorizontalPodAutoscaler: their validation, and how a table shows them.

use serde_json::json;

use crate::groups::core::resources;
use crate::views::autoscalingv2::{
    ContainerResourceMetricSourceAt, CrossVersionObjectReferenceAt, ExternalMetricSourceAt,
    MetricIdentifierAt, MetricSourceType, MetricSpec, MetricSpecAt, MetricStatus, MetricTarget,
    MetricTargetAt, MetricValueStatus, ObjectMetricSourceAt, PodsMetricSourceAt,
};
use crate::views::{List, View};
use crate::{Value, names, printer, views};

const METRIC_TYPES: &[&str] = &["ContainerResource", "External", "Object", "Pods", "Resource"];

/// The target of an autoscaler without a metric.
pub(super) const DEFAULT_CPU_PERCENTAGE: i64 = 80;

pub(super) fn cpu_target(percentage: i64) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percentage}}})
}

/// The scaled object, or the object of a metric
pub(super) fn reference(reference: CrossVersionObjectReferenceAt<'_>, may_be_core: bool) {
    reference.kind().require_format(names::path_segment);
    reference.name().require_format(names::path_segment);
    let version = reference.api_version();
    match version.text().split_once('/').unwrap_or(("", version.text())) {
        (_, rest) if rest.contains('/') => {
            version.invalid(format!("unexpected GroupVersion string: {}", version.text()));
        }
        ("", _) if !may_be_core => version.invalid_as(version.text(), "apiVersion must specify API group"),
        _ => {}
    }
}

pub(super) fn validate(metric: MetricSpecAt<'_>) {
    let type_ = metric.type_();
    type_.require("must specify a metric source type");
    if !METRIC_TYPES.contains(&type_.text()) {
        type_.unsupported_as(type_.text(), METRIC_TYPES);
    }
    let sources = [
        ("Object", *metric.object()),
        ("External", *metric.external()),
        ("Pods", *metric.pods()),
        ("Resource", *metric.resource()),
        ("ContainerResource", *metric.container_resource()),
    ];
    match sources.iter().find(|(_, source)| source.is_set()).map(|(name, _)| *name) {
        Some("Object") => object(metric.object()),
        Some("External") => external(metric.external()),
        Some("Pods") => pods(metric.pods()),
        Some("Resource") => {
            metric.resource().name().require("must specify a resource name");
            resource_target(metric.resource().target());
        }
        Some(_) => container_resource(metric.container_resource()),
        None => {}
    }
    match sources.iter().find(|(name, _)| *name == type_.text()) {
        Some((_, expected)) if expected.is_set() => {}
        Some((_, expected)) => expected.required("must populate information for the given metric source"),
        None => type_.unsupported_as(type_.text(), METRIC_TYPES),
    }
    if sources.iter().filter(|(_, source)| source.is_set()).count() == 1 {
        return;
    }
    for (_, other) in sources.iter().filter(|(name, _)| *name != type_.text()) {
        other.forbid_if_set("must populate the given metric source only");
    }
}

fn object(source: ObjectMetricSourceAt<'_>) {
    reference(source.described_object(), true);
    identifier(source.metric());
    let target = source.target();
    metric_target(target);
    if !target.value().is_set() && !target.average_value().is_set() {
        target.average_value().required("must set either a target value or averageValue");
    }
}

fn external(source: ExternalMetricSourceAt<'_>) {
    identifier(source.metric());
    metric_target(source.target());
    let (value, average) = (source.target().value(), source.target().average_value());
    match (value.is_set(), average.is_set()) {
        (false, false) => average.required("must set either a target value for metric or a per-pod target"),
        (true, true) => value.forbidden("may not set both a target value for metric and a per-pod target"),
        _ => {}
    }
}

fn pods(source: PodsMetricSourceAt<'_>) {
    identifier(source.metric());
    metric_target(source.target());
    if !source.target().average_value().is_set() {
        source.target().average_value().required("must specify a positive target averageValue");
    }
}

fn container_resource(source: ContainerResourceMetricSourceAt<'_>) {
    if source.name().require("must specify a resource name") {
        resources::container_name(&source.name(), source.name().text());
    }
    if source.container().require("must specify a container") {
        source.container().format(names::dns1123_label);
    }
    resource_target(source.target());
}

fn resource_target(target: MetricTargetAt<'_>) {
    metric_target(target);
    let (utilization, average) = (target.average_utilization(), target.average_value());
    match (utilization.is_set(), average.is_set()) {
        (false, false) => utilization.required("must set either a target raw value or a target utilization"),
        (true, true) => average.forbidden("may not set both a target raw value and a target utilization"),
        _ => {}
    }
}

fn identifier(metric: MetricIdentifierAt<'_>) {
    if metric.name().require("must specify a metric name") {
        metric.name().format(names::path_segment);
    }
}

fn metric_target(target: MetricTargetAt<'_>) {
    let type_ = target.type_();
    type_.require("must specify a metric target type");
    if !["Utilization", "Value", "AverageValue"].contains(&type_.text()) {
        type_.invalid_as(type_.text(), "must be either Utilization, Value, or AverageValue");
    }
    for amount in [target.value(), target.average_value()] {
        if amount.quantity().is_some_and(|amount| amount.is_zero() || amount.is_negative()) {
            amount.invalid("must be positive");
        }
    }
    let utilization = target.average_utilization();
    if utilization.number().is_some_and(|percentage| percentage < 1) {
        utilization.invalid("must be greater than 0");
    }
}

/// The first two metrics as `current/target`.
pub(super) fn cell(specs: List<'_, MetricSpec<'_>>, statuses: List<'_, MetricStatus<'_>>) -> String {
    let status = |index| statuses.get(index).unwrap_or(View::of(&Value::Null));
    let texts: Vec<String> =
        specs.iter().enumerate().map(|(index, spec)| metric_text(spec, status(index))).collect();
    if texts.is_empty() { "<none>".to_owned() } else { printer::first_of(&texts, 2, ", ") }
}

fn metric_text(spec: MetricSpec<'_>, status: MetricStatus<'_>) -> String {
    let ratio = |current: views::Quantity<'_>, target: views::Quantity<'_>| {
        format!("{}/{}", printer::amount(current, "<unknown>"), printer::amount(target, "0"))
    };
    let of_value =
        |target: MetricTarget<'_>, current: MetricValueStatus<'_>| match target.average_value().option() {
            Some(average) => format!("{} (avg)", ratio(current.average_value(), average)),
            None => ratio(current.value(), target.value()),
        };
    let of_resource = |name: &str, target: MetricTarget<'_>, current: MetricValueStatus<'_>| {
        if target.average_value().is_set() {
            return format!("{name}: {}", ratio(current.average_value(), target.average_value()));
        }
        let percent =
            |value: Option<i64>, unset: &str| value.map_or(unset.to_owned(), |value| format!("{value}%"));
        let current = percent(current.average_utilization(), "<unknown>");
        format!("{name}: {current}/{}", percent(target.average_utilization(), "<auto>"))
    };
    let (resource, container) = (spec.resource(), spec.container_resource());
    match spec.type_enum() {
        MetricSourceType::External => of_value(spec.external().target(), status.external().current()),
        MetricSourceType::Object => of_value(spec.object().target(), status.object().current()),
        MetricSourceType::Pods => {
            ratio(status.pods().current().average_value(), spec.pods().target().average_value())
        }
        MetricSourceType::Resource => {
            of_resource(resource.name(), resource.target(), status.resource().current())
        }
        MetricSourceType::ContainerResource => {
            of_resource(container.name(), container.target(), status.container_resource().current())
        }
        _ => "<unknown type>".to_owned(),
    }
}
