//! The phase of a volume, and what becomes of it without its claim.
//!
//! Invariant: a volume is released or deleted only after the API server has confirmed that its claim is gone, because a
//! provisioner may create a volume before its claim is in the cache. Source: upstream's `syncVolume`.

use apimachinery::meta;
use apimachinery::views::corev1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeMut, PersistentVolumePhase,
};
use reconciler::prelude::*;

use super::disposal::{self, Disposal, policy};
use super::provision::PROVISIONED_BY;
use super::{BOUND_BY_CONTROLLER, is_for, matching};

pub(super) fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let volume = context.cache.get::<PersistentVolume>("", &key.name);
    Plan { actions: volume.map(|volume| actions(context, volume)).unwrap_or_default(), wake_ms: None }
}

fn actions(context: &Context<'_>, volume: PersistentVolume<'_>) -> Vec<Action> {
    if let Some(changed) = disposal::corrected(volume) {
        return vec![Action::update(Kind::PersistentVolume, changed)];
    }
    let reference = volume.spec().claim_ref();
    let uid = reference.uid();
    if uid.is_empty() {
        return set_phase(context, volume, "Available").into_iter().collect();
    }
    let key = Key::new(reference.namespace(), reference.name());
    let claim = context.cache.get::<PersistentVolumeClaim>(&key.namespace, &key.name);
    let Some(claim) = claim.filter(|claim| is_for(volume, *claim)) else {
        let mut actions = release(context, volume);
        if !actions.is_empty() && !key.namespace.is_empty() && !key.name.is_empty() {
            actions.insert(
                0,
                Action::Confirm {
                    kind: Kind::PersistentVolumeClaim,
                    key,
                    expected: Precondition::Gone(uid.to_owned()),
                },
            );
        }
        return actions;
    };
    let name = volume.meta().name();
    let is_disposable = volume.meta().annotation(PROVISIONED_BY).is_some() && policy(volume) == "Delete";
    match claim.spec().volume_name() {
        "" if !matching::has_same_mode(volume, claim) => {
            let why = "due to incompatible volumeMode.";
            let of_volume = format!(
                "Cannot bind PersistentVolume to requested PersistentVolumeClaim {:?} {why}",
                key.name
            );
            let of_claim =
                format!("Cannot bind PersistentVolume {name:?} to requested PersistentVolumeClaim {why}");
            vec![
                Action::warning(volume, "VolumeMismatch", of_volume),
                Action::warning(claim, "VolumeMismatch", of_claim),
            ]
        }
        "" => Vec::new(), // the claim follows
        named if named == name => set_phase(context, volume, "Bound").into_iter().collect(),
        // The claim has got another volume.
        _ if is_disposable => release(context, volume),
        _ => vec![unbind(volume, volume.meta().annotation(BOUND_BY_CONTROLLER).is_some())],
    }
}

/// Changes the phase, unless the volume has it.
pub(super) fn set_phase(context: &Context<'_>, volume: PersistentVolume<'_>, phase: &str) -> Option<Action> {
    (volume.status().phase() != phase).then(|| write_phase(context, volume, phase, ""))
}

fn write_phase(context: &Context<'_>, volume: PersistentVolume<'_>, phase: &str, message: &str) -> Action {
    let mut changed = volume.to_json();
    let mut fields = PersistentVolumeMut::of(&mut changed);
    fields.status().phase().set(phase);
    fields.status().message().set(message);
    fields.status().last_phase_transition_time().set(context.now.text());
    Action::status(Kind::PersistentVolume, changed)
}

fn release(context: &Context<'_>, volume: PersistentVolume<'_>) -> Vec<Action> {
    if !matches!(
        volume.status().phase_enum(),
        PersistentVolumePhase::Released | PersistentVolumePhase::Failed
    ) {
        return vec![write_phase(context, volume, "Released", "")];
    }
    match disposal::decide(context.cache, volume) {
        Disposal::Keep => Vec::new(),
        Disposal::Delete if volume.is_terminating() => {
            let unprotected = disposal::without_protection(volume);
            unprotected.map(|changed| Action::update(Kind::PersistentVolume, changed)).into_iter().collect()
        }
        Disposal::Delete => vec![Action::confirm_unchanged(volume), Action::delete(volume)],
        Disposal::Reuse => vec![unbind(volume, true)],
        Disposal::Wait(reason, why) => vec![Action::event(volume, reason, why)],
        Disposal::Fail(..) if volume.status().phase_enum() == PersistentVolumePhase::Failed => Vec::new(),
        Disposal::Fail(reason, why) => {
            vec![write_phase(context, volume, "Failed", &why), Action::warning(volume, reason, why)]
        }
    }
}

/// Removes the whole claim reference, or only its uid, so that a user's reservation stays.
fn unbind(volume: PersistentVolume<'_>, whole: bool) -> Action {
    let mut changed = volume.to_json();
    meta::of_mut(&mut changed).remove_annotation(BOUND_BY_CONTROLLER);
    let mut new = PersistentVolumeMut::of(&mut changed);
    if whole {
        new.spec().claim_ref().remove();
    } else {
        new.spec().claim_ref().uid().remove();
    }
    Action::update(Kind::PersistentVolume, changed)
}
