//! A workload as its controller reads it: how many pods it wants, which it has, and what a new one looks like.
//!
//! Pure. Any kind with a template of pods at `spec.template` counts as one that keeps `spec.replicas` of them.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use apimachinery::views::batchv1::JobConditionType;
use apimachinery::views::corev1::ConditionStatus;
use apimachinery::views::{View, ViewMut, appsv1, batchv1, corev1};
use apimachinery::{Value, meta};
use serde_json::json;

use super::claims::owned;
use super::quotas::Quotas;
use super::rehearsal::{Rehearsal, controller_uid, is_ordered, ordinal};
use super::{Fate, PodOutcome};
use crate::cluster::WorkloadKind;
use crate::devices::DeviceKind;
use crate::node::Node;
use crate::pod::Pod;
use crate::snapshot::Snapshot;
use crate::watches::Source;

/// Labels by which controllers tell the pods of one revision from those of others.
const REVISION_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

pub(super) struct Workload {
    pub(super) object: Value,
    pub(super) shape: Shape,
    /// A new pod, without its name.
    pub(super) pod: Value,
    /// Why the API server refuses such a pod.
    pub(super) refusal: Option<String>,
    /// The `spec.spec` of the ResourceClaimTemplates that the pod names.
    pub(super) device_templates: BTreeMap<String, Value>,
    /// The stored pods, those with a node first.
    pods: Vec<Arc<Pod>>,
    /// Their template differs from the new one.
    is_outdated: bool,
    /// The controller of new pods.
    owner: Value,
}

pub(super) enum Shape {
    Single,
    /// Pods that the scheduler spreads if `is_set`, as it does those of a ReplicaSet.
    Replicas {
        count: i64,
        is_set: bool,
    },
    Ordinals(Range<i64>),
    EachNode,
}

/// `None` if the object is no workload.
pub(super) fn template(object: &Value) -> Option<corev1::PodTemplateSpec<'_>> {
    let template = match (meta::of(object).group(), meta::of(object).kind()) {
        ("", "Pod") => View::of(object),
        ("batch", "CronJob") => batchv1::CronJob::of(object).spec().job_template().spec().template(),
        _ => appsv1::Deployment::of(object).spec().template(),
    };
    Some(template).filter(|template: &corev1::PodTemplateSpec<'_>| !template.spec().containers().is_empty())
}

impl Shape {
    fn of(object: &Value, replicas: Option<i64>) -> Shape {
        let stated = replicas.or(appsv1::Deployment::of(object).spec().replicas()).unwrap_or(1).max(0);
        let of_job = |spec: batchv1::JobSpec<'_>, succeeded: i64| {
            let parallelism = replicas.or(spec.parallelism()).unwrap_or(1);
            let left = spec.completions().map_or(parallelism, |completions| completions - succeeded);
            Shape::Replicas { count: parallelism.min(left).max(0), is_set: false }
        };
        match (meta::of(object).group(), meta::of(object).kind()) {
            ("", "Pod") if replicas.is_none() => Shape::Single,
            ("", "Pod") => Shape::Replicas { count: stated, is_set: false },
            ("apps", "DaemonSet") => Shape::EachNode,
            ("apps", "StatefulSet") => {
                let start = appsv1::StatefulSet::of(object).spec().ordinals().start();
                Shape::Ordinals(start..start.saturating_add(stated))
            }
            ("batch", "CronJob") => of_job(batchv1::CronJob::of(object).spec().job_template().spec(), 0),
            ("batch", "Job") => {
                let (spec, status) = (batchv1::Job::of(object).spec(), batchv1::Job::of(object).status());
                let ends = |it: batchv1::JobCondition<'_>| {
                    matches!(it.type_enum(), JobConditionType::Complete | JobConditionType::Failed)
                        && it.status_enum() == ConditionStatus::True
                };
                match status.conditions().iter().any(ends) {
                    true => Shape::Replicas { count: 0, is_set: false },
                    false => of_job(spec, status.succeeded()),
                }
            }
            _ => Shape::Replicas { count: stated, is_set: true },
        }
    }

    /// Without the pods of a DaemonSet.
    pub(super) fn pods(&self) -> u64 {
        match self {
            Shape::Single => 1,
            Shape::Replicas { count, .. } => count.unsigned_abs(),
            Shape::Ordinals(range) => range.end.abs_diff(range.start),
            Shape::EachNode => 0,
        }
    }
}

impl Workload {
    /// `stored` is the object of the same name in the cluster. `None` if the object is no workload.
    pub(super) fn new(
        snapshot: &Snapshot,
        object: Value,
        stored: Option<&Value>,
        replicas: Option<i64>,
    ) -> Option<Workload> {
        let (new, about, shape) = (template(&object)?, meta::of(&object), Shape::of(&object, replicas));
        let labels =
            |template: corev1::PodTemplateSpec<'_>| meta::of(template.json()).field("labels").cloned();
        let is_outdated = !matches!(shape, Shape::Single)
            && stored
                .and_then(template)
                .is_some_and(|old| old.spec().json() != new.spec().json() || labels(old) != labels(new));
        let pods = stored.map_or_else(Vec::new, |stored| pods_of(snapshot, stored));
        let created = |pod: &&Arc<Pod>| meta::of(&pod.whole()).creation_timestamp().to_owned();
        let sibling = pods.iter().filter(|_| !is_outdated).max_by_key(created);
        let annotations = meta::of(new.json()).field("annotations");
        let metadata =
            json!({"namespace": about.namespace(), "labels": labels(new), "annotations": annotations});
        let mut pod =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": new.spec().json()});
        let is_set = matches!(shape, Shape::Replicas { is_set: true, .. } | Shape::Ordinals(_));
        let revision_label = REVISION_LABELS[usize::from(!matches!(shape, Shape::Replicas { .. }))];
        match sibling.map(|sibling| sibling.labels.get(revision_label)) {
            Some(Some(revision)) => drop(meta::of_mut(&mut pod).set_label(revision_label, revision)),
            None if is_set => drop(meta::of_mut(&mut pod).set_label(revision_label, "new")),
            _ => {}
        }
        if about.group() == "batch" {
            meta::of_mut(&mut pod).set_label("job-name", about.name());
            meta::of_mut(&mut pod).set_label("batch.kubernetes.io/job-name", about.name());
        }
        let name = format!("{} of {}", about.kind(), about.name());
        let kind = if is_set { "ReplicaSet" } else { "Workload" };
        let own = json!([{"apiVersion": "apps/v1", "kind": kind, "name": name, "controller": true,
            "uid": format!("{name} in {}", about.namespace())}]);
        let owner = sibling.and_then(|sibling| meta::of(&sibling.whole()).field("ownerReferences").cloned());
        let owner = if matches!(shape, Shape::Single) { json!([]) } else { owner.unwrap_or(own) };
        let device_templates = BTreeMap::new();
        let mut workload =
            Workload { object, shape, pod, refusal: None, device_templates, pods, is_outdated, owner };
        workload.pod = workload.with_volumes(workload.pod.clone(), "0");
        Some(workload)
    }

    pub(super) fn name(&self) -> String {
        format!("{}/{}", meta::of(&self.object).kind(), meta::of(&self.object).name())
    }

    /// The claim templates of a StatefulSet.
    fn claim_templates(&self) -> &[Value] {
        appsv1::StatefulSet::of(&self.object).spec().volume_claim_templates().as_slice()
    }

    fn claim_name(&self, template: &Value, ordinal: &str) -> String {
        format!("{}-{}-{ordinal}", meta::of(template).name(), meta::of(&self.object).name())
    }

    fn with_volumes(&self, mut pod: Value, ordinal: &str) -> Value {
        for template in self.claim_templates() {
            let (name, claim) = (meta::of(template).name(), self.claim_name(template, ordinal));
            let mut pod = corev1::PodMut::of(&mut pod);
            pod.spec().volumes().retain(|volume| volume.name() != name);
            pod.spec().volumes().push(json!({"name": name, "persistentVolumeClaim": {"claimName": claim}}));
        }
        pod
    }

    /// Ends the pods that are not wanted, and returns those that need a node.
    pub(super) fn reconcile(&self, rehearsal: &mut Rehearsal<'_>, quotas: &mut Quotas) -> Vec<Arc<Pod>> {
        let mut model = self.pod.clone();
        meta::of_mut(&mut model).set("ownerReferences", Some(self.owner.clone()));
        corev1::PodMut::of(&mut model).status().remove();
        self.announce(rehearsal, &model);
        let model = Arc::new(model);
        let (kept, suffixes) = self.compare(rehearsal, &model);
        let mut unplaced = Vec::new();
        for pod in &self.pods {
            // A rollout whose pods are refused does not get far.
            let is_stuck = self.is_outdated && self.refusal.is_some();
            if !kept.contains(&*pod.uid) && !is_stuck {
                let why =
                    if self.is_outdated { "the template has changed" } else { "it is not wanted any more" };
                rehearsal.record(pod, Fate::Ends, Some(why.to_owned())).owner = self.name();
                rehearsal.remove(pod);
                quotas.give_back(pod);
            } else if pod.node_name.is_empty() {
                unplaced.push(pod.clone());
            } else {
                rehearsal.record(pod, Fate::Stays, None).owner = self.name();
            }
        }
        for suffix in suffixes {
            let pod = self.create(rehearsal, &model, &suffix);
            let refusal = self.refusal.clone().or_else(|| quotas.take(&pod).err());
            let fate = if refusal.is_some() { Fate::Refused } else { Fate::Pending };
            // A template can name a node, which is not where the pod comes from.
            let PodOutcome { from, .. } = rehearsal.record(&pod, fate, refusal);
            *from = None;
            unplaced.extend((fate == Fate::Pending).then_some(pod));
        }
        unplaced
    }

    /// Makes the controller of new pods known.
    fn announce(&self, rehearsal: &mut Rehearsal<'_>, model: &Value) {
        let about = meta::of(model);
        let Some(owner) = about.controller() else { return };
        if rehearsal.owners.insert(owner.uid.to_owned(), self.name()).is_none() && owner.kind == "ReplicaSet"
        {
            let spec = json!({"selector": {"matchLabels": about.field("labels")}});
            let set = json!({"metadata": {"namespace": about.namespace(), "name": owner.name}, "spec": spec});
            rehearsal.cluster.workloads.apply(WorkloadKind::ReplicaSet, &set);
        }
        if matches!(self.shape, Shape::Ordinals(_)) && is_ordered(&self.object) {
            rehearsal.ordered.insert(owner.uid.to_owned(), None);
        }
    }

    /// The uids of the pods that are kept, and for each missing pod its number, or the name of its node.
    fn compare(&self, rehearsal: &Rehearsal<'_>, model: &Arc<Value>) -> (HashSet<&str>, Vec<String>) {
        let current = self.pods.iter().filter(|_| !self.is_outdated);
        let (kept, missing): (Vec<&Arc<Pod>>, Vec<String>) = match &self.shape {
            Shape::Single | Shape::Replicas { .. } => {
                let wanted = usize::try_from(self.shape.pods()).unwrap_or(usize::MAX);
                let kept: Vec<_> = current.take(wanted).collect();
                let missing = (1..=wanted - kept.len()).map(|number| format!("new-{number}")).collect();
                (kept, missing)
            }
            Shape::Ordinals(range) => {
                let kept: Vec<_> = current.filter(|pod| range.contains(&ordinal(pod))).collect();
                let taken: HashSet<i64> = kept.iter().map(|pod| ordinal(pod)).collect();
                (kept, range.clone().filter(|it| !taken.contains(it)).map(|it| it.to_string()).collect())
            }
            Shape::EachNode => {
                let (model, owner) =
                    (daemon(model, None), meta::of(model).controller().map(|owner| owner.uid));
                let model = Pod::parse(Arc::new(model), rehearsal.cluster.release);
                let kept: Vec<_> = current.collect();
                let pending = kept.iter().filter_map(|pod| pod.node_selector.node_names());
                let pending: HashSet<&str> = pending.flatten().collect();
                // Also finds the copies on nodes that were added, and pods of an earlier revision.
                let is_own = |pod: &Arc<Pod>| {
                    let mut labels =
                        model.labels.iter().filter(|(key, _)| !REVISION_LABELS.contains(&key.as_str()));
                    labels.all(|(key, value)| pod.labels.get(key) == Some(value))
                        && controller_uid(pod).as_deref() == owner
                };
                let lacks = |node: &&Node| {
                    model.node_selector.matches(&node.name, &node.labels)
                        && node.taints.iter().all(|taint| !taint.is_hard() || model.tolerates(taint))
                        && !pending.contains(&*node.name)
                        && !node.pods().iter().any(is_own)
                };
                let missing =
                    rehearsal.cluster.nodes().filter(lacks).map(|node| node.name.to_string()).collect();
                (kept, missing)
            }
        };
        (kept.into_iter().map(|pod| &*pod.uid).collect(), missing)
    }

    /// A new pod, and its claims.
    fn create(&self, rehearsal: &mut Rehearsal<'_>, model: &Arc<Value>, suffix: &str) -> Arc<Pod> {
        let about = meta::of(&self.object);
        let name = match self.shape {
            Shape::Single => about.name().to_owned(),
            _ => format!("{}-{suffix}", about.name()),
        };
        let uid = format!("{name} of {} in {}", about.kind(), about.namespace());
        let spec = corev1::Pod::of(model).spec();
        let has_own_claims = spec.volumes().iter().any(|volume| volume.ephemeral().is_set());
        let mut object = match self.shape {
            Shape::EachNode => daemon(model, Some(suffix)),
            Shape::Ordinals(_) => self.with_volumes(Value::clone(model), suffix),
            _ if has_own_claims || !self.device_templates.is_empty() => Value::clone(model),
            // Many pods share one tree.
            _ => {
                return Arc::new(Pod {
                    name,
                    uid: uid.into(),
                    ..Pod::parse(model.clone(), rehearsal.cluster.release)
                });
            }
        };
        meta::of_mut(&mut object).set_name(&name).set_uid(&uid);
        let generated = spec.resource_claims().iter().filter_map(|claim| {
            Some((claim.name(), self.device_templates.get(claim.resource_claim_template_name()?)?))
        });
        let generated: Vec<(&str, &Value)> = generated.collect();
        for (claim, _) in &generated {
            let status = json!({"name": claim, "resourceClaimName": format!("{name}-{claim}")});
            corev1::PodMut::of(&mut object).status().resource_claim_statuses().push(status);
        }
        let pod = Arc::new(Pod::parse(Arc::new(object), rehearsal.cluster.release));
        for (claim, spec) in generated {
            rehearsal.cluster.devices.apply(DeviceKind::Claim, &Arc::new(owned(&pod, claim, spec)));
        }
        rehearsal.create_ephemeral_claims(&pod);
        for template in self.claim_templates() {
            let (mut claim, name) = (template.clone(), self.claim_name(template, suffix));
            if rehearsal.cluster.storage.claim(&pod.namespace, &name).is_none() {
                meta::of_mut(&mut claim).set_name(&name).set_namespace(&pod.namespace).set_uid(&name);
                rehearsal.create_claim(claim);
            }
        }
        pod
    }
}

/// The pod of a DaemonSet, for one node or for any.
fn daemon(model: &Value, node: Option<&str>) -> Value {
    let mut object = model.clone();
    let mut pod = corev1::PodMut::of(&mut object);
    for (key, effect) in placement::tolerated_by_daemons(corev1::Pod::of(model).spec()) {
        pod.spec().tolerations().push(json!({"key": key, "operator": "Exists", "effect": effect}));
    }
    if let Some(node) = node {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        let terms = json!({"nodeSelectorTerms": [term]});
        pod.spec()
            .affinity()
            .node_affinity()
            .required_during_scheduling_ignored_during_execution()
            .set_json(terms);
    }
    object
}

/// The pods that a stored workload is, controls, or controls through ReplicaSets.
fn pods_of(snapshot: &Snapshot, workload: &Value) -> Vec<Arc<Pod>> {
    let uid = meta::of(workload).uid();
    let sets = snapshot.of(Source::Workloads(WorkloadKind::ReplicaSet)).map(|set| meta::of(set));
    let sets = sets.filter(|set| set.controller().is_some_and(|owner| owner.uid == uid));
    let owners: HashSet<&str> = sets.map(|set| set.uid()).chain([uid]).collect();
    // The selector only saves decoding the other pods.
    let selector = appsv1::Deployment::of(workload).spec().selector().match_labels();
    let (namespace, is_pod) = (meta::of(workload).namespace(), meta::of(workload).kind() == "Pod");
    let is_own = |pod: &&Arc<Pod>| {
        *pod.uid == *uid
            || !is_pod
                && pod.namespace == namespace
                && selector.iter().all(|(key, value)| pod.labels.get(key).is_some_and(|own| own == value))
                && controller_uid(pod).is_some_and(|uid| owners.contains(&*uid))
    };
    let mut pods: Vec<Arc<Pod>> =
        snapshot.pods.iter().filter(is_own).filter(|pod| !pod.deleting).cloned().collect();
    pods.sort_by_key(|pod| pod.node_name.is_empty());
    pods
}
