//! A copy of the cluster on which pods leave their nodes and are placed, and the record of what happens to each.
//!
//! Pure. Invariants: each step is the scheduler's (cycle.rs, preemption.rs). The pod that replaces another one has its
//! name and uid, so both share one record. Not here: which pods leave or come (disruption.rs, rollout.rs).

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use apimachinery::version::Release;
use apimachinery::views::appsv1::PodManagementPolicyType;
use apimachinery::views::{View, ViewMut, appsv1, corev1};
use apimachinery::{Value, meta};
use kubeclient::ObjectText;

use super::budgets::Budgets;
use super::pools::Growth;
use super::{Advice, Fate, Forecast, PodOutcome};
use crate::cluster::{Cluster, WorkloadKind};
use crate::cycle::{Attempt, Cycle, Outcome};
use crate::plugins::Plan;
use crate::pod::{Pod, PodUid};
use crate::preemption::{Candidate, Search, pick};
use crate::profile::Profile;
use crate::remedy::summarize;
use crate::snapshot::Snapshot;
use crate::watches::Source;

/// Owners of pending pods that get advice. Each costs a look at all nodes.
const ADVICE_MAX: usize = 20;
const SCHEDULER: &str = "default-scheduler";

pub(super) struct Rehearsal<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) cluster: Cluster,
    pub(super) budgets: Budgets,
    pub(super) profile: Profile,
    /// The pool that gets another node when a pod finds none.
    pub(super) growth: Option<Growth<'a>>,
    /// Pods that have found no node.
    pub(super) waiting: Vec<Arc<Pod>>,
    /// `Kind/name` of the workload behind the uid of a pod's controller, where that is another object.
    pub(super) owners: HashMap<String, String>,
    /// By the uid of each StatefulSet that starts its pods in order: the lowest pod that waits.
    pub(super) ordered: HashMap<String, Option<Arc<Pod>>>,
    pub(super) default_class: Option<String>,
    /// Why pods with these demands have found no node, since the last change.
    failures: HashMap<u64, String>,
    next_start: usize,
    outcomes: Vec<PodOutcome>,
    outcome_of: HashMap<PodUid, usize>,
    other_schedulers: bool,
}

enum Choice {
    Node(String, Plan),
    Preempt(Candidate),
    Nothing(String),
}

impl<'a> Rehearsal<'a> {
    pub(super) fn new(snapshot: &'a Snapshot) -> Rehearsal<'a> {
        let owners = snapshot.of(Source::Workloads(WorkloadKind::ReplicaSet)).filter_map(|set| {
            let owner = meta::of(set).controller()?;
            Some((meta::of(set).uid().to_owned(), format!("{}/{}", owner.kind, owner.name)))
        });
        let ordered = snapshot.of(Source::Workloads(WorkloadKind::StatefulSet)).filter(|set| is_ordered(set));
        Rehearsal {
            snapshot,
            cluster: snapshot.cluster(),
            budgets: Budgets::new(snapshot),
            profile: Profile::new(SCHEDULER),
            growth: None,
            waiting: Vec::new(),
            owners: owners.collect(),
            ordered: ordered.map(|set| (meta::of(set).uid().to_owned(), None)).collect(),
            default_class: super::claims::default_class(snapshot),
            failures: HashMap::new(),
            next_start: 0,
            outcomes: Vec::new(),
            outcome_of: HashMap::new(),
            other_schedulers: false,
        }
    }

    /// Sets what happens to a pod. A reason stays until another one is given.
    pub(super) fn record(&mut self, pod: &Pod, fate: Fate, reason: Option<String>) -> &mut PodOutcome {
        let position = *self.outcome_of.entry(pod.uid.clone()).or_insert(self.outcomes.len());
        if position == self.outcomes.len() {
            let owner = match meta::of(&pod.whole()).controller().filter(|owner| owner.kind != "Node") {
                None => format!("Pod/{}", pod.name),
                Some(owner) => self
                    .owners
                    .get(owner.uid)
                    .cloned()
                    .unwrap_or_else(|| format!("{}/{}", owner.kind, owner.name)),
            };
            let (namespace, name) = (pod.namespace.clone(), pod.name.clone());
            let from = Some(pod.node_name.clone()).filter(|node| !node.is_empty());
            self.outcomes.push(PodOutcome { namespace, name, owner, fate, from, to: None, reason: None });
        }
        let outcome = &mut self.outcomes[position];
        outcome.to = outcome.from.clone().filter(|_| matches!(fate, Fate::Stays | Fate::Blocked));
        outcome.fate = fate;
        outcome.reason = reason.or(outcome.reason.take());
        outcome
    }

    /// Takes a pod off its node, and frees its devices.
    pub(super) fn remove(&mut self, pod: &Pod) {
        self.release_devices(&decoded(pod, self.cluster.release));
        self.cluster.remove_pod(&pod.uid);
        self.failures.clear();
    }

    /// Ends a pod against the will of its owner, and returns the one that the owner creates for it.
    pub(super) fn evict(&mut self, pod: &Pod, reason: Option<String>) -> Option<Arc<Pod>> {
        self.budgets.leave(pod);
        self.remove(pod);
        if pod.deleting {
            return None;
        }
        if controller_uid(pod).is_none() {
            let why = reason.map_or_else(String::new, |reason| format!("{reason}; "));
            self.record(pod, Fate::Lost, Some(format!("{why}no controller replaces it")));
            return None;
        }
        self.record(pod, Fate::Moves, reason);
        let mut object = Value::clone(&pod.whole());
        meta::of_mut(&mut object).set_name(&pod.name).set_uid(&pod.uid);
        let mut successor = corev1::PodMut::of(&mut object);
        successor.spec().node_name().remove();
        let status = successor.status().remove();
        if let Some(claims) = corev1::PodStatus::of(&status).resource_claim_statuses().option() {
            successor.status().resource_claim_statuses().set_json(claims.json().clone());
        }
        let object = Arc::new(object);
        let mut successor = Pod::parse(object.clone(), self.cluster.release);
        self.create_ephemeral_claims(&successor);
        successor.keep_as(ObjectText::of(&object));
        Some(Arc::new(successor))
    }

    /// Tries each pod once, in the order of the scheduler's queue. True if any got a node.
    pub(super) fn place(&mut self, mut pods: Vec<Arc<Pod>>) -> bool {
        let mut has_placed = false;
        while !pods.is_empty() {
            pods.sort_by_cached_key(|pod| (Reverse(pod.priority), self.order_of(pod).map(|_| ordinal(pod))));
            for pod in std::mem::take(&mut pods) {
                match self.schedule(&pod, &mut pods) {
                    Ok(()) => has_placed = true,
                    Err(why) => self.wait(pod, why),
                }
            }
        }
        has_placed
    }

    /// Tries the waiting pods until no more of them get a node. True if any did.
    pub(super) fn retry(&mut self) -> bool {
        let mut has_placed = false;
        loop {
            let waiting = std::mem::take(&mut self.waiting);
            self.ordered.values_mut().for_each(|first| *first = None);
            if !self.place(waiting) {
                return has_placed;
            }
            has_placed = true;
        }
    }

    /// The entry in `ordered` of the pod's StatefulSet.
    fn order_of(&self, pod: &Pod) -> Option<&Option<Arc<Pod>>> {
        if self.ordered.is_empty() { None } else { self.ordered.get(&controller_uid(pod)?) }
    }

    /// The pod before this one in its StatefulSet that has no node.
    fn predecessor(&self, pod: &Pod) -> Option<&Arc<Pod>> {
        self.order_of(pod)?.as_ref().filter(|first| ordinal(first) < ordinal(pod))
    }

    fn wait(&mut self, pod: Arc<Pod>, why: String) {
        self.record(&pod, Fate::Pending, Some(why));
        if self.predecessor(&pod).is_none()
            && let Some(first) = controller_uid(&pod).and_then(|uid| self.ordered.get_mut(&uid))
        {
            *first = Some(pod.clone());
        }
        self.waiting.push(pod);
    }

    /// Adds the replacements of preempted pods to `displaced`.
    fn schedule(&mut self, pod: &Arc<Pod>, displaced: &mut Vec<Arc<Pod>>) -> Result<(), String> {
        if !pod.scheduling_gates.is_empty() {
            return Err(format!("scheduling gates hold it: {}", pod.scheduling_gates.join(", ")));
        }
        if let Some(first) = self.predecessor(pod) {
            return Err(format!("its StatefulSet waits for {}", first.name));
        }
        let read = decoded(pod, self.cluster.release);
        let demands = demands(&read);
        if let Some(why) = self.failures.get(&demands) {
            return Err(why.clone());
        }
        self.other_schedulers |= pod.scheduler_name != SCHEDULER;
        loop {
            match self.choose(&read) {
                Choice::Node(node, plan) => {
                    self.start(pod, node, &plan);
                    return Ok(());
                }
                Choice::Preempt(Candidate { victims, .. }) => {
                    let by = self.record(pod, Fate::Pending, None).owner.clone();
                    for victim in victims {
                        displaced.extend(self.evict(&victim, Some(format!("preempted by {by}"))));
                    }
                }
                Choice::Nothing(_) if self.grow_for(&read) => {}
                Choice::Nothing(why) => {
                    self.failures.insert(demands, why.clone());
                    return Err(why);
                }
            }
        }
    }

    fn choose(&mut self, pod: &Pod) -> Choice {
        self.cluster.update_node_order();
        let mut attempt = Attempt::prepare(&self.profile, pod, &self.cluster, self.next_start);
        attempt.search();
        if let Some(error) = attempt.error() {
            return Choice::Nothing(error);
        }
        if !attempt.feasible.is_empty() {
            attempt.score();
        }
        if let Some(Cycle { outcome: Outcome::Scheduled { node, plan }, next_start, .. }) =
            attempt.choose(|_| 0)
        {
            self.next_start = next_start;
            return Choice::Node(node, plan);
        }
        let candidate = match self.profile.preemption.map(|limits| attempt.find_candidates(limits, |_| 0)) {
            Some(Search::Candidates(candidates)) => {
                pick(candidates).filter(|found| !found.victims.is_empty())
            }
            _ => None,
        };
        candidate.map_or_else(|| Choice::Nothing(attempt.failure_message()), Choice::Preempt)
    }

    fn start(&mut self, pod: &Arc<Pod>, node: String, plan: &Plan) {
        self.cluster.assume(pod.clone(), &node);
        self.fulfil(plan, pod, &node);
        self.budgets.start(pod);
        self.failures.clear();
        let has_waited =
            self.outcome_of.get(&pod.uid).is_some_and(|at| self.outcomes[*at].fate == Fate::Pending);
        let outcome = self.record(pod, Fate::Starts, None);
        if outcome.from.is_some() {
            outcome.fate = Fate::Moves;
        }
        if has_waited {
            outcome.reason = None;
        }
        outcome.to = Some(node);
    }

    /// `nodes` are those that are drained or lost. They get no advice.
    pub(super) fn report(&mut self, nodes: Vec<String>) -> Forecast {
        self.cluster.update_node_order();
        let (left, mut advised) =
            (HashSet::<&str>::from_iter(nodes.iter().map(String::as_str)), HashSet::new());
        let outcomes = self.waiting.iter().filter(|pod| self.predecessor(pod).is_none());
        let outcomes = outcomes.map(|pod| (pod, &self.outcomes[self.outcome_of[&pod.uid]]));
        let firsts = outcomes.filter(|(_, outcome)| advised.insert((&outcome.namespace, &outcome.owner)));
        let advice = firsts.take(ADVICE_MAX).map(|(pod, outcome)| {
            let mut attempt = Attempt::prepare(&self.profile, pod, &self.cluster, 0);
            attempt.search();
            let rejected = attempt.rejected.iter().filter(|rejected| !left.contains(&*rejected.node.name));
            let remedies = summarize(
                rejected.map(|it| (&*it.node.name, it.rejection.message(), attempt.remedies(it.node))),
            );
            Advice { namespace: outcome.namespace.clone(), owner: outcome.owner.clone(), remedies }
        });
        let advice = advice.filter(|advice| !advice.remedies.is_empty()).collect();
        Forecast {
            resource_version: self.snapshot.revision.clone(),
            fits: !self.outcomes.iter().any(|outcome| outcome.fate.is_trouble()),
            pods: self.outcomes.clone(),
            budgets: self.budgets.concerned(),
            advice,
            missing: Vec::new(),
            notes: self.notes(),
            nodes,
        }
    }

    fn notes(&self) -> Vec<String> {
        let others = self.snapshot.pending().filter(|pod| !self.outcome_of.contains_key(&pod.uid)).count();
        let pending = match others {
            0 => None,
            1 => Some("1 other pod is pending already; it would compete for new nodes".to_owned()),
            _ => Some(format!("{others} other pods are pending already; they would compete for new nodes")),
        };
        let schedulers = "some pods name another scheduler; they are placed as the default one would";
        pending.into_iter().chain(self.other_schedulers.then(|| schedulers.to_owned())).collect()
    }
}

/// A copy for the plugins to read. The pod itself would keep its object decoded, which takes ten times the memory.
pub(super) fn decoded(pod: &Pod, release: Release) -> Pod {
    Pod { uid: pod.uid.clone(), name: pod.name.clone(), ..Pod::parse(pod.whole(), release) }
}

pub(super) fn controller_uid(pod: &Pod) -> Option<String> {
    meta::of(&pod.whole()).controller().map(|owner| owner.uid.to_owned())
}

/// Equal for pods that all plugins treat alike.
pub(super) fn demands(pod: &Pod) -> u64 {
    pod.demands(&["InterPodAffinity", "VolumeBinding"])
}

pub(super) fn is_ordered(stateful_set: &Value) -> bool {
    appsv1::StatefulSet::of(stateful_set).spec().pod_management_policy_enum()
        != PodManagementPolicyType::Parallel
}

/// Of a pod of a StatefulSet.
pub(super) fn ordinal(pod: &Pod) -> i64 {
    pod.name.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Whether the pod exists because its node does: a static pod, or one of a DaemonSet.
pub(super) fn belongs_to_node(pod: &Pod) -> bool {
    meta::of(&pod.whole()).controller().is_some_and(|owner| {
        matches!((owner.api_version, owner.kind), ("apps/v1", "DaemonSet") | ("v1", "Node"))
    })
}
