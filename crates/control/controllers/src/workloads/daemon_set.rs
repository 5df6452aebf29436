//! DaemonSets: one pod on every node that the template allows.
//!
//! Source of rules and texts: upstream's `pkg/controller/daemon`. Not here: replacing pods of older templates
//! (daemon_set/update.rs), repairing and deleting revisions (daemon_set/revisions.rs).

mod backoff;
mod revisions;
mod update;

use std::collections::BTreeMap;

use apimachinery::selector::LabelSelector;
use apimachinery::views::appsv1::{DaemonSet, DaemonSetMut, DaemonSetStatusMut};
use apimachinery::views::corev1::{
    Node, NodeSelectorOperator, Pod, PodMut, PodPhase, PodSpec, PodTemplateSpec, Toleration,
};
use apimachinery::{Value, meta};
use placement::{NodeSelector, tolerates};
use reconciler::prelude::*;
use serde_json::json;

use crate::selectors;
use crate::workloads::history::Revisions;
use crate::workloads::{controller_ref, history, pod_template, pods};
use backoff::FailedPodsBackoff;

/// Pods created or deleted by one plan.
const BURST_MAX: usize = 250;
const POD_GENERATION: &str = "pod-template-generation";

#[derive(Default)]
pub(crate) struct DaemonSetController {
    backoff: FailedPodsBackoff,
}

impl Controller for DaemonSetController {
    fn name(&self) -> &'static str {
        "daemonset-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::DaemonSet, Kind::Pod, Kind::Node, Kind::ControllerRevision]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        // A pod that has failed is gone at once, unless a finalizer keeps it.
        let is_kept = |pod: Pod<'_>| pod.meta().finalizers().next().is_some();
        if let Some(pod) =
            change.of::<Pod>().filter(|pod| pod.latest.status().phase_enum() == PodPhase::Failed)
            && pod.new.map_or(!is_kept(pod.latest), |new| is_kept(new) && pod.differs(Pod::is_terminating))
            && let Some(owner) = pod.old.and_then(|old| old.meta().controller())
            && let Some(set) = cache.get::<DaemonSet>(change.meta().namespace(), owner.name)
        {
            self.backoff.failed_pod_deleted(set, node_of(pod.latest), change.at_ms);
        }
        match change.of::<Node>() {
            Some(node)
                if node.differs(|node| (node.object_meta().labels().json(), node.spec().taints().json())) =>
            {
                keys.extend(cache.all::<DaemonSet>().map(DaemonSet::key));
            }
            Some(_) => {}
            None if change.kind == Kind::DaemonSet => keys.push(change.key()),
            None => controller_ref::owners::<DaemonSet>(cache, change, keys),
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        plan(&self.backoff, context, key)
    }
}

impl<'a> controller_ref::Owner<'a> for DaemonSet<'a> {
    fn selector(self) -> Option<LabelSelector> {
        self.spec().selector().option().map(selectors::parse)
    }
}

impl<'a> history::Revisioned<'a> for DaemonSet<'a> {
    fn template(self) -> PodTemplateSpec<'a> {
        self.spec().template()
    }

    fn collision_count(self) -> i64 {
        self.status().collision_count().unwrap_or(0)
    }

    fn with_collision_count(self, count: i64) -> Value {
        let mut changed = self.to_json();
        DaemonSetMut::of(&mut changed).status().collision_count().set(count);
        changed
    }
}

/// The state of a set for one plan.
struct SetState<'a> {
    set: DaemonSet<'a>,
    revisions: &'a Revisions<'a>,
    /// Nodes that exist, by name.
    nodes: BTreeMap<&'a str, NodeState<'a>>,
    /// By node: the pods for nodes that do not exist.
    stray: BTreeMap<&'a str, Vec<Pod<'a>>>,
    now: Now,
}

struct NodeState<'a> {
    /// A pod should be created on this node.
    should_run: bool,
    /// An existing pod may stay on this node.
    may_continue: bool,
    /// Bound ones first, then the oldest.
    pods: Vec<Pod<'a>>,
}

/// The nodes that get a new pod, and the pods that are deleted.
#[derive(Default)]
struct Changes<'a> {
    nodes: Vec<&'a str>,
    pods: Vec<Pod<'a>>,
}

impl Changes<'_> {
    fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.pods.is_empty()
    }
}

fn plan(backoff: &FailedPodsBackoff, context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let set = cache.get::<DaemonSet>(&key.namespace, &key.name).filter(|set| !set.is_terminating());
    let Some(set) = set else { return Plan::default() };
    let dependents = controller_ref::dependents::<Pod, _>(cache, set);
    if !dependents.actions.is_empty() {
        return dependents.actions.into();
    }
    let mut members = dependents.members;
    let revisions = match revisions::sync(cache, set, &members) {
        Ok(revisions) => revisions,
        Err(actions) => return actions.into(),
    };
    let template = set.spec().template().spec();
    let (selector, tolerations) = (NodeSelector::of_pod(template), tolerations(template));
    let nodes = cache.all::<Node>().map(|node| {
        let (should_run, may_continue) = node_should_run(template, &selector, &tolerations, node);
        (node.meta().name(), NodeState { should_run, may_continue, pods: Vec::new() })
    });
    let mut state = SetState {
        set,
        revisions: &revisions,
        nodes: nodes.collect(),
        stray: BTreeMap::new(),
        now: context.now,
    };
    members.sort_by_key(|pod| {
        (pod.spec().node_name().is_empty(), pod.meta().creation_timestamp(), pod.meta().name())
    });
    // A pod that has ended does not delay its successor while a finalizer keeps it.
    for &pod in members.iter().filter(|pod| !(pod.is_finished() && pod.is_terminating())) {
        match state.nodes.get_mut(node_of(pod)) {
            Some(node) => node.pods.push(pod),
            None if node_of(pod).is_empty() => {}
            None => state.stray.entry(node_of(pod)).or_default().push(pod),
        }
    }
    let mut plan = Plan::default();
    let mut changes = state.manage(backoff, &mut plan);
    let mut waits_for_node = false;
    if changes.is_empty() {
        match state.update() {
            Some(update) => changes = update,
            None => waits_for_node = true,
        }
    }
    plan.actions.extend(changes.nodes.iter().take(BURST_MAX).map(|node| state.create(node)));
    plan.push_regardless(changes.pods.iter().take(BURST_MAX).map(|pod| state.delete(*pod)).collect());
    // Revisions are deleted only if nothing has failed, and deletions of pods follow also a creation that has.
    if !waits_for_node && (changes.nodes.is_empty() || changes.pods.is_empty()) {
        plan.actions.extend(revisions::clean_up(set, &revisions, &members));
    }
    plan.set_status_if_idle_or_refused(context.failure, set, || state.status());
    if let Some(seconds) =
        pods::next_available_in_s(state.pods(), set.spec().min_ready_seconds(), context.now)
    {
        plan.wake_in_s(seconds);
    }
    plan
}

fn hash_of(pod: Pod<'_>) -> &str {
    pod.meta().label(history::OF_POD).unwrap_or_default()
}

/// The node of a daemon pod, even if the scheduler has not bound it yet.
fn node_of(pod: Pod<'_>) -> &str {
    let bound = pod.spec().node_name();
    if !bound.is_empty() {
        return bound;
    }
    let terms = pod
        .spec()
        .affinity()
        .node_affinity()
        .required_during_scheduling_ignored_during_execution()
        .node_selector_terms();
    let fields = terms.iter().flat_map(|term| term.match_fields());
    let mut names = fields
        .filter(|field| field.key() == "metadata.name" && field.operator_enum() == NodeSelectorOperator::In);
    names
        .next()
        .filter(|field| field.values().len() == 1)
        .and_then(|field| field.values().first())
        .unwrap_or_default()
}

/// Daemon pods stay on nodes with problems, and are created on nodes that are not ready yet.
fn tolerations(template: PodSpec<'_>) -> Vec<Value> {
    let mut all = template.tolerations().as_slice().to_vec();
    for (key, effect) in placement::tolerated_by_daemons(template) {
        let toleration = json!({"key": key, "operator": "Exists", "effect": effect});
        let identity =
            |known: Toleration<'_>| [known.key(), known.operator(), known.value(), known.effect()].join(" ");
        let wanted = identity(Toleration::of(&toleration));
        let mut is_listed = false;
        // The template's own would lose its effect after `tolerationSeconds`.
        for known in all.iter_mut().filter(|known| identity(Toleration::of(known)) == wanted) {
            (*known, is_listed) = (toleration.clone(), true);
        }
        if !is_listed {
            all.push(toleration);
        }
    }
    all
}

/// Whether a pod should be created on a node, and whether an existing one may stay.
fn node_should_run(
    template: PodSpec<'_>,
    selector: &NodeSelector,
    tolerations: &[Value],
    node: Node<'_>,
) -> (bool, bool) {
    let wanted = template.node_name();
    if !wanted.is_empty() && wanted != node.meta().name() || !selector.matches_node(node) {
        return (false, false);
    }
    let untolerated = |effects: &[&str]| {
        let taints = node.spec().taints().iter().filter(|taint| effects.contains(&taint.effect()));
        let mut taints = taints.filter(|taint| {
            !tolerations.iter().any(|toleration| tolerates(Toleration::of(toleration), *taint))
        });
        taints.next().is_some()
    };
    (!untolerated(&["NoSchedule", "NoExecute"]), !untolerated(&["NoExecute"]))
}

impl<'a> SetState<'a> {
    fn pods(&self) -> impl Iterator<Item = Pod<'a>> {
        self.nodes.values().flat_map(|node| &node.pods).copied()
    }

    fn is_updated(&self, pod: Pod<'_>) -> bool {
        let generation = self.template_generation();
        self.has_latest_hash(pod)
            || generation.is_some() && pod.meta().label(POD_GENERATION) == generation.as_deref()
    }

    fn has_latest_hash(&self, pod: Pod<'_>) -> bool {
        hash_of(pod) == history::hash_of(self.revisions.latest)
    }

    fn is_available(&self, pod: Pod<'_>) -> bool {
        pods::is_available(pod, self.set.spec().min_ready_seconds(), self.now)
    }

    fn delete(&self, pod: Pod<'_>) -> Action {
        Action::delete(pod).reported(Report::deletes(self.set, "pod"))
    }

    /// Finds missing pods and superfluous ones. The plan gets events and timers.
    fn manage(&self, backoff: &FailedPodsBackoff, plan: &mut Plan) -> Changes<'a> {
        let mut changes = Changes::default();
        // Bound ones are left to nodes/pod_gc.rs, because the node may return.
        let unbound = self.stray.values().flatten().filter(|pod| pod.spec().node_name().is_empty());
        changes.pods.extend(unbound.filter(|pod| !pod.is_terminating()));
        for (name, node) in &self.nodes {
            let living = node.pods.iter().copied().filter(|pod| !pod.is_terminating());
            if !node.may_continue {
                changes.pods.extend(living);
                continue;
            }
            let (finished, running): (Vec<_>, Vec<_>) = living.partition(|pod| pod.is_finished());
            for pod in finished {
                let left_ms = backoff.kept_until_ms(self.set, name).saturating_sub(self.now.ms);
                if pod.status().phase_enum() == PodPhase::Failed && left_ms > 0 {
                    plan.wake_in_ms(left_ms);
                } else if changes.pods.len() < BURST_MAX {
                    plan.push(self.report_end(pod, name));
                    changes.pods.push(pod);
                }
            }
            changes.pods.extend(self.surplus(&running));
            // With a surge, a pod that is terminating does not delay its successor.
            if node.should_run && (node.pods.is_empty() || running.is_empty() && self.surges()) {
                changes.nodes.push(name);
            }
        }
        changes
    }

    fn report_end(&self, pod: Pod<'_>, node: &str) -> Action {
        let what = format!("daemon pod {}/{} on node {node}", pod.meta().namespace(), pod.meta().name());
        match pod.status().phase_enum() {
            PodPhase::Failed => Action::warning(
                self.set,
                "FailedDaemonPod",
                format!("Found failed {what}, will try to kill it"),
            ),
            _ => Action::event(
                self.set,
                "SucceededDaemonPod",
                format!("Found succeeded {what}, will try to delete it"),
            ),
        }
    }

    /// A pod for one node, to which the scheduler will bind it.
    fn create(&self, node: &str) -> Action {
        let mut pod = pod_template::new_pod(self.set.spec().template(), self.set);
        meta::of_mut(&mut pod).set_label(history::OF_POD, history::hash_of(self.revisions.latest));
        if let Some(generation) = self.template_generation() {
            meta::of_mut(&mut pod).set_label(POD_GENERATION, &generation);
        }
        let mut new = PodMut::of(&mut pod);
        new.spec().tolerations().set_json(tolerations(self.set.spec().template().spec()).into());
        let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
        let selector = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
        new.spec()
            .affinity()
            .node_affinity()
            .required_during_scheduling_ignored_during_execution()
            .set_json(selector);
        Action::create(Kind::Pod, pod).reported(Report::creates(self.set, "pod"))
    }

    fn template_generation(&self) -> Option<String> {
        let annotation = self.set.meta().annotation("deprecated.daemonset.template.generation")?;
        annotation.parse::<i64>().ok().map(|generation| generation.to_string())
    }

    fn status(&self) -> Value {
        let (mut desired, mut scheduled, mut misplaced, mut ready, mut available, mut updated) =
            (0, 0, 0, 0, 0, 0);
        for node in self.nodes.values() {
            if !node.should_run {
                misplaced += i64::from(!node.pods.is_empty());
                continue;
            }
            desired += 1;
            let Some(pod) = node.pods.first() else { continue };
            scheduled += 1;
            ready += i64::from(pod.is_ready());
            available += i64::from(self.is_available(*pod));
            updated += i64::from(self.is_updated(*pod));
        }
        let mut status = json!({});
        let mut fields = DaemonSetStatusMut::of(&mut status);
        fields.observed_generation().set(self.set.meta().generation());
        fields.updated_number_scheduled().set(updated);
        fields.number_available().set(available);
        fields.number_unavailable().set(desired - available);
        if let Some(collisions @ 1..) = self.set.status().collision_count() {
            fields.collision_count().set(collisions);
        }
        fields.current_number_scheduled().set(scheduled);
        fields.number_misscheduled().set(misplaced);
        fields.desired_number_scheduled().set(desired);
        fields.number_ready().set(ready);
        if !self.set.conditions().is_empty() {
            fields.conditions().set_json(self.set.copy_conditions().into());
        }
        status
    }
}

#[cfg(test)]
mod tests;
