//! Protects volumes, claims and attributes classes in use from deletion. A claim may grow if its class permits it.
//!
//! Plugins: StorageObjectInUseProtection, PersistentVolumeClaimResize. Not here: removing the finalizers
//! (crates/control/controllers).

use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::{PersistentVolumeClaim, PersistentVolumeClaimPhase};
use apimachinery::views::storagev1::StorageClass;
use apimachinery::{Value, meta, quota};
use storage::resources::{
    PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, STORAGE_CLASSES, VOLUME_ATTRIBUTES_CLASSES,
};

use crate::Attributes;

pub(crate) fn add_protection_finalizer(attributes: &Attributes<'_>, value: &mut Value) {
    let finalizer = match () {
        () if attributes.creates(PERSISTENT_VOLUMES) => "kubernetes.io/pv-protection",
        () if attributes.creates(PERSISTENT_VOLUME_CLAIMS) => "kubernetes.io/pvc-protection",
        () if attributes.creates(VOLUME_ATTRIBUTES_CLASSES) => "kubernetes.io/vac-protection",
        () => return,
    };
    let mut finalizers: Vec<String> = meta::of(value).finalizers().map(str::to_owned).collect();
    if !finalizers.iter().any(|known| known == finalizer) {
        finalizers.push(finalizer.to_owned());
        meta::of_mut(value).set_finalizers(&finalizers);
    }
}

pub(crate) fn check_resize(attributes: &Attributes<'_>, new: &Value) -> Result<(), Status> {
    let Some(old) = attributes.old.filter(|_| attributes.updates(PERSISTENT_VOLUME_CLAIMS)) else {
        return Ok(());
    };
    let size = |claim: &Value| {
        let size = PersistentVolumeClaim::of(claim).spec().resources().requests().get("storage");
        size.and_then(|size| size.amount()).unwrap_or_default()
    };
    if size(new) <= size(old) {
        return Ok(());
    }
    let is_bound = PersistentVolumeClaim::of(old).status().phase_enum() == PersistentVolumeClaimPhase::Bound;
    attributes.require(is_bound, "Only bound persistent volume claims can be expanded")?;
    let name = quota::storage_class(new);
    let class = attributes.cached(STORAGE_CLASSES, name);
    let allows =
        class.is_some_and(|class| StorageClass::of(class.value()).allow_volume_expansion() == Some(true));
    attributes.require(
        allows && name == quota::storage_class(old),
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
    )
}
