//! Decides what the reclaim policy of a released volume leads to, and which finalizer protects its deletion.
//!
//! Invariant: no file is touched. Upstream wipes or removes the directories of `hostPath` and `nfs` volumes.
//! Source of rules and texts: upstream's `pkg/controller/volume/persistentvolume` and `pkg/volume/hostpath`.

use apimachinery::Value;
use apimachinery::views::corev1::PersistentVolume;
use reconciler::prelude::*;

use super::is_simulated;
use super::provision::{HOST_PATH, NFS, PROVISIONED_BY};
use crate::storage::migration::{self, BUILT_IN, MIGRATED_TO};

/// Finalizers that keep a volume until its storage is deleted: by this controller, by an external provisioner.
const OWN_FINALIZER: &str = "kubernetes.io/pv-controller";
const EXTERNAL_FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
const NOT_DELETABLE: &str = "no deletable volume plugin matched";

pub(super) enum Disposal {
    /// For its user or its provisioner.
    Keep,
    Delete,
    Reuse,
    /// With the reason and the text of an event.
    Wait(&'static str, String),
    Fail(&'static str, String),
}

pub(super) fn policy(volume: PersistentVolume<'_>) -> &str {
    volume.spec().persistent_volume_reclaim_policy()
}

pub(super) fn decide(cache: &Cache, volume: PersistentVolume<'_>) -> Disposal {
    match policy(volume) {
        _ if volume.meta().annotation(MIGRATED_TO).is_some_and(|driver| !driver.is_empty()) => Disposal::Keep,
        "Delete" => deletion(volume).unwrap_or_else(|why| Disposal::Fail("VolumeFailedDelete", why)),
        "Recycle" => recycling(cache, volume),
        _ => Disposal::Keep,
    }
}

/// The error is the message of the volume's status.
fn deletion(volume: PersistentVolume<'_>) -> Result<Disposal, String> {
    let spec = volume.spec();
    let no_deleter = |why: &str| {
        format!("error getting deleter volume plugin for volume {:?}: {why}", volume.meta().name())
    };
    match volume.meta().annotation(PROVISIONED_BY).unwrap_or_default() {
        simulator::PROVISIONER => Ok(Disposal::Delete),
        "" | HOST_PATH if spec.host_path().is_set() => match spec.host_path().path() {
            path if path.split_once("/tmp/").is_some_and(|(_, rest)| !rest.is_empty()) => {
                Ok(Disposal::Delete)
            }
            path => Err(format!("host_path deleter only supports /tmp/.+ but received provided {path}")),
        },
        "" if spec.csi().is_set() => Ok(Disposal::Keep),
        "" if spec.nfs().is_set() => Err(no_deleter(NOT_DELETABLE)),
        "" => Err(no_deleter("no volume plugin matched")),
        NFS => Err(NOT_DELETABLE.to_owned()),
        name if name.starts_with(BUILT_IN) => Err(format!("no volume plugin matched name: {name}")),
        _ => Ok(Disposal::Keep),
    }
}

fn recycling(cache: &Cache, volume: PersistentVolume<'_>) -> Disposal {
    let (spec, reference) = (volume.spec(), volume.spec().claim_ref());
    let claim = Key::new(reference.namespace(), reference.name());
    let users = cache.pods_naming(&claim).filter(|pod| !pod.has_stopped());
    let users: Vec<String> = users.map(|pod| format!("{}/{}", claim.namespace, pod.meta().name())).collect();
    // With a new claim of that name, the pods use another volume.
    if !users.is_empty() && cache.get_json(Kind::PersistentVolumeClaim, &claim).is_none() {
        Disposal::Wait("VolumeFailedRecycle", format!("Volume is used by pods: {}", users.join(",")))
    } else if is_simulated(volume) {
        Disposal::Reuse
    } else if spec.host_path().is_set() || spec.nfs().is_set() {
        Disposal::Keep
    } else {
        Disposal::Fail("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned())
    }
}

/// The volume with the annotation and the finalizers that fit its provisioner; `None` if it has them.
pub(super) fn corrected(volume: PersistentVolume<'_>) -> Option<Value> {
    let provisioner = volume.meta().annotation(PROVISIONED_BY)?;
    let annotated = migration::annotated(volume, provisioner);
    if annotated.is_some() || !provisioner.starts_with(BUILT_IN) {
        return annotated;
    }
    let is_migrated = migration::driver_of(provisioner).is_some();
    if !is_migrated && volume.meta().has_finalizer(EXTERNAL_FINALIZER) {
        return Some(volume.without_finalizer(EXTERNAL_FINALIZER));
    }
    if is_migrated || policy(volume) != "Delete" {
        return without_protection(volume);
    }
    (!volume.is_terminating() && !volume.meta().has_finalizer(OWN_FINALIZER))
        .then(|| volume.with_finalizer(OWN_FINALIZER))
}

pub(super) fn without_protection(volume: PersistentVolume<'_>) -> Option<Value> {
    volume.meta().has_finalizer(OWN_FINALIZER).then(|| volume.without_finalizer(OWN_FINALIZER))
}
