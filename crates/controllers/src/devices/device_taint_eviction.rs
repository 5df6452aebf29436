//! Deletes pods whose devices have a taint with the effect `NoExecute` that their claims do not tolerate, or no longer
//! tolerate.
//!
//! The taints are those in the newest generation of a pool's ResourceSlices. Source of rules and texts: upstream's
//! `pkg/controller/devicetainteviction`.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::views::List;
use apimachinery::views::corev1::Pod;
use apimachinery::views::resourcev1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim, ResourceSlice,
};
use placement::{Taint, Toleration};
use reconciler::prelude::*;

use super::resource_claim::is_reserved;
use crate::nodes::eviction::{Cause, evict};
use crate::nodes::pending_events::PendingEvents;

const CAUSE: Cause = Cause {
    reason: "DeletionByDeviceTaintManager",
    message: "Device Taint manager: deleting due to NoExecute taint",
    has_observed_generation: false,
};
const NO_EXECUTE: &str = "NoExecute";

/// Keys are pods.
#[derive(Default)]
pub(crate) struct DeviceTaintEvictionController {
    /// Slices with a taint that evicts. Usually there is none, and nothing needs to be looked at.
    tainted: BTreeSet<Key>,
    due_s: BTreeMap<Key, i64>,
    events: PendingEvents,
}

impl Controller for DeviceTaintEvictionController {
    fn name(&self) -> &'static str {
        "device-taint-eviction-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::ResourceClaim, Kind::ResourceSlice, Kind::Pod]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if let Some(versions) = change.of::<ResourceSlice>() {
            match versions.new.is_some_and(is_tainted) {
                true => self.tainted.insert(change.key()),
                false => self.tainted.remove(&change.key()),
            };
        }
        if self.tainted.is_empty() && self.due_s.is_empty() {
            return;
        }
        let mut claims = Vec::new();
        if change.kind == Kind::ResourceClaim {
            claims.push(change.key());
        } else if let Some(versions) = change.of::<ResourceSlice>() {
            let is_touched = |claim: &ResourceClaim<'_>| {
                devices(*claim).iter().any(|device| is_in(device, versions.latest))
            };
            claims.extend(cache.all::<ResourceClaim>().filter(is_touched).map(|claim| claim.key()));
        } else if let Some(versions) = change.of::<Pod>()
            && versions.differs(|pod| {
                (pod.meta().uid(), pod.spec().node_name(), pod.status().resource_claim_statuses().json())
            })
        {
            match versions.new {
                Some(pod) => self.schedule(cache, pod, keys),
                None => drop(self.due_s.remove(&change.key())),
            }
        }
        for pod in claims.iter().flat_map(|claim| cache.pods_with_devices(claim)) {
            self.schedule(cache, pod, keys);
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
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
    fn schedule(&mut self, cache: &Cache, pod: Pod<'_>, keys: &mut Vec<Key>) {
        let (key, due_s) = (pod.key(), due_s(cache, pod));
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

/// When the pod must leave; `None` if it may stay. The claim for extended resources does not count.
fn due_s(cache: &Cache, pod: Pod<'_>) -> Option<i64> {
    if pod.spec().node_name().is_empty() {
        return None;
    }
    let extended = pod.status().extended_resource_claim_status().resource_claim_name();
    let names = pod.resource_claims().filter(|name| *name != extended);
    let claims = names.filter_map(|name| cache.get::<ResourceClaim>(pod.meta().namespace(), name));
    let devices = claims.filter(|claim| is_reserved(*claim, pod)).flat_map(devices);
    let of_device = |device| {
        evicting(cache, device).filter_map(move |taint| tolerated_until_s(device.tolerations(), taint))
    };
    devices.flat_map(of_device).min()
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

/// Taints of a device that evict pods.
fn evicting<'a>(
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
