//! StatefulSets: pods with fixed names and their own claims, created and replaced in order.
//!
//! Invariants: without `podManagementPolicy: Parallel`, a pod is created or deleted only when all previous ones are
//! available. Pods below the partition keep the old template. Source of rules and texts: upstream's
//! `pkg/controller/statefulset`.
//! Not here: the content of a pod (stateful_set/identity.rs), the status (stateful_set/status.rs).

mod identity;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use apimachinery::selector::LabelSelector;
use apimachinery::version::Release;
use apimachinery::views::appsv1::{
    ControllerRevision, PodManagementPolicyType, StatefulSet, StatefulSetMut, StatefulSetUpdateStrategyType,
};
use apimachinery::views::corev1::{PersistentVolumeClaim, Pod, PodPhase, PodTemplateSpec};
use apimachinery::{Value, meta};
use reconciler::Verb;
use reconciler::prelude::*;

use crate::selectors;
use crate::workloads::history::Revisions;
use crate::workloads::{controller_ref, history, pods, scaled_value, to_i64};
use identity::Identity;
use status::Census;

/// Limit of pods created or replaced by one plan.
const BURST_MAX: usize = 500;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "statefulset-controller",
    watches: &[Kind::StatefulSet, Kind::Pod, Kind::ControllerRevision, Kind::PersistentVolumeClaim],
    affected: |cache, change, keys| match change.kind {
        Kind::StatefulSet => keys.push(change.key()),
        Kind::PersistentVolumeClaim => {
            if change
                .of::<PersistentVolumeClaim>()
                .is_some_and(|claim| claim.differs(|claim| claim.object_meta().owner_references().json()))
            {
                let claim = change.meta();
                let pod_prefix = claim.name().rsplit_once('-').map_or("", |(prefix, _)| prefix);
                let sets = cache.in_namespace::<StatefulSet>(claim.namespace());
                keys.extend(sets.filter(|set| pod_prefix.ends_with(set.meta().name())).map(|set| set.key()));
            }
        }
        _ => {
            controller_ref::owners::<StatefulSet>(cache, change, keys);
            // A set may wait for the name of a pod that is not its own.
            let meta = change.meta();
            let prefix = meta.name().rsplit_once('-').filter(|_| change.new.is_none());
            let set = prefix.and_then(|(prefix, _)| cache.get::<StatefulSet>(meta.namespace(), prefix));
            keys.extend(set.map(|set| set.key()));
        }
    },
    plan,
};

impl<'a> controller_ref::Owner<'a> for StatefulSet<'a> {
    fn selector(self) -> Option<LabelSelector> {
        self.spec().selector().option().map(selectors::parse)
    }

    /// StatefulSets may share a selector; the name says to which of them a pod or revision belongs.
    fn may_own(self, kind: Kind, object: &Value) -> bool {
        let name = meta::of(object).name();
        match kind {
            Kind::Pod => identity::ordinal(self, name).is_some(),
            _ => name.rsplit_once('-').is_some_and(|(prefix, _)| prefix == self.meta().name()),
        }
    }

    fn releases(self, kind: Kind, _: &Value) -> bool {
        kind == Kind::Pod
    }
}

impl<'a> history::Revisioned<'a> for StatefulSet<'a> {
    fn template(self) -> PodTemplateSpec<'a> {
        self.spec().template()
    }

    fn collision_count(self) -> i64 {
        self.status().collision_count().unwrap_or(0)
    }

    fn with_collision_count(self, count: i64) -> Value {
        let mut changed = self.to_json();
        StatefulSetMut::of(&mut changed).status().collision_count().set(count);
        changed
    }
}

/// The state of a set for one plan.
struct SetState<'a> {
    set: StatefulSet<'a>,
    identity: Identity<'a>,
    revisions: &'a Revisions<'a>,
    /// The revision of the pods that were not updated yet.
    current: ControllerRevision<'a>,
    /// The expected ordinals.
    wanted: Range<i64>,
    /// The pods with these ordinals.
    replicas: BTreeMap<i64, Pod<'a>>,
    /// The pods with other ordinals.
    condemned: BTreeMap<i64, Pod<'a>>,
    now: Now,
}

/// What follows from one ordinal for those after it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Done,
    /// An ordered set goes no further.
    Waits,
    /// No set goes further.
    Blocked,
}

/// The actions for some ordinals. Pods need their claims first.
#[derive(Default)]
struct Batch {
    claims: Vec<Action>,
    pods: Vec<Action>,
    /// Creations of pods whose claims exist.
    pods_with_claims: Vec<Action>,
    is_claim_refused: bool,
    events: Vec<Action>,
    /// Of pods that have ended.
    deletions: Vec<Action>,
    /// Creations of pods whose name another pod has. They fail, so they come last.
    taken: Vec<Action>,
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let (cache, now, mut plan) = (context.cache, context.now, Plan::default());
    let Some(set) = cache.get::<StatefulSet>(&key.namespace, &key.name) else { return plan };
    let dependents = controller_ref::dependents::<Pod, _>(cache, set);
    if !dependents.actions.is_empty() {
        return dependents.actions.into();
    }
    let pods = dependents.members;
    if let Some(seconds) =
        pods::next_available_in_s(pods.iter().copied(), set.spec().min_ready_seconds(), now)
    {
        plan.wake_in_s(seconds);
    }
    // A set that is being deleted adopts nothing, and its status is not written while a revision waits for that.
    let has_orphans =
        |selector| !cache.orphans_matching::<ControllerRevision>(&key.namespace, &selector).is_empty();
    if set.is_terminating() && controller_ref::Owner::selector(set).is_some_and(has_orphans) {
        return plan;
    }
    // The garbage collector is deleting or orphaning the revisions, so no new one is made.
    if ["foregroundDeletion", "orphan"].iter().any(|name| set.meta().has_finalizer(name))
        && set.is_terminating()
    {
        let (current, update) = (set.status().current_revision(), set.status().update_revision());
        let current = cache.get::<ControllerRevision>(&key.namespace, current).map_or(update, |_| current);
        plan.set_status(
            set,
            Census { set, pods: &pods, current, update, now, release: cache.release }.status(),
        );
        return plan;
    }
    let revisions = match history::claim(cache, set).and_then(|all| history::sync(cache, set, all)) {
        Ok(revisions) => revisions,
        Err(actions) => return actions.into(),
    };
    let state = SetState::new(Identity { set, cache }, &revisions, &pods, now);
    let (current, update) = (state.current.meta().name(), revisions.latest.meta().name());
    let census = Census { set, pods: &pods, current, update, now, release: cache.release };
    let has_replicas = !set.is_terminating() && state.add_replicas(context, &mut plan);
    if has_replicas && state.scale_down(&mut plan) {
        let replaced = state.outdated_pods();
        plan.actions.extend(replaced.iter().map(|pod| state.delete(*pod)));
        // The pod may be gone at once, and its successor gets its revision by this count.
        if !replaced.is_empty()
            && !set.spec().update_strategy().rolling_update().is_set()
            && context.failure.is_none()
        {
            plan.set_status(set, census.status_after_deletion());
        }
    } else if (has_replicas || census.completes_update()) && !plan.is_idle() && context.failure.is_none() {
        // As upstream, the status counts a superfluous pod also if that is gone at once.
        plan.set_status(set, census.status());
    }
    let cleans_up = plan.is_idle() || context.failure.is_some();
    plan.set_status_if_idle_or_refused(context.failure, set, || census.status());
    if cleans_up {
        plan.push_regardless(state.clean_up(&pods));
    }
    plan
}

fn revision_of(pod: Pod<'_>) -> &str {
    pod.meta().label(history::OF_POD).unwrap_or_default()
}

impl<'a> SetState<'a> {
    fn new(identity: Identity<'a>, revisions: &'a Revisions<'a>, pods: &[Pod<'a>], now: Now) -> SetState<'a> {
        let set = identity.set;
        let is_current =
            |revision: &ControllerRevision<'_>| revision.meta().name() == set.status().current_revision();
        let current = revisions.all.iter().copied().find(is_current).unwrap_or(revisions.latest);
        let first = set.spec().ordinals().start();
        let size = set.spec().replicas().unwrap_or(1).max(0);
        let wanted = first..first.saturating_add(size);
        let numbered = pods.iter().filter_map(|pod| Some((identity::ordinal(set, pod.meta().name())?, *pod)));
        let (replicas, condemned): (BTreeMap<_, _>, _) =
            numbered.partition(|(ordinal, _)| wanted.contains(ordinal));
        SetState { set, identity, revisions, current, wanted, replicas, condemned, now }
    }

    fn is_ordered(&self) -> bool {
        self.set.spec().pod_management_policy_enum() != PodManagementPolicyType::Parallel
    }

    fn is_available(&self, pod: Pod<'_>) -> bool {
        !pod.is_terminating() && pods::is_available(pod, self.set.spec().min_ready_seconds(), self.now)
    }

    fn is_healthy(&self, pod: Pod<'_>) -> bool {
        pod.status().phase_enum() == PodPhase::Running && self.is_available(pod)
    }

    /// `Create Pod web-0 in StatefulSet web`
    fn describe(&self, verb: &str, pod: &str) -> String {
        format!("{verb} Pod {pod} in StatefulSet {}", self.set.meta().name())
    }

    fn report(&self, verb: &str, pod: &str, reasons: (&'static str, &'static str)) -> Report {
        let what = self.describe(verb, pod);
        Report {
            regarding: self.set.identity(),
            done: (reasons.0, format!("{what} successful")),
            failed: (reasons.1, format!("{what} failed error: {{}}")),
        }
    }

    fn delete(&self, pod: Pod<'_>) -> Action {
        Action::delete(pod).reported(self.report(
            "Delete",
            pod.meta().name(),
            ("SuccessfulDelete", "FailedDelete"),
        ))
    }

    /// Creates and repairs the wanted pods. Returns whether the set can go on to scale down.
    ///
    /// A parallel set takes them in batches that double, so that a refusal is met by few of them.
    fn add_replicas(&self, context: &Context<'_>, plan: &mut Plan) -> bool {
        let (mut ordinals, mut size, mut writes) = (self.wanted.clone(), 1, 0);
        while !ordinals.is_empty() && writes < BURST_MAX {
            let (mut batch, mut progress) = (Batch::default(), Progress::Done);
            for ordinal in ordinals.by_ref().take(size.min(BURST_MAX - writes)) {
                progress = progress.max(match self.replicas.get(&ordinal) {
                    Some(pod) => self.keep_replica(context, ordinal, *pod, &mut batch),
                    None => self.create_replica(context, ordinal, &mut batch),
                });
            }
            writes += batch.pods.len() + batch.pods_with_claims.len() + batch.deletions.len();
            // The ordinals of a batch do not wait for each other, so what was refused comes last.
            let is_refused = context.failure.is_some_and(|failure| failure.verb == Verb::Delete);
            let (first, last) =
                if is_refused { (Vec::new(), batch.deletions) } else { (batch.deletions, Vec::new()) };
            let creations = match batch.is_claim_refused {
                true => [batch.pods_with_claims, batch.claims, batch.pods],
                false => [batch.claims, batch.pods_with_claims, batch.pods],
            };
            plan.actions.extend(
                [batch.events, first].into_iter().chain(creations).chain([last, batch.taken]).flatten(),
            );
            match progress {
                Progress::Blocked => return false,
                Progress::Waits if self.is_ordered() => return false,
                _ if self.is_ordered() => {}
                _ => size = (2 * size).min(BURST_MAX),
            }
        }
        plan.is_idle()
    }

    fn create_replica(&self, context: &Context<'_>, ordinal: i64, batch: &mut Batch) -> Progress {
        if self.identity.has_stale_claim(ordinal) {
            return Progress::Waits;
        }
        let pod = self.identity.pod(ordinal, self.revision_for(ordinal));
        let name = meta::of(&pod).name();
        let fail = |why: String| {
            Action::warning(
                self.set,
                "FailedCreate",
                format!("{} failed error: {why}", self.describe("Create", name)),
            )
        };
        let is_taken = context.cache.get::<Pod>(self.set.meta().namespace(), name).is_some();
        let missing = self.identity.missing_claims(ordinal, !is_taken);
        let refusal = context.failure.filter(|failure| failure.verb == Verb::Create && !failure.conflict);
        // Earlier claims of the plan were refused first, if any.
        if let (Some((claim, _)), Some(refusal)) =
            (missing.first().filter(|_| batch.claims.is_empty()), refusal)
            && refusal.message.contains(claim)
        {
            batch.events.push(fail(format!("failed to create PVC {claim}: {}", refusal.message)));
            batch.is_claim_refused = true;
        }
        let has_claims = missing.is_empty();
        batch.claims.extend(missing.into_iter().map(|(_, create)| create));
        if let Some(claim) = self.identity.terminating_claim(ordinal) {
            batch.events.push(fail(format!("pvc {claim} is being deleted")));
            return Progress::Blocked;
        }
        let report = self.report("Create", name, ("SuccessfulCreate", "FailedCreate"));
        let create = Action::create(Kind::Pod, pod).reported(report);
        if !is_taken || refusal.is_some() {
            batch.events.extend(self.identity.warn_of_other_controllers(ordinal, None));
            batch.claims.extend(self.identity.claim_owners(ordinal, None, false));
        }
        if is_taken {
            // Admission may refuse it first, which the set reports.
            batch.taken.push(create);
            return Progress::Blocked;
        }
        if has_claims { &mut batch.pods_with_claims } else { &mut batch.pods }.push(create);
        Progress::Waits
    }

    fn keep_replica(&self, context: &Context<'_>, ordinal: i64, pod: Pod<'_>, batch: &mut Batch) -> Progress {
        if pod.is_finished() {
            // Its successor is created when it is gone.
            batch.deletions.extend((!pod.is_terminating()).then(|| self.delete(pod)));
            return Progress::Waits;
        }
        let (is_pending, waits) =
            (pod.status().phase_enum() == PodPhase::Pending, self.is_ordered() && !self.is_healthy(pod));
        let repaired = self.identity.repaired_pod(ordinal, pod).filter(|_| !waits);
        if is_pending
            || repaired.as_ref().is_some_and(|repaired| !Pod::of(repaired).spec().is_same(pod.spec()))
        {
            let missing = self.identity.missing_claims(ordinal, true);
            batch.claims.extend(missing.into_iter().map(|(_, create)| create));
            if self.identity.terminating_claim(ordinal).is_some() {
                return Progress::Blocked;
            }
        }
        let owners =
            if is_pending || !waits { self.identity.claim_owners(ordinal, Some(pod), false) } else { vec![] };
        if is_pending || !owners.is_empty() {
            batch.events.extend(self.identity.warn_of_other_controllers(ordinal, Some(pod)));
        }
        let what = || self.describe("Update", pod.meta().name());
        let is_updated = repaired.is_some() || !is_pending && !owners.is_empty();
        batch.claims.extend(owners);
        batch.pods.extend(repaired.map(|repaired| Action::update(Kind::Pod, repaired)));
        if is_updated {
            let refusal = context.failure.filter(|failure| failure.verb == Verb::Update && !failure.conflict);
            let failed = refusal.map(|refusal| format!("{} failed error: {}", what(), refusal.message));
            batch.events.extend(failed.map(|text| Action::warning(self.set, "FailedUpdate", text)));
            batch.pods.push(Action::event(self.set, "SuccessfulUpdate", format!("{} successful", what())));
        }
        if waits { Progress::Waits } else { Progress::Done }
    }

    /// The template for a new pod.
    fn revision_for(&self, ordinal: i64) -> ControllerRevision<'a> {
        let strategy = self.set.spec().update_strategy();
        let not_updated = match strategy.rolling_update().option() {
            _ if strategy.type_enum() == StatefulSetUpdateStrategyType::OnDelete => 0,
            Some(rolling) => rolling.partition().unwrap_or(0),
            None => self.set.status().current_replicas(),
        };
        if ordinal < self.wanted.start.saturating_add(not_updated) {
            self.current
        } else {
            self.revisions.latest
        }
    }

    /// Deletes superfluous pods, highest ordinal first. Returns whether the set can go on to update its pods.
    fn scale_down(&self, plan: &mut Plan) -> bool {
        for (ordinal, pod) in &self.condemned {
            let owners = self.identity.claim_owners(*ordinal, Some(*pod), true);
            if !owners.is_empty() {
                plan.actions.extend(self.identity.warn_of_other_controllers(*ordinal, Some(*pod)));
            }
            plan.actions.extend(owners);
        }
        if !self.is_ordered() {
            let living = self.condemned.values().rev().filter(|pod| !pod.is_terminating());
            plan.actions.extend(living.map(|pod| self.delete(*pod)));
            return plan.is_idle();
        }
        let Some(highest) = self.condemned.values().next_back() else { return plan.is_idle() };
        // Of the unavailable pods, only the one with the lowest ordinal may be deleted.
        let unavailable = self.condemned.values().find(|pod| !self.is_available(**pod));
        if !highest.is_terminating()
            && (self.is_healthy(*highest) || unavailable.is_some_and(|pod| pod.is(*highest)))
        {
            plan.push(self.delete(*highest));
        }
        false
    }

    /// The next pods of older revisions to replace, from the highest ordinal down to the partition.
    fn outdated_pods(&self) -> Vec<Pod<'a>> {
        let strategy = self.set.spec().update_strategy();
        if strategy.type_enum() == StatefulSetUpdateStrategyType::OnDelete {
            return Vec::new();
        }
        let first = self.wanted.start.saturating_add(strategy.rolling_update().partition().unwrap_or(0));
        let size = self.wanted.end - self.wanted.start;
        let missing_max = scaled_value(strategy.rolling_update().max_unavailable(), size, false).max(1);
        if self.identity.cache.release >= Release(37) {
            return self.outdated_within(first, missing_max);
        }
        let (mut missing, mut outdated) = (0, Vec::new());
        for ordinal in (first..self.wanted.end).rev() {
            match self.replicas.get(&ordinal) {
                _ if missing >= missing_max => break,
                Some(pod)
                    if revision_of(*pod) != self.revisions.latest.meta().name() && !pod.is_terminating() =>
                {
                    outdated.push(*pod);
                }
                Some(pod) if self.is_available(*pod) => continue,
                _ => {}
            }
            missing += 1;
        }
        outdated
    }

    /// Unavailable pods count against the limit also below the partition. A parallel set replaces the outdated ones
    /// among them regardless of the limit.
    fn outdated_within(&self, first: i64, missing_max: i64) -> Vec<Pod<'a>> {
        let healthy = to_i64(self.replicas.values().filter(|pod| self.is_healthy(**pod)).count());
        let room = missing_max - (self.wanted.end - self.wanted.start - healthy);
        let is_outdated =
            |pod: &Pod<'_>| revision_of(*pod) != self.revisions.latest.meta().name() && !pod.is_terminating();
        let outdated = self.replicas.range(first..).rev().map(|(_, pod)| *pod).filter(is_outdated);
        let (serving, broken): (Vec<_>, Vec<_>) =
            outdated.partition(|pod| self.is_ordered() || self.is_healthy(*pod));
        broken.into_iter().chain(serving.into_iter().take(usize::try_from(room).unwrap_or(0))).collect()
    }

    /// Deletes the oldest unused revisions beyond the limit. A negative one keeps all.
    fn clean_up(&self, pods: &[Pod<'_>]) -> Vec<Action> {
        let limit =
            usize::try_from(self.set.spec().revision_history_limit().unwrap_or(10)).unwrap_or(usize::MAX);
        let of_set = [self.current, self.revisions.latest].map(|revision| revision.meta().name());
        let used: BTreeSet<&str> = pods.iter().map(|pod| revision_of(*pod)).chain(of_set).collect();
        let unused: Vec<_> =
            self.revisions.all.iter().filter(|known| !used.contains(known.meta().name())).collect();
        unused[..unused.len().saturating_sub(limit)]
            .iter()
            .map(|revision| Action::delete(**revision))
            .collect()
    }
}

#[cfg(test)]
mod tests;
