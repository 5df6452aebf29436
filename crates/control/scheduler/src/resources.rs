//! Resource amounts: allocatable on nodes, requested by pods.
//!
//! Invariants: cpu is in millicores, memory and ephemeral storage are in bytes, everything else in whole units,
//! rounded up as in Kubernetes. Sums saturate instead of overflowing. Source: k8s.io/component-helpers resource
//! `PodRequests`, scheduler `GetNonzeroRequests`.

use std::collections::BTreeMap;

use apimachinery::version::Release;
use apimachinery::views::corev1::ContainerRestartPolicy;
use apimachinery::views::{self, Map, corev1};

use resize::Resize;

mod resize;

/// Requests that are assumed for scoring if a container has none.
const DEFAULTS: [(&str, i64); 2] = [("cpu", 100), ("memory", DEFAULT_MEMORY_BYTES)];
const DEFAULT_MEMORY_BYTES: i64 = 200 * 1024 * 1024;

type ResourceList<'a> = Map<'a, views::Quantity<'a>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Resources {
    pub(crate) milli_cpu: i64,
    pub(crate) memory_bytes: i64,
    pub(crate) ephemeral_storage_bytes: i64,
    /// Number of pods; only nodes offer it.
    pub(crate) pods: i64,
    /// Extended resources and huge pages, in whole units.
    pub(crate) scalar: BTreeMap<String, i64>,
}

impl Resources {
    /// Parses a `ResourceList`. Invalid quantities count as zero; the API server refuses them.
    pub(crate) fn from_list(list: ResourceList<'_>) -> Resources {
        let mut resources = Resources::default();
        for (name, quantity) in list.iter() {
            if let Some(amount) = quantity.amount() {
                resources.set(name, if name == "cpu" { amount.to_millis() } else { amount.to_units() });
            }
        }
        resources
    }

    fn set(&mut self, name: &str, amount: i64) {
        match name {
            "cpu" => self.milli_cpu = amount,
            "memory" => self.memory_bytes = amount,
            "ephemeral-storage" => self.ephemeral_storage_bytes = amount,
            "pods" => self.pods = amount,
            _ => drop(self.scalar.insert(name.to_owned(), amount)),
        }
    }

    pub(crate) fn add(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_add);
    }

    pub(crate) fn subtract(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_sub);
    }

    /// The maximum of both for each resource.
    fn raise_to(&mut self, other: &Resources) {
        self.combine(other, i64::max);
    }

    fn combine(&mut self, other: &Resources, with: impl Fn(i64, i64) -> i64) {
        self.milli_cpu = with(self.milli_cpu, other.milli_cpu);
        self.memory_bytes = with(self.memory_bytes, other.memory_bytes);
        self.ephemeral_storage_bytes = with(self.ephemeral_storage_bytes, other.ephemeral_storage_bytes);
        self.pods = with(self.pods, other.pods);
        for (name, amount) in &other.scalar {
            match self.scalar.get_mut(name) {
                Some(own) => *own = with(*own, *amount),
                None => drop(self.scalar.insert(name.clone(), with(0, *amount))),
            }
        }
    }

    /// The amount of a resource by its API name.
    pub(crate) fn get(&self, name: &str) -> i64 {
        match name {
            "cpu" => self.milli_cpu,
            "memory" => self.memory_bytes,
            "ephemeral-storage" => self.ephemeral_storage_bytes,
            "pods" => self.pods,
            _ => self.scalar.get(name).copied().unwrap_or(0),
        }
    }
}

/// What a pod requests, computed once.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// What must be free on a node.
    pub(crate) needed: Resources,
    /// What the resource scores count for the pod that is being placed: containers without a request have a default
    /// one, and requests of the whole pod are not looked at.
    pub(crate) scored: Resources,
    /// What the resource scores count for the pod once it is on a node.
    pub(crate) scored_on_node: Resources,
}

impl Requests {
    pub(crate) fn of(pod: corev1::Pod<'_>, release: Release) -> Requests {
        let (spec, status) = (pod.spec(), pod.status());
        let resize = Resize::of(pod, release);
        let is_of_whole = |name: &&str| matches!(*name, "cpu" | "memory") || name.starts_with("hugepages-");
        let whole =
            resize.largest_of(spec.resources(), Some((status.resources(), status.allocated_resources())));
        // These replace the requests of the containers.
        let mut names_of_whole: Vec<&str> = spec.resources().requests().keys().filter(is_of_whole).collect();
        if release >= Release(37) && !names_of_whole.is_empty() {
            names_of_whole = whole.names().filter(is_of_whole).collect();
        }
        let whole = whole.largest();
        let total = |has_default: &dyn Fn(&str) -> bool, names_of_whole: &[&str]| {
            let defaults: Vec<_> = DEFAULTS.into_iter().filter(|(name, _)| has_default(name)).collect();
            let mut total = resize.reported.largest();
            for stage in resize.stages {
                total.raise_to(&containers(spec, |container| {
                    let stated = resize.stated(container, *stage);
                    let mut resources = stated.largest();
                    let missing = defaults.iter().filter(|(name, _)| !stated.has(name));
                    missing.for_each(|(name, amount)| resources.set(name, *amount));
                    resources
                }));
            }
            names_of_whole.iter().for_each(|name| total.set(name, whole.get(name)));
            total.add(&Resources::from_list(spec.overhead()));
            total
        };
        // Beside requests of the whole pod, a default is used only for a resource that nothing states.
        let is_unstated = |name: &str| {
            let states =
                |container| resize.stages.iter().any(|stage| resize.stated(container, *stage).has(name));
            let mut all = spec.containers().iter().chain(spec.init_containers());
            !spec.overhead().contains_key(name) && !resize.reported.has(name) && !all.any(states)
        };
        let scored = total(&|_| true, &[]);
        let scored_on_node =
            if names_of_whole.is_empty() { scored.clone() } else { total(&is_unstated, &names_of_whole) };
        Requests { needed: total(&|_| false, &names_of_whole), scored, scored_on_node }
    }
}

/// Whether an init container keeps running beside the other containers.
pub(crate) fn is_sidecar(container: corev1::Container<'_>) -> bool {
    container.restart_policy_enum() == ContainerRestartPolicy::Always
}

/// The sum over containers and sidecars, or the peak during init containers if that is larger.
fn containers<'a>(spec: corev1::PodSpec<'a>, of: impl Fn(corev1::Container<'a>) -> Resources) -> Resources {
    let mut total = Resources::default();
    for container in spec.containers() {
        total.add(&of(container));
    }
    let (mut sidecars, mut init_peak) = (Resources::default(), Resources::default());
    for container in spec.init_containers() {
        let mut running = of(container);
        if is_sidecar(container) {
            total.add(&running);
            sidecars.add(&running);
            running = sidecars.clone();
        } else {
            running.add(&sidecars);
        }
        init_peak.raise_to(&running);
    }
    total.raise_to(&init_peak);
    total
}

#[cfg(test)]
mod tests {
    use apimachinery::views::View;
    use serde_json::{Value, json};

    use super::*;

    fn of(spec: Value) -> Requests {
        Requests::of(View::of(&json!({"spec": spec})), Release::DEFAULT)
    }

    #[test]
    fn init_containers_count_by_their_peak_and_sidecars_always() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
        let requests = of(json!({
            "initContainers": [
                {"resources": cpu("100m"), "restartPolicy": "Always"},
                {"resources": cpu("900m")}],
            "containers": [{"resources": cpu("200m")}, {"resources": cpu("300m")}],
            "overhead": {"cpu": "10m"}}));
        assert_eq!(requests.needed.milli_cpu, 1010); // 900 + 100 while the init container runs, + overhead
    }

    #[test]
    fn a_container_that_asks_for_nothing_counts_for_scoring_only() {
        let requests =
            of(json!({"containers": [{}, {"resources": {"requests": {"cpu": "1", "memory": "0"}}}]}));
        assert_eq!(requests.needed.milli_cpu, 1000);
        assert_eq!((requests.scored.milli_cpu, requests.scored.memory_bytes), (1100, DEFAULT_MEMORY_BYTES));
    }

    #[test]
    fn requests_of_the_whole_pod_replace_those_of_its_containers() {
        let requests = of(json!({"containers": [{"resources": {"requests": {"cpu": "1"}}}],
            "resources": {"requests": {"cpu": "3", "hugepages-2Mi": "4Mi"}}}));
        assert_eq!((requests.needed.milli_cpu, requests.needed.get("hugepages-2Mi")), (3000, 4 << 20));
        assert_eq!((requests.scored.milli_cpu, requests.scored_on_node.milli_cpu), (1000, 3000));
        assert_eq!(requests.scored_on_node.memory_bytes, DEFAULT_MEMORY_BYTES);
    }

    #[test]
    fn a_pod_that_shrinks_counts_with_what_its_node_still_holds_for_it() {
        let pod = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]},
            "status": {"containerStatuses": [{"name": "c", "resources": {}, "allocatedResources": {"cpu": "2"}}]}});
        assert_eq!(Requests::of(View::of(&pod), Release::DEFAULT).needed.milli_cpu, 2000);
    }

    #[test]
    fn a_pod_that_moves_cpu_between_containers_counts_once_from_1_37_on() {
        let wants = |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
        let pod = json!({"spec": {"containers": [wants("a", "1"), wants("b", "3")]},
            "status": {"containerStatuses": [wants("a", "3"), wants("b", "1")]}});
        let needed = |release| Requests::of(View::of(&pod), Release(release)).needed.milli_cpu;
        assert_eq!((needed(36), needed(37)), (6000, 4000));
    }

    #[test]
    fn huge_requests_do_not_overflow() {
        let big = json!({"resources": {"requests": {"memory": "9223372036854775807"}}});
        assert_eq!(of(json!({"containers": [big, big]})).needed.memory_bytes, i64::MAX);
    }
}
