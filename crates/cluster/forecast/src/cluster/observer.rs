//! Writes the trace of a run from the changes that the controllers see.
//!
//! It also replaces the pods of controllers that do not run here, as most of them would, so that the others find the
//! room that would be left. What becomes of such a pod is unknown.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::appsv1::Deployment;
use apimachinery::views::corev1::{Pod, PodMut, PodPhase};
use apimachinery::views::policyv1::PodDisruptionBudget;
use apimachinery::{Value, meta};
use parking_lot::Mutex;
use reconciler::prelude::*;
use serde_json::json;

use super::trace::{self, Departure, Doubt, Owner, PodTrace, State, Trace};
use crate::answer::BudgetOutcome;

const JOB_FINALIZER: &str = "batch.kubernetes.io/job-tracking";
const REVISION: &str = "controller-revision-hash";
/// A rollout that waits longer for each pod is reported as one that does not end.
const WAIT_S_MAX: u64 = 7200;

pub(super) struct Observer {
    trace: Arc<Mutex<Trace>>,
    /// By claim, the positions of the pods that name it.
    users: HashMap<trace::Key, Vec<usize>>,
    /// By the key of a pod that has left, what to write for it.
    actions: Mutex<HashMap<Key, Vec<Action>>>,
}

impl Controller for Observer {
    fn name(&self) -> &'static str {
        "observer"
    }

    fn watches(&self) -> &'static [Kind] {
        &[
            Kind::Pod,
            Kind::PodDisruptionBudget,
            Kind::Deployment,
            Kind::ReplicaSet,
            Kind::ReplicationController,
            Kind::StatefulSet,
            Kind::DaemonSet,
            Kind::Job,
        ]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let trace = self.trace.clone();
        let trace = &mut *trace.lock();

        if let Some(pod) = change.of::<Pod>() {
            self.observe_pod(trace, cache, pod.latest, pod.new.is_some());
            keys.extend(Some(change.key()).filter(|key| self.actions.get_mut().contains_key(key)));
        } else if let Some(budget) = change.of::<PodDisruptionBudget>() {
            observe_budget(trace, budget.latest);
        } else if let Some(workload) = change.new {
            let own = meta::of(workload);
            if let Some(parent) = own.controller() {
                trace.parents.insert(own.uid().to_owned(), Owner::of(parent));
            }

            // Each of these kinds that has the field has it there.
            let wait_s = u64::try_from(Deployment::of(workload).spec().min_ready_seconds()).unwrap_or(0);
            if trace.has_begun {
                trace.longest_wait = trace.longest_wait.max(Duration::from_secs(wait_s.min(WAIT_S_MAX)));
            }
        }
    }

    fn plan(&self, _: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        for action in self.actions.lock().remove(key).unwrap_or_default() {
            plan.push_regardless(vec![action]);
        }
        plan
    }
}

impl Observer {
    pub(super) fn new(trace: Arc<Mutex<Trace>>) -> Observer {
        Observer { trace, users: HashMap::new(), actions: Mutex::default() }
    }

    fn observe_pod(&mut self, trace: &mut Trace, cache: &Cache, pod: Pod<'_>, exists: bool) {
        let known = trace.positions.get(pod.meta().uid()).copied();
        let position = known.unwrap_or_else(|| self.add(trace, pod));
        let before = trace.pods[position].state;
        let state = state_of(pod, exists, before);

        let node = pod.spec().node_name();
        if trace.pods[position].node != node {
            node.clone_into(&mut trace.pods[position].node);
            trace.pods[position].shared_claim = self.shared_claim(trace, position);
            trace.changes += 1;
        }
        if !pod.status().nominated_node_name().is_empty() {
            pod.status().nominated_node_name().clone_into(&mut trace.pods[position].nominated);
        }

        // A pod that crashes again and again does not keep the run from rest.
        let is_ready = state == State::Living && pod.is_ready();
        let has_restarted =
            pod.status().container_statuses().iter().any(|container| container.restart_count() > 0);
        trace.changes += u64::from(is_ready != trace.pods[position].is_ready && !has_restarted);
        let was_ready = trace.pods[position].is_ready;
        trace.set_ready(position, is_ready);

        if state == State::Living && node.is_empty() {
            trace.unplaced.insert(position);
        } else {
            trace.unplaced.remove(&position);
        }

        if state != before {
            trace.pods[position].state = state;
            trace.changes += 1;
        }
        if before == State::Living && state != State::Living {
            count_departure(trace, position);
            if known.is_some() && state != State::Finished {
                self.observe_departure(trace, cache, position, pod, was_ready);
            }
        }
        if state == State::Terminating && before != state {
            self.remove_finalizers(&mut trace.pods[position], pod);
        }
    }

    fn add(&mut self, trace: &mut Trace, pod: Pod<'_>) -> usize {
        let (own, position) = (pod.meta(), trace.pods.len());
        let mut added = PodTrace {
            namespace: own.namespace().to_owned(),
            name: own.name().to_owned(),
            uid: own.uid().to_owned(),
            controller: own.controller().map(Owner::of),
            claims: pod.claims().collect(),
            is_new: trace.has_begun,
            ..PodTrace::default()
        };

        match trace.creations.remove(&added.key()) {
            Some(doubt) => (added.is_made, added.doubt) = (true, doubt),
            None => pod.spec().node_name().clone_into(&mut added.source_node),
        }
        for claim in &added.claims {
            self.users.entry((added.namespace.clone(), claim.clone())).or_default().push(position);
        }
        if let Some(owner) = &added.controller {
            let turnover = trace.controllers.entry(owner.uid.clone()).or_default();
            turnover.living += 1;
            turnover.peak = turnover.peak.max(turnover.living);
        }

        trace.positions.insert(added.uid.clone(), position);
        trace.pods.push(added);
        trace.changes += 1;
        position
    }

    fn shared_claim(&self, trace: &Trace, position: usize) -> Option<(String, String)> {
        let pod = Some(&trace.pods[position]).filter(|pod| pod.is_made)?;
        pod.claims.iter().find_map(|claim| {
            let users = self.users.get(&(pod.namespace.clone(), claim.clone()))?;
            let mut users = users.iter().map(|user| &trace.pods[*user]);
            let other =
                users.find(|it| it.state == State::Living && !it.node.is_empty() && it.node != pod.node)?;
            Some((claim.clone(), other.node.clone()))
        })
    }

    fn observe_departure(
        &mut self,
        trace: &mut Trace,
        cache: &Cache,
        position: usize,
        pod: Pod<'_>,
        was_ready: bool,
    ) {
        let traced = &mut trace.pods[position];
        traced.departure = Departure {
            is_preempted: pod
                .condition("DisruptionTarget")
                .is_some_and(|it| it.reason() == "PreemptionByScheduler"),
            has_empty_dir: pod.spec().volumes().iter().any(|volume| volume.empty_dir().is_set()),
        };
        let Some(owner) = pod.meta().controller().filter(|owner| owner.kind != "Node") else { return };

        // A pod on a lost node is not ready either, but its containers were.
        let has_started = !traced.is_made && pod.status().phase_enum() != PodPhase::Pending
            || pod.status().container_statuses().iter().any(|it| is_stuck(it.state().waiting().reason()))
            || pod.meta().annotation(rehearsal::pods::READY).is_some();
        if !was_ready && has_started && !pod.is_true("ContainersReady") {
            let turnover = trace.controllers.entry(owner.uid.to_owned()).or_default();
            *turnover.unready.entry(revision(pod.json()).to_owned()).or_default() += 1;
        }

        let key = Key::new(pod.meta().namespace(), owner.name);
        let kind = Kind::find(owner.api_version, owner.kind).filter(|kind| self.watches().contains(kind));
        let stored = kind.and_then(|kind| cache.get_json(kind, &key));
        traced.is_foreign = stored.is_none_or(|stored| meta::of(stored).uid() != owner.uid);

        let is_retired = trace.retires_all || trace.retired.contains(owner.uid);
        if traced.is_foreign && owner.kind != "DaemonSet" && !is_retired {
            let action = Action::create(Kind::Pod, replacement(pod));
            self.actions.get_mut().entry(pod.key()).or_default().push(action);
        }
    }

    /// Their controllers do not run here.
    fn remove_finalizers(&mut self, traced: &mut PodTrace, pod: Pod<'_>) {
        let is_foreign =
            |finalizer: &&str| ![JOB_FINALIZER, "foregroundDeletion", "orphan"].contains(finalizer);
        let foreign: Vec<String> = pod.meta().finalizers().filter(is_foreign).map(str::to_owned).collect();
        let Some(first) = foreign.first() else { return };
        traced.doubt =
            Some(Doubt::new(format!("it ends only when a controller removes its finalizer {first}")));

        let (namespace, name) = traced.key();
        let patch = kubeclient::Patch::Strategic(
            json!({"metadata": {"$deleteFromPrimitiveList/finalizers": foreign}}),
        );
        let action = Action::live("remove finalizers", move |client| async move {
            Kind::Pod.api_in(&client, &namespace).patch(&name, &patch).await.map(|_| After::Change)
        });
        self.actions.get_mut().entry(pod.key()).or_default().push(action);
    }
}

/// Tells the pods of two templates of one StatefulSet or DaemonSet apart.
pub(super) fn revision(pod: &Value) -> &str {
    meta::of(pod).label(REVISION).unwrap_or_default()
}

/// Whether a container waits for something else than its start.
fn is_stuck(reason: &str) -> bool {
    !matches!(reason, "" | "ContainerCreating" | "PodInitializing")
}

fn state_of(pod: Pod<'_>, exists: bool, before: State) -> State {
    let is_disrupted = pod.is_terminating() || pod.is_finished() && pod.is_true("DisruptionTarget");
    match before {
        State::Finished => State::Finished,
        _ if !exists => State::Gone,
        _ if is_disrupted => State::Terminating,
        _ if pod.is_finished() => State::Finished,
        _ => before,
    }
}

fn count_departure(trace: &mut Trace, position: usize) {
    let pod = &trace.pods[position];
    if let Some(turnover) = pod.controller.as_ref().and_then(|owner| trace.controllers.get_mut(&owner.uid)) {
        turnover.living -= 1;
        turnover.lost += usize::from(pod.is_made);
    }
}

fn observe_budget(trace: &mut Trace, budget: PodDisruptionBudget<'_>) {
    let (namespace, name) = (budget.meta().namespace().to_owned(), budget.meta().name().to_owned());
    let traced = trace.budgets.entry((namespace.clone(), name.clone()));
    let traced = traced.or_insert(BudgetOutcome { namespace, name, ..BudgetOutcome::default() });

    traced.desired_healthy = budget.status().desired_healthy();
    traced.after = budget.status().current_healthy();
    traced.lowest = traced.lowest.min(traced.after);
}

fn replacement(pod: Pod<'_>) -> Value {
    let own = pod.object_meta();
    let prefix: String = pod.meta().name().chars().take(40).collect();
    let mut new = json!({"apiVersion": "v1", "kind": "Pod", "spec": pod.spec().json(), "metadata": {
        "namespace": pod.meta().namespace(), "generateName": format!("{}-", prefix.trim_end_matches(['.', '-'])),
        "labels": own.labels().json(), "annotations": own.annotations().json(),
        "ownerReferences": own.owner_references().json()}});

    // Admission sets these.
    let mut fields = PodMut::of(&mut new);
    fields.spec().node_name().remove();
    fields.spec().priority().remove();
    fields.spec().overhead().remove();
    fields.spec().ephemeral_containers().remove();
    new
}
