//! The identity of a StatefulSet's pod: its name, its host name and its claims.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::views::appsv1::{
    ControllerRevision, PersistentVolumeClaimRetentionPolicyType, StatefulSet,
    StatefulSetPersistentVolumeClaimRetentionPolicy,
};
use apimachinery::views::corev1::{
    PersistentVolumeClaim, PersistentVolumeClaimMut, Pod, PodMut, PodSpec, PodTemplateSpec,
};
use apimachinery::views::metav1::OwnerReference;
use apimachinery::{Value, meta};
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use serde_json::json;

use crate::workloads::{history, pod_template};

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";

/// The number at the end of a pod's name, if the rest is the set's name.
pub(super) fn ordinal(set: StatefulSet<'_>, pod_name: &str) -> Option<i64> {
    let (parent, number) = pod_name.rsplit_once('-')?;
    if parent != set.meta().name() || !number.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    number.parse::<i32>().ok().map(i64::from)
}

pub(super) struct Identity<'a> {
    pub(super) set: StatefulSet<'a>,
    pub(super) cache: &'a Cache,
}

impl Identity<'_> {
    fn name(&self, ordinal: i64) -> String {
        format!("{}-{ordinal}", self.set.meta().name())
    }

    /// The claim templates with the names of their claims.
    fn claims(&self, ordinal: i64) -> impl Iterator<Item = (PersistentVolumeClaim<'_>, String)> {
        let pod = self.name(ordinal);
        let templates = self.set.spec().volume_claim_templates().iter();
        templates.map(move |template| (template, format!("{}-{pod}", template.meta().name())))
    }

    /// A new pod of a revision.
    pub(super) fn pod(&self, ordinal: i64, revision: ControllerRevision<'_>) -> Value {
        let name = self.name(ordinal);
        let template = history::template(revision);
        let template = PodTemplateSpec::of(&template);
        let mut pod = pod_template::new_pod(template, self.set);
        meta::of_mut(&mut pod).set_name(&name).set_label(history::OF_POD, revision.meta().name());
        PodMut::of(&mut pod).spec().hostname().set(&name);
        PodMut::of(&mut pod).spec().subdomain().set(self.set.spec().service_name());
        self.set_labels(ordinal, &mut pod);
        self.set_volumes(ordinal, template.spec(), &mut pod);
        pod
    }

    /// The pod with the label of its name and the volumes of its claims, if it lacks them.
    pub(super) fn repaired_pod(&self, ordinal: i64, pod: Pod<'_>) -> Option<Value> {
        let has_label = pod.meta().label(POD_NAME) == Some(pod.meta().name());
        let mounted = pod.spec().volumes().iter();
        let mounted: BTreeMap<&str, &str> =
            mounted.map(|volume| (volume.name(), volume.persistent_volume_claim().claim_name())).collect();
        let has_volumes = self
            .claims(ordinal)
            .all(|(template, claim)| mounted.get(template.meta().name()) == Some(&&*claim));
        if has_label && has_volumes {
            return None;
        }
        let mut repaired = pod.to_json();
        self.set_labels(ordinal, &mut repaired);
        if !has_volumes {
            self.set_volumes(ordinal, pod.spec(), &mut repaired);
        }
        Some(repaired)
    }

    fn set_labels(&self, ordinal: i64, pod: &mut Value) {
        let name = meta::of(pod).name().to_owned();
        meta::of_mut(pod)
            .set_label(POD_NAME, &name)
            .set_label("apps.kubernetes.io/pod-index", &ordinal.to_string());
    }

    /// A volume for each claim, and those of `spec` that have other names.
    fn set_volumes(&self, ordinal: i64, spec: PodSpec<'_>, pod: &mut Value) {
        let of_claim = |(template, claim): (PersistentVolumeClaim<'_>, String)| {
            let source = json!({"claimName": claim});
            json!({"name": template.meta().name(), "persistentVolumeClaim": source})
        };
        let replaced: BTreeSet<&str> =
            self.claims(ordinal).map(|(template, _)| template.meta().name()).collect();
        let others = spec.volumes().iter().filter(|volume| !replaced.contains(volume.name()));
        let volumes: Vec<Value> =
            self.claims(ordinal).map(of_claim).chain(others.map(|volume| volume.json().clone())).collect();
        if !volumes.is_empty() {
            PodMut::of(pod).spec().volumes().set_json(json!(volumes));
        }
    }

    /// The names of the claims that the pod lacks, each with the action that creates it.
    pub(super) fn missing_claims(&self, ordinal: i64, with_owners: bool) -> Vec<(String, Action)> {
        let meta = self.set.meta();
        let missing = self
            .claims(ordinal)
            .filter(|(_, name)| self.cache.get::<PersistentVolumeClaim>(meta.namespace(), name).is_none());
        let create = |(template, name): (PersistentVolumeClaim<'_>, String)| {
            let mut claim = template.to_json();
            meta::of_mut(&mut claim)
                .set_type("v1", "PersistentVolumeClaim")
                .set_name(&name)
                .set_namespace(meta.namespace());
            for (key, value) in self.set.spec().selector().match_labels().iter() {
                meta::of_mut(&mut claim).set_label(key, value);
            }
            PersistentVolumeClaimMut::of(&mut claim).status().remove();
            if with_owners {
                set_owners(&mut claim, self.owners(None, false));
            }
            let pod = format!("Pod {} in StatefulSet {}", self.name(ordinal), meta.name());
            let report = Report {
                regarding: self.set.identity(),
                done: ("SuccessfulCreate", format!("Create Claim {name} {pod} success")),
                failed: ("FailedCreate", format!("Create Claim {name} for {pod} failed error: {{}}")),
            };
            (name, Action::create(Kind::PersistentVolumeClaim, claim).reported(report))
        };
        missing.map(create).collect()
    }

    fn existing_claims(&self, ordinal: i64) -> impl Iterator<Item = PersistentVolumeClaim<'_>> {
        let namespace = self.set.meta().namespace();
        self.claims(ordinal)
            .filter_map(move |(_, name)| self.cache.get::<PersistentVolumeClaim>(namespace, &name))
    }

    fn retention(&self) -> StatefulSetPersistentVolumeClaimRetentionPolicy<'_> {
        self.set.spec().persistent_volume_claim_retention_policy()
    }

    /// Whether a claim for a new pod will be deleted, because it belongs to the pod's predecessor.
    pub(super) fn has_stale_claim(&self, ordinal: i64) -> bool {
        let pod = self.name(ordinal);
        let mut owners =
            self.existing_claims(ordinal).flat_map(|claim| claim.object_meta().owner_references());
        self.retention().when_scaled_enum() == PersistentVolumeClaimRetentionPolicyType::Delete
            && owners.any(|owner| refers_to(owner, Kind::Pod, &pod))
    }

    pub(super) fn terminating_claim(&self, ordinal: i64) -> Option<&str> {
        self.existing_claims(ordinal).find(|claim| claim.is_terminating()).map(|claim| claim.meta().name())
    }

    /// The owners of a pod's claims according to the retention policy: the set, or a pod that is being scaled down.
    fn owners(&self, pod: Option<Pod<'_>>, condemned: bool) -> Vec<Value> {
        match pod.filter(|_| {
            condemned
                && self.retention().when_scaled_enum() == PersistentVolumeClaimRetentionPolicyType::Delete
        }) {
            Some(pod) => vec![pod.controller_ref()],
            None if self.retention().when_deleted_enum()
                == PersistentVolumeClaimRetentionPolicyType::Delete =>
            {
                vec![self.set.controller_ref()]
            }
            None => Vec::new(),
        }
    }

    /// The owners of a claim: those with the name of the set or of the pod, and the others.
    fn split_owners<'b>(&self, ordinal: i64, claim: PersistentVolumeClaim<'b>) -> (Owners<'b>, Owners<'b>) {
        let (set, pod) = (self.set.meta().name(), self.name(ordinal));
        let owners = claim.object_meta().owner_references().iter();
        owners.partition(|owner| {
            refers_to(*owner, Kind::StatefulSet, set) || refers_to(*owner, Kind::Pod, &pod)
        })
    }

    /// Whether one of these is an earlier set or pod of the same name.
    fn has_stale(&self, ours: &Owners<'_>, pod: Option<Pod<'_>>) -> bool {
        let uids = [Some(self.set.meta().uid()), pod.map(|pod| pod.meta().uid())];
        ours.iter().any(|owner| !uids.contains(&Some(owner.uid())))
    }

    /// A warning for each claim that a policy of deletion does not apply to.
    pub(super) fn warn_of_other_controllers(&self, ordinal: i64, pod: Option<Pod<'_>>) -> Vec<Action> {
        let deletes = [self.retention().when_scaled(), self.retention().when_deleted()].contains(&"Delete");
        let foreign = self.existing_claims(ordinal).filter(|claim| {
            let (ours, others) = self.split_owners(ordinal, *claim);
            deletes && (self.has_stale(&ours, pod) || has_controller(&others))
        });
        let warn = |claim: PersistentVolumeClaim<'_>| {
            // The spelling is upstream's.
            let text = format!(
                "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a manging controller, the \
                 retention policy is ignored for this claim",
                claim.meta().name()
            );
            Action::warning(self.set, "ConflictingController", text)
        };
        foreign.map(warn).collect()
    }

    /// Updates the owners of a pod's claims. The policy does not apply to a claim that has another controller, or that
    /// belongs to an earlier set or pod of the same name.
    pub(super) fn claim_owners(&self, ordinal: i64, pod: Option<Pod<'_>>, condemned: bool) -> Vec<Action> {
        let update = |claim: PersistentVolumeClaim<'_>| {
            let (ours, others) = self.split_owners(ordinal, claim);
            let wanted = if has_controller(&others) { Vec::new() } else { self.owners(pod, condemned) };
            if self.has_stale(&ours, pod) || ours.into_iter().map(View::json).eq(&wanted) {
                return None;
            }
            let owners: Vec<Value> =
                others.into_iter().map(|owner| owner.json().clone()).chain(wanted).collect();
            let mut changed = claim.to_json();
            set_owners(&mut changed, owners);
            Some(Action::update(Kind::PersistentVolumeClaim, changed))
        };
        self.existing_claims(ordinal).filter_map(update).collect()
    }
}

type Owners<'a> = Vec<OwnerReference<'a>>;

fn has_controller(owners: &Owners<'_>) -> bool {
    owners.iter().any(|owner| owner.controller().unwrap_or(false))
}

fn refers_to(owner: OwnerReference<'_>, kind: Kind, name: &str) -> bool {
    owner.kind() == kind.name() && owner.api_version() == kind.api_version() && owner.name() == name
}

fn set_owners(claim: &mut Value, owners: Vec<Value>) {
    object_meta_mut(claim).owner_references().set_json(if owners.is_empty() {
        Value::Null
    } else {
        owners.into()
    });
}
