//! Deletes pods whose devices have a taint with the effect `NoExecute` that their claims do not tolerate, or no longer
//! tolerate.
//!
//! The taints are those in the newest generation of a pool's ResourceSlices, and those of DeviceTaintRules. Source of
//! rules and texts: upstream's `pkg/controller/devicetainteviction`.
//! Not here: the status of a rule (device_taint_eviction/rule_status.rs).

mod rule_status;

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::version::Release;
use apimachinery::views::List;
use apimachinery::views::corev1::Pod;
use apimachinery::views::resourcev1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, DeviceToleration, ResourceClaim,
    ResourceSlice,
};
use placement::{Taint, Toleration, rule_selects};
use reconciler::Versions;
use reconciler::prelude::*;

use super::resource_claim::is_reserved;
use crate::nodes::eviction::{Cause, evict, is_marked};
use crate::nodes::pending_events::PendingEvents;

const CAUSE: Cause = Cause {
    reason: "DeletionByDeviceTaintManager",
    message: "Device Taint manager: deleting due to NoExecute taint",
    has_observed_generation: false,
};
const NO_EXECUTE: &str = "NoExecute";

/// Keys are pods and, without a namespace, rules.
#[derive(Default)]
pub(crate) struct DeviceTaintEvictionController {
    /// Slices and rules with a taint that evicts. Usually there is none, and nothing needs to be looked at.
    tainting: BTreeSet<(Kind, Key)>,
    due_s: BTreeMap<Key, i64>,
    /// By pod: the names of the rules that evict it.
    causes: BTreeMap<Key, BTreeSet<String>>,
    /// By rule: the number of pods that it has evicted.
    evicted: BTreeMap<String, usize>,
    events: PendingEvents,
}

impl Controller for DeviceTaintEvictionController {
    fn name(&self) -> &'static str {
        "device-taint-eviction-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::ResourceClaim, Kind::ResourceSlice, Kind::DeviceTaintRule, Kind::Pod]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let (slice, rule) = (change.of::<ResourceSlice>(), change.of::<DeviceTaintRule>());
        if slice.is_some() || rule.is_some() {
            let evicts = slice.and_then(|slice| slice.new).is_some_and(is_tainted)
                || rule.and_then(|rule| rule.new).is_some_and(is_evicting);
            match evicts {
                true => self.tainting.insert((change.kind, change.key())),
                false => self.tainting.remove(&(change.kind, change.key())),
            };
        }
        let rule = rule.filter(|rule| rule.differs(|rule| (rule.meta().uid(), rule.spec().json())));
        if let Some(rule) = rule {
            if rule.differs(|rule| rule.meta().uid()) {
                self.evicted.remove(change.meta().name());
            }
            keys.push(change.key());
        }
        if self.tainting.is_empty() && self.due_s.is_empty() {
            return;
        }
        let mut claims = Vec::new();
        if change.kind == Kind::ResourceClaim {
            claims.push(change.key());
        } else if let Some(pod) = change.of::<Pod>() {
            self.observe_pod(cache, pod, keys);
        } else if slice.is_some() || rule.is_some() {
            let is_touched = |device| {
                slice.is_some_and(|slice| is_in(device, slice.latest))
                    || rule.is_some_and(|rule| rule.versions().any(|rule| selects(rule, device)))
            };
            let touched = cache.all::<ResourceClaim>().filter(|claim| devices(*claim).iter().any(is_touched));
            claims.extend(touched.map(|claim| claim.key()));
        }
        for pod in claims.iter().flat_map(|claim| cache.pods_with_devices(claim)) {
            self.schedule(cache, pod, keys);
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        if key.namespace.is_empty() {
            return rule_status::plan(context, &key.name, self.evicted.get(&*key.name).copied().unwrap_or(0));
        }
        let (mut plan, now) = (self.events.take(key), context.now);
        let pod = context.cache.get::<Pod>(&key.namespace, &key.name).filter(|pod| !pod.is_terminating());
        match self.due_s.get(key).zip(pod) {
            Some((&due_s, _)) if due_s > now.wall_s => plan.wake_in_s(due_s - now.wall_s),
            Some((_, pod)) => {
                plan.actions.extend(evict(&[pod], &CAUSE, now, |pod| event(pod, "Marking for deletion")))
            }
            None => {}
        }
        plan
    }
}

impl DeviceTaintEvictionController {
    fn observe_pod(&mut self, cache: &Cache, versions: Versions<Pod<'_>>, keys: &mut Vec<Key>) {
        let key = versions.latest.key();
        if versions.new.is_none_or(|pod| pod.is_terminating()) {
            let is_evicted = is_marked(versions.latest, &CAUSE);
            for rule in self.causes.remove(&key).into_iter().flatten() {
                keys.push(Key::new("", &rule));
                if cache.contains(Kind::DeviceTaintRule, "", &rule) {
                    *self.evicted.entry(rule).or_default() += usize::from(is_evicted);
                }
            }
        }
        let has_other_devices = versions.differs(|pod| {
            let (generated, extended) =
                (pod.status().resource_claim_statuses(), pod.status().extended_resource_claim_status());
            (pod.meta().uid(), pod.spec().node_name(), generated.json(), extended.json())
        });
        match versions.new {
            Some(pod) if has_other_devices => self.schedule(cache, pod, keys),
            Some(_) => {}
            None => drop(self.due_s.remove(&key)),
        }
    }

    fn schedule(&mut self, cache: &Cache, pod: Pod<'_>, keys: &mut Vec<Key>) {
        let key = pod.key();
        let (mut due_s, mut causes) = (None::<i64>, BTreeSet::new());
        for device in devices_of(cache, pod) {
            let rules =
                cache.all::<DeviceTaintRule>().filter(|rule| is_evicting(*rule) && selects(*rule, device));
            let of_rules = rules.map(|rule| (rule.spec().taint(), Some(rule.meta().name())));
            for (taint, rule) in published(cache, device).map(|taint| (taint, None)).chain(of_rules) {
                let Some(until_s) = tolerated_until_s(device.tolerations(), taint) else { continue };
                due_s = Some(due_s.map_or(until_s, |due_s| due_s.min(until_s)));
                causes.extend(rule.filter(|_| !pod.is_terminating()).map(str::to_owned));
            }
        }
        let former = self.causes.remove(&key).unwrap_or_default();
        keys.extend(causes.symmetric_difference(&former).map(|rule| Key::new("", rule)));
        if !causes.is_empty() {
            self.causes.insert(key.clone(), causes);
        }
        let known_s = match due_s {
            Some(due_s) => self.due_s.insert(key.clone(), due_s),
            None => self.due_s.remove(&key),
        };
        if known_s.is_some() && due_s.is_none() && !pod.is_terminating() {
            self.events.push(key.clone(), event(pod, "Cancelling deletion"));
        }
        keys.extend(due_s.or(known_s).map(|_| key));
    }
}

fn event(pod: Pod<'_>, text: &str) -> Action {
    Action::event(pod, "DeviceTaintManagerEviction", text.to_owned())
}

/// The devices whose taints count for the pod. Before 1.37, those of the claim for extended resources do not.
fn devices_of<'a>(cache: &'a Cache, pod: Pod<'a>) -> impl Iterator<Item = DeviceRequestAllocationResult<'a>> {
    let extended = pod.status().extended_resource_claim_status().resource_claim_name();
    let counts = move |name: &&str| {
        !pod.spec().node_name().is_empty() && (*name != extended || cache.release >= Release(37))
    };
    let claims = (pod.resource_claims().filter(counts))
        .filter_map(move |name| cache.get::<ResourceClaim>(pod.meta().namespace(), name));
    claims.filter(move |claim| is_reserved(*claim, pod)).flat_map(devices)
}

fn is_evicting(rule: DeviceTaintRule<'_>) -> bool {
    rule.spec().taint().effect() == NO_EXECUTE
}

fn selects(rule: DeviceTaintRule<'_>, device: DeviceRequestAllocationResult<'_>) -> bool {
    rule_selects(rule, device.driver(), device.pool(), device.device())
}

/// The devices allocated to a claim.
fn devices(claim: ResourceClaim<'_>) -> List<'_, DeviceRequestAllocationResult<'_>> {
    claim.status().allocation().devices().results()
}

fn is_in(device: DeviceRequestAllocationResult<'_>, slice: ResourceSlice<'_>) -> bool {
    device.driver() == slice.spec().driver() && device.pool() == slice.spec().pool().name()
}

fn is_tainted(slice: ResourceSlice<'_>) -> bool {
    slice.spec().devices().iter().flat_map(|device| device.taints()).any(|taint| taint.effect() == NO_EXECUTE)
}

/// The driver's taints of a device that evict pods.
fn published<'a>(
    cache: &'a Cache,
    device: DeviceRequestAllocationResult<'a>,
) -> impl Iterator<Item = DeviceTaint<'a>> {
    let pool: Vec<ResourceSlice<'a>> = cache.all().filter(|slice| is_in(device, *slice)).collect();
    let newest = pool.iter().map(|slice| slice.spec().pool().generation()).max();
    let slices = pool.into_iter().filter(move |slice| Some(slice.spec().pool().generation()) == newest);
    let known =
        slices.flat_map(|slice| slice.spec().devices()).filter(move |known| known.name() == device.device());
    known.flat_map(|known| known.taints()).filter(|taint| taint.effect() == NO_EXECUTE)
}

/// `None` if the taint is tolerated for ever. As upstream, a toleration counts only if it names the effect.
fn tolerated_until_s<'a>(tolerations: List<'a, DeviceToleration<'a>>, taint: DeviceTaint<'_>) -> Option<i64> {
    let parsed = Taint::<&str>::of_device(taint);
    let matching = tolerations.iter().filter(|toleration| {
        toleration.effect() == NO_EXECUTE && Toleration::<&str>::of_device(*toleration).tolerates(&parsed)
    });
    let times: Vec<i64> =
        matching.map(|toleration| toleration.toleration_seconds()).collect::<Option<_>>()?;
    let tolerated_s = times.into_iter().min().unwrap_or(0).max(0);
    Some(taint.time_added().unix_s().unwrap_or(0).saturating_add(tolerated_s))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_taint_is_tolerated_for_the_shortest_time_unless_a_toleration_has_none() {
        let taint = json!({"key": "a", "effect": NO_EXECUTE, "timeAdded": "1970-01-01T00:01:40Z"});
        let during = |seconds: Option<i64>| json!({"operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": seconds});
        for (tolerations, expected) in [
            (json!([]), Some(100)),
            (json!([{"operator": "Exists"}]), Some(100)),
            (json!([{"key": "b", "operator": "Exists", "effect": NO_EXECUTE}]), Some(100)),
            (json!([during(Some(300)), during(Some(5))]), Some(105)),
            (json!([during(Some(-5))]), Some(100)),
            (json!([during(Some(5)), during(None)]), None),
        ] {
            assert_eq!(
                tolerated_until_s(List::of(&tolerations), View::of(&taint)),
                expected,
                "{tolerations}"
            );
        }
    }
}
