//! Which volumes fit a claim, and which of them it gets. Source: upstream's `FindMatchingVolume` and
//! `checkVolumeSatisfyClaim`.

use apimachinery::quantity::Quantity;
use apimachinery::selector::LabelSelector;
use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase};
use reconciler::prelude::*;

use super::{is_for, may_take, storage};
use crate::selectors;

/// The older way to name a class; it comes before the field.
const CLASS_BETA: &str = "volume.beta.kubernetes.io/storage-class";

/// `None` leaves the claim to the default class.
pub(super) fn class_name(claim: PersistentVolumeClaim<'_>) -> Option<&str> {
    claim.meta().annotation(CLASS_BETA).or(claim.spec().storage_class_name())
}

fn capacity(volume: PersistentVolume<'_>) -> Quantity {
    storage(volume.spec().capacity())
}

pub(super) fn has_same_mode(volume: PersistentVolume<'_>, claim: PersistentVolumeClaim<'_>) -> bool {
    volume.spec().volume_mode().unwrap_or("Filesystem") == claim.spec().volume_mode().unwrap_or("Filesystem")
}

/// Why the claim cannot have the volume. The class of a volume that is reserved for the claim does not matter.
pub(super) fn mismatch(volume: PersistentVolume<'_>, claim: PersistentVolumeClaim<'_>) -> Option<String> {
    let wanted = storage(claim.spec().resources().requests());
    let class = volume.meta().annotation(CLASS_BETA).unwrap_or(volume.spec().storage_class_name());
    let why = if volume.is_terminating() {
        return Some(format!("the volume is marked for deletion {:?}", volume.meta().name()));
    } else if capacity(volume) < wanted {
        "requested PV is too small"
    } else if class != class_name(claim).unwrap_or_default() && !is_for(volume, claim) {
        "storageClassName does not match"
    } else if volume.spec().volume_attributes_class_name().unwrap_or_default()
        != claim.spec().volume_attributes_class_name().unwrap_or_default()
    {
        "volumeAttributesClassName does not match"
    } else if !has_same_mode(volume, claim) {
        "incompatible volumeMode"
    } else if !claim.spec().access_modes().iter().all(|mode| volume.spec().access_modes().contains(mode)) {
        "incompatible accessMode"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// The volume whose binding has begun. Otherwise one of those with the fewest access modes: one that is reserved for
/// the claim, or the smallest free one.
pub(super) fn best<'a>(
    cache: &'a Cache,
    claim: PersistentVolumeClaim<'_>,
    may_be_free: bool,
) -> Option<PersistentVolume<'a>> {
    let selector = claim.spec().selector().option().map_or_else(LabelSelector::everything, selectors::parse);
    let is_free = |volume: &PersistentVolume<'_>| {
        !volume.spec().claim_ref().is_set()
            && volume.status().phase_enum() == PersistentVolumePhase::Available
            && selector.matches_object(volume.json())
            && may_take(cache, *volume, claim)
    };
    let free = may_be_free.then(|| cache.all::<PersistentVolume>().filter(is_free)).into_iter().flatten();
    let reserved = cache.volumes_naming(&claim.key()).filter(|volume| is_for(*volume, claim));
    reserved.chain(free).filter(|volume| mismatch(*volume, claim).is_none()).min_by_key(|volume| {
        let reference = volume.spec().claim_ref();
        (
            reference.uid().is_empty(),
            volume.spec().access_modes().len(),
            !reference.is_set(),
            capacity(*volume),
        )
    })
}
