//! PodDisruptionBudgets: how many pods may be evicted now. `kubectl drain` waits for it.
//!
//! Source of rules and reasons: upstream's `pkg/controller/disruption`. Not here: using a disruption (the API server's
//! eviction), workloads of custom kinds (disruption/scale.rs), what is done to single pods (disruption/pod.rs).

mod pod;
mod scale;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::selector::LabelSelector;
use apimachinery::views::appsv1::ReplicaSet;
use apimachinery::views::corev1::Pod;
use apimachinery::views::metav1::ConditionMut;
use apimachinery::views::policyv1::{PodDisruptionBudget, PodDisruptionBudgetStatusMut};
use apimachinery::{Value, meta};
use reconciler::conditions;
use reconciler::prelude::*;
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

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "disruption-controller",
    watches: &[
        Kind::PodDisruptionBudget,
        Kind::Pod,
        Kind::ReplicaSet,
        Kind::ReplicationController,
        Kind::Deployment,
        Kind::StatefulSet,
    ],
    affected,
    plan: |context, key| pod::plan(context, key).unwrap_or_else(|| plan(context, key)),
};

fn affected(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    let namespace = change.meta().namespace();
    let budgets = || cache.in_namespace::<PodDisruptionBudget>(namespace);
    if change.kind == Kind::PodDisruptionBudget {
        keys.push(change.key());
    } else if let Some(pod) = change.of::<Pod>() {
        if pod.differs(|pod| {
            let meta = pod.object_meta();
            (meta.labels().json(), meta.owner_references().json(), pod.is_terminating(), pod.is_ready())
        }) {
            let guards = |budget: &PodDisruptionBudget<'_>| {
                change.versions().any(|pod| selector(*budget).matches_object(pod))
            };
            keys.extend(budgets().filter(guards).map(|budget| budget.key()));
        }
        keys.extend(pod.new.and_then(|pod| pod::key(cache, pod)));
    } else if change.old.zip(change.new).is_none_or(|(old, new)| replicas(old) != replicas(new)) {
        keys.extend(budgets().map(|budget| budget.key()));
    }
}

/// Each kind that `is_scaled` has this field of a ReplicaSet.
fn replicas(workload: &Value) -> Option<i64> {
    ReplicaSet::of(workload).spec().replicas()
}

fn selector(budget: PodDisruptionBudget<'_>) -> LabelSelector {
    selectors::parse(budget.spec().selector())
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let mut plan = Plan::default();
    let Some(budget) = cache.get::<PodDisruptionBudget>(&key.namespace, &key.name) else { return plan };
    let selector = selector(budget);
    let pods = cache.pods_matching(&key.namespace, &selector);
    if pods.is_empty() {
        plan.push(Action::event(budget, "NoPods", "No matching pods found".to_owned()));
    }
    let pods = pods.into_iter().map(|pod| cache.share(pod)).collect();
    let state = BudgetState { budget: cache.share(budget), pods, now: context.now };
    let (replicas, others) = match state.workloads(cache) {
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

fn warn_about_unmanaged(budget: PodDisruptionBudget<'_>, pods: &[Arc<Value>]) -> Option<Action> {
    let is_unmanaged = |pod: &Arc<Value>| meta::of(pod).controller().is_none();
    if !counts_replicas(budget) || !pods.iter().any(is_unmanaged) {
        return None;
    }
    let text = format!(
        "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status of the \
         PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \
         \".spec.minAvailable\" field of the PDB to an integer value.",
        selectors::go_string(budget.spec().selector())
    );
    Some(Action::warning(budget, "UnmanagedPods", text))
}

/// The state of a budget for one plan.
struct BudgetState {
    budget: Arc<Value>,
    pods: Vec<Arc<Value>>,
    now: Now,
}

impl BudgetState {
    fn budget(&self) -> PodDisruptionBudget<'_> {
        PodDisruptionBudget::of(&self.budget)
    }

    fn pods(&self) -> impl Iterator<Item = Pod<'_>> {
        self.pods.iter().map(|pod| Pod::of(pod))
    }

    /// Replicas of the workloads that control the pods, and the workloads whose replicas only the API server knows,
    /// each with one of its pods.
    fn workloads(&self, cache: &Cache) -> Result<(i64, BTreeMap<Workload, String>), ScaleError> {
        let (mut known, mut others) = (BTreeMap::new(), BTreeMap::new());
        for pod in self.pods().filter(|_| counts_replicas(self.budget())) {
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

    /// The expected number of pods, and how many of them must be healthy.
    fn expectation(&self, replicas: i64) -> (i64, i64) {
        let (least, most) = (self.budget().spec().min_available(), self.budget().spec().max_unavailable());
        if most.is_set() {
            return (replicas, (replicas - scaled_value(most, replicas, true)).max(0));
        }
        if least.string().is_some() {
            return (replicas, scaled_value(least, replicas, true));
        }
        least.int().map_or((0, 0), |least| (to_i64(self.pods.len()), least))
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
        plan.actions.extend(warn_about_unmanaged(budget, &self.pods));
        let (expected, desired) = self.expectation(replicas);
        let disrupted = self.disrupted(plan);
        let is_healthy = |pod: &Pod<'_>| {
            pod.is_ready() && !pod.is_terminating() && !disrupted.contains_key(pod.meta().name())
        };
        let healthy = to_i64(self.pods().filter(is_healthy).count());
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
        for pod in self.pods().filter(|pod| !pod.is_terminating()) {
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
        let state = BudgetState { budget: Arc::new(budget), pods: vec![pod], now: Now::default() };
        let (replicas, others) = state.workloads(&Cache::default()).unwrap();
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
