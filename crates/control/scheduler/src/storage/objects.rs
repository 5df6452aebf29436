//! Claims, volumes and storage classes, parsed once.
//!
//! Source: k8s.io/component-helpers storage/volume.

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::quantity::Quantity;
use apimachinery::selector::LabelSelector;
use apimachinery::views::corev1::{PersistentVolumeClaimPhase, PersistentVolumePhase};
use apimachinery::views::{self, Map, View, corev1, storagev1};
use placement::NodeSelector;

use crate::labels::{Labels, labels_of, selector, selects};
use crate::volumes::CsiVolume;

/// On a claim: the node for which a volume is to be made.
pub(super) const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim: the controller has finished binding it.
const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Older way to name a storage class.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// A class whose volumes are not made on demand.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
const DEFAULT_VOLUME_MODE: &str = "Filesystem";

#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    /// Empty if the claim names none.
    pub(crate) class: String,
    pub(crate) volume: String,
    /// Bound, and the controller is done with it.
    pub(crate) bound: bool,
    pub(crate) lost: bool,
    pub(crate) deleting: bool,
    pub(crate) access_modes: Vec<String>,
    pub(crate) request_bytes: Option<i64>,
    selector: Option<LabelSelector>,
    volume_mode: String,
    attributes_class: Option<String>,
    pub(crate) selected_node: Option<String>,
    /// Uid of the pod for which the claim was made, if any.
    pub(crate) controller: String,
    pub(crate) object: Arc<Value>,
}

#[derive(Debug)]
pub(crate) struct Volume {
    pub(crate) name: String,
    /// Namespace, name and uid of the claim for which the volume is reserved. The uid may be empty.
    pub(crate) claim: Option<(String, String, String)>,
    pub(crate) capacity_bytes: i64,
    pub(crate) class: String,
    access_modes: Vec<String>,
    volume_mode: String,
    attributes_class: Option<String>,
    available: bool,
    deleting: bool,
    pub(crate) nodes: NodeSelector,
    pub(crate) labels: Labels,
    pub(crate) csi: Option<CsiVolume>,
    /// For a volume of an old type.
    pub(crate) migrated: Option<CsiVolume>,
    pub(crate) object: Arc<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BindingMode {
    Immediate,
    WaitForFirstConsumer,
    Unset,
}

#[derive(Debug)]
pub(crate) struct StorageClass {
    pub(crate) name: String,
    pub(crate) provisioner: String,
    pub(crate) binding: BindingMode,
    /// Each term lists labels with the values that a node may have.
    topologies: Vec<Vec<(String, Vec<String>)>>,
}

impl Claim {
    pub(crate) fn parse(object: &Arc<Value>) -> Claim {
        let claim = corev1::PersistentVolumeClaim::of(object);
        let (meta, spec) = (claim.metadata(), claim.spec());
        Claim {
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
            uid: meta.uid().to_owned(),
            class: meta.annotation(CLASS_ANNOTATION).or(spec.storage_class_name()).unwrap_or("").to_owned(),
            volume: spec.volume_name().to_owned(),
            bound: !spec.volume_name().is_empty() && meta.annotation(BIND_COMPLETED).is_some(),
            lost: claim.status().phase_enum() == PersistentVolumeClaimPhase::Lost,
            deleting: meta.deletion_timestamp().is_some(),
            access_modes: spec.access_modes().iter().map(str::to_owned).collect(),
            request_bytes: storage_bytes(spec.resources().requests()),
            selector: spec.selector().option().map(selector),
            volume_mode: spec.volume_mode().unwrap_or(DEFAULT_VOLUME_MODE).to_owned(),
            attributes_class: spec
                .volume_attributes_class_name()
                .map(str::to_owned)
                .filter(|name| !name.is_empty()),
            selected_node: meta.annotation(SELECTED_NODE).map(str::to_owned),
            controller: meta.controller().map_or("", |owner| owner.uid).to_owned(),
            object: object.clone(),
        }
    }

    /// `namespace/name`.
    pub(crate) fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl Volume {
    pub(crate) fn parse(object: &Arc<Value>) -> Volume {
        let volume = corev1::PersistentVolume::of(object);
        let (meta, spec) = (volume.metadata(), volume.spec());
        let claim = spec.claim_ref().option();
        let zone = meta
            .label("failure-domain.beta.kubernetes.io/zone")
            .or(meta.label("topology.kubernetes.io/zone"));
        Volume {
            name: meta.name().to_owned(),
            claim: claim
                .map(|claim| (claim.namespace().to_owned(), claim.name().to_owned(), claim.uid().to_owned())),
            capacity_bytes: storage_bytes(spec.capacity()).unwrap_or(0),
            class: meta.annotation(CLASS_ANNOTATION).unwrap_or(spec.storage_class_name()).to_owned(),
            access_modes: spec.access_modes().iter().map(str::to_owned).collect(),
            volume_mode: spec.volume_mode().unwrap_or(DEFAULT_VOLUME_MODE).to_owned(),
            attributes_class: spec
                .volume_attributes_class_name()
                .map(str::to_owned)
                .filter(|name| !name.is_empty()),
            available: volume.status().phase_enum() == PersistentVolumePhase::Available,
            deleting: meta.deletion_timestamp().is_some(),
            nodes: NodeSelector::of(spec.node_affinity().required()),
            labels: labels_of(object),
            csi: spec.csi().option().map(|csi| CsiVolume {
                driver: csi.driver().to_owned(),
                handle: csi.volume_handle().to_owned(),
            }),
            // These sources have the same fields as in a pod.
            migrated: CsiVolume::migrated(View::of(spec.json()), zone.unwrap_or_default()),
            object: object.clone(),
        }
    }

    /// Whether nodes with these labels can use the volume.
    pub(crate) fn reaches(&self, node_labels: &Labels) -> bool {
        self.nodes.matches("", node_labels)
    }

    /// Whether the volume is reserved for or bound to this claim.
    pub(crate) fn belongs_to(&self, claim: &Claim) -> bool {
        self.claim.as_ref().is_some_and(|(namespace, name, uid)| {
            (namespace, name) == (&claim.namespace, &claim.name) && (uid.is_empty() || *uid == claim.uid)
        })
    }

    /// Whether the volume could hold the claim, wherever it is.
    fn could_hold(&self, claim: &Claim) -> bool {
        (self.claim.is_none() || self.belongs_to(claim))
            && self.capacity_bytes >= claim.request_bytes.unwrap_or(0)
            && self.volume_mode == claim.volume_mode
            && self.attributes_class == claim.attributes_class
            && !self.deleting
    }

    fn is_free_for(&self, claim: &Claim) -> bool {
        self.available
            && claim.selector.as_ref().is_none_or(|selector| selects(selector, &self.labels))
            && self.class == claim.class
            && claim.access_modes.iter().all(|mode| self.access_modes.contains(mode))
    }

    /// The volume for a claim on a node with these labels: the one that is reserved for it, else the smallest free one
    /// that suits. `taken` are volumes that other claims of the pod get.
    pub(crate) fn choose<'a>(
        claim: &Claim,
        volumes: impl Iterator<Item = &'a Arc<Volume>>,
        node_labels: &Labels,
        taken: &[&Arc<Volume>],
    ) -> Option<&'a Arc<Volume>> {
        let mut smallest: Option<&Arc<Volume>> = None;
        for volume in volumes.filter(|volume| volume.could_hold(claim)) {
            if taken.iter().any(|other| other.name == volume.name) {
                continue;
            }
            let reaches = volume.reaches(node_labels);
            if volume.belongs_to(claim) {
                return reaches.then_some(volume);
            }
            let smaller = smallest.is_none_or(|known| known.capacity_bytes > volume.capacity_bytes);
            if smaller && reaches && volume.is_free_for(claim) {
                smallest = Some(volume);
            }
        }
        smallest
    }
}

impl StorageClass {
    pub(crate) fn parse(class: storagev1::StorageClass<'_>) -> StorageClass {
        let expressions = |term: corev1::TopologySelectorTerm<'_>| {
            let labels = term.match_label_expressions().iter();
            labels
                .map(|label| (label.key().to_owned(), label.values().iter().map(str::to_owned).collect()))
                .collect()
        };
        StorageClass {
            name: class.metadata().name().to_owned(),
            provisioner: class.provisioner().to_owned(),
            binding: match class.volume_binding_mode() {
                Some("WaitForFirstConsumer") => BindingMode::WaitForFirstConsumer,
                Some(_) => BindingMode::Immediate,
                None => BindingMode::Unset,
            },
            topologies: class.allowed_topologies().iter().map(expressions).collect(),
        }
    }

    /// Whether volumes of this class can be made for a node with these labels.
    pub(crate) fn provisions(&self, node_labels: &Labels) -> bool {
        let allowed = |term: &Vec<(String, Vec<String>)>| {
            !term.is_empty()
                && term
                    .iter()
                    .all(|(key, values)| node_labels.get(key).is_some_and(|value| values.contains(value)))
        };
        !self.provisioner.is_empty()
            && self.provisioner != NO_PROVISIONER
            && (self.topologies.is_empty() || self.topologies.iter().any(allowed))
    }
}

fn storage_bytes<'a>(resources: Map<'a, views::Quantity<'a>>) -> Option<i64> {
    resources.get("storage")?.amount().map(Quantity::to_units)
}
