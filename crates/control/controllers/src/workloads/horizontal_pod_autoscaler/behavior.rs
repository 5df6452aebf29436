//! Limits the rate of scaling: the size decreases only after a stabilization window, and each step is limited.
//!
//! Source of rules, defaults and texts: upstream's `horizontal.go`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use apimachinery::selector::LabelSelector;
use apimachinery::views::autoscalingv2::{
    HPAScalingPolicy, HPAScalingPolicyType, HPAScalingRules, HorizontalPodAutoscaler,
};
use reconciler::prelude::*;

use super::replica_calculator::{ratio, times};
use crate::tuning::{AutoscalerTuning, whole_s};

/// The longest period that the API allows.
const KEPT_MS: u64 = 3_600_000;

/// Recent decisions of autoscalers, and the selectors of their pods.
#[derive(Clone, Debug, Default)]
pub(super) struct ScalingHistories(Arc<Mutex<BTreeMap<Key, ScalingHistory>>>);

#[derive(Clone, Debug, Default)]
pub(super) struct ScalingHistory {
    /// Selector of the target's pods, as last seen in its scale.
    pub(super) selector: Option<Arc<LabelSelector>>,
    /// Whether `begin` has recorded the size at the start.
    begun: bool,
    /// Times and recommended sizes.
    recommended: Vec<(u64, i64)>,
    /// Times and changes of the size.
    changed: Vec<(u64, i64)>,
}

impl ScalingHistories {
    pub(super) fn forget(&self, key: &Key) {
        if let Ok(mut all) = self.0.lock() {
            all.remove(key);
        }
    }

    pub(super) fn edit<T>(&self, key: &Key, edit: impl FnOnce(&mut ScalingHistory) -> T) -> T {
        match self.0.lock() {
            Ok(mut all) => edit(all.entry(key.clone()).or_default()),
            Err(_) => edit(&mut ScalingHistory::default()),
        }
    }

    /// Autoscalers of a namespace, with their selectors.
    pub(super) fn selectors(&self, namespace: &str) -> Vec<(Key, Arc<LabelSelector>)> {
        let Ok(all) = self.0.lock() else { return Vec::new() };
        let own = all.range(Key::new(namespace, "")..).take_while(|(key, _)| &*key.namespace == namespace);
        own.filter_map(|(key, history)| Some((key.clone(), history.selector.clone()?))).collect()
    }
}

/// A new size, with the reasons for the conditions.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) size: i64,
    /// Reason and message of `AbleToScale`.
    pub(super) able: (&'static str, &'static str),
    /// Status, reason and message of `ScalingLimited`.
    pub(super) limited: (&'static str, &'static str, &'static str),
}

const STEADY: (&str, &str) = ("ReadyForNewScale", "recommended size matches current size");
const SCALE_UP_STABILIZED: (&str, &str) = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const SCALE_DOWN_STABILIZED: (&str, &str) = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);

/// The rules for one direction in `spec.behavior`.
struct Rules<'a> {
    rules: HPAScalingRules<'a>,
    window_s: i64,
}

impl ScalingHistory {
    /// Records the current size as the first recommendation, because those before a restart are unknown.
    pub(super) fn begin(&mut self, now_ms: u64, current: i64) {
        if !std::mem::replace(&mut self.begun, true) {
            self.recommended.push((now_ms, current));
        }
    }

    /// Records a change of the size.
    pub(super) fn record_change(&mut self, now_ms: u64, by: i64) {
        self.changed.push((now_ms, by));
    }

    /// The next size on the way to `wanted`.
    pub(super) fn step(
        &mut self,
        tuning: &AutoscalerTuning,
        scaler: HorizontalPodAutoscaler<'_>,
        current: i64,
        wanted: i64,
        now_ms: u64,
    ) -> Step {
        self.changed.retain(|(at_ms, _)| at_ms + KEPT_MS >= now_ms);
        let behavior = scaler.spec().behavior();
        let rules = |rules, window_s: i64| Rules {
            rules,
            window_s: HPAScalingRules::stabilization_window_seconds(rules).unwrap_or(window_s),
        };
        let (up, down) = (
            rules(behavior.scale_up(), 0),
            rules(behavior.scale_down(), whole_s(tuning.downscale_stabilization)),
        );
        // Without a behavior, the highest recent recommendation counts even above the current size.
        let from = if behavior.is_set() { current } else { i64::MAX };
        let stable = self.stable(&up, &down, from, wanted, now_ms);
        // As upstream, it replaces one that has left both windows, which a longer window then does not bring back.
        let window_ms = u64::try_from(up.window_s.max(down.window_s)).unwrap_or(0) * 1000;
        match self.recommended.iter_mut().rfind(|(at_ms, _)| at_ms + window_ms <= now_ms) {
            Some(outdated) => *outdated = (now_ms, wanted),
            None => self.recommended.push((now_ms, wanted)),
        }
        let able = match stable == wanted {
            true => STEADY,
            false if wanted >= from => SCALE_UP_STABILIZED,
            false => SCALE_DOWN_STABILIZED,
        };
        let min = scaler.spec().min_replicas().unwrap_or(1);
        let max = scaler.spec().max_replicas();
        let (size, why) = self.limited(&up, &down, current, stable, (min, max), now_ms);
        let limited = match why {
            Some((reason, message)) => ("True", reason, message),
            None => ("False", "DesiredWithinRange", "the desired count is within the acceptable range"),
        };
        Step { size, able, limited }
    }

    /// The size closest to the current one that was recommended within the stabilization windows.
    fn stable(&self, up: &Rules<'_>, down: &Rules<'_>, current: i64, wanted: i64, now_ms: u64) -> i64 {
        let recent = |window_s: i64| {
            let window_ms = u64::try_from(window_s).unwrap_or(0) * 1000;
            let known = self.recommended.iter().filter(move |(at_ms, _)| at_ms + window_ms > now_ms);
            known.map(|(_, size)| *size).chain([wanted])
        };
        let lowest = recent(up.window_s).min().unwrap_or(wanted);
        let highest = recent(down.window_s).max().unwrap_or(wanted);
        current.max(lowest).min(highest.max(lowest))
    }

    fn limited(
        &self,
        up: &Rules<'_>,
        down: &Rules<'_>,
        current: i64,
        wanted: i64,
        (min, max): (i64, i64),
        now_ms: u64,
    ) -> (i64, Option<(&'static str, &'static str)>) {
        if wanted > current {
            let fastest = self.growth_max(up, current, now_ms).max(current);
            if wanted > fastest.min(max) {
                return match max > fastest {
                    true => {
                        let why =
                            "the desired replica count is increasing faster than the maximum scale rate";
                        (fastest, Some(("ScaleUpLimit", why)))
                    }
                    false => {
                        let why = "the desired replica count is more than the maximum replica count";
                        (max, Some(("TooManyReplicas", why)))
                    }
                };
            }
        } else if wanted < current {
            let fastest = self.shrinking_min(down, current, now_ms).min(current);
            if wanted < fastest.max(min) {
                return match min < fastest {
                    true => {
                        let why =
                            "the desired replica count is decreasing faster than the maximum scale rate";
                        (fastest, Some(("ScaleDownLimit", why)))
                    }
                    false => {
                        let why = "the desired replica count is less than the minimum replica count";
                        (min, Some(("TooFewReplicas", why)))
                    }
                };
            }
        }
        (wanted, None)
    }

    /// The size at the start of a policy's period.
    fn size_before(&self, policy: HPAScalingPolicy<'_>, current: i64, now_ms: u64) -> i64 {
        let period_ms = u64::try_from(policy.period_seconds()).unwrap_or(0) * 1000;
        let recent = self.changed.iter().filter(|(at_ms, _)| at_ms + period_ms > now_ms);
        current - recent.map(|(_, by)| by).sum::<i64>()
    }

    /// The maximum size after the next step: by default twice the current one, at least four.
    fn growth_max(&self, up: &Rules<'_>, current: i64, now_ms: u64) -> i64 {
        let policies = up.rules.policies();
        if policies.is_empty() {
            return (2 * current).max(4);
        }
        let allowed = policies.iter().map(|policy| {
            let (before, value) = (self.size_before(policy, current, now_ms), policy.value());
            match policy.type_enum() {
                HPAScalingPolicyType::Percent => times(1.0 + ratio(value, 100), before),
                _ => before + value,
            }
        });
        match up.rules.select_policy().unwrap_or_default() {
            "Disabled" => current,
            "Min" => allowed.min().unwrap_or(current),
            _ => allowed.max().unwrap_or(current),
        }
    }

    /// The minimum size after the next step.
    fn shrinking_min(&self, down: &Rules<'_>, current: i64, now_ms: u64) -> i64 {
        let policies = down.rules.policies();
        let allowed = policies.iter().map(|policy| {
            let (before, value) = (self.size_before(policy, current, now_ms), policy.value());
            match policy.type_enum() {
                HPAScalingPolicyType::Percent => -times(ratio(value, 100) - 1.0, before), // rounded down
                _ => before - value,
            }
        });
        match down.rules.select_policy().unwrap_or_default() {
            "Disabled" => current,
            "Min" => allowed.max().unwrap_or(0),
            _ => allowed.min().unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use apimachinery::Value;
    use serde_json::json;

    use super::*;
    use crate::Tuning;

    /// Recommended sizes every 15 s, and the sizes that the autoscaler chose.
    fn walk(behavior: Value, start: i64, wanted: &[i64]) -> (Vec<i64>, &'static str) {
        let scaler = json!({"spec": {"minReplicas": 2, "maxReplicas": 20, "behavior": behavior}});
        let (mut history, mut size, mut sizes, mut reason) =
            (ScalingHistory::default(), start, Vec::new(), "");
        for (index, wanted) in wanted.iter().enumerate() {
            let now_ms = 10_000_000 + u64::try_from(index).unwrap() * 15_000;
            history.begin(now_ms, size);
            let step = history.step(
                &Tuning::default().autoscaler,
                HorizontalPodAutoscaler::of(&scaler),
                size,
                *wanted,
                now_ms,
            );
            if step.size != size {
                history.record_change(now_ms, step.size - size);
            }
            (size, reason) = (step.size, step.limited.1);
            sizes.push(size);
        }
        (sizes, reason)
    }

    #[test]
    fn steps_are_limited_and_shrinking_waits() {
        let by_one = json!({"scaleUp": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 60}]}});
        let at_once = json!({"scaleDown": {"stabilizationWindowSeconds": 0}});
        let half = json!({"scaleDown": {"stabilizationWindowSeconds": 0, "policies": [{"type": "Percent", "value": 50, "periodSeconds": 60}]}});
        let never = json!({"scaleDown": {"stabilizationWindowSeconds": 0, "selectPolicy": "Disabled"}});
        let late = json!({"scaleUp": {"stabilizationWindowSeconds": 30}});
        let soon = json!({"scaleDown": {"stabilizationWindowSeconds": 30}});
        for (behavior, start, wanted, sizes, reason) in [
            (json!(null), 2, vec![30, 30, 30, 30], vec![4, 8, 16, 20], "TooManyReplicas"),
            (json!(null), 2, vec![10, 10], vec![4, 8], "ScaleUpLimit"),
            (json!(null), 8, vec![8, 4, 4], vec![8, 8, 8], "DesiredWithinRange"),
            // Also when the autoscaler has just started.
            (json!(null), 8, vec![4, 4], vec![8, 8], "DesiredWithinRange"),
            (soon, 8, vec![4, 4, 4], vec![8, 8, 4], "DesiredWithinRange"),
            (late.clone(), 4, vec![6, 6, 6], vec![4, 4, 6], "DesiredWithinRange"),
            (by_one, 2, vec![10, 10, 10, 10, 10], vec![3, 3, 3, 3, 4], "ScaleUpLimit"),
            (at_once, 8, vec![1], vec![2], "TooFewReplicas"),
            (half, 8, vec![2, 2], vec![4, 4], "ScaleDownLimit"),
            (never, 8, vec![2], vec![8], "ScaleDownLimit"),
            (late, 4, vec![4, 6, 6, 6], vec![4, 4, 6, 6], "DesiredWithinRange"),
        ] {
            assert_eq!(walk(behavior.clone(), start, &wanted), (sizes, reason), "{behavior} {wanted:?}");
        }
    }
}
