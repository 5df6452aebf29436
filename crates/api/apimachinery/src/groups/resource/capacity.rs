//! The amounts in which claims may share the capacity of a device.

use super::parts::set;
use crate::quantity::Quantity;
use crate::views;
use crate::views::resourcev1::{CapacityRequestPolicyRangeAt, DeviceCapacityAt};
use crate::views::{At, ListAt};

const VALID_VALUES_MAX: usize = 10;

pub(super) fn request_policy(capacity: DeviceCapacityAt<'_>, is_shared: bool) {
    let policy = capacity.request_policy();
    if policy.is_set() && !is_shared {
        return policy.forbidden("allowMultipleAllocations must be true");
    }
    let (values, range, default) = (policy.valid_values(), policy.valid_range(), policy.default());
    let whole = capacity.value().quantity().unwrap_or_default();
    match (!values.is_empty(), range.is_set(), default.quantity()) {
        (false, false, _) => {}
        (true, true, _) => policy.forbidden(
            r#"exactly one policy can be specified, cannot specify "validValues" and "validRange" at the same time"#,
        ),
        (true, false, None) => default.required("required when validValues is defined"),
        (false, true, None) => default.required("required when validRange is defined"),
        (true, false, Some(default)) => valid_values(values, default, whole),
        (false, true, Some(default)) => valid_range(range, default, whole),
    }
}

fn valid_values(values: ListAt<'_, views::Quantity<'_>>, default: Quantity, whole: Quantity) {
    for (before, value) in values.iter().zip(values.iter().skip(1)) {
        if before.quantity() > value.quantity() {
            value.invalid("values must be sorted in ascending order");
        }
    }
    let key =
        |value: At<'_, views::Quantity<'_>>| value.quantity().unwrap_or_default().to_units().to_string();
    set(values, VALID_VALUES_MAX, key, |value| {
        if value.quantity() > Some(whole) {
            value.invalid(format!("option is larger than capacity value: {whole}"));
        }
    });
    if values.len() > VALID_VALUES_MAX || values.iter().all(|value| value.quantity() != Some(default)) {
        values.invalid_as(default.to_string(), "default value is not valid according to the requestPolicy");
    }
}

fn valid_range(range: CapacityRequestPolicyRangeAt<'_>, default: Quantity, whole: Quantity) {
    let refuse = |is_wrong: bool, field: At<'_, views::Quantity<'_>>, shown: Quantity, why: String| {
        if is_wrong {
            field.invalid_as(shown.to_string(), why);
        }
    };
    let [min, max, step] = [range.min().quantity(), range.max().quantity(), range.step().quantity()];
    let Some(min) = min else { return range.min().required("required when validRange is defined") };
    refuse(min > whole, range.min(), min, format!("min is larger than capacity value: {whole}"));
    // The error names a field that the range does not have.
    let of_default = |bound| if range.is_since(37) { range.child("default").typed() } else { bound };
    refuse(default < min, of_default(range.min()), default, format!("default is less than min: {min}"));
    if let Some(max) = max {
        refuse(min > max, range.max(), min, format!("min is larger than max: {max}"));
        refuse(max > whole, range.max(), max, format!("max is larger than capacity value: {whole}"));
        refuse(default > max, of_default(range.max()), default, format!("default is more than max: {max}"));
    }
    let Some(step) = step else { return };
    if range.is_since(37) && step <= Quantity::ZERO {
        return refuse(true, range.step(), step, "must be greater than zero".to_owned());
    }
    refuse(
        min + step > whole,
        range.step(),
        step,
        format!("one step {} is larger than capacity value: {whole}", min + step),
    );
    if range.is_since(37) {
        let errors_before = range.error_count();
        for (name, value) in [("default", Some(default)), ("min", Some(min)), ("max", max)] {
            if let Some(value) = value.filter(|value| *value < Quantity::ZERO) {
                range.child(name).invalid_as(value.to_string(), "must be greater than or equal to 0");
            }
        }
        if range.error_count() > errors_before {
            return;
        }
    }
    for value in [Some(default), max].into_iter().flatten() {
        // No value is a multiple of a step of zero.
        let rest = value.to_units().wrapping_sub(min.to_units()).checked_rem(step.to_units());
        refuse(
            rest != Some(0),
            range.step(),
            value,
            format!("value is not a multiple of a given step ({step}) from ({min})"),
        );
    }
}
