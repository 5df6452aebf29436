//! PodDisruptionBudgets: how many pods may be evicted now. `kubectl drain` waits for it.
//!
//! Source of rules and reasons: upstream's `pkg/controller/disruption`. Not here: using a disruption (the API server's
//! eviction), workloads of custom kinds (disruption/scale.rs), what is done to single pods (disruption/pod.rs).

mod pod;
mod scale;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::appsv1::ReplicaSet;
use apimachinery::views::corev1::Pod;
use apimachinery::views::metav1::ConditionMut;
use apimachinery::views::policyv1::{PodDisruptionBudget, PodDisruptionBudgetStatusMut};
use apimachinery::{Value, meta};
use reconciler::prelude::*;
use reconciler::{PodSummary, conditions};
use serde_json::json;

use crate::selectors;
use crate::workloads::{scaled_value, to_i64};
use scale::{ScaleError, Workload};

/// If an eviction has not deleted its pod within this time, it is ignored. Source: upstream `DeletionTimeout`.
const EVICTION_S_MAX: i64 = 120;
/// Retry interval until the kinds that the server supports are known.
const SERVED_MS: u64 = 1000;
/// Retry interval while the scale of a workload cannot be read.
const SCALE_RETRY_S: i64 = 10;

pub(crate) struct DisruptionController;

impl Controller for DisruptionController {
    fn name(&self) -> &'static str {
        "disruption-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[
            Kind::PodDisruptionBudget,
            Kind::Pod,
            Kind::ReplicaSet,
            Kind::ReplicationController,
            Kind::Deployment,
            Kind::StatefulSet,
        ]
    }

    fn watches_all_resources(&self) -> bool {
        true
    }

    fn is_stateless(&self) -> bool {
        true
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        affected(cache, change, keys);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        pod::plan(context, key).unwrap_or_else(|| plan(context, key))
    }
}

fn affected(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    if change.kind == Kind::PodDisruptionBudget {
        keys.push(change.key());
    } else if let Some(pod) = change.of::<Pod>() {
        if pod.differs(|pod| {
            let meta = pod.object_meta();
            (meta.labels().json(), meta.owner_references().json(), pod.is_terminating(), pod.is_ready())
        }) {
            let budgets = change.versions().flat_map(|pod| cache.budgets_selecting(pod));
            keys.extend(budgets.map(|budget| budget.key()));
        }
        keys.extend(pod.new.and_then(|pod| pod::key(cache, pod)));
    } else if change.old.zip(change.new).is_none_or(|(old, new)| replicas(old) != replicas(new)) {
        let budgets = cache.in_namespace::<PodDisruptionBudget>(change.meta().namespace());
        keys.extend(budgets.map(|budget| budget.key()));
    }
}

/// Each kind that `is_scaled` has this field of a ReplicaSet.
fn replicas(workload: &Value) -> Option<i64> {
    ReplicaSet::of(workload).spec().replicas()
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let mut plan = Plan::default();
    let Some(budget) = cache.get::<PodDisruptionBudget>(&key.namespace, &key.name) else { return plan };
    let pods = cache.summaries_matching(&key.namespace, &selectors::parse(budget.spec().selector()));
    if pods.is_empty() {
        plan.push(Action::event(budget, "NoPods", "No matching pods found".to_owned()));
    }
    let state = BudgetState::new(context, budget, &pods);
    let (replicas, others) = match workloads(cache, budget, &pods) {
        Ok((replicas, others)) if !others.is_empty() => (replicas, others),
        known => {
            state.write(&mut plan, known.map(|(replicas, _)| replicas));
            return plan;
        }
    };
    if cache.served.resources.is_empty() {
        plan.wake_in_ms(SERVED_MS);
        return plan;
    }
    let served = cache.served.clone();
    plan.push(Action::live_with("get the scale of workloads", move |access| async move {
        let namespace = meta::of(&state.budget).namespace();
        let found = scale::replicas(&access.client, &served, namespace, others).await;
        let mut plan = Plan::default();
        if matches!(found, Err(ScaleError::Request(_))) {
            plan.wake_in_s(SCALE_RETRY_S);
        }
        state.write(&mut plan, found.map(|found| replicas + found));
        for action in std::mem::take(&mut plan.actions) {
            match action {
                Action::Update { kind, object, .. } => {
                    drop(kind.api(&access.client).update_status(&object).await?)
                }
                Action::Event(event) => event.record(&access.recorder),
                _ => {}
            }
        }
        Ok(plan.wake_ms.map_or(After::Change, |wake_ms| After::Time(Duration::from_millis(wake_ms))))
    }));
    plan
}

/// Whether the budget counts replicas instead of pods.
fn counts_replicas(budget: PodDisruptionBudget<'_>) -> bool {
    budget.spec().max_unavailable().is_set() || budget.spec().min_available().string().is_some()
}

fn warn_about_unmanaged(budget: PodDisruptionBudget<'_>) -> Action {
    let text = format!(
        "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status of the \
         PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \
         \".spec.minAvailable\" field of the PDB to an integer value.",
        selectors::go_string(budget.spec().selector())
    );
    Action::warning(budget, "UnmanagedPods", text)
}

/// Replicas of the workloads that control the pods, and the workloads whose replicas only the API server knows, each
/// with one of its pods.
fn workloads(
    cache: &Cache,
    budget: PodDisruptionBudget<'_>,
    pods: &[PodSummary<'_>],
) -> Result<(i64, BTreeMap<Workload, String>), ScaleError> {
    let (mut known, mut others, mut seen) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    let firsts = pods.iter().filter(|pod| counts_replicas(budget) && seen.insert(pod.controller_uid()));
    for pod in firsts.map(|pod| pod.pod()) {
        let Some(reference) = pod.meta().controller() else { continue };
        if !Kind::find(reference.api_version, reference.kind).is_some_and(is_scaled) {
            others.insert(Workload::of(reference), pod.meta().name().to_owned());
            continue;
        }
        let Some((kind, mut workload)) = owner(cache, pod.json()) else {
            return Err(ScaleError::NoController(pod.meta().name().to_owned()));
        };
        if let (Kind::ReplicaSet, Some((Kind::Deployment, deployment))) = (kind, owner(cache, workload)) {
            workload = deployment;
        }
        known.insert(meta::of(workload).uid(), replicas(workload).unwrap_or(1));
    }
    Ok((known.values().sum(), others))
}

/// The state of a budget for one plan.
struct BudgetState {
    budget: Arc<Value>,
    pods: i64,
    /// Pods that are ready and not terminating.
    ready: i64,
    has_unmanaged_pods: bool,
    /// Pods in `status.disruptedPods` that are not terminating.
    evicted: Vec<Arc<Value>>,
    now: Now,
}

impl BudgetState {
    fn new(context: &Context<'_>, budget: PodDisruptionBudget<'_>, pods: &[PodSummary<'_>]) -> BudgetState {
        let living = pods.iter().filter(|pod| !pod.is_terminating());
        let disrupted = budget.status().disrupted_pods();
        let evicted = living.clone().filter(|pod| disrupted.get(&pod.key().name).is_some());
        BudgetState {
            budget: context.cache.share(budget),
            pods: to_i64(pods.len()),
            ready: to_i64(living.filter(|pod| pod.is_ready()).count()),
            has_unmanaged_pods: pods.iter().any(|pod| pod.controller_uid().is_none()),
            evicted: evicted.map(|pod| pod.decode_once()).collect(),
            now: context.now,
        }
    }

    fn budget(&self) -> PodDisruptionBudget<'_> {
        PodDisruptionBudget::of(&self.budget)
    }

    fn evicted(&self) -> impl Iterator<Item = Pod<'_>> {
        self.evicted.iter().map(|pod| Pod::of(pod))
    }

    /// The expected number of pods, and how many of them must be healthy.
    fn expectation(&self, replicas: i64) -> (i64, i64) {
        let (least, most) = (self.budget().spec().min_available(), self.budget().spec().max_unavailable());
        if most.is_set() {
            return (replicas, (replicas - scaled_value(most, replicas, true)).max(0));
        }
        if least.string().is_some() {
            return (replicas, scaled_value(least, replicas, true));
        }
        least.int().map_or((0, 0), |least| (self.pods, least))
    }

    /// Adds the status to the plan. If the number of replicas is unknown, no pod may be evicted, and the status
    /// contains the reason.
    fn write(&self, plan: &mut Plan, replicas: Result<i64, ScaleError>) {
        let budget = self.budget();
        let generation = budget.meta().generation();
        let mut known = budget.copy_conditions();
        let mut add = |status: &str, reason: &str, message: &str, generation: i64| {
            let mut condition = conditions::condition("DisruptionAllowed", status, reason, "", self.now);
            ConditionMut::of(&mut condition).message().set(message);
            ConditionMut::of(&mut condition).observed_generation().set(generation);
            conditions::set(&mut known, condition);
        };
        let replicas = match replicas {
            Ok(replicas) => replicas,
            Err(why) => {
                let text = format!("Failed to calculate the number of expected pods: {why}");
                plan.push(Action::warning(budget, "CalculateExpectedPodCountFailed", text));
                add("False", "SyncFailed", &why.to_string(), budget.status().observed_generation());
                let mut status = budget.status().json().clone();
                PodDisruptionBudgetStatusMut::of(&mut status).disruptions_allowed().set(0);
                PodDisruptionBudgetStatusMut::of(&mut status).conditions().set_json(json!(known));
                return plan.set_status(budget, status);
            }
        };
        if counts_replicas(budget) && self.has_unmanaged_pods {
            plan.push(warn_about_unmanaged(budget));
        }
        let (expected, desired) = self.expectation(replicas);
        let disrupted = self.disrupted(plan);
        let is_leaving = |pod: &Pod<'_>| pod.is_ready() && disrupted.contains_key(pod.meta().name());
        let healthy = self.ready - to_i64(self.evicted().filter(is_leaving).count());
        let allowed = if expected <= 0 { 0 } else { (healthy - desired).max(0) };
        match allowed > 0 {
            true => add("True", "SufficientPods", "", generation),
            false => add("False", "InsufficientPods", "", generation),
        }
        let mut status = json!({
            "observedGeneration": generation, "disruptionsAllowed": allowed, "currentHealthy": healthy,
            "desiredHealthy": desired, "expectedPods": expected, "conditions": known,
        });
        if !disrupted.is_empty() {
            PodDisruptionBudgetStatusMut::of(&mut status).disrupted_pods().set_json(json!(disrupted));
        }
        plan.set_status(budget, status);
    }

    /// Pods that may be evicted but still exist. The plan gets a timer for these, and a warning for those whose time is
    /// over.
    fn disrupted(&self, plan: &mut Plan) -> BTreeMap<&str, &Value> {
        let mut disrupted = BTreeMap::new();
        for pod in self.evicted() {
            let Some(since) = self.budget().status().disrupted_pods().get(pod.meta().name()) else {
                continue;
            };
            let left_s = since.unix_s().unwrap_or(0) + EVICTION_S_MAX - self.now.wall_s;
            if left_s > 0 {
                plan.wake_in_s(left_s);
                disrupted.insert(pod.meta().name(), since.json());
            } else {
                // Upstream's text has the namespace in place of the budget's name.
                let text = format!(
                    "Pod was expected by PDB {0}/{0} to be deleted but it wasn't",
                    pod.meta().namespace()
                );
                plan.push(Action::warning(pod, "NotDeleted", text));
            }
        }
        disrupted
    }
}

/// Kinds whose replicas are in the cache.
fn is_scaled(kind: Kind) -> bool {
    matches!(kind, Kind::ReplicaSet | Kind::ReplicationController | Kind::Deployment | Kind::StatefulSet)
}

fn owner<'a>(cache: &'a Cache, object: &Value) -> Option<(Kind, &'a Value)> {
    let reference = meta::of(object).controller()?;
    let kind = Kind::find(reference.api_version, reference.kind)?;
    let found = cache
        .get_json(kind, &Key::new(meta::of(object).namespace(), reference.name))
        .filter(|_| is_scaled(kind))?;
    (meta::of(found).uid() == reference.uid).then_some((kind, &**found))
}

#[cfg(test)]
mod tests {
    use apimachinery::selector::LabelSelector;
    use kubeclient::ObjectText;

    use super::*;
    use crate::test_cluster::{TestCluster, workload};

    #[test]
    fn a_budget_in_percent_counts_replicas() {
        for (spec, expected) in [
            (json!({"minAvailable": "50%"}), [4, 2, 2]),
            (json!({"maxUnavailable": 1}), [4, 3, 1]),
            (json!({"minAvailable": 4}), [4, 4, 0]),
        ] {
            let mut cluster = TestCluster::new(2);
            cluster.create(Kind::Deployment, workload("web", 4, "nginx:1")).unwrap();
            let mut budget = json!({"metadata": {"name": "web"}, "spec": spec});
            budget["spec"]["selector"] = json!({"matchLabels": {"app": "web"}});
            cluster.create(Kind::PodDisruptionBudget, budget).unwrap();
            cluster.settle();
            let status = cluster.get::<PodDisruptionBudget>("web").status();
            let shown = [status.expected_pods(), status.desired_healthy(), status.disruptions_allowed()];
            assert_eq!(shown, expected, "{spec}");
        }
    }

    #[test]
    fn without_replicas_no_pod_is_evicted() {
        let budget = json!({"metadata": {"name": "a", "generation": 2}, "spec": {"minAvailable": "50%"},
            "status": {"disruptionsAllowed": 3, "observedGeneration": 1}});
        let owner = json!({"apiVersion": "example.com/v1", "kind": "Foo", "name": "f", "uid": "u", "controller": true});
        let pod = Arc::new(json!({"metadata": {"name": "p", "ownerReferences": [owner]}}));
        let mut cache = Cache::default();
        cache.apply(Kind::Pod, ObjectText::of(&pod), 0);
        let pods = cache.summaries_matching("", &LabelSelector::everything());
        let budget = PodDisruptionBudget::of(&budget);
        let state =
            BudgetState::new(&Context { cache: &cache, now: Now::default(), failure: None }, budget, &pods);
        let (replicas, others) = workloads(&cache, budget, &pods).unwrap();
        assert_eq!((replicas, others.into_keys().next().unwrap().kind.as_str()), (0, "Foo"));
        let mut plan = Plan::default();
        state.write(&mut plan, Err(ScaleError::NoScale("foos.example.com".to_owned())));
        let [Action::Event(_), Action::Update { object, .. }] = &plan.actions[..] else { panic!("{plan:?}") };
        assert_eq!(object["status"]["disruptionsAllowed"], 0);
        assert_eq!(
            PodDisruptionBudget::of(object).condition("DisruptionAllowed").unwrap().reason(),
            "SyncFailed"
        );
    }
}
