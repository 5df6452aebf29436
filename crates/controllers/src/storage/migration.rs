//! The volume plugins that were built into Kubernetes, and the CSI drivers that do their work.
//!
//! Source: upstream's `k8s.io/csi-translation-lib`.

use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeSpec};
use apimachinery::{Value, meta};
use reconciler::prelude::*;

/// What the names of built-in plugins begin with.
pub(super) const BUILT_IN: &str = "kubernetes.io/";
/// The annotation of claims and volumes that names the driver.
pub(super) const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";

type IsOfPlugin = fn(PersistentVolumeSpec<'_>) -> bool;

const PLUGINS: [(&str, &str, IsOfPlugin); 7] = [
    ("kubernetes.io/aws-ebs", "ebs.csi.aws.com", |spec| spec.aws_elastic_block_store().is_set()),
    ("kubernetes.io/azure-disk", "disk.csi.azure.com", |spec| spec.azure_disk().is_set()),
    ("kubernetes.io/azure-file", "file.csi.azure.com", |spec| spec.azure_file().is_set()),
    ("kubernetes.io/cinder", "cinder.csi.openstack.org", |spec| spec.cinder().is_set()),
    ("kubernetes.io/gce-pd", "pd.csi.storage.gke.io", |spec| spec.gce_persistent_disk().is_set()),
    ("kubernetes.io/portworx-volume", "pxd.portworx.com", |spec| spec.portworx_volume().is_set()),
    ("kubernetes.io/vsphere-volume", "csi.vsphere.vmware.com", |spec| spec.vsphere_volume().is_set()),
];

pub(super) fn driver_of(plugin: &str) -> Option<&'static str> {
    PLUGINS.iter().find(|(name, ..)| *name == plugin).map(|(_, driver, _)| *driver)
}

/// The plugin of the volume's source and its driver, if it has one.
pub(super) fn of_volume(volume: PersistentVolume<'_>) -> Option<(&'static str, &'static str)> {
    PLUGINS
        .iter()
        .find(|(.., is_of_plugin)| is_of_plugin(volume.spec()))
        .map(|(plugin, driver, _)| (*plugin, *driver))
}

/// The claim or volume with the driver of its provisioner in [`MIGRATED_TO`]; `None` if that is correct.
pub(super) fn annotated<'a>(object: impl Object<'a>, provisioner: &str) -> Option<Value> {
    let driver = driver_of(provisioner);
    if object.meta().annotation(MIGRATED_TO).unwrap_or_default() == driver.unwrap_or_default() {
        return None;
    }
    let mut changed = object.to_json();
    match driver {
        Some(driver) => _ = meta::of_mut(&mut changed).set_annotation(MIGRATED_TO, driver),
        None => _ = meta::of_mut(&mut changed).remove_annotation(MIGRATED_TO),
    }
    Some(changed)
}
