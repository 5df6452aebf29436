//! Binding the claims of a pod to volumes on the chosen node.
//!
//! The scheduler reserves existing volumes (`spec.claimRef`) and asks for new ones (an annotation on the claim); the
//! persistent volume controller does the rest. A plan is done when all its claims are bound. Source: Kubernetes 1.36
//! scheduler `volumebinding/binder.go`.

use std::sync::Arc;

use apimachinery::views::{ViewMut, corev1};
use apimachinery::{Value, meta};
use serde_json::json;

use super::objects::SELECTED_NODE;
use super::{Claim, Storage, Volume};
use crate::labels::Labels;

/// On a volume: the scheduler or the controller chose the claim, not a person.
const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// What has to be written before a pod can be bound to its node.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumePlan {
    /// Existing volumes in their new form, each with the claim it is for.
    pub(crate) volumes: Vec<(Arc<Value>, Arc<Claim>)>,
    /// Claims in their new form, for which volumes are to be made.
    pub(crate) claims: Vec<Arc<Value>>,
}

/// How far the volumes or the devices of a plan are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress<E> {
    Done,
    Waiting,
    Failed(E),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum VolumeBindingError {
    #[error("failed to check binding: persistentvolume \"{name}\" not found")]
    VolumeNotFound { name: String },
    #[error("failed to check binding: persistentvolumeclaim \"{name}\" not found")]
    ClaimNotFound { name: String },
    #[error("failed to check provisioning pvc: persistentvolumeclaim \"{name}\" not found")]
    ProvisionedClaimNotFound { name: String },
    #[error("pv \"{volume}\" node affinity doesn't match node \"{node}\": no matching NodeSelectorTerms")]
    NodeAffinity { volume: String, node: String },
    #[error("ClaimRef got reset for pv \"{volume}\"")]
    ClaimRefReset { volume: String },
    #[error("selectedNode annotation reset for PVC \"{claim}\"")]
    AnnotationsReset { claim: String },
    #[error("provisioning failed for PVC \"{claim}\"")]
    Provisioning { claim: String },
}

impl VolumePlan {
    pub(crate) fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.claims.is_empty()
    }

    pub(crate) fn reserve(&mut self, volume: &Volume, claim: &Arc<Claim>) {
        let mut object = Value::clone(&volume.object);
        let reserved = volume.belongs_to(claim);
        corev1::PersistentVolumeMut::of(&mut object).spec().claim_ref().set_json(json!({
            "kind": "PersistentVolumeClaim",
            "apiVersion": "v1",
            "namespace": claim.namespace,
            "name": claim.name,
            "uid": claim.uid,
            "resourceVersion": meta::of(&claim.object).resource_version(),
        }));
        if !reserved {
            meta::of_mut(&mut object).set_annotation(BOUND_BY_CONTROLLER, "yes");
        }
        self.volumes.push((Arc::new(object), claim.clone()));
    }

    pub(crate) fn provision(&mut self, claim: &Claim, node: &str) {
        let mut object = Value::clone(&claim.object);
        meta::of_mut(&mut object).set_annotation(SELECTED_NODE, node);
        self.claims.push(Arc::new(object));
    }
}

impl Storage {
    /// Reads the plan's objects in their new form from now on, so that no other pod gets the same volumes.
    pub(crate) fn assume(&mut self, plan: &VolumePlan) {
        for (object, _) in &plan.volumes {
            if let Some(kept) = self.volumes.get_mut(meta::of(object).name()) {
                kept.assumed = Some(Arc::new(Volume::parse(object)));
            }
        }
        for object in &plan.claims {
            let meta = meta::of(object);
            if let Some(kept) = self.claims.get_mut(&(meta.namespace().to_owned(), meta.name().to_owned())) {
                kept.assumed = Some(Arc::new(Claim::parse(object)));
            }
        }
    }

    /// Withdraws an assumed plan.
    pub(crate) fn forget(&mut self, plan: &VolumePlan) {
        for (object, _) in &plan.volumes {
            self.volumes.get_mut(meta::of(object).name()).into_iter().for_each(|kept| kept.assumed = None);
        }
        for object in &plan.claims {
            let meta = meta::of(object);
            let key = (meta.namespace().to_owned(), meta.name().to_owned());
            self.claims.get_mut(&key).into_iter().for_each(|kept| kept.assumed = None);
        }
    }

    /// `written` is the plan with the objects as the API server has stored them.
    pub(crate) fn progress(
        &self,
        written: &VolumePlan,
        node: &str,
        node_labels: &Labels,
    ) -> Progress<VolumeBindingError> {
        let mut progress = Progress::Done;
        for (object, claim) in &written.volumes {
            let name = meta::of(object).name();
            let Some(volume) = self.volumes.get(name).map(|kept| &kept.seen) else {
                return Progress::Failed(VolumeBindingError::VolumeNotFound { name: name.to_owned() });
            };
            if revision(&volume.object) < revision(object) {
                progress = Progress::Waiting;
                continue;
            }
            if let Some(conflict) = unreachable(volume, node, node_labels) {
                return Progress::Failed(conflict);
            }
            if volume.claim.as_ref().is_none_or(|(_, _, uid)| uid.is_empty()) {
                return Progress::Failed(VolumeBindingError::ClaimRefReset { volume: name.to_owned() });
            }
            match self.seen_claim(&claim.namespace, &claim.name) {
                None => {
                    return Progress::Failed(VolumeBindingError::ClaimNotFound { name: claim.name.clone() });
                }
                Some(claim) if !claim.bound => progress = Progress::Waiting,
                Some(_) => {}
            }
        }
        for object in &written.claims {
            let meta = meta::of(object);
            let Some(claim) = self.seen_claim(meta.namespace(), meta.name()) else {
                return Progress::Failed(VolumeBindingError::ProvisionedClaimNotFound {
                    name: meta.name().to_owned(),
                });
            };
            if revision(&claim.object) < revision(object) {
                progress = Progress::Waiting;
                continue;
            }
            if claim.selected_node.as_deref() != Some(node) {
                let has_none = meta::of(&claim.object).annotations().next().is_none();
                let claim = claim.name.clone();
                return Progress::Failed(match has_none {
                    true => VolumeBindingError::AnnotationsReset { claim },
                    false => VolumeBindingError::Provisioning { claim },
                });
            }
            let volume = self.volumes.get(&claim.volume).map(|kept| &kept.seen);
            if let Some(conflict) = volume.and_then(|volume| unreachable(volume, node, node_labels)) {
                return Progress::Failed(conflict);
            }
            if !claim.bound || volume.is_none() {
                progress = Progress::Waiting;
            }
        }
        progress
    }

    fn seen_claim(&self, namespace: &str, name: &str) -> Option<&Arc<Claim>> {
        self.claims.get(&(namespace.to_owned(), name.to_owned())).map(|kept| &kept.seen)
    }
}

fn unreachable(volume: &Volume, node: &str, node_labels: &Labels) -> Option<VolumeBindingError> {
    let conflict = || VolumeBindingError::NodeAffinity { volume: volume.name.clone(), node: node.to_owned() };
    (!volume.reaches(node_labels)).then(conflict)
}

/// The resource version as a number; 0 if the API server uses other texts, which are then never compared.
fn revision(object: &Value) -> u64 {
    meta::of(object).resource_version().parse().unwrap_or(0)
}
