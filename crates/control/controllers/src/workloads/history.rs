//! ControllerRevisions: previous templates of a StatefulSet or DaemonSet, for rolling updates and `kubectl rollout
//! undo`.
//!
//! Invariant: equal templates share a revision. If one is used again, it gets the highest number. Source: upstream's
//! `pkg/controller/history`.

use apimachinery::Value;
use apimachinery::equality::Quantities;
use apimachinery::views::appsv1::{ControllerRevision, ControllerRevisionMut};
use apimachinery::views::corev1::PodTemplateSpec;
use reconciler::object::{object_meta, object_meta_mut};
use reconciler::prelude::*;
use serde_json::json;

use crate::workloads::pod_template::find_template;
use crate::workloads::{controller_ref, hash};

/// The hash of a revision's template.
const HASH: &str = "controller.kubernetes.io/hash";
/// On pods: the revision from which they were created.
pub(super) const OF_POD: &str = "controller-revision-hash";

/// A kind that keeps its templates in revisions.
pub(super) trait Revisioned<'a>: controller_ref::Owner<'a> {
    fn template(self) -> PodTemplateSpec<'a>;

    fn collision_count(self) -> i64;

    fn with_collision_count(self, count: i64) -> Value;
}

/// The revisions of one workload, in the order of their numbers.
pub(super) struct Revisions<'a> {
    pub(super) all: Vec<ControllerRevision<'a>>,
    /// The revision of the current template.
    pub(super) latest: ControllerRevision<'a>,
}

/// The patch with which `kubectl rollout undo` restores the template. kubectl and kube-controller-manager compare it
/// byte by byte with their own, whose keys are sorted.
fn data(template: PodTemplateSpec<'_>) -> Value {
    let mut template = template.json().clone();
    template["$patch"] = json!("replace");
    template.sort_all_objects();
    json!({"spec": {"template": template}})
}

/// The template in a revision.
pub(super) fn template(revision: ControllerRevision<'_>) -> Value {
    let mut template = revision.data()["spec"]["template"].clone();
    if let Some(fields) = template.as_object_mut() {
        fields.shift_remove("$patch");
    }
    template
}

pub(super) fn hash_of(revision: ControllerRevision<'_>) -> &str {
    let meta = revision.meta();
    meta.label(HASH).or_else(|| meta.label(OF_POD)).unwrap_or_default()
}

pub(super) fn has_template<'a>(revision: ControllerRevision<'_>, owner: impl Revisioned<'a>) -> bool {
    find_template(&[template(revision)], owner.template().json(), Quantities::ByText).is_some()
}

/// The revisions of a workload in the order of their numbers, or the adoptions and releases that are needed first.
pub(super) fn claim<'a>(
    cache: &'a Cache,
    owner: impl Revisioned<'a>,
) -> Result<Vec<ControllerRevision<'a>>, Vec<Action>> {
    let dependents = controller_ref::dependents::<ControllerRevision, _>(cache, owner);
    if !dependents.actions.is_empty() {
        return Err(dependents.actions);
    }
    let mut all = dependents.members;
    all.sort_by_key(|revision| {
        (revision.revision(), revision.meta().creation_timestamp(), revision.meta().name())
    });
    Ok(all)
}

/// Finds the revision of the current template among the claimed ones, or returns the action that is needed first.
pub(super) fn sync<'a, O: Revisioned<'a>>(
    cache: &'a Cache,
    owner: O,
    all: Vec<ControllerRevision<'a>>,
) -> Result<Revisions<'a>, Vec<Action>> {
    let templates: Vec<Value> = all.iter().map(|&revision| template(revision)).collect();
    let next = all.last().map_or(0, |last| last.revision()) + 1;
    if let Some(position) = find_template(&templates, owner.template().json(), Quantities::ByText) {
        // Two revisions can have one number after an adoption. Only a DaemonSet's controller breaks such a tie.
        let before = position.checked_sub(1).map_or(0, |before| all[before].revision());
        let is_tied = O::KIND == Kind::DaemonSet && all[position].revision() <= before;
        if position + 1 == all.len() && !is_tied {
            return Ok(Revisions { latest: all[position], all });
        }
        let mut again = all[position].to_json();
        ControllerRevisionMut::of(&mut again).revision().set(next);
        return Err(vec![Action::update(Kind::ControllerRevision, again)]);
    }
    let (data, collisions) = (data(owner.template()), owner.collision_count());
    let hash = hash::of(&data, collisions);
    let name = format!("{}-{hash}", owner.meta().name());
    match cache.get::<ControllerRevision>(owner.meta().namespace(), &name) {
        // It has lost its labels or has another owner. A new hash would replace the pods.
        Some(latest) if has_template(latest, owner) => Ok(Revisions { all, latest }),
        Some(_) => Err(vec![Action::status(O::KIND, owner.with_collision_count(collisions + 1))]),
        None => Err(vec![create(owner, &name, hash, data, next)]),
    }
}

fn create<'a, O: Revisioned<'a>>(owner: O, name: &str, hash: String, data: Value, number: i64) -> Action {
    let mut revision = owner.new_dependent(Kind::ControllerRevision, name);
    let mut metadata = object_meta_mut(&mut revision);
    metadata.labels().set_json(object_meta(owner.template().json()).labels().json().clone());
    metadata.labels().insert(if O::KIND == Kind::DaemonSet { OF_POD } else { HASH }, hash);
    metadata.annotations().set_json(owner.object_meta().annotations().json().clone());
    ControllerRevisionMut::of(&mut revision).data().set(data);
    ControllerRevisionMut::of(&mut revision).revision().set(number);
    Action::create(Kind::ControllerRevision, revision)
}
