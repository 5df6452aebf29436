//! LimitRange. Not here: enforcing it (admission).

use std::collections::BTreeSet;

use super::resources;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{Column, NAME_AND_CREATED_AT, Now};
use crate::quantity::{Format, Quantity};
use crate::strategy::{Options, Strategy};
use crate::views::corev1::{LimitRange, LimitRangeAt, LimitRangeItemAt, LimitRangeItemMut, LimitType};
use crate::views::{View, ViewMut};
use crate::{Value, names, printer};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![default_item];

pub(crate) struct LimitRangeStrategy;

impl<'a> Strategy<'a> for LimitRangeStrategy {
    type Object = LimitRange<'a>;

    const OPTIONS: Options =
        Options { configures_admission: true, name_is_optional: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = NAME_AND_CREATED_AT;

    fn validate(range: LimitRangeAt<'_>, _old: Option<LimitRange<'_>>) {
        let spec = range.spec();
        let limits = spec.limits();
        let mut types = BTreeSet::new();
        for limit in limits {
            let type_ = limit.type_();
            let errors_before = type_.error_count();
            type_.format_even_empty(names::qualified_name);
            let known = ["Pod", "Container", "PersistentVolumeClaim"].contains(&type_.text());
            if type_.error_count() == errors_before && !type_.text().contains('/') && !known {
                type_.invalid("must be a standard limit type or fully qualified");
            }
            if !types.insert(type_.text()) {
                type_.duplicate();
            }
            bounds(limit, type_.text());
        }
    }

    fn validate_update(_new: LimitRangeAt<'_>, _old: LimitRange<'_>) {}

    fn cells(range: LimitRange<'_>, _now: Now) -> Vec<Value> {
        printer::name_and_created_at(range)
    }
}

fn default_item(mut item: LimitRangeItemMut<'_>) {
    if item.view().type_enum() != LimitType::Container {
        return;
    }
    let max = item.view().max().json().clone();
    resources::add_missing(item.default(), max);
    let (default, min) = (item.view().default().json().clone(), item.view().min().json().clone());
    resources::add_missing(item.default_request(), default);
    resources::add_missing(item.default_request(), min);
}

/// Checks one type of a limit range: its names, and the relations between its limits.
fn bounds(limit: LimitRangeItemAt<'_>, type_: &str) {
    let mut resources = BTreeSet::new();
    for (amounts, is_default) in [
        (limit.max(), false),
        (limit.min(), false),
        (limit.default(), true),
        (limit.default_request(), true),
        (limit.max_limit_request_ratio(), false),
    ] {
        if type_ == "Pod" && is_default {
            if !amounts.is_empty() {
                amounts.forbidden("may not be specified when `type` is 'Pod'");
            }
            continue;
        }
        for (resource, at) in amounts.entries() {
            match type_ {
                "Pod" | "Container" => resources::container_name(&at, resource),
                _ => {
                    resources::name(&at, resource);
                }
            }
            resources.insert(resource);
        }
    }
    let (min, max) = (limit.min(), limit.max());
    if type_ == "PersistentVolumeClaim" && !min.key("storage").is_set() && !max.key("storage").is_set() {
        let why = "either minimum or maximum storage value is required, but neither was provided";
        limit.child("limits").required(why);
    }
    for resource in resources {
        compare(limit, resource);
    }
}

fn compare(limit: LimitRangeItemAt<'_>, resource: &str) {
    let fields =
        [limit.min(), limit.max(), limit.default(), limit.default_request(), limit.max_limit_request_ratio()];
    let at = fields.map(|field| field.key(resource));
    let [min, max, default, request, ratio] = at.map(|at| at.quantity());
    let [min_at, _, default_at, request_at, ratio_at] = at;
    let above = |a: Option<Quantity>, b: Option<Quantity>| a.zip(b).filter(|(a, b)| a > b);
    if let Some((min, max)) = above(min, max) {
        min_at.invalid(format!("min value {min} is greater than max value {max}"));
    }
    if let Some((min, request)) = above(min, request) {
        request_at.invalid(format!("min value {min} is greater than default request value {request}"));
    }
    if let Some((request, max)) = above(request, max) {
        request_at.invalid(format!("default request value {request} is greater than max value {max}"));
    }
    if let Some((request, default)) = above(request, default) {
        request_at.invalid(format!(
            "default request value {request} is greater than default limit value {default}"
        ));
    }
    if let Some((min, default)) = above(min, default) {
        default_at
            .invalid_as(min.to_string(), format!("min value {min} is greater than default value {default}"));
    }
    if let Some((default, max)) = above(default, max) {
        default_at
            .invalid_as(max.to_string(), format!("default value {default} is greater than max value {max}"));
    }
    if let Some(ratio) = ratio {
        if ratio < Quantity::from_units(1, Format::DecimalSi) {
            ratio_at.invalid(format!("ratio {ratio} is less than 1"));
        }
        if let Some((min, max)) = min.zip(max) {
            // Upstream rounds up to whole units if one amount is too large to count in thousandths.
            let is_huge = [ratio, min, max].iter().any(|amount| amount.to_millis() == i64::MAX);
            let [min, max] =
                [min, max].map(|amount| if is_huge { amount.to_f64().ceil() } else { amount.to_f64() });
            let widest = max / min;
            if ratio.to_f64() > widest {
                ratio_at.invalid(format!("ratio {ratio} is greater than max/min = {widest:.6}"));
            }
        }
    }
    if let Some((default, request)) = default.zip(request)
        && !resources::may_overcommit(resource)
        && default != request
    {
        let why =
            format!("default value {default} must equal to defaultRequest value {request} in {resource}");
        request_at.invalid(why);
    }
}
