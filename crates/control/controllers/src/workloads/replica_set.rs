//! ReplicaSets and ReplicationControllers: keep the requested number of pods.
//!
//! Source of rules, reasons and texts: upstream's `pkg/controller/replicaset`.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::selector::LabelSelector;
use apimachinery::views::appsv1::{ReplicaSet, ReplicaSetStatusMut};
use apimachinery::views::corev1::{Pod, ReplicationController};
use reconciler::prelude::*;
use reconciler::{Failure, PodSummary, Verb, conditions};
use serde_json::json;

use crate::selectors;
use crate::workloads::{controller_ref, pod_template, pods, to_i64};

/// Pods created or deleted by one plan.
const BURST_MAX: usize = 500;

pub(crate) const REPLICA_SETS: Stateless = Stateless {
    name: "replicaset-controller",
    watches: &[Kind::ReplicaSet, Kind::Pod],
    affected: |cache, change, keys| match change.kind {
        Kind::ReplicaSet => keys.push(change.key()),
        _ => controller_ref::owners::<ReplicaSet>(cache, change, keys),
    },
    plan: |context, key| plan::<ReplicaSet>(context, key),
};

pub(crate) const REPLICATION_CONTROLLERS: Stateless = Stateless {
    name: "replicationcontroller-controller",
    watches: &[Kind::ReplicationController, Kind::Pod],
    affected: |cache, change, keys| match change.kind {
        Kind::ReplicationController => keys.push(change.key()),
        _ => controller_ref::owners::<ReplicationController>(cache, change, keys),
    },
    plan: |context, key| plan::<ReplicationController>(context, key),
};

impl<'a> controller_ref::Owner<'a> for ReplicaSet<'a> {
    fn selector(self) -> Option<LabelSelector> {
        self.spec().selector().option().map(selectors::parse)
    }

    fn may_own(self, _: Kind, pod: &Value) -> bool {
        !Pod::of(pod).is_finished()
    }

    fn releases(self, _: Kind, pod: &Value) -> bool {
        Pod::of(pod).is_active()
    }
}

impl<'a> controller_ref::Owner<'a> for ReplicationController<'a> {
    fn selector(self) -> Option<LabelSelector> {
        self.spec().selector().option().map(selectors::of_map)
    }

    fn may_own(self, _: Kind, pod: &Value) -> bool {
        !Pod::of(pod).is_finished()
    }

    fn releases(self, _: Kind, pod: &Value) -> bool {
        Pod::of(pod).is_active()
    }
}

fn plan<'a, O: controller_ref::Owner<'a> + HasStatus<'a>>(context: &Context<'a>, key: &Key) -> Plan {
    let cache = context.cache;
    let Some(owner) = cache.get::<O>(&key.namespace, &key.name) else { return Plan::default() };
    // Apart from the selector, a ReplicationController has the fields of a ReplicaSet.
    let set = ReplicaSet::of(owner.json());
    let dependents = controller_ref::unfinished_pods(cache, owner);
    let mut plan = Plan::default();
    if !dependents.actions.is_empty() {
        plan.actions = dependents.actions;
        return plan;
    }
    let active: Vec<_> = dependents.members.iter().copied().filter(|pod| pod.is_active()).collect();
    let failure = context
        .failure
        .filter(|failure| !failure.conflict && matches!(failure.verb, Verb::Create | Verb::Delete));
    let difference = set.spec().replicas().unwrap_or(1) - to_i64(active.len());
    let manages = difference != 0 && !set.is_terminating();
    let amount = usize::try_from(difference.unsigned_abs()).unwrap_or(usize::MAX);
    // A set that needs several plans to reach its size shows its progress. One that has lost pods shows that, because
    // their replacements are progress to its deployment.
    let has_lost_pods = difference > 0 && set.status().replicas() > to_i64(active.len());
    if !manages || failure.is_some() || amount > BURST_MAX || has_lost_pods {
        let terminating = dependents.members.iter().filter(|pod| pod.is_terminating());
        let status = status(O::KIND, context, set, &active, terminating.count(), failure.filter(|_| manages));
        plan.set_status(owner, status);
        let min_ready_s = set.spec().min_ready_seconds();
        let pods = active.iter().copied();
        if let Some(seconds) = pods::next_available_in_s(pods, min_ready_s, context.now) {
            plan.wake_in_s(seconds);
        }
    }
    if !manages {
        return plan;
    }
    let amount = amount.min(BURST_MAX);
    if difference > 0 {
        let pod = Arc::new(pod_template::new_pod(set.spec().template(), owner));
        let report = Report::creates(owner, "pod");
        let create = || Action::create(Kind::Pod, pod.clone()).reported(report.clone());
        plan.push_regardless(std::iter::repeat_with(create).take(amount).collect());
    } else {
        let mut candidates: Vec<_> = active.into_iter().map(PodSummary::pod).collect();
        let related = related_pods_by_node(cache, owner);
        pods::sort_for_deletion(&mut candidates, |pod| {
            (pods::deletion_cost(pod), Reverse(related.get(pod.spec().node_name()).copied()))
        });
        let delete = |pod: Pod<'_>| Action::delete(pod).reported(Report::deletes(owner, "pod"));
        plan.push_regardless(candidates.into_iter().take(amount).map(delete).collect());
    }
    plan
}

/// Active pods of all sets with the same controller, such as those of one deployment. None without a controller.
fn related_pods_by_node<'a, O: Object<'a>>(cache: &'a Cache, set: O) -> HashMap<&'a str, usize> {
    let mut nodes = HashMap::new();
    let Some(owner) = set.meta().controller() else { return nodes };
    for sibling in cache.controlled_by::<O>(set.meta().namespace(), owner.uid) {
        for pod in cache.summaries_of(sibling.meta()).filter(|pod| pod.is_active()) {
            *nodes.entry(pod.node_name()).or_default() += 1;
        }
    }
    nodes
}

fn status(
    kind: Kind,
    context: &Context<'_>,
    set: ReplicaSet<'_>,
    active: &[PodSummary<'_>],
    terminating: usize,
    failure: Option<&Failure>,
) -> Value {
    let of_template = LabelSelector::from_map(set.spec().template().metadata().labels());
    let min_ready_s = set.spec().min_ready_seconds();
    let how_many =
        |test: &dyn Fn(PodSummary<'_>) -> bool| to_i64(active.iter().filter(|pod| test(**pod)).count());
    let mut status = json!({});
    let mut fields = ReplicaSetStatusMut::of(&mut status);
    fields.fully_labeled_replicas().set(how_many(&|pod| pod.is_selected_by(&of_template)));
    fields.ready_replicas().set(how_many(&|pod| pod.is_ready()));
    fields.available_replicas().set(how_many(&|pod| pods::is_available(pod, min_ready_s, context.now)));
    fields.observed_generation().set(set.meta().generation());
    fields.replicas().set(to_i64(active.len()));
    if kind == Kind::ReplicaSet {
        fields.terminating_replicas().set(to_i64(terminating));
    }
    let mut conditions = set.copy_conditions();
    match failure {
        Some(failure) => {
            let (reason, message) = match failure.verb {
                Verb::Delete => ("FailedDelete", format!("unable to delete pods: {}", failure.message)),
                _ => ("FailedCreate", failure.message.clone()),
            };
            if set.condition("ReplicaFailure").is_none() {
                let condition =
                    conditions::condition("ReplicaFailure", "True", reason, &message, context.now);
                conditions::set(&mut conditions, condition);
            }
        }
        None => conditions::remove(&mut conditions, "ReplicaFailure"),
    }
    if !conditions.is_empty() {
        fields.conditions().set_json(conditions.into());
    }
    status
}
