//! The part of a device's capacity that a request uses.
//!
//! A device has named amounts, each optionally with a policy about the parts that can be requested. A device that only
//! one claim can use is allocated completely, but must be large enough. Source: k8s.io/dynamic-resource-allocation
//! `structured/internal/incubating/consumable_capacity.go`.

use std::collections::BTreeMap;

use apimachinery::quantity::{Format, Quantity};
use apimachinery::version::Release;
use apimachinery::views::{self, Map, View, resourcev1};

/// Amounts by name.
pub(super) type Amounts = BTreeMap<String, Quantity>;

#[derive(Debug)]
pub(super) struct Capacity {
    pub(super) value: Quantity,
    policy: Option<Policy>,
}

/// The amounts that can be requested; others are rounded up.
#[derive(Debug)]
struct Policy {
    default: Option<Quantity>,
    values: Vec<Quantity>,
    range: Option<Range>,
}

#[derive(Debug)]
struct Range {
    min: Option<Quantity>,
    max: Option<Quantity>,
    step: Option<Quantity>,
}

pub(super) fn amounts<'a>(quantities: Map<'a, views::Quantity<'a>>) -> Amounts {
    quantities.iter().filter_map(|(name, quantity)| Some((name.to_owned(), quantity.amount()?))).collect()
}

impl Capacity {
    pub(super) fn parse(capacity: resourcev1::DeviceCapacity<'_>) -> Option<Capacity> {
        let policy = capacity.request_policy().option().map(|policy| Policy {
            default: policy.default().amount(),
            values: policy.valid_values().iter().filter_map(views::Quantity::amount).collect(),
            range: policy.valid_range().option().map(|range| Range {
                min: range.min().amount(),
                max: range.max().amount(),
                step: range.step().amount(),
            }),
        });
        Some(Capacity { value: capacity.value().amount()?, policy })
    }

    /// The amount for a request, rounded up as the policy requires.
    fn taken(&self, wanted: Option<Quantity>, release: Release) -> Quantity {
        let Some(wanted) = wanted else {
            return self.policy.as_ref().and_then(|policy| policy.default).unwrap_or(self.value);
        };
        let Some(policy) = &self.policy else { return wanted };
        match &policy.range {
            Some(Range { min: Some(min), step, .. }) => match step {
                _ if wanted < *min => *min,
                None => wanted,
                Some(step) => {
                    let format = if release >= Release(37) { step.format() } else { Format::BinarySi };
                    let (min, step) = (min.to_units(), step.to_units().max(1));
                    let steps = (wanted.to_units() - min + step - 1) / step;
                    Quantity::from_units(min.saturating_add(steps.saturating_mul(step)), format)
                }
            },
            _ => policy.values.iter().copied().find(|value| wanted <= *value).unwrap_or(wanted),
        }
    }

    fn allows(&self, taken: Quantity) -> bool {
        let Some(policy) = &self.policy else { return true };
        if policy.default == Some(taken) {
            return true;
        }
        match &policy.range {
            Some(range) => {
                let is_step = range.step.is_none_or(|step| {
                    let min = range.min.map_or(0, Quantity::to_units);
                    (taken.to_units() - min) % step.to_units().max(1) == 0
                });
                range.max.is_none_or(|max| taken <= max) && is_step
            }
            None => policy.values.is_empty() || policy.values.contains(&taken),
        }
    }
}

/// The amounts for a request on a device of which `used` is taken. `None`: the device has too little, or lacks a
/// requested capacity.
pub(super) fn take(
    capacity: &BTreeMap<String, Capacity>,
    wanted: &Amounts,
    release: Release,
    used: impl Fn(&str) -> Quantity,
) -> Option<Amounts> {
    if !wanted.keys().all(|name| capacity.contains_key(name)) {
        return None;
    }
    let mut amounts = Amounts::new();
    for (name, capacity) in capacity {
        let taken = capacity.taken(wanted.get(name).copied(), release);
        if !capacity.allows(taken) || used(name) + taken > capacity.value {
            return None;
        }
        amounts.insert(name.clone(), taken);
    }
    Some(amounts)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn amounts_are_rounded_up_to_what_the_policy_allows() {
        let range = json!({"value": "40Gi", "requestPolicy": {"default": "4Gi",
            "validRange": {"min": "2Gi", "step": "2Gi", "max": "16Gi"}}});
        let values =
            json!({"value": "40", "requestPolicy": {"default": "1", "validValues": ["1", "4", "16"]}});
        for (capacity, wanted, used, expected) in [
            (&range, Some("3Gi"), "0", Some("4Gi")),
            (&range, Some("1Gi"), "0", Some("2Gi")),
            (&range, None, "0", Some("4Gi")),
            (&range, Some("17Gi"), "0", None),
            (&range, Some("4Gi"), "37Gi", None),
            (&values, Some("2"), "0", Some("4")),
            (&values, Some("17"), "0", None),
            (&json!({"value": "40"}), None, "0", Some("40")),
            (&json!({"value": "40"}), Some("7"), "30", Some("7")),
        ] {
            let device = BTreeMap::from([("m".to_owned(), Capacity::parse(View::of(capacity)).unwrap())]);
            let asked = wanted.map(|wanted| ("m".to_owned(), Quantity::parse(wanted).unwrap()));
            let used = Quantity::parse(used).unwrap();
            let taken = take(&device, &asked.into_iter().collect(), Release::DEFAULT, |_| used);
            let taken = taken.map(|amounts| amounts["m"].to_string());
            assert_eq!(taken.as_deref(), expected, "{wanted:?} of {capacity}");
        }
        assert!(
            take(
                &BTreeMap::new(),
                &Amounts::from([("m".to_owned(), Quantity::ZERO)]),
                Release::DEFAULT,
                |_| Quantity::ZERO
            )
            .is_none()
        );
    }
}
