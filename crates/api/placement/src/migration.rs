//! The volume plugins that were built into Kubernetes, and the CSI drivers that do their work.
//!
//! Source: upstream's `k8s.io/csi-translation-lib`.

use apimachinery::views::View as _;
use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeSpec};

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

pub fn driver_of(plugin: &str) -> Option<&'static str> {
    PLUGINS.iter().find(|(name, ..)| *name == plugin).map(|(_, driver, _)| *driver)
}

/// The plugin of the volume's source and its driver, if it has one.
pub fn of_volume(volume: PersistentVolume<'_>) -> Option<(&'static str, &'static str)> {
    PLUGINS
        .iter()
        .find(|(.., is_of_plugin)| is_of_plugin(volume.spec()))
        .map(|(plugin, driver, _)| (*plugin, *driver))
}
