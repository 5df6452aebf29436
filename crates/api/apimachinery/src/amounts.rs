//! Amounts of resources by name (a `ResourceList`), and the total amounts of a pod.
//!
//! A sum keeps the notation of its first amount. An invalid quantity counts as zero, because validation refuses it.
//! Source: k8s.io/component-helpers `resource/helpers.go`. Not here: whole numbers for scheduling
//! (crates/control/scheduler).

use std::collections::{BTreeMap, HashMap};

use crate::Value;
use crate::quantity::Quantity;
use crate::views::corev1::{
    Container, ContainerRestartPolicy, ContainerStatus, Pod, PodConditionType, PodSpec, ResourceRequirements,
};
use crate::views::{self, Map, View};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Amounts(BTreeMap<String, Quantity>);

/// `requests` or `limits` of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Requests,
    Limits,
}

impl Side {
    pub fn name(self) -> &'static str {
        match self {
            Side::Requests => "requests",
            Side::Limits => "limits",
        }
    }

    pub(crate) fn of(self, resources: ResourceRequirements<'_>) -> Map<'_, views::Quantity<'_>> {
        match self {
            Side::Requests => resources.requests(),
            Side::Limits => resources.limits(),
        }
    }
}

impl Amounts {
    /// Reads an object such as `{"cpu": "100m"}`. Other values count as empty.
    pub fn read(list: &Value) -> Amounts {
        let entries = list.as_object().into_iter().flatten();
        Amounts(entries.map(|(name, amount)| (name.clone(), quantity(amount))).collect())
    }

    pub(crate) fn of(list: Map<'_, views::Quantity<'_>>) -> Amounts {
        Amounts::read(list.json())
    }

    pub fn get(&self, name: &str) -> Option<Quantity> {
        self.0.get(name).copied()
    }

    pub fn set(&mut self, name: impl Into<String>, amount: Quantity) {
        self.0.insert(name.into(), amount);
    }

    pub fn set_count(&mut self, name: impl Into<String>, count: i64) {
        self.set(name, Quantity::from_units(count, crate::quantity::Format::DecimalSi));
    }

    /// Sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Quantity)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&str, Quantity) -> bool) {
        self.0.retain(|name, amount| keep(name, *amount));
    }

    pub fn add(&mut self, other: &Amounts) {
        for (name, amount) in &other.0 {
            *self.0.entry(name.clone()).or_default() += *amount;
        }
    }

    /// The difference to `other` for each name, at least zero.
    pub fn above(&self, other: &Amounts) -> Amounts {
        let above = |(name, amount): (&String, &Quantity)| {
            let rest = *amount - other.0.get(name).copied().unwrap_or_default();
            (name.clone(), if rest.is_negative() { Quantity::ZERO } else { rest })
        };
        Amounts(self.0.iter().map(above).collect())
    }

    /// Raises each amount to that of `other`, if it is greater.
    pub fn raise_to(&mut self, other: &Amounts) {
        for (name, amount) in &other.0 {
            let own = self.0.entry(name.clone()).or_insert(*amount);
            if *amount > *own {
                *own = *amount;
            }
        }
    }

    pub fn to_value(&self) -> Value {
        self.0.iter().map(|(name, amount)| (name.clone(), Value::String(amount.to_string()))).collect()
    }
}

fn quantity(value: &Value) -> Quantity {
    Quantity::from_value(value).unwrap_or_default()
}

/// Whether `spec.resources` of a pod may contain this resource.
fn is_of_pod(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Whether the pod has resources of its own (`spec.resources`), not only those of its containers.
pub fn has_own_resources(pod: &Value) -> bool {
    let own = Pod::of(pod).spec().resources();
    own.requests().keys().chain(own.limits().keys()).any(is_of_pod)
}

/// The amounts in the pod's specification, without the overhead of its runtime class.
pub fn of_spec(pod: &Value, side: Side) -> Amounts {
    let spec = Pod::of(pod).spec();
    let mut total = of_containers(spec, side);
    replace_by_own(spec, side, &mut total);
    total
}

/// The same without the pod's own resources.
pub fn of_containers(spec: PodSpec<'_>, side: Side) -> Amounts {
    aggregate(spec, |container| Amounts::of(side.of(container.resources())))
}

/// The amounts that the pod may use now, with overhead. During a resize, the greater of the old and new amounts counts.
pub fn of_pod(pod: &Value, side: Side) -> Amounts {
    let pod = Pod::of(pod);
    let (spec, status) = (pod.spec(), pod.status());
    let statuses = status.container_statuses().iter().chain(status.init_container_statuses());
    let mut statuses: HashMap<&str, ContainerStatus<'_>> =
        statuses.map(|status| (status.name(), status)).collect();
    // Init containers that run to their end count as specified.
    for container in spec
        .init_containers()
        .iter()
        .filter(|container| container.restart_policy_enum() != ContainerRestartPolicy::Always)
    {
        statuses.remove(container.name());
    }
    let is_refused = is_resize_refused(pod);
    let mut total = aggregate(spec, |container| {
        let specified = Amounts::of(side.of(container.resources()));
        let Some(status) = statuses.get(container.name()).filter(|status| status.resources().is_set()) else {
            return specified;
        };
        let mut amounts = if is_refused { Amounts::default() } else { specified };
        amounts.raise_to(&Amounts::of(side.of(status.resources())));
        if side == Side::Requests {
            amounts.raise_to(&Amounts::of(status.allocated_resources()));
        }
        amounts
    });
    replace_by_own(spec, side, &mut total);
    let overhead = Amounts::of(spec.overhead());
    match side {
        Side::Requests => total.add(&overhead),
        // The overhead does not create a limit where the pod has none.
        Side::Limits => {
            for (name, amount) in overhead.iter() {
                if let Some(limit) = total.0.get_mut(name).filter(|limit| !limit.is_zero()) {
                    *limit += amount;
                }
            }
        }
    }
    total
}

fn replace_by_own(spec: PodSpec<'_>, side: Side, total: &mut Amounts) {
    let own = Amounts::of(side.of(spec.resources()));
    own.iter().filter(|(name, _)| is_of_pod(name)).for_each(|(name, amount)| total.set(name, amount));
}

fn is_resize_refused(pod: Pod<'_>) -> bool {
    let pending = pod
        .status()
        .conditions()
        .iter()
        .find(|condition| condition.type_enum() == PodConditionType::PodResizePending);
    pending.is_some_and(|condition| condition.reason() == "Infeasible")
}

/// The sum over all containers that run at the same time, or the amount needed during initialization if that is
/// greater.
fn aggregate(spec: PodSpec<'_>, of: impl Fn(Container<'_>) -> Amounts) -> Amounts {
    let mut total = Amounts::default();
    spec.containers().iter().for_each(|container| total.add(&of(container)));
    let (mut beside, mut start) = (Amounts::default(), Amounts::default());
    for container in spec.init_containers() {
        let amounts = of(container);
        if container.restart_policy_enum() == ContainerRestartPolicy::Always {
            total.add(&amounts);
            beside.add(&amounts);
            start.raise_to(&beside);
        } else {
            let mut running = amounts;
            running.add(&beside);
            start.raise_to(&running);
        }
    }
    total.raise_to(&start);
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn container(name: &str, cpu: &str) -> Value {
        json!({"name": name, "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": cpu}}})
    }

    #[test]
    fn a_pod_asks_for_what_runs_at_the_same_time() {
        let sidecar = |cpu: &str| {
            let mut container = container("s", cpu);
            container["restartPolicy"] = json!("Always");
            container
        };
        let status = |resources: Value| json!([{"name": "a", "allocatedResources": {"cpu": "1"}, "resources": resources}]);
        for (pod, requests, limits) in [
            (
                json!({"spec": {"containers": [container("a", "1"), container("b", "500m")]}}),
                "1500m",
                "1500m",
            ),
            (
                json!({"spec": {"containers": [container("a", "1")], "initContainers": [container("i", "3"), sidecar("1")]}}),
                "3",
                "3",
            ),
            (
                json!({"spec": {"containers": [container("a", "1")], "initContainers": [sidecar("1"), container("i", "3")]}}),
                "4",
                "4",
            ),
            (
                json!({"spec": {"containers": [container("a", "1")], "overhead": {"cpu": "250m"}}}),
                "1250m",
                "1250m",
            ),
            (
                json!({"spec": {"containers": [container("a", "1")], "resources": {"requests": {"cpu": "2"}}}}),
                "2",
                "1",
            ),
            (
                json!({"spec": {"containers": [container("a", "2")]},
                    "status": {"containerStatuses": status(json!({"requests": {"cpu": "3"}, "limits": {"cpu": "4"}}))}}),
                "3",
                "4",
            ),
            (
                json!({"spec": {"containers": [container("a", "9")]}, "status": {
                    "conditions": [{"type": "PodResizePending", "reason": "Infeasible"}],
                    "containerStatuses": status(json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}))}}),
                "1",
                "1",
            ),
        ] {
            let found =
                [Side::Requests, Side::Limits].map(|side| of_pod(&pod, side).get("cpu").unwrap().to_string());
            assert_eq!(found, [requests, limits], "{pod}");
        }
    }

    #[test]
    fn a_runtime_adds_to_limits_that_there_are() {
        let pod = json!({"spec": {"containers": [{"name": "a"}], "overhead": {"cpu": "1"}}});
        assert!(of_pod(&pod, Side::Limits).is_empty());
        assert_eq!(of_pod(&pod, Side::Requests).to_value(), json!({"cpu": "1"}));
        assert!(of_spec(&pod, Side::Requests).is_empty());
    }
}
