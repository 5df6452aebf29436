//! Persistent volumes, claims and their limits, from the watches.
//!
//! Invariants: if the scheduler is about to change a claim or volume, the new form is used (`assume`) until the watch
//! delivers another version of it or the change is withdrawn.
//! Not here: nodes that fulfil a pod's claims (plugins/volume_binding.rs).

mod binding;
mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use apimachinery::quantity::Quantity;
use apimachinery::selector::LabelSelector;
use apimachinery::views::{View, storagev1};
use apimachinery::{Value, meta};

use crate::labels::{Labels, selector, selects};

pub(crate) use binding::{Progress, VolumeBindingError, VolumePlan};
pub(crate) use objects::{BindingMode, Claim, StorageClass, Volume};

#[derive(Debug, Default)]
pub(crate) struct Storage {
    /// By namespace and name.
    claims: BTreeMap<(String, String), AssumeCacheEntry<Claim>>,
    volumes: BTreeMap<String, AssumeCacheEntry<Volume>>,
    classes: BTreeMap<String, StorageClass>,
    csi_nodes: BTreeMap<String, CsiNode>,
    drivers: BTreeMap<String, CsiDriver>,
    capacities: BTreeMap<String, Capacity>,
    /// The node of each VolumeAttachment.
    attachments: BTreeMap<String, String>,
    /// By node: the volumes attached to it, whether a pod still uses them or not, by VolumeAttachment.
    attached: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Debug)]
struct AssumeCacheEntry<T> {
    seen: Arc<T>,
    assumed: Option<Arc<T>>,
}

impl<T> AssumeCacheEntry<T> {
    fn current(&self) -> &Arc<T> {
        self.assumed.as_ref().unwrap_or(&self.seen)
    }
}

#[derive(Debug)]
struct CsiNode {
    drivers: BTreeSet<String>,
    /// Of the drivers that limit the number of volumes.
    limits: BTreeMap<String, i64>,
}

#[derive(Debug)]
struct CsiDriver {
    publishes_capacity: bool,
    /// Pods with its volumes avoid nodes on which it is not installed.
    is_required: bool,
}

/// Remaining space of a driver on some nodes.
#[derive(Debug)]
struct Capacity {
    class: String,
    bytes: i64,
    /// Largest volume, in bytes.
    volume_bytes_max: Option<i64>,
    nodes: Option<LabelSelector>,
}

/// The kinds of which `Storage` keeps objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageKind {
    Claim,
    Volume,
    Class,
    CsiNode,
    CsiDriver,
    Capacity,
    Attachment,
}

impl Storage {
    pub(crate) fn apply(&mut self, kind: StorageKind, object: &Arc<Value>) {
        let meta = meta::of(object);
        let name = meta.name().to_owned();
        match kind {
            StorageKind::Claim => {
                let kept = AssumeCacheEntry { seen: Arc::new(Claim::parse(object)), assumed: None };
                self.claims.insert((meta.namespace().to_owned(), name), kept);
            }
            StorageKind::Volume => {
                self.volumes
                    .insert(name, AssumeCacheEntry { seen: Arc::new(Volume::parse(object)), assumed: None });
            }
            StorageKind::Class => drop(self.classes.insert(name, StorageClass::parse(View::of(object)))),
            StorageKind::CsiNode => {
                let drivers = storagev1::CSINode::of(object).spec().drivers();
                let limits = (drivers.iter())
                    .filter_map(|driver| Some((driver.name().to_owned(), driver.allocatable().count()?)));
                let drivers = drivers.iter().map(|driver| driver.name().to_owned()).collect();
                self.csi_nodes.insert(name, CsiNode { drivers, limits: limits.collect() });
            }
            StorageKind::CsiDriver => {
                let spec = storagev1::CSIDriver::of(object).spec();
                let driver = CsiDriver {
                    publishes_capacity: spec.storage_capacity() == Some(true),
                    is_required: spec.prevent_pod_scheduling_if_missing() == Some(true),
                };
                self.drivers.insert(name, driver);
            }
            StorageKind::Capacity => {
                let capacity = storagev1::CSIStorageCapacity::of(object);
                let largest =
                    capacity.maximum_volume_size().amount().or_else(|| capacity.capacity().amount());
                let capacity = Capacity {
                    class: capacity.storage_class_name().to_owned(),
                    bytes: capacity.capacity().amount().map_or(0, Quantity::to_units),
                    volume_bytes_max: largest.map(Quantity::to_units),
                    nodes: capacity.node_topology().option().map(selector),
                };
                self.capacities.insert(format!("{}/{name}", meta.namespace()), capacity);
            }
            StorageKind::Attachment => {
                self.detach(&name);
                let spec = storagev1::VolumeAttachment::of(object).spec();
                let node = spec.node_name().to_owned();
                let volume = spec.source().persistent_volume_name().unwrap_or("").to_owned();
                self.attached.entry(node.clone()).or_default().insert(name.clone(), volume);
                self.attachments.insert(name, node);
            }
        }
    }

    pub(crate) fn delete(&mut self, kind: StorageKind, object: &Value) {
        let meta = meta::of(object);
        let name = meta.name();
        match kind {
            StorageKind::Claim => drop(self.claims.remove(&(meta.namespace().to_owned(), name.to_owned()))),
            StorageKind::Volume => drop(self.volumes.remove(name)),
            StorageKind::Class => drop(self.classes.remove(name)),
            StorageKind::CsiNode => drop(self.csi_nodes.remove(name)),
            StorageKind::CsiDriver => drop(self.drivers.remove(name)),
            StorageKind::Capacity => drop(self.capacities.remove(&format!("{}/{name}", meta.namespace()))),
            StorageKind::Attachment => self.detach(name),
        }
    }

    fn detach(&mut self, attachment: &str) {
        let Some(node) = self.attachments.remove(attachment) else { return };
        if let Some(here) = self.attached.get_mut(&node) {
            here.remove(attachment);
            if here.is_empty() {
                self.attached.remove(&node);
            }
        }
    }

    pub(crate) fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<Claim>> {
        self.claims.get(&(namespace.to_owned(), name.to_owned())).map(AssumeCacheEntry::current)
    }

    pub(crate) fn volume(&self, name: &str) -> Option<&Arc<Volume>> {
        self.volumes.get(name).map(AssumeCacheEntry::current)
    }

    pub(crate) fn class(&self, name: &str) -> Option<&StorageClass> {
        self.classes.get(name)
    }

    /// Volumes of a class, by name.
    pub(crate) fn volumes_of_class<'a>(&'a self, class: &'a str) -> impl Iterator<Item = &'a Arc<Volume>> {
        self.volumes.values().map(AssumeCacheEntry::current).filter(move |volume| volume.class == class)
    }

    /// Maximum number of attached volumes per driver on a node. `None`: no driver has a limit.
    pub(crate) fn limits(&self, node: &str) -> Option<&BTreeMap<String, i64>> {
        self.csi_nodes.get(node).map(|known| &known.limits).filter(|limits| !limits.is_empty())
    }

    pub(crate) fn has_csi_node(&self, node: &str) -> bool {
        self.csi_nodes.contains_key(node)
    }

    /// Whether the driver keeps pods from the node until it is installed there.
    pub(crate) fn lacks_driver(&self, node: &str, driver: &str) -> bool {
        self.drivers.get(driver).is_some_and(|driver| driver.is_required)
            && !self.csi_nodes.get(node).is_some_and(|known| known.drivers.contains(driver))
    }

    /// Volumes attached to a node.
    pub(crate) fn attached(&self, node: &str) -> impl Iterator<Item = &Arc<Volume>> {
        let here = self.attached.get(node).into_iter().flat_map(BTreeMap::values);
        here.filter_map(|volume| self.volume(volume))
    }

    /// Whether the driver has room for a volume of this size on a node with these labels. Drivers that do not publish
    /// their capacity always have.
    pub(crate) fn has_space(&self, class: &StorageClass, bytes: Option<i64>, node_labels: &Labels) -> bool {
        let Some(bytes) = bytes.filter(|_| self.publishes_capacity(class)) else { return true };
        self.space_bytes(class, bytes, node_labels).is_some()
    }

    fn publishes_capacity(&self, class: &StorageClass) -> bool {
        self.drivers.get(&class.provisioner).is_some_and(|driver| driver.publishes_capacity)
    }

    /// The published capacity from which a volume of this size would be taken.
    pub(crate) fn space_bytes(&self, class: &StorageClass, bytes: i64, node_labels: &Labels) -> Option<i64> {
        let suffices = |capacity: &&Capacity| {
            capacity.class == class.name
                && capacity.volume_bytes_max.is_some_and(|most| most >= bytes)
                && capacity.nodes.as_ref().is_some_and(|nodes| selects(nodes, node_labels))
        };
        let found = self.capacities.values().find(suffices).filter(|_| self.publishes_capacity(class));
        found.map(|capacity| capacity.bytes)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_are_attached_where_the_latest_objects_say() {
        let mut storage = Storage::default();
        for name in ["v1", "v2"] {
            storage.apply(StorageKind::Volume, &Arc::new(json!({"metadata": {"name": name}})));
        }
        let attachment = |name: &str, node: &str, volume: &str| {
            Arc::new(json!({"metadata": {"name": name},
                "spec": {"nodeName": node, "source": {"persistentVolumeName": volume}}}))
        };
        let on = |storage: &Storage, node: &str| -> Vec<String> {
            storage.attached(node).map(|volume| volume.name.clone()).collect()
        };
        storage.apply(StorageKind::Attachment, &attachment("a", "n1", "v1"));
        storage.apply(StorageKind::Attachment, &attachment("b", "n1", "v2"));
        assert_eq!(on(&storage, "n1"), ["v1", "v2"]);
        storage.apply(StorageKind::Attachment, &attachment("a", "n2", "v1"));
        storage.delete(StorageKind::Attachment, &attachment("b", "n1", "v2"));
        assert_eq!((on(&storage, "n1"), on(&storage, "n2")), (vec![], vec!["v1".to_owned()]));
    }
}
