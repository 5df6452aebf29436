//! Delays the deletion of a claim while a pod uses it. The API server adds the finalizer; where it is missing, it is
//! added here. From 1.37 on, the condition `Unused` of a bound claim says since when no pod has named it.
//!
//! Invariant: a claim is released only after a list of the pods in its namespace, requested after the deletion began,
//! contains none that uses it. Source: upstream's `pvcprotection`.

use std::time::Duration;

use apimachinery::version::Release;
use apimachinery::views::corev1::{
    PersistentVolumeClaim, PersistentVolumeClaimMut, PersistentVolumeClaimPhase, Pod,
};
use apimachinery::{Value, meta};
use kubeclient::{Client, Error, ListOptions};
use reconciler::conditions;
use reconciler::prelude::*;

use super::ephemeral::is_claim_of;

const FINALIZER: &str = "kubernetes.io/pvc-protection";
const UNUSED: &str = "Unused";
/// Pause before a claim is checked again that is still in use, although the cache contained no user.
const RECHECK: Duration = Duration::from_secs(1);

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "persistentvolumeclaim-protection-controller",
    watches: &[Kind::PersistentVolumeClaim, Kind::Pod],
    affected,
    plan,
};

fn affected(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    match change.of::<Pod>() {
        None => keys.push(change.key()),
        Some(pod)
            if pod.differs(|pod| (pod.meta().uid(), pod.meta().deletion_grace_period_s()))
                || reports_use(cache) && pod.differs(Pod::has_stopped) =>
        {
            let namespace = change.meta().namespace();
            keys.extend(pod.versions().flat_map(Pod::claims).map(|claim| Key::new(namespace, &claim)));
        }
        Some(_) => {}
    }
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let Some(claim) = context.cache.get::<PersistentVolumeClaim>(&key.namespace, &key.name) else {
        return Plan::default();
    };
    match (claim.is_terminating(), claim.meta().has_finalizer(FINALIZER)) {
        (false, false) => {
            return Action::update(Kind::PersistentVolumeClaim, claim.with_finalizer(FINALIZER)).into();
        }
        (false, true) if reports_use(context.cache) => return report_use(context, claim),
        (true, true) => {}
        _ => return Plan::default(),
    }
    if context.cache.pods_naming(key).any(|pod| uses(pod, claim)) {
        return Plan::default();
    }
    let claim = claim.to_json();
    Action::live("release claim", move |client| release(client, claim)).into()
}

fn reports_use(cache: &Cache) -> bool {
    cache.release >= Release(37)
}

fn report_use(context: &Context<'_>, claim: PersistentVolumeClaim<'_>) -> Plan {
    let is_user = |pod: Pod<'_>| !pod.has_stopped() && (names(pod, claim) || is_claim_of(claim, pod));
    let is_unused = !context.cache.pods_naming(&claim.key()).any(is_user);
    let is_shown = claim.condition(UNUSED).is_some() && claim.is_true(UNUSED) == is_unused;
    if is_shown || claim.status().phase_enum() != PersistentVolumeClaimPhase::Bound {
        return Plan::default();
    }
    let (status, reason, message) = match is_unused {
        true => ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC"),
        false => ("False", "PodUsingPVC", "A pod is currently referencing this PVC"),
    };
    let (mut changed, mut known) = (claim.to_json(), claim.copy_conditions());
    conditions::set(&mut known, conditions::condition(UNUSED, status, reason, message, context.now));
    PersistentVolumeClaimMut::of(&mut changed).status().conditions().set_json(known.into());
    Action::status(Kind::PersistentVolumeClaim, changed).into()
}

fn names(pod: Pod<'_>, claim: PersistentVolumeClaim<'_>) -> bool {
    pod.spec()
        .volumes()
        .iter()
        .any(|volume| volume.persistent_volume_claim().claim_name() == claim.meta().name())
}

async fn release(client: Client, mut claim: Value) -> Result<After, Error> {
    let pods = Kind::Pod.api_in(&client, meta::of(&claim).namespace()).list(&ListOptions::default()).await?;
    if pods.items.iter().any(|pod| uses(Pod::of(pod), PersistentVolumeClaim::of(&claim))) {
        return Ok(After::Time(RECHECK));
    }
    meta::of_mut(&mut claim).remove_finalizer(FINALIZER);
    match Kind::PersistentVolumeClaim.api(&client).update(&claim).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(After::Change),
    }
}

/// A pod uses the claims that it names from when it has a node until it is deleted, also after it has ended. The claim
/// of an ephemeral volume is free once the pod is shut down, because the pod's deletion may wait for that claim.
fn uses(pod: Pod<'_>, claim: PersistentVolumeClaim<'_>) -> bool {
    let (pod_meta, claim_meta) = (pod.meta(), claim.meta());
    let is_ephemeral = || {
        pod_meta.deletion_grace_period_s() != Some(0)
            && is_claim_of(claim, pod)
            && pod.claims().any(|name| name == claim_meta.name())
    };
    !pod.spec().node_name().is_empty() && (names(pod, claim) || is_ephemeral())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_is_used_by_pods_that_have_a_node() {
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "a-own"}});
        let ephemeral = json!({"name": "own", "ephemeral": {}});
        for (node, phase, grace_s, volume, owner, expected) in [
            ("n", "Running", None, &named, "", true),
            ("n", "Succeeded", Some(0), &named, "", true),
            ("", "Pending", None, &named, "", false),
            ("n", "Running", None, &json!({"name": "own"}), "pod", false),
            ("n", "Running", Some(30), &ephemeral, "pod", true),
            ("n", "Running", Some(0), &ephemeral, "pod", false),
            ("n", "Running", None, &ephemeral, "other", false),
        ] {
            let pod = json!({"metadata": {"name": "a", "uid": "pod", "deletionGracePeriodSeconds": grace_s},
                "spec": {"nodeName": node, "volumes": [volume]}, "status": {"phase": phase}});
            let claim = json!({"metadata": {"name": "a-own", "ownerReferences": [{"uid": owner, "controller": true}]}});
            assert_eq!(uses(Pod::of(&pod), PersistentVolumeClaim::of(&claim)), expected, "{pod} {claim}");
        }
    }
}
