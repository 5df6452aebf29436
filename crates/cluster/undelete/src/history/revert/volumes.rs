//! Finds the PersistentVolumeClaims and PersistentVolumes that a revert would lose.
//!
//! The rehearsal shows most losses. It cannot show those that wait for a CSI driver or for a pod to become ready, nor
//! those of claims that the user may not read. These are derived from the retention policies.

use std::collections::BTreeMap;

use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::appsv1::StatefulSet;
use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::Value;

use super::effects::{Effects, Item};
use crate::history::kinds;
use crate::history::plan::{Former, Obstacle};
use crate::history::stateful_sets::{CLAIMS, deletes_claims_of, has_claims, ordinals, parse_ordinal};

pub(super) fn find_losses(effects: &Effects<'_>) -> Vec<Obstacle> {
    let mut sets = BTreeMap::<&str, Vec<Item<'_>>>::new();
    for set in effects.before().chain(effects.after()).filter(|item| item.is("apps", "statefulsets")) {
        sets.entry(set.meta().namespace()).or_default().push(set);
    }

    let mut obstacles = Vec::new();
    for item in
        effects.before().filter(|item| effects.plan.overwrites || item.meta().deletion_timestamp().is_none())
    {
        if item.is("", CLAIMS) && !is_ephemeral(effects, item) {
            obstacles.extend(check_claim(
                effects,
                item,
                sets.get(item.meta().namespace()).map_or(&[], Vec::as_slice),
            ));
        } else if item.is("", "persistentvolumes") {
            obstacles.extend(check_volume(effects, item));
        }
    }
    obstacles.extend(check_unread_claims(effects));
    obstacles.sort_by(|one, other| one.text.cmp(&other.text));
    obstacles
}

fn check_claim<'a>(effects: &Effects<'a>, claim: Item<'a>, sets: &[Item<'a>]) -> Option<Obstacle> {
    let user = sets.iter().find_map(|set| Some((*set, parse_ordinal(set.object, claim.meta().name())?)));
    let is_scaled_away = user.is_some_and(|(set, ordinal)| {
        let written = effects.find_write(set).map(|former| &former.object);
        let mut versions = written.into_iter().chain(effects.find_outcome(set));
        (ordinals(set.object).contains(&ordinal) || adopts_pod(effects, set, ordinal))
            && versions.any(|new| deletes_claims_of(new, ordinal))
    });
    let is_lost = |claim: &Value| PersistentVolumeClaim::of(claim).status().phase() == "Lost";

    let what = match effects.find_outcome(claim) {
        _ if is_scaled_away => {
            "would be deleted, because its StatefulSet is scaled down and has whenScaled: Delete".to_owned()
        }
        None => match claim.meta().owner_references().next() {
            Some(owner) => format!("would be deleted with its owner, the {} {}", owner.kind, owner.name),
            None => "would be deleted".to_owned(),
        },
        Some(after) if is_lost(after) && !is_lost(claim.object) => "would lose its volume".to_owned(),
        Some(_) => return None,
    };
    let mut causes = effects.find_causes(claim);
    causes.extend(user.into_iter().flat_map(|(set, _)| effects.find_causes(set)));
    let pods = effects.plan.writes().filter(|former| kinds::name(&former.resource) == ("", "pods"));
    let users = pods.filter(|pod| user.is_some_and(|(set, ordinal)| is_pod_of(set, ordinal, pod.meta())));
    causes.extend(users.map(Former::reference));
    Some(Obstacle { text: format!("{}: {what}", claim.label()), causes })
}

fn is_pod_of(set: Item<'_>, ordinal: i64, pod: meta::Meta<'_>) -> bool {
    pod.namespace() == set.meta().namespace() && pod.name() == format!("{}-{ordinal}", set.meta().name())
}

/// Whether a restored StatefulSet has taken over this pod. Its scale-down may still wait for another pod.
fn adopts_pod(effects: &Effects<'_>, set: Item<'_>, ordinal: i64) -> bool {
    !effects.rehearsal.before.contains_key(set.meta().uid())
        && effects.after().any(|pod| {
            pod.is("", "pods")
                && pod.meta().controller().is_some_and(|owner| owner.uid == set.meta().uid())
                && is_pod_of(set, ordinal, pod.meta())
        })
}

fn check_volume<'a>(effects: &Effects<'a>, volume: Item<'a>) -> Option<Obstacle> {
    let is_reclaimed = |object: &Value| {
        let volume = PersistentVolume::of(object);
        matches!(volume.status().phase(), "Released" | "Failed")
            && volume.spec().persistent_volume_reclaim_policy() != "Retain"
    };
    // The deletion of a claim is judged at the claim.
    let claim = effects.find(PersistentVolume::of(volume.object).spec().claim_ref().uid());
    let follows_claim = claim.is_some_and(|claim| effects.find_outcome(claim).is_none());

    let is_lost = !follows_claim
        && !is_reclaimed(volume.object)
        && effects.find_outcome(volume).is_none_or(is_reclaimed);
    is_lost.then(|| Obstacle {
        text: format!("{}: would be deleted with its data", volume.label()),
        causes: effects.find_causes(volume),
    })
}

fn check_unread_claims(effects: &Effects<'_>) -> Vec<Obstacle> {
    let is_unread = |resource: &str, former: &Former| {
        effects
            .rehearsal
            .unread
            .get(resource)
            .is_some_and(|failed| failed.contains(former.meta().namespace()))
    };

    let scaled = effects.plan.writes().filter(|former| {
        let Some(now) = former.present.as_ref().map(ordinals).filter(|now| !now.is_empty()) else {
            return false;
        };
        has_claims(former)
            && is_unread(CLAIMS, former)
            && [now.start, now.end - 1].into_iter().any(|ordinal| deletes_claims_of(&former.object, ordinal))
    });
    let deleted = effects.plan.deletions().filter(|later| {
        let policy = StatefulSet::of(&later.object).spec().persistent_volume_claim_retention_policy();
        if kinds::is_custom(&later.resource) {
            is_unread(CLAIMS, later) || is_unread("statefulsets.apps", later)
        } else {
            has_claims(later) && policy.when_deleted() == "Delete" && is_unread(CLAIMS, later)
        }
    });
    let why = "reverting it may delete volumes; the check needs permission to list PersistentVolumeClaims and StatefulSets";
    scaled.chain(deleted).map(|former| Obstacle::caused_by(former, why)).collect()
}

/// A generic ephemeral volume is scratch space, which every rollout deletes.
fn is_ephemeral(effects: &Effects<'_>, claim: Item<'_>) -> bool {
    let owner = claim.meta().controller().and_then(|owner| effects.find(owner.uid));
    owner.filter(|owner| owner.is("", "pods")).is_some_and(|pod| {
        Pod::of(pod.object).spec().volumes().iter().any(|volume| {
            volume.ephemeral().is_set()
                && claim.meta().name() == format!("{}-{}", pod.meta().name(), volume.name())
        })
    })
}
