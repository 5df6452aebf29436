//! The sources of persistent volumes. Their secrets need a namespace.

use super::sources;
use super::{TOO_MANY_SOURCES, no_backsteps, require_all};
use crate::checks::Union;
use crate::groups::core::volume;
use crate::views::corev1::{
    CSIPersistentVolumeSourceAt, CSIPersistentVolumeSourceMut, PersistentVolumeSpec, PersistentVolumeSpecAt,
    SecretReferenceAt,
};
use crate::views::{Cursor, View, ViewMut};
use crate::{Value, names};

/// Requires exactly one valid source. Of several, the first in this order is validated.
/// `name` is `None` for a volume that exists only in an attachment.
pub(crate) fn one_source(spec: PersistentVolumeSpecAt<'_>, name: Option<&str>) {
    let mut source = Union::new(TOO_MANY_SOURCES);
    source.member(spec.host_path(), sources::host_path);
    source.member(spec.gce_persistent_disk(), |disk| sources::gce(disk.reported_as(&spec, "persistentDisk")));
    source.member(spec.aws_elastic_block_store(), sources::aws);
    source.member(spec.glusterfs(), |disk| {
        sources::glusterfs(disk.cast());
        let namespace = disk.endpoints_namespace();
        if namespace.view() == Some("") {
            namespace.invalid("if the endpointnamespace is set, it must be a valid namespace name");
        }
        namespace.format(names::dns1123_label);
    });
    source.member(spec.flocker(), sources::flocker);
    source.member(spec.nfs(), sources::nfs);
    source.member(spec.rbd(), |disk| sources::rbd(disk.cast()));
    source.member(spec.quobyte(), sources::quobyte);
    source.member(spec.cephfs().reported_as(&spec, "cephFS"), |_| require_all(&[&spec.cephfs().monitors()]));
    source.member(spec.iscsi(), |disk| {
        sources::iscsi(disk.cast(), "must be valid format");
        if let Some(why) = sources::long_iscsi_interface(disk.view().into(), name.unwrap_or("")) {
            disk.target_portal().reported_as(&disk, "targetportal").invalid(why);
        }
        if disk.secret_ref().is_set() {
            disk.secret_ref().name().require("");
        }
    });
    source.member(spec.cinder(), |disk| {
        disk.volume_id().require("");
        secret(disk.secret_ref());
    });
    source.member(spec.fc(), sources::fibre_channel);
    // Upstream accepts a FlexVolume beside any of the sources above.
    if source.is_set() && spec.flex_volume().is_set() {
        sources::flex_volume(spec.flex_volume().cast());
    } else {
        source.member(spec.flex_volume(), |disk| sources::flex_volume(disk.cast()));
    }
    source.member(spec.azure_file(), |share| {
        sources::azure_file(share.cast());
        if share.secret_namespace().is_set() {
            share.secret_namespace().require("");
        }
    });
    source.member(spec.vsphere_volume(), |disk| require_all(&[&disk.volume_path()]));
    source.member(spec.photon_persistent_disk(), |disk| require_all(&[&disk.pd_id()]));
    source.member(spec.portworx_volume(), |disk| require_all(&[&disk.volume_id()]));
    source.member(spec.azure_disk(), sources::azure_disk);
    source.member(spec.scale_io(), |disk| sources::scale_io(disk.cast()));
    source.member(spec.local(), |disk| {
        disk.path().require("");
        no_backsteps(&disk.path());
        if name.is_none() || !spec.node_affinity().is_set() {
            Cursor::required(&spec.node_affinity(), "Local volume requires node affinity");
        }
    });
    source.member(spec.storageos(), |disk| {
        sources::storage_os(disk.cast());
        secret(disk.secret_ref().cast());
    });
    source.member(spec.csi(), csi);
    if !source.is_set() {
        spec.required("must specify a volume type");
    }
}

/// Whether the sources are equal. The secret for expanding a CSI volume may be added.
pub(crate) fn is_same_source(new: PersistentVolumeSpec<'_>, old: PersistentVolumeSpec<'_>) -> bool {
    let csi = |spec: PersistentVolumeSpec<'_>| {
        let mut csi = spec.csi().json().clone();
        if !old.csi().controller_expand_secret_ref().is_set() {
            CSIPersistentVolumeSourceMut::of(&mut csi).controller_expand_secret_ref().remove();
        }
        csi
    };
    in_tree_sources(new) == in_tree_sources(old) && csi(new) == csi(old)
}

/// Whether the source can be mounted with the options of the annotation, which is older than `mountOptions`.
pub(crate) fn takes_mount_annotation(spec: PersistentVolumeSpec<'_>) -> bool {
    [
        spec.aws_elastic_block_store().json(),
        spec.azure_disk().json(),
        spec.azure_file().json(),
        spec.cephfs().json(),
        spec.cinder().json(),
        spec.gce_persistent_disk().json(),
        spec.glusterfs().json(),
        spec.iscsi().json(),
        spec.nfs().json(),
        spec.photon_persistent_disk().json(),
        spec.quobyte().json(),
        spec.rbd().json(),
        spec.vsphere_volume().json(),
    ]
    .iter()
    .any(|source| source.is_set())
}

fn in_tree_sources(spec: PersistentVolumeSpec<'_>) -> [&Value; 21] {
    [
        spec.aws_elastic_block_store().json(),
        spec.azure_disk().json(),
        spec.azure_file().json(),
        spec.cephfs().json(),
        spec.cinder().json(),
        spec.fc().json(),
        spec.flex_volume().json(),
        spec.flocker().json(),
        spec.gce_persistent_disk().json(),
        spec.glusterfs().json(),
        spec.host_path().json(),
        spec.iscsi().json(),
        spec.local().json(),
        spec.nfs().json(),
        spec.photon_persistent_disk().json(),
        spec.portworx_volume().json(),
        spec.quobyte().json(),
        spec.rbd().json(),
        spec.scale_io().json(),
        spec.storageos().json(),
        spec.vsphere_volume().json(),
    ]
}

fn secret(secret: SecretReferenceAt<'_>) {
    if secret.is_set() {
        require_all(&[&secret.name(), &secret.namespace()]);
    }
}

fn csi(volume: CSIPersistentVolumeSourceAt<'_>) {
    volume::driver_name(&volume.driver());
    volume.volume_handle().require("");
    for secret in [
        volume.controller_publish_secret_ref(),
        volume.controller_expand_secret_ref(),
        volume.node_publish_secret_ref(),
        volume.node_expand_secret_ref(),
    ] {
        if secret.is_set() {
            secret.name().require_format(names::dns1123_subdomain);
            secret.namespace().require_format(names::dns1123_label);
        }
    }
}
