//! The condition `EvictionInProgress` of a DeviceTaintRule: what the rule evicts, or would evict.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::views::metav1::ConditionMut;
use apimachinery::views::resourcev1::{DeviceTaintEffect, DeviceTaintRule, ResourceClaim, ResourceSlice};
use placement::rule_selects;
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;

use super::{devices, devices_of, is_evicting, selects, tolerated_until_s};

const IN_PROGRESS: &str = "EvictionInProgress";
/// Pause between two writes for one generation. Source: upstream's `ruleStatusPeriod`.
const PERIOD_S: i64 = 10;

/// The rule has evicted so many pods since the controller started.
pub(super) fn plan(context: &Context<'_>, name: &str, evicted: usize) -> Plan {
    let (cache, now, mut plan) = (context.cache, context.now, Plan::default());
    let Some(rule) = cache.get::<DeviceTaintRule>("", name) else { return plan };
    let generation = rule.meta().generation();
    let known = rule.condition(IN_PROGRESS).filter(|known| known.observed_generation() == generation);
    if let Some(known) = known {
        let left_s = known.last_transition_time().unix_s().unwrap_or(0) + PERIOD_S - now.wall_s;
        if !is_evicting(rule) {
            return plan;
        } else if left_s > 0 {
            plan.wake_in_s(left_s);
            return plan;
        }
    }
    let (status, reason, text) = describe(cache, rule, evicted);
    let tally =
        (evicted > 0).then(|| format!("{} evicted since starting the controller.", count(evicted, "pod")));
    let message = text.into_iter().chain(tally).collect::<Vec<_>>().join(" ");
    if known
        .is_some_and(|known| (known.status(), known.reason(), known.message()) == (status, reason, &message))
    {
        return plan;
    }
    let mut condition = conditions::condition(IN_PROGRESS, status, reason, &message, now);
    ConditionMut::of(&mut condition).observed_generation().set(generation);
    // As upstream, the time is that of the last write.
    let mut all = rule.copy_conditions();
    conditions::remove(&mut all, IN_PROGRESS);
    all.push(condition);
    plan.set_status(rule, json!({"conditions": all}));
    plan
}

/// Status, reason and message.
fn describe(
    cache: &Cache,
    rule: DeviceTaintRule<'_>,
    evicted: usize,
) -> (&'static str, &'static str, Option<String>) {
    let claims = cache
        .all::<ResourceClaim>()
        .filter(|claim| devices(*claim).iter().any(|device| selects(rule, device)));
    let claims: Vec<ResourceClaim<'_>> = claims.collect();
    let pending = pending_pods(cache, rule, &claims);
    let namespaces = pending.iter().map(|pod| &pod.namespace).collect::<BTreeSet<_>>().len();
    let place =
        if namespaces == 1 { "1 namespace".to_owned() } else { format!("{namespaces} different namespaces") };
    let pods = count(pending.len(), "pod");
    match rule.spec().taint().effect_enum() {
        DeviceTaintEffect::None => {
            let allocated =
                claims.into_iter().flat_map(devices).filter(|device| selects(rule, *device)).count();
            let text = format!(
                "{} selected. {} selected. {pods} would be evicted in {place} if the effect was NoExecute. This \
                 information will not be updated again. Recreate the DeviceTaintRule to trigger an update.",
                count(published_devices(cache, rule), "published device"),
                count(allocated, "allocated device"),
            );
            ("False", "NoEffect", Some(text))
        }
        _ if !is_evicting(rule) => {
            ("False", "OtherEffect", Some("Eviction only happens for the NoExecute effect.".to_owned()))
        }
        _ if pending.is_empty() => ("False", if evicted > 0 { "Completed" } else { "NotStarted" }, None),
        _ => {
            let need = if pending.len() == 1 { "needs" } else { "need" };
            ("True", "PodsPendingEviction", Some(format!("{pods} {need} to be evicted in {place}.")))
        }
    }
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The users of `claims` that the rule evicts, now or later, if its effect is `NoExecute`.
fn pending_pods(cache: &Cache, rule: DeviceTaintRule<'_>, claims: &[ResourceClaim<'_>]) -> BTreeSet<Key> {
    let taint = rule.spec().taint();
    let evicting = json!({"key": taint.key(), "value": taint.value(), "effect": super::NO_EXECUTE});
    let is_hit = |device| {
        selects(rule, device) && tolerated_until_s(device.tolerations(), View::of(&evicting)).is_some()
    };
    let users = claims.iter().flat_map(|claim| cache.pods_with_devices(&claim.key()));
    users
        .filter(|pod| !pod.is_terminating() && devices_of(cache, *pod).any(is_hit))
        .map(|pod| pod.key())
        .collect()
}

/// How many devices of the newest generation of each pool the rule selects.
fn published_devices(cache: &Cache, rule: DeviceTaintRule<'_>) -> usize {
    let mut by_pool: BTreeMap<(&str, &str), BTreeMap<i64, usize>> = BTreeMap::new();
    for spec in cache.all::<ResourceSlice>().map(|slice| slice.spec()) {
        let (driver, pool) = (spec.driver(), spec.pool().name());
        let selected = spec.devices().iter().filter(|device| rule_selects(rule, driver, pool, device.name()));
        *by_pool.entry((driver, pool)).or_default().entry(spec.pool().generation()).or_default() +=
            selected.count();
    }
    by_pool.values().filter_map(|by_generation| by_generation.values().next_back()).sum()
}
