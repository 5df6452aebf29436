//! Stands in for the controllers and drivers that create claims, make volumes and hand out devices.
//!
//! Provisioners are taken to succeed. A volume that is made for a node can be used in that node's zone.

use std::sync::Arc;

use apimachinery::views::{View, ViewMut, corev1, resourcev1};
use apimachinery::{Value, meta};
use serde_json::json;

use super::rehearsal::Rehearsal;
use crate::devices::DeviceKind;
use crate::plugins::Plan;
use crate::pod::Pod;
use crate::storage::{BindingMode, Claim, StorageKind, Volume};
use crate::watches::Source;

const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
const ZONE: &str = "topology.kubernetes.io/zone";

impl Rehearsal<'_> {
    /// Adds a PersistentVolumeClaim, and binds it unless its class waits for a pod.
    pub(super) fn create_claim(&mut self, mut object: Value) {
        if corev1::PersistentVolumeClaim::of(&object).spec().storage_class_name().is_none()
            && let Some(class) = self.default_class.as_deref()
        {
            corev1::PersistentVolumeClaimMut::of(&mut object).spec().storage_class_name().set(class);
        }
        let object = Arc::new(object);
        self.cluster.storage.apply(StorageKind::Claim, &object);
        let (claim, storage) = (Claim::parse(&object), &self.cluster.storage);
        let class = storage.class(&claim.class);
        if let Some(named) = storage.volume(&claim.volume) {
            return self.bind(&claim, Value::clone(&named.object));
        }
        if class.is_some_and(|class| class.binding == BindingMode::WaitForFirstConsumer) {
            return;
        }
        let free = storage.volumes_of_class(&claim.class);
        let free: Vec<_> =
            free.filter(|volume| volume.claim.is_none() || volume.belongs_to(&claim)).collect();
        let existing = self
            .cluster
            .nodes()
            .find_map(|node| Volume::choose(&claim, free.iter().copied(), &node.labels, &[]));
        if let Some(volume) = existing {
            self.bind(&claim, Value::clone(&volume.object));
        } else if class.is_some_and(|class| self.cluster.nodes().any(|node| class.provisions(&node.labels))) {
            self.provision(&claim, None);
        }
    }

    /// Each pod gets new claims for its ephemeral volumes.
    pub(super) fn create_ephemeral_claims(&mut self, pod: &Pod) {
        for volume in pod.view().spec().volumes() {
            if let Some(template) = volume.ephemeral().volume_claim_template().option() {
                self.create_claim(owned(pod, volume.name(), template.spec().json()));
            }
        }
    }

    /// Carries out what the scheduler writes before it binds the pod.
    pub(super) fn fulfil(&mut self, plan: &Plan, pod: &Pod, node: &str) {
        for (volume, claim) in &plan.volumes.volumes {
            self.bind(claim, Value::clone(volume));
        }
        let zone = self.cluster.node(node).and_then(|node| node.labels.get(ZONE).cloned());
        for claim in plan.volumes.claims.iter().map(Claim::parse) {
            let is_shared = claim.access_modes.iter().any(|mode| mode.ends_with("Many"));
            self.provision(&claim, zone.as_deref().filter(|_| !is_shared));
        }
        for planned in &plan.devices.claims {
            let mut object = Value::clone(&planned.object);
            let mut claim = resourcev1::ResourceClaimMut::of(&mut object);
            if let Some(allocation) = &planned.allocation {
                claim.status().allocation().set_json(allocation.clone());
            }
            claim
                .status()
                .reserved_for()
                .push(json!({"resource": "pods", "name": pod.name, "uid": &*pod.uid}));
            self.cluster.devices.apply(DeviceKind::Claim, &Arc::new(object));
        }
    }

    /// Frees the devices that no other pod uses.
    pub(super) fn release_devices(&mut self, pod: &Pod) {
        let devices = &mut self.cluster.devices;
        let claims = devices.of_pod(pod).unwrap_or_default();
        let freed: Vec<Arc<Value>> = claims.into_iter().filter_map(|claim| claim.deallocated(pod)).collect();
        let extended = devices.extended(pod).and_then(|extended| Some(extended.outdated?.object.clone()));
        for claim in freed {
            devices.apply(DeviceKind::Claim, &claim);
        }
        if let Some(claim) = extended {
            devices.delete(DeviceKind::Claim, &claim);
        }
    }

    fn provision(&mut self, claim: &Claim, zone: Option<&str>) {
        let name = format!("<volume of {}>", claim.full_name());
        let driver = self.cluster.storage.class(&claim.class).map(|class| class.provisioner.as_str());
        let term = |zone| json!({"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]});
        let affinity = zone.map(|zone| json!({"required": {"nodeSelectorTerms": [term(zone)]}}));
        let spec = json!({"csi": {"driver": driver, "volumeHandle": name}, "nodeAffinity": affinity});
        self.bind(claim, json!({"metadata": {"name": name}, "spec": spec}));
    }

    fn bind(&mut self, claim: &Claim, mut volume: Value) {
        let reference = json!({"namespace": claim.namespace, "name": claim.name, "uid": claim.uid});
        corev1::PersistentVolumeMut::of(&mut volume).spec().claim_ref().set_json(reference);
        let mut bound = Value::clone(&claim.object);
        meta::of_mut(&mut bound).set_annotation("pv.kubernetes.io/bind-completed", "yes");
        corev1::PersistentVolumeClaimMut::of(&mut bound).spec().volume_name().set(meta::of(&volume).name());
        self.cluster.storage.apply(StorageKind::Volume, &Arc::new(volume));
        self.cluster.storage.apply(StorageKind::Claim, &Arc::new(bound));
    }
}

/// The class of claims that name none: of several defaults the newest.
pub(super) fn default_class(snapshot: &crate::snapshot::Snapshot) -> Option<String> {
    let classes = snapshot.of(Source::Storage(StorageKind::Class)).map(|class| meta::of(class));
    let defaults = classes.filter(|class| class.annotation(DEFAULT_CLASS) == Some("true"));
    defaults.max_by_key(|class| class.creation_timestamp()).map(|class| class.name().to_owned())
}

/// A claim that is made for one pod.
pub(super) fn owned(pod: &Pod, suffix: &str, spec: &Value) -> Value {
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": &*pod.uid, "controller": true});
    let name = format!("{}-{suffix}", pod.name);
    json!({"metadata": {"name": name, "namespace": pod.namespace, "uid": name, "ownerReferences": [owner]}, "spec": spec})
}
