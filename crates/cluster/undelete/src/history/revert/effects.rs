//! What the controllers did in a rehearsal, which write caused it, and whether it stayed within the scope.
//!
//! Not here: lost volumes (volumes.rs).

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::meta;
use forecast::Rehearsal;
use kubeclient::ApiResource;
use serde_json::Value;

use super::present_uid;
use crate::history::plan::{Former, Obstacle, Plan};
use crate::history::scope::{Scope, Subject};
use crate::history::window::{label, reference};
use crate::history::{content, kinds};

/// An object of the copy.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    pub(super) resource: &'a ApiResource,
    pub(super) object: &'a Value,
}

pub(super) enum Effect {
    Created,
    /// Holds the paths of the fields.
    Updated(String),
    Deleted,
}

pub(super) struct Effects<'a> {
    pub(super) plan: &'a Plan,
    pub(super) rehearsal: &'a Rehearsal,
    /// The writes and deletions of the plan, by their references.
    planned: BTreeMap<String, &'a Former>,
}

impl<'a> Item<'a> {
    pub(super) fn meta(self) -> meta::Meta<'a> {
        meta::of(self.object)
    }

    pub(super) fn label(self) -> String {
        label(self.resource, self.meta().namespace(), self.meta().name())
    }

    pub(super) fn reference(self) -> String {
        reference(self.resource, self.meta().namespace(), self.meta().name())
    }

    pub(super) fn is(self, group: &str, plural: &str) -> bool {
        kinds::name(self.resource) == (group, plural)
    }
}

impl<'a> Effects<'a> {
    pub(super) fn new(plan: &'a Plan, rehearsal: &'a Rehearsal) -> Effects<'a> {
        let planned = plan.writes().chain(plan.deletions()).map(|former| (former.reference(), former));
        Effects { plan, rehearsal, planned: planned.collect() }
    }

    pub(super) fn before(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        self.rehearsal.before.values().map(|(resource, object)| Item { resource, object })
    }

    pub(super) fn after(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        self.rehearsal.after.values().map(|(resource, object)| Item { resource, object })
    }

    /// Prefers the version from before the writes.
    pub(super) fn find(&self, uid: &str) -> Option<Item<'a>> {
        let (resource, object) = self.rehearsal.before.get(uid).or(self.rehearsal.after.get(uid))?;
        Some(Item { resource, object })
    }

    /// Returns what became of an object, or `None` if it is gone or its deletion has begun.
    pub(super) fn find_outcome(&self, item: Item<'_>) -> Option<&'a Value> {
        let (_, after) = self.rehearsal.after.get(item.meta().uid())?;
        (meta::of(after).deletion_timestamp().is_none() || item.meta().deletion_timestamp().is_some())
            .then_some(after)
    }

    pub(super) fn find_write(&self, item: Item<'_>) -> Option<&'a Former> {
        self.planned.get(&item.reference()).copied()
    }

    /// Returns the object itself, its owners, their owners, and so on.
    pub(super) fn list_ancestors(&self, item: Item<'a>) -> Vec<Item<'a>> {
        let (mut ancestors, mut seen, mut next) = (vec![item], BTreeSet::from([item.meta().uid()]), 0);
        while let Some(dependent) = ancestors.get(next).copied() {
            let owners = dependent.meta().owner_references().filter(|owner| seen.insert(owner.uid));
            ancestors.extend(owners.filter_map(|owner| self.find(owner.uid)));
            next += 1;
        }
        ancestors
    }

    /// Returns the references of the writes to an object, its owners, their HPAs, or else its CRD.
    pub(super) fn find_causes(&self, item: Item<'a>) -> Vec<String> {
        let mut ancestors = self.list_ancestors(item);
        if let Some(object) = self.find_outcome(item) {
            ancestors.extend(self.list_ancestors(Item { object, ..item }));
        }
        let scales = |former: &Former, item: &Item<'_>| {
            let target = &former.object["spec"]["scaleTargetRef"];
            target["kind"] == item.resource.kind
                && target["name"] == item.meta().name()
                && former.meta().namespace() == item.meta().namespace()
        };
        let autoscalers =
            self.planned.values().copied().filter(|former| ancestors.iter().any(|item| scales(former, item)));
        let direct = ancestors.iter().filter_map(|item| self.find_write(*item));
        let mut causes: BTreeSet<String> = direct.chain(autoscalers).map(Former::reference).collect();

        if causes.is_empty() {
            let definition = format!("{}.{}", item.resource.plural, item.resource.group);
            let definitions = self.planned.values().filter(|former| kinds::is_definition(&former.resource));
            causes.extend(
                definitions
                    .filter(|former| former.meta().name() == definition)
                    .map(|former| former.reference()),
            );
        }
        causes.into_iter().collect()
    }

    /// Returns the differences that are not the plan's own writes.
    pub(super) fn list(&self) -> Vec<(Item<'a>, Effect)> {
        let deleted: BTreeSet<&str> = self.plan.deletions().filter_map(present_uid).collect();
        let mut effects = Vec::new();
        for item in self.before().filter(|item| !deleted.contains(item.meta().uid())) {
            let effect = match self.find_outcome(item) {
                None => item.meta().deletion_timestamp().is_none().then_some(Effect::Deleted),
                Some(after) if after == item.object || self.find_write(item).is_some() => None,
                Some(after) => {
                    let has_other_owners =
                        item.meta().field("ownerReferences") != meta::of(after).field("ownerReferences");
                    let owners = has_other_owners.then(|| "metadata.ownerReferences".to_owned());
                    content::difference(item.resource, item.object, after).or(owners).map(Effect::Updated)
                }
            };
            effects.extend(effect.map(|effect| (item, effect)));
        }

        let created = self.after().filter(|item| !self.rehearsal.before.contains_key(item.meta().uid()));
        effects.extend(
            created.filter(|item| self.find_write(*item).is_none()).map(|item| (item, Effect::Created)),
        );
        effects.retain(|(item, _)| {
            !kinds::is_machinery(item.resource) && !kinds::is_made_anew(item.resource, item.object)
        });
        effects.sort_by_cached_key(|(item, _)| item.label());
        effects
    }

    /// Finds changes outside the scope, and deletions of objects that the revert should keep.
    pub(super) fn find_collateral_changes(&self, scope: &Scope) -> Vec<Obstacle> {
        let mut obstacles = Vec::new();
        for (item, effect) in self.list() {
            let what = match effect {
                Effect::Created => continue,
                // Claims and volumes follow the workloads that use them. Only their loss is an obstacle.
                _ if kinds::is_storage(item.resource) => continue,
                Effect::Deleted if kinds::holds_data(item.resource) => {
                    "would be deleted with its owner, and may hold data".to_owned()
                }
                Effect::Deleted if self.plan.independent.contains(item.meta().uid()) => {
                    "would be deleted by a controller, although it existed at that time".to_owned()
                }
                _ if self.is_in_scope(scope, item) || self.is_routine(item) => continue,
                Effect::Deleted => "is outside the scope, and would be deleted".to_owned(),
                Effect::Updated(paths) => format!("is outside the scope, and would change in {paths}"),
            };
            obstacles
                .push(Obstacle { text: format!("{}: {what}", item.label()), causes: self.find_causes(item) });
        }

        for (uid, (namespace, name)) in &self.rehearsal.preempted {
            if !self.find(uid).is_some_and(|pod| self.is_in_scope(scope, pod)) {
                obstacles.push(Obstacle {
                    text: format!("pod {namespace}/{name}: is outside the scope, and would be preempted"),
                    causes: self.find_preemptors(),
                });
            }
        }
        obstacles
    }

    /// Returns the references of the writes that lead to the new pods with the highest priority.
    fn find_preemptors(&self) -> Vec<String> {
        let new_pods = || {
            self.after()
                .filter(|item| item.is("", "pods") && !self.rehearsal.before.contains_key(item.meta().uid()))
        };
        let priority = |pod: Item<'_>| pod.object["spec"]["priority"].as_i64();
        let highest = new_pods().filter_map(priority).max();
        new_pods().filter(|pod| priority(*pod) == highest).flat_map(|pod| self.find_causes(pod)).collect()
    }

    /// A workload outside the scope may continue its own rollout, for example because the revert frees a quota.
    fn is_routine(&self, item: Item<'a>) -> bool {
        item.meta().controller().is_some()
            && self.find_causes(item).is_empty()
            && !self.planned.values().any(|former| kinds::name(&former.resource) == ("", "nodes"))
    }

    /// A named object includes all its dependents. Other scopes include what their objects control, but not through a
    /// cluster-scoped owner, whose dependents may be in other tenants' namespaces.
    fn is_in_scope(&self, scope: &Scope, item: Item<'a>) -> bool {
        let is_member = |item: Item<'_>| {
            scope.contains(item.resource, item.object) || self.plan.members.contains(&item.reference())
        };
        if scope.excluded.contains(&item.reference()) {
            return false;
        }
        if matches!(scope.subject, Subject::Named(_)) {
            return self.list_ancestors(item).into_iter().any(is_member);
        }

        let find_controller = |dependent: &Item<'a>| {
            let owner = self.find(dependent.meta().controller()?.uid)?;
            let namespace = dependent.meta().namespace();
            (owner.resource.namespaced || namespace.is_empty() || scope.covers_namespace(namespace))
                .then_some(owner)
        };
        std::iter::successors(Some(item), find_controller).take(kinds::OWNERS_DEPTH_MAX).any(is_member)
    }
}
