//! Deployments: replace the pods of old templates by those of the new one, through replica sets.
//!
//! Invariants: each plan contains only the next step, and the caches contain its result before the following plan. So
//! the limits of surplus and missing pods always hold. Source of rules, reasons and texts: upstream's
//! `pkg/controller/deployment`.
//! Not here: sizes (deployment/rollout.rs), revisions and annotations (deployment/history.rs), the status
//! (deployment/status.rs), rollbacks that an annotation asks for (deployment/rollback.rs).

mod history;
mod rollback;
mod rollout;
mod status;

use apimachinery::equality::Quantities;
use apimachinery::selector::LabelSelector;
use apimachinery::views::appsv1::{
    Deployment, DeploymentMut, DeploymentStrategyType, ReplicaSet, ReplicaSetMut,
};
use apimachinery::views::corev1::{Pod, PodTemplateSpec};
use apimachinery::{Value, meta};
use reconciler::Verb;
use reconciler::object::{object_meta, object_meta_mut};
use reconciler::prelude::*;

use crate::selectors;
use crate::workloads::pod_template::{self, find_template};
use crate::workloads::{controller_ref, hash, scaled_value};

const HASH: &str = "pod-template-hash";
/// Stands for "no limit" in fields that have a default.
const UNLIMITED: i64 = i32::MAX as i64;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "deployment-controller",
    watches: &[Kind::Deployment, Kind::ReplicaSet, Kind::Pod],
    affected: |cache, change, keys| match change.kind {
        Kind::Deployment => keys.push(change.key()),
        Kind::ReplicaSet => controller_ref::owners::<Deployment>(cache, change, keys),
        // `Recreate` waits until the old pods are deleted.
        _ if change.new.map(Pod::of).is_none_or(Pod::is_finished) => {
            let meta = change.meta();
            let owner = meta.controller().filter(|owner| owner.kind == "ReplicaSet");
            let set = owner.and_then(|owner| cache.get::<ReplicaSet>(meta.namespace(), owner.name));
            let deployment = set.and_then(|set| set.meta().controller());
            keys.extend(deployment.map(|deployment| Key::new(meta.namespace(), deployment.name)));
        }
        _ => {}
    },
    plan,
};

impl<'a> controller_ref::Owner<'a> for Deployment<'a> {
    fn selector(self) -> Option<LabelSelector> {
        self.spec().selector().option().map(selectors::parse)
    }
}

/// A deployment with its replica sets.
struct Rollout<'a> {
    deployment: Deployment<'a>,
    replicas: i64,
    surge_max: i64,
    unavailable_max: i64,
    /// The set with the deployment's template.
    current: Option<ReplicaSet<'a>>,
    /// The others, oldest first.
    old: Vec<ReplicaSet<'a>>,
}

impl<'a> Rollout<'a> {
    fn new(deployment: Deployment<'a>, mut sets: Vec<ReplicaSet<'a>>) -> Rollout<'a> {
        sets.sort_by_key(|set| (set.meta().creation_timestamp().to_owned(), set.meta().name().to_owned()));
        let current = current_set(deployment, &sets);
        sets.retain(|set| current.is_none_or(|current| !set.is(current)));
        let replicas = deployment.spec().replicas().unwrap_or(1);
        let (mut surge_max, mut unavailable_max) = (0, 0);
        if !is_recreated(deployment) {
            let limits = deployment.spec().strategy().rolling_update();
            surge_max = scaled_value(limits.max_surge(), replicas, true);
            unavailable_max = scaled_value(limits.max_unavailable(), replicas, false);
            if surge_max == 0 && unavailable_max == 0 {
                unavailable_max = 1; // both were rounded to nothing
            }
            unavailable_max = unavailable_max.min(replicas);
        }
        Rollout { deployment, replicas, surge_max, unavailable_max, current, old: sets }
    }

    fn sets(&self) -> impl Iterator<Item = ReplicaSet<'a>> {
        self.old.iter().copied().chain(self.current)
    }

    fn is_paused(&self) -> bool {
        self.deployment.spec().paused()
    }
}

fn is_recreated(deployment: Deployment<'_>) -> bool {
    deployment.spec().strategy().type_enum() == DeploymentStrategyType::Recreate
}

/// Desired replicas of a set.
fn size(set: ReplicaSet<'_>) -> i64 {
    set.spec().replicas().unwrap_or(1)
}

/// The set with the deployment's template. Of several, the one that was current last, because it has the pods.
fn current_set<'a>(deployment: Deployment<'_>, sets: &[ReplicaSet<'a>]) -> Option<ReplicaSet<'a>> {
    let without_hash = |template: PodTemplateSpec<'_>| {
        let mut template = template.json().clone();
        meta::of_mut(&mut template).remove_label(HASH);
        template
    };
    let mut sets: Vec<ReplicaSet<'_>> = sets.iter().rev().copied().collect();
    sets.sort_by_key(|set| history::revision(*set));
    let templates: Vec<Value> = sets.iter().map(|set| without_hash(set.spec().template())).collect();
    find_template(&templates, &without_hash(deployment.spec().template()), Quantities::ByAmount)
        .map(|position| sets[position])
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let Some(deployment) = cache.get::<Deployment>(&key.namespace, &key.name) else {
        return Plan::default();
    };
    let dependents = controller_ref::dependents::<ReplicaSet, _>(cache, deployment);
    if !dependents.actions.is_empty() {
        return dependents.actions.into();
    }
    let rollout = Rollout::new(deployment, dependents.members);
    let awaits_old_pods = || is_recreated(deployment) && rollout.old.iter().any(|set| has_pods(cache, *set));
    if let Some(noted) = status::note_pause(context.now, &rollout) {
        // As upstream, a rollout that begins with the end of a pause shows that until it makes progress.
        let begins = !rollout.is_paused() && rollout.current.is_none();
        let waits = rollback::wanted_revision(deployment).is_none()
            && (awaits_old_pods() || rollout::was_scaled(&rollout));
        let creation = (begins && !waits).then(|| create(context, &rollout, false));
        return std::iter::once(noted).chain(creation.into_iter().flatten()).collect::<Vec<_>>().into();
    }
    let bookkeeping = (rollout.current.and_then(|current| history::sync_annotations(&rollout, current)))
        .or_else(|| status::note_current_set(context.now, &rollout));
    if let Some(action) = bookkeeping {
        return action.into();
    }
    let mut plan = Plan::default();
    if deployment.is_terminating() {
        status::sync(&mut plan, context.now, &rollout, false);
        return plan;
    }
    let rollback = rollback::wanted_revision(deployment);
    let scaled = rollout.is_paused() || rollback.is_none() && rollout::was_scaled(&rollout);
    let waits = !scaled && awaits_old_pods();
    plan.actions = match (rollout.current, rollback) {
        _ if scaled => rollout::scale(&rollout),
        (Some(_), Some(revision)) => rollback::roll_back(&rollout, revision),
        // `Recreate` creates no new pod before the last old one has ended.
        (_, None) if waits => rollout::stop_old_sets(&rollout),
        (Some(current), None) if is_recreated(deployment) => {
            rollout::resize(&rollout, current, rollout.replicas)
        }
        (Some(current), None) => match rollout::grow(&rollout, current) {
            growth if !growth.is_empty() => growth,
            _ => return shrink_old_sets(context, &rollout, current),
        },
        (None, _) => create(context, &rollout, true),
    };
    // The status follows each scaling at once: the next step may be refused, or may end the rollout unnoticed.
    let shows_status = scaled || rollback.is_none() && (waits || rollout.current.is_some());
    if !plan.actions.is_empty() && !shows_status {
        return plan;
    }
    let cleans_up = match scaled {
        true => rollout.is_paused() && rollback.is_none(),
        false => !waits && status::is_complete(&rollout, deployment.status()),
    };
    if cleans_up && plan.actions.is_empty() {
        plan.actions = history::clean_up(&rollout);
    }
    status::sync(&mut plan, context.now, &rollout, !scaled);
    plan
}

/// The second half of a step of a rolling update. The status comes first, because the step may be refused.
fn shrink_old_sets(context: &Context<'_>, rollout: &Rollout<'_>, current: ReplicaSet<'_>) -> Plan {
    let (mut plan, shrinking) = (Plan::default(), rollout::shrink(rollout, current));
    if shrinking.is_empty() && status::is_complete(rollout, rollout.deployment.status()) {
        plan.actions = history::clean_up(rollout);
    }
    status::sync(&mut plan, context.now, rollout, true);
    plan.push_regardless(shrinking);
    plan
}

/// Whether a set wants pods, or has some that have not ended.
fn has_pods(cache: &Cache, set: ReplicaSet<'_>) -> bool {
    size(set) > 0
        || set.status().replicas() > 0
        || cache.summaries_of(set.meta()).any(|pod| !pod.is_finished())
}

/// The replica set of the deployment's template.
fn create(context: &Context<'_>, rollout: &Rollout<'_>, shows_creation: bool) -> Vec<Action> {
    let deployment = rollout.deployment;
    let template = deployment.spec().template().json();
    let collisions = deployment.status().collision_count().unwrap_or(0);
    let hash = hash::of(template, collisions);
    let prefix = deployment.meta().name();
    let name =
        format!("{}-{hash}", prefix.get(..pod_template::NAME_LENGTH_MAX - 1 - hash.len()).unwrap_or(prefix));
    // Admission may refuse the set before its name is looked at; only the API server's answer counts as a collision.
    let was_taken = context.failure.is_some_and(|failure| failure.verb == Verb::Create && failure.conflict);
    if was_taken && context.cache.contains(Kind::ReplicaSet, deployment.meta().namespace(), &name) {
        // Another template has the same hash, or the set has another owner.
        let mut counted = deployment.to_json();
        DeploymentMut::of(&mut counted).status().collision_count().set(collisions + 1);
        return vec![Action::status(Kind::Deployment, counted)];
    }
    let mut set = deployment.new_dependent(Kind::ReplicaSet, &name);
    let mut template = template.clone();
    meta::of_mut(&mut template).set_label(HASH, &hash);
    object_meta_mut(&mut set).labels().set_json(object_meta(&template).labels().json().clone());
    let size = rollout::first_size(rollout);
    let mut new = ReplicaSetMut::of(&mut set);
    let mut spec = new.spec();
    spec.replicas().set(size);
    spec.selector().set_json(deployment.spec().selector().json().clone());
    spec.selector().match_labels().insert(HASH, hash);
    spec.template().set_json(template);
    spec.min_ready_seconds().set(deployment.spec().min_ready_seconds());
    history::annotate_new(rollout, &mut set);
    let mut actions = Vec::new();
    if let Some(failure) = context.failure.filter(|failure| failure.verb == Verb::Create && !failure.conflict)
    {
        let text = format!("Failed to create new replica set {name:?}: {}", failure.message);
        actions.extend(status::refused(context.now, rollout, &text));
        actions.push(Action::warning(deployment, "ReplicaSetCreateError", text));
    }
    actions.push(Action::create(Kind::ReplicaSet, set.clone()));
    if size > 0 {
        let text = format!("Scaled up replica set {name} from 0 to {size}");
        actions.push(Action::event(deployment, "ScalingReplicaSet", text));
    }
    actions.extend(shows_creation.then(|| status::created(context.now, rollout, ReplicaSet::of(&set))));
    actions
}

#[cfg(test)]
mod tests;
