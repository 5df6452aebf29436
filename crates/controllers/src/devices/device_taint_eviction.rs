//! Deletes pods whose devices have a taint with the effect `NoExecute` that their claims do not tolerate, or no longer
//! tolerate.
//!
//! The taints are those in the ResourceSlices of drivers. Source of rules and texts: upstream's
//! `pkg/controller/devicetainteviction`.

use apimachinery::views::List;
use apimachinery::views::corev1::Pod;
use apimachinery::views::resourcev1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceToleration, ResourceClaim, ResourceSlice,
};
use placement::{Taint, Toleration};
use reconciler::prelude::*;

use crate::nodes::eviction::{Cause, evict};

const CAUSE: Cause = Cause {
    reason: "DeletionByDeviceTaintManager",
    message: "Device Taint manager: deleting due to NoExecute taint",
    has_observed_generation: false,
};

/// Keys are claims.
pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "device-taint-eviction-controller",
    watches: &[Kind::ResourceClaim, Kind::ResourceSlice, Kind::Pod],
    affected: |cache, change, keys| {
        if change.kind == Kind::ResourceClaim {
            keys.push(change.key());
        } else if let Some(versions) = change.of::<ResourceSlice>()
            && versions.differs(|slice| slice.spec().devices().json())
        {
            let slice = versions.latest;
            let claims = cache.all::<ResourceClaim>();
            let touched = claims.filter(|claim| devices(*claim).iter().any(|device| is_in(device, slice)));
            keys.extend(touched.map(|claim| claim.key()));
        }
    },
    plan,
};

/// The devices allocated to a claim.
fn devices(claim: ResourceClaim<'_>) -> List<'_, DeviceRequestAllocationResult<'_>> {
    claim.status().allocation().devices().results()
}

fn is_in(device: DeviceRequestAllocationResult<'_>, slice: ResourceSlice<'_>) -> bool {
    device.driver() == slice.spec().driver() && device.pool() == slice.spec().pool().name()
}

/// Taints of a device that evict pods.
fn evicting<'a>(cache: &'a Cache, device: DeviceRequestAllocationResult<'a>) -> Vec<DeviceTaint<'a>> {
    let slices = cache.all::<ResourceSlice>().filter(|slice| is_in(device, *slice));
    let known = slices.flat_map(|slice| slice.spec().devices());
    let known = known.filter(|known| known.name() == device.device());
    known.flat_map(|known| known.taints()).filter(|taint| taint.effect() == "NoExecute").collect()
}

/// `None` if one of the taints is not tolerated. Taints without a start time count from `seen_s`.
fn tolerated_until_s<'a>(
    tolerations: List<'a, DeviceToleration<'a>>,
    taints: &[DeviceTaint<'_>],
    seen_s: i64,
) -> Option<i64> {
    let mut until_s = i64::MAX;
    for taint in taints {
        let parsed = Taint::<&str>::of_device(*taint);
        let matching = tolerations
            .iter()
            .filter(|toleration| Toleration::<&str>::of_device(*toleration).tolerates(&parsed));
        let times: Vec<Option<i64>> = matching.map(|toleration| toleration.toleration_seconds()).collect();
        if times.is_empty() {
            return None;
        }
        let added_s = taint.time_added().unix_s().unwrap_or(seen_s);
        if let Some(shortest_s) = times.into_iter().flatten().min() {
            until_s = until_s.min(added_s.saturating_add(shortest_s.max(0)));
        }
    }
    Some(until_s)
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let (cache, mut plan) = (context.cache, Plan::default());
    let Some(claim) = cache.get::<ResourceClaim>(&key.namespace, &key.name) else { return plan };
    let now_s = context.now.wall_s;
    let until_s = devices(claim).iter().map(|device| {
        tolerated_until_s(device.tolerations(), &evicting(cache, device), now_s).unwrap_or(now_s)
    });
    let until_s = until_s.min().unwrap_or(i64::MAX);
    if until_s > now_s {
        if until_s != i64::MAX {
            plan.wake_in_s(until_s - now_s);
        }
        return plan;
    }
    let users = claim.status().reserved_for().iter().filter(|user| user.resource() == "pods");
    let users = users.filter_map(|user| {
        let pod = cache.get::<Pod>(&key.namespace, user.name())?;
        (pod.meta().uid() == user.uid() && !pod.is_terminating()).then_some(pod)
    });
    let evicted: Vec<Pod<'_>> = users.collect();
    plan.actions = evict(&evicted, &CAUSE, context.now, |pod| {
        Action::event(pod, "DeviceTaintManagerEviction", "Marking for deletion".to_owned())
    });
    plan
}

#[cfg(test)]
mod tests {
    use apimachinery::{Value, meta};
    use serde_json::json;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn a_pod_stays_as_long_as_it_tolerates_every_taint() {
        let taint =
            |key: &str| json!({"key": key, "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:40Z"});
        let (a, b) = (taint("a"), taint("b"));
        for (tolerations, expected) in [
            (json!([]), None),
            (json!([{"key": "a", "operator": "Exists"}]), None),
            (json!([{"operator": "Exists"}]), Some(i64::MAX)),
            (
                json!([{"key": "a", "operator": "Exists", "tolerationSeconds": 300}, {"key": "b", "operator": "Exists"}]),
                Some(400),
            ),
            (json!([{"operator": "Exists", "tolerationSeconds": 5}]), Some(105)),
            (json!([{"operator": "Exists", "effect": "NoSchedule"}]), None),
        ] {
            let until_s = tolerated_until_s(List::of(&tolerations), &[&a, &b].map(DeviceTaint::of), 0);
            assert_eq!(until_s, expected, "{tolerations}");
        }
    }

    #[test]
    fn pods_leave_a_tainted_device_that_they_do_not_tolerate() {
        for (tolerations, left) in [(json!([]), 0), (json!([{"key": "broken", "operator": "Exists"}]), 1)] {
            let mut cluster = TestCluster::new(1);
            let pod = cluster.create(
                Kind::Pod,
                json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}}),
            );
            let uid = meta::of(&pod.unwrap()).uid().to_owned();
            let device = json!({"driver": "x", "pool": "n", "device": "gpu-0", "tolerations": tolerations});
            cluster.create(Kind::ResourceClaim, json!({"metadata": {"name": "c"}, "status": {
                "allocation": {"devices": {"results": [device]}}, "reservedFor": [{"resource": "pods", "name": "p", "uid": uid}]}})).unwrap();
            let slice = |taints: Value| json!({"driver": "x", "pool": {"name": "n"}, "devices": [{"name": "gpu-0", "taints": taints}]});
            cluster
                .create(Kind::ResourceSlice, json!({"metadata": {"name": "s"}, "spec": slice(json!([]))}))
                .unwrap();
            cluster.settle();
            assert_eq!(cluster.cache.all::<Pod>().count(), 1);
            cluster.change(Kind::ResourceSlice, "s", |known| {
                known["spec"] = slice(json!([{"key": "broken", "effect": "NoExecute"}]));
            });
            cluster.settle();
            assert_eq!(cluster.cache.all::<Pod>().count(), left, "{tolerations}");
        }
    }
}
