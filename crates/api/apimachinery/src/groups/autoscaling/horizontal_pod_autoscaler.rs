//! HorizontalPodAutoscaler. It is stored in `v2`, so these rules hold for `v1` too.

use serde_json::json;

use super::{conversion, metrics};
use crate::Value;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::autoscalingv2::{
    HPAScalingRulesAt, HorizontalPodAutoscaler, HorizontalPodAutoscalerAt, HorizontalPodAutoscalerSpecMut,
    MetricSourceType, MetricSpec,
};
use crate::views::{Fill, ViewMut, autoscalingv1};

const STABILIZATION_S_MAX: i64 = 3_600;
const POLICY_PERIOD_S_MAX: i64 = 1_800;

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    conversion::remove_annotations,
    default_spec,
    |mut spec: autoscalingv1::HorizontalPodAutoscalerSpecMut<'_>| spec.min_replicas().set_default(1),
];

pub(crate) struct HorizontalPodAutoscalerStrategy;

impl<'a> Strategy<'a> for HorizontalPodAutoscalerStrategy {
    type Object = HorizontalPodAutoscaler<'a>;

    const OPTIONS: Options = Options { prefix_check: PrefixCheck::OnCreate, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Reference", "The object that is scaled."),
        column("Targets", "Current and wanted values of the metrics."),
        column("MinPods", "Lower limit for the number of replicas."),
        column("MaxPods", "Upper limit for the number of replicas."),
        column("Replicas", "Current number of replicas of pods managed by this autoscaler."),
        AGE,
    ];

    fn validate(autoscaler: HorizontalPodAutoscalerAt<'_>, _old: Option<HorizontalPodAutoscaler<'_>>) {
        let spec = autoscaler.spec();
        let (least, most) = (spec.min_replicas(), spec.max_replicas());
        let lowest = if spec.is_since(37) { 0 } else { 1 };
        if least.number().is_some_and(|least| least < lowest) {
            least.invalid(format!("must be greater than or equal to {lowest}"));
        }
        match most.int() {
            0 => most.required("must be set and greater than 0"),
            ..0 => most.invalid("must be greater than or equal to 1"),
            _ => {}
        }
        if least.number().is_some_and(|least| most.int() < least) {
            most.invalid_as(most.int(), "must be greater than or equal to `minReplicas`");
        }
        let target = spec.scale_target_ref();
        metrics::reference(target, target.kind().text() == "ReplicationController");
        spec.metrics().iter().for_each(metrics::validate);
        let needs_no_pods = |metric: MetricSpec<'_>| {
            matches!(metric.type_enum(), MetricSourceType::Object | MetricSourceType::External)
        };
        if least.view() == Some(0) && !spec.metrics().view().iter().any(needs_no_pods) {
            spec.metrics().forbidden(
                "must specify at least one Object or External metric to support scaling to zero replicas",
            );
        }
        scaling_rules(spec.behavior().scale_up());
        scaling_rules(spec.behavior().scale_down());
    }

    fn validate_update(_new: HorizontalPodAutoscalerAt<'_>, _old: HorizontalPodAutoscaler<'_>) {}

    fn cells(autoscaler: HorizontalPodAutoscaler<'_>, now: Now) -> Vec<Value> {
        let (spec, status) = (autoscaler.spec(), autoscaler.status());
        cells![
            autoscaler.metadata().name(),
            format!("{}/{}", spec.scale_target_ref().kind(), spec.scale_target_ref().name()),
            metrics::cell(spec.metrics(), status.current_metrics()),
            spec.min_replicas().map_or("<unset>".to_owned(), |replicas| replicas.to_string()),
            spec.max_replicas(),
            status.current_replicas(),
            now.age(autoscaler),
        ]
    }
}

impl Subresource<'_, Status> for HorizontalPodAutoscalerStrategy {
    fn validate(autoscaler: HorizontalPodAutoscalerAt<'_>, _old: HorizontalPodAutoscaler<'_>) {
        autoscaler.status().conditions().iter().for_each(|each| each.observed_generation().not_negative());
        autoscaler.status().current_replicas().not_negative();
        autoscaler.status().desired_replicas().not_negative();
    }
}

pub(crate) struct HorizontalPodAutoscalerV1Strategy;

impl<'a> Strategy<'a> for HorizontalPodAutoscalerV1Strategy {
    type Object = HorizontalPodAutoscaler<'a>;

    const OPTIONS: Options = Options {
        conversion: Some(conversion::V1),
        is_owned_as_converted: true,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = HorizontalPodAutoscalerStrategy::COLUMNS;

    fn validate(autoscaler: HorizontalPodAutoscalerAt<'_>, old: Option<HorizontalPodAutoscaler<'_>>) {
        <HorizontalPodAutoscalerStrategy as Strategy>::validate(autoscaler, old);
    }

    fn validate_update(autoscaler: HorizontalPodAutoscalerAt<'_>, old: HorizontalPodAutoscaler<'_>) {
        HorizontalPodAutoscalerStrategy::validate_update(autoscaler, old);
    }

    fn cells(autoscaler: HorizontalPodAutoscaler<'_>, now: Now) -> Vec<Value> {
        HorizontalPodAutoscalerStrategy::cells(autoscaler, now)
    }
}

impl Subresource<'_, Status> for HorizontalPodAutoscalerV1Strategy {
    fn validate(autoscaler: HorizontalPodAutoscalerAt<'_>, old: HorizontalPodAutoscaler<'_>) {
        <HorizontalPodAutoscalerStrategy as Subresource<Status>>::validate(autoscaler, old);
    }
}

pub(super) fn default_spec(mut spec: HorizontalPodAutoscalerSpecMut<'_>) {
    spec.min_replicas().set_default(1);
    if spec.view().metrics().is_empty() {
        spec.metrics().push(metrics::cpu_target(metrics::DEFAULT_CPU_PERCENTAGE));
    }
    if !spec.behavior().is_set() {
        return;
    }
    let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
    let mut behavior = spec.behavior();
    behavior.scale_up().stabilization_window_seconds().set_default(0);
    behavior.scale_up().select_policy().set_default("Max");
    behavior.scale_up().policies().set_default(json!([pods, percent]));
    behavior.scale_down().select_policy().set_default("Max");
    behavior.scale_down().policies().set_default(json!([percent]));
}

fn scaling_rules(rules: HPAScalingRulesAt<'_>) {
    if !rules.is_set() {
        return;
    }
    let (window, policies) = (rules.stabilization_window_seconds(), rules.policies());
    if window.int() < 0 {
        window.invalid("must be greater than or equal to zero");
    } else if window.int() > STABILIZATION_S_MAX {
        window.invalid(format!("must be less than or equal to {STABILIZATION_S_MAX}"));
    }
    rules.select_policy().one_of_if_set(&["Disabled", "Max", "Min"]);
    policies.require("must specify at least one Policy");
    for policy in policies {
        let (type_, value, period) = (policy.type_(), policy.value(), policy.period_seconds());
        if !["Percent", "Pods"].contains(&type_.text()) {
            type_.unsupported_as(type_.text(), &["Percent", "Pods"]);
        }
        for at in [&value, &period] {
            if at.int() <= 0 {
                at.invalid_as(at.int(), "must be greater than zero");
            }
        }
        if period.int() > POLICY_PERIOD_S_MAX {
            period.invalid(format!("must be less than or equal to {POLICY_PERIOD_S_MAX}"));
        }
    }
    rules.tolerance().amount_not_negative();
}
