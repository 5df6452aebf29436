//! Volumes as pods name them: claims, disks of old volume types, and what a CSI driver counts of them.
//!
//! Not here: the claims and volumes themselves (storage.rs).

use apimachinery::views::{View, corev1};
use placement::migration;

/// A persistent volume claim that a pod uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ClaimReference {
    pub(crate) name: String,
    /// The claim is made for this pod from the template in its volume.
    pub(crate) ephemeral: bool,
}

/// A disk that two pods on a node cannot both write to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Disk {
    Gce { name: String, read_only: bool },
    Aws { id: String },
    Iscsi { qualified_name: String, read_only: bool },
    Rbd { monitors: Vec<String>, pool: String, image: String, read_only: bool },
}

/// A volume that counts towards the limit of a CSI driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct CsiVolume {
    pub(crate) driver: String,
    pub(crate) handle: String,
}

/// Plugins whose volumes have no limit, although a driver serves them. Source: `nodevolumelimits/utils.go`.
const UNLIMITED_PLUGINS: [&str; 2] = ["kubernetes.io/azure-file", "kubernetes.io/vsphere-volume"];

impl CsiVolume {
    /// The driver whose limit holds for the volumes that a provisioner makes.
    pub(crate) fn driver(provisioner: &str) -> Option<&str> {
        let driver = migration::driver_of(provisioner).unwrap_or(provisioner);
        (!UNLIMITED_PLUGINS.contains(&provisioner)).then_some(driver)
    }

    /// What a volume of an old type is to its driver. Only a GCE disk has the `zone` in its handle.
    pub(crate) fn migrated(volume: corev1::Volume<'_>, zone: &str) -> Option<CsiVolume> {
        let (plugin, handle) = if let Some(source) = volume.aws_elastic_block_store().option() {
            let id = source.volume_id();
            let path = id.strip_prefix("aws://").and_then(|url| url.split_once('/'));
            ("kubernetes.io/aws-ebs", path.map_or(id, |(_, path)| path.trim_matches('/')).to_owned())
        } else if let Some(source) = volume.gce_persistent_disk().option() {
            ("kubernetes.io/gce-pd", format!("{zone}/{}", source.pd_name()))
        } else if let Some(source) = volume.azure_disk().option() {
            ("kubernetes.io/azure-disk", source.disk_uri().to_owned())
        } else if let Some(source) = volume.cinder().option() {
            ("kubernetes.io/cinder", source.volume_id().to_owned())
        } else {
            ("kubernetes.io/portworx-volume", volume.portworx_volume().option()?.volume_id().to_owned())
        };
        Some(CsiVolume { driver: migration::driver_of(plugin)?.to_owned(), handle })
    }
}

impl ClaimReference {
    pub(crate) fn parse(volume: corev1::Volume<'_>, pod_name: &str) -> Option<ClaimReference> {
        if let Some(source) = volume.persistent_volume_claim().option() {
            return Some(ClaimReference { name: source.claim_name().to_owned(), ephemeral: false });
        }
        let generated = || ClaimReference { name: format!("{pod_name}-{}", volume.name()), ephemeral: true };
        volume.ephemeral().is_set().then(generated)
    }
}

impl Disk {
    pub(crate) fn parse(volume: corev1::Volume<'_>) -> Option<Disk> {
        if let Some(source) = volume.gce_persistent_disk().option() {
            return Some(Disk::Gce { name: source.pd_name().to_owned(), read_only: source.read_only() });
        }
        if let Some(source) = volume.aws_elastic_block_store().option() {
            return Some(Disk::Aws { id: source.volume_id().to_owned() });
        }
        if let Some(source) = volume.iscsi().option() {
            return Some(Disk::Iscsi {
                qualified_name: source.iqn().to_owned(),
                read_only: source.read_only(),
            });
        }
        volume.rbd().option().map(|source| Disk::Rbd {
            monitors: source.monitors().iter().map(str::to_owned).collect(),
            pool: source.pool().to_owned(),
            image: source.image().to_owned(),
            read_only: source.read_only(),
        })
    }

    pub(crate) fn conflicts_with(&self, other: &Disk) -> bool {
        match (self, other) {
            (Disk::Gce { name, read_only }, Disk::Gce { name: other, read_only: also }) => {
                name == other && !(*read_only && *also)
            }
            (Disk::Aws { id }, Disk::Aws { id: other }) => id == other,
            (
                Disk::Iscsi { qualified_name, read_only },
                Disk::Iscsi { qualified_name: other, read_only: also },
            ) => qualified_name == other && !(*read_only && *also),
            (
                Disk::Rbd { monitors, pool, image, read_only },
                Disk::Rbd { monitors: theirs, pool: their_pool, image: their_image, read_only: also },
            ) => {
                monitors.iter().any(|monitor| theirs.contains(monitor))
                    && (pool, image) == (their_pool, their_image)
                    && !(*read_only && *also)
            }
            _ => false,
        }
    }
}
