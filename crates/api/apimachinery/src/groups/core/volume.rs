//! The sources of a pod's volumes. Persistent volumes share most of them (volume/persistent.rs).

mod files;
pub(super) mod overlaps;
pub(super) mod persistent;
mod sources;

use serde_json::json;

use super::pod;
use crate::checks::Union;
use crate::defaulter::{Defaulter, defaulters};
use crate::names;
use crate::status::quote;
use crate::views::corev1::{
    AzureDiskVolumeSourceMut, ConfigMapVolumeSourceMut, DownwardAPIVolumeSourceMut, HostPathVolumeSourceMut,
    ISCSIPersistentVolumeSourceMut, ISCSIVolumeSourceMut, ProjectedVolumeSourceMut,
    RBDPersistentVolumeSourceMut, RBDVolumeSourceMut, ScaleIOPersistentVolumeSourceMut,
    ScaleIOVolumeSourceMut, SecretVolumeSourceMut, ServiceAccountTokenProjectionMut, VolumeAt, VolumeMut,
};
use crate::views::{Cursor, View, ViewMut};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    default_volume,
    |mut disk: AzureDiskVolumeSourceMut<'_>| {
        disk.caching_mode().set_default("ReadWrite");
        disk.fs_type().set_default("ext4");
        disk.kind().set_default("Shared");
        disk.read_only().set_default(false);
    },
    |mut source: ConfigMapVolumeSourceMut<'_>| source.default_mode().set_default(0o644),
    |mut source: DownwardAPIVolumeSourceMut<'_>| source.default_mode().set_default(0o644),
    |mut source: HostPathVolumeSourceMut<'_>| source.type_().set_default(""),
    |mut disk: ISCSIPersistentVolumeSourceMut<'_>| disk.iscsi_interface().set_default("default"),
    |mut disk: ISCSIVolumeSourceMut<'_>| disk.iscsi_interface().set_default("default"),
    |mut source: ProjectedVolumeSourceMut<'_>| source.default_mode().set_default(0o644),
    |mut disk: RBDPersistentVolumeSourceMut<'_>| {
        disk.keyring().set_default("/etc/ceph/keyring");
        disk.pool().set_default("rbd");
        disk.user().set_default("admin");
    },
    |mut disk: RBDVolumeSourceMut<'_>| {
        disk.keyring().set_default("/etc/ceph/keyring");
        disk.pool().set_default("rbd");
        disk.user().set_default("admin");
    },
    |mut disk: ScaleIOPersistentVolumeSourceMut<'_>| {
        disk.fs_type().set_default("xfs");
        disk.storage_mode().set_default("ThinProvisioned");
    },
    |mut disk: ScaleIOVolumeSourceMut<'_>| {
        disk.fs_type().set_default("xfs");
        disk.storage_mode().set_default("ThinProvisioned");
    },
    |mut source: SecretVolumeSourceMut<'_>| source.default_mode().set_default(0o644),
    |mut token: ServiceAccountTokenProjectionMut<'_>| token.expiration_seconds().set_default(3600)
];

const TOO_MANY_SOURCES: &str = "may not specify more than 1 volume type";

fn default_volume(mut volume: VolumeMut<'_>) {
    let sent = volume.view();
    if sent.json().as_object().is_some_and(|members| members.keys().all(|name| name == "name")) {
        volume.empty_dir().set_json(json!({}));
    } else if let Some(image) = sent.image().option() {
        let policy = pod::image::pull_policy(image.reference());
        volume.image().pull_policy().set_default(policy);
    }
}

/// Requires exactly one valid source. Of several, the first in this order is validated. `pod_name` is `None` in a
/// template.
pub(super) fn one_source(volume: VolumeAt<'_>, pod_name: Option<&str>) {
    let name = volume.name();
    let mut source = Union::new(TOO_MANY_SOURCES);
    source.member(volume.empty_dir(), sources::empty_dir);
    source.member(volume.host_path(), sources::host_path);
    source.member(volume.git_repo(), sources::git_repo);
    source.member(volume.gce_persistent_disk(), |disk| {
        sources::gce(disk.reported_as(&volume, "persistentDisk"))
    });
    source.member(volume.aws_elastic_block_store(), sources::aws);
    source.member(volume.secret(), files::secret);
    source.member(volume.nfs(), sources::nfs);
    source.member(volume.iscsi(), |disk| {
        sources::iscsi(disk, "must be valid format starting with iqn, eui, or naa")
    });
    if let Some(why) = sources::long_iscsi_interface(volume.iscsi().view(), name.text()) {
        name.invalid(why);
    }
    source.member(volume.glusterfs(), sources::glusterfs);
    source.member(volume.flocker(), sources::flocker);
    source.member(volume.persistent_volume_claim(), |claim| require_all(&[&claim.claim_name()]));
    source.member(volume.rbd(), sources::rbd);
    source.member(volume.cinder(), |disk| {
        disk.volume_id().require("");
        sources::local_secret(disk.secret_ref());
    });
    source.member(volume.cephfs().reported_as(&volume, "cephFS"), |_| {
        require_all(&[&volume.cephfs().monitors()])
    });
    source.member(volume.quobyte(), sources::quobyte);
    // The misspelt path is upstream's.
    source.member(volume.downward_api().reported_as(&volume, "downwarAPI"), |_| {
        files::downward_api(volume.downward_api())
    });
    source.member(volume.fc(), sources::fibre_channel);
    source.member(volume.flex_volume(), sources::flex_volume);
    source.member(volume.config_map(), files::config_map);
    source.member(volume.azure_file(), sources::azure_file);
    source.member(volume.vsphere_volume(), |disk| require_all(&[&disk.volume_path()]));
    source.member(volume.photon_persistent_disk(), |disk| require_all(&[&disk.pd_id()]));
    source.member(volume.portworx_volume(), |disk| require_all(&[&disk.volume_id()]));
    source.member(volume.azure_disk(), sources::azure_disk);
    source.member(volume.storageos(), sources::storage_os);
    source.member(volume.projected(), files::projected);
    source.member(volume.scale_io(), sources::scale_io);
    source.member(volume.csi(), sources::csi);
    source.member(volume.ephemeral(), |ephemeral| {
        sources::ephemeral(ephemeral);
        if let Some(pod_name) = pod_name.filter(|pod_name| !pod_name.is_empty() && !name.is_empty()) {
            let claim = format!("{pod_name}-{}", name.text());
            for why in names::dns1123_subdomain(&claim) {
                name.invalid(format!("PVC name {}: {why}", quote(&claim)));
            }
        }
    });
    source.member(volume.image(), |image| {
        if pod_name.is_some() || image.is_since(37) {
            image.reference().require("");
        }
        image.pull_policy().require_one_of(&["Always", "IfNotPresent", "Never"]);
    });
    if !source.is_set() {
        volume.required("must specify a volume type");
    }
}

fn require_all(fields: &[&Cursor]) {
    for field in fields {
        field.require("");
    }
}

/// The name of a CSI or DRA driver. Upper and lower case are equal.
pub(crate) fn driver_name(name: &Cursor<'_>) {
    if name.require("") {
        name.max_bytes(63);
        for why in names::dns1123_subdomain(&name.text().to_lowercase()) {
            name.invalid(why);
        }
    }
}

pub(super) fn no_backsteps(path: &Cursor<'_>) {
    if path.text().split('/').any(|step| step == "..") {
        path.invalid("must not contain '..'");
    }
}

/// A relative path that does not leave its folder.
pub(super) fn local_path(path: &Cursor<'_>) {
    if path.text().starts_with('/') {
        path.invalid("must be a relative path");
    }
    no_backsteps(path);
}

pub(crate) fn token_lifetime(lifetime: &Cursor<'_>) {
    match lifetime.number() {
        Some(seconds) if seconds < 600 => lifetime.invalid("may not specify a duration less than 10 minutes"),
        Some(seconds) if seconds > 1 << 32 => {
            lifetime.invalid("may not specify a duration larger than 2^32 seconds")
        }
        _ => {}
    }
}
