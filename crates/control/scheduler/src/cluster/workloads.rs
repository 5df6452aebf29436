//! Services and controllers, whose selectors define groups of pods, and disruption budgets.
//!
//! Source: Kubernetes 1.36 scheduler `plugins/helper/spread.go`, `preemption/preemption.go`.

use std::collections::BTreeMap;

use apimachinery::selector::LabelSelector;
use apimachinery::views::{Map, View, appsv1, corev1, policyv1};
use apimachinery::{Value, meta};

use crate::labels::{selector, selects};
use crate::pod::Pod;

#[derive(Debug, Default)]
pub(crate) struct Workloads {
    /// By kind, namespace and name.
    selectors: BTreeMap<(WorkloadKind, String, String), LabelSelector>,
    budgets: BTreeMap<(String, String), DisruptionBudget>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WorkloadKind {
    Service,
    ReplicationController,
    ReplicaSet,
    StatefulSet,
    DisruptionBudget,
}

/// How many pods of an application may be disrupted.
#[derive(Clone, Debug)]
pub(crate) struct DisruptionBudget {
    pub(crate) namespace: String,
    selector: LabelSelector,
    pub(crate) disruptions_allowed: i64,
    /// Names of pods that are counted already.
    disrupted: Vec<String>,
}

impl DisruptionBudget {
    /// Whether the budget counts the end of a pod with this name and these labels. A budget without a selector protects
    /// no pod.
    pub(crate) fn protects(&self, pod: &Pod) -> bool {
        self.namespace == pod.namespace
            && !pod.labels.is_empty()
            && !self.selector.is_empty()
            && selects(&self.selector, &pod.labels)
            && !self.disrupted.contains(&pod.name)
    }
}

impl Workloads {
    pub(crate) fn apply(&mut self, kind: WorkloadKind, object: &Value) {
        let meta = meta::of(object);
        let key = (meta.namespace().to_owned(), meta.name().to_owned());
        let selector = match kind {
            WorkloadKind::Service => of_labels(corev1::Service::of(object).spec().selector()),
            WorkloadKind::ReplicationController => {
                of_labels(corev1::ReplicationController::of(object).spec().selector())
            }
            WorkloadKind::ReplicaSet => selector(appsv1::ReplicaSet::of(object).spec().selector()),
            WorkloadKind::StatefulSet => selector(appsv1::StatefulSet::of(object).spec().selector()),
            WorkloadKind::DisruptionBudget => {
                let budget = policyv1::PodDisruptionBudget::of(object);
                let budget = DisruptionBudget {
                    namespace: key.0.clone(),
                    selector: selector(budget.spec().selector()),
                    disruptions_allowed: budget.status().disruptions_allowed(),
                    disrupted: budget.status().disrupted_pods().keys().map(str::to_owned).collect(),
                };
                self.budgets.insert(key, budget);
                return;
            }
        };
        self.selectors.insert((kind, key.0, key.1), selector);
    }

    pub(crate) fn delete(&mut self, kind: WorkloadKind, object: &Value) {
        let meta = meta::of(object);
        let (namespace, name) = (meta.namespace().to_owned(), meta.name().to_owned());
        if kind == WorkloadKind::DisruptionBudget {
            self.budgets.remove(&(namespace, name));
        } else {
            self.selectors.remove(&(kind, namespace, name));
        }
    }

    pub(crate) fn budgets(&self) -> impl Iterator<Item = &DisruptionBudget> {
        self.budgets.values()
    }

    /// The pods in the same group: those that its services and its controller select. `None` if neither exists.
    pub(crate) fn default_selector(&self, pod: &Pod) -> Option<LabelSelector> {
        let services = self.of_kind(WorkloadKind::Service, &pod.namespace);
        let services = services.filter(|selector| selects(selector, &pod.labels));
        let mut required: Vec<_> = services.flat_map(LabelSelector::requirements).collect();
        if let Some(owner) = meta::of(&pod.object).controller() {
            let kind = match (owner.api_version, owner.kind) {
                ("v1", "ReplicationController") => Some(WorkloadKind::ReplicationController),
                ("apps/v1", "ReplicaSet") => Some(WorkloadKind::ReplicaSet),
                ("apps/v1", "StatefulSet") => Some(WorkloadKind::StatefulSet),
                _ => None,
            };
            let controller = kind
                .and_then(|kind| self.selectors.get(&(kind, pod.namespace.clone(), owner.name.to_owned())));
            for requirement in controller.into_iter().flat_map(LabelSelector::requirements) {
                // Upstream merges this kind's labels into those of the Services.
                if kind == Some(WorkloadKind::ReplicationController) {
                    required.retain(|known| known.key() != requirement.key());
                }
                required.push(requirement);
            }
        }
        let mut all = LabelSelector::everything();
        required.into_iter().for_each(|requirement| all.push(requirement.clone()));
        (!all.is_empty()).then_some(all)
    }

    fn of_kind(&self, kind: WorkloadKind, namespace: &str) -> impl Iterator<Item = &LabelSelector> {
        let first = (kind, namespace.to_owned(), String::new());
        let of_namespace = self.selectors.range(first..);
        of_namespace
            .take_while(move |((known, of, _), _)| *known == kind && of == namespace)
            .map(|(_, selector)| selector)
    }
}

fn of_labels<'a>(labels: Map<'a, &'a str>) -> LabelSelector {
    labels.option().map_or_else(LabelSelector::nothing, |labels| LabelSelector::from_map(labels.iter()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::labels::Labels;
    use crate::testing::parsed;

    #[test]
    fn services_and_the_controller_say_which_pods_belong_together() {
        let mut workloads = Workloads::default();
        let labels: Labels =
            [("app", "web"), ("tier", "front")].map(|(key, value)| (key.into(), value.into())).into();
        let named = |name: &str, selector: Value| json!({"metadata": {"namespace": "d", "name": name}, "spec": {"selector": selector}});
        workloads.apply(WorkloadKind::Service, &named("web", json!({"app": "web"})));
        workloads.apply(WorkloadKind::Service, &named("other", json!({"app": "db"})));
        workloads.apply(WorkloadKind::ReplicaSet, &named("rs", json!({"matchLabels": {"tier": "front"}})));
        let pod = |owner: Value| {
            parsed(&json!({"metadata": {"namespace": "d", "labels": labels, "ownerReferences": [owner]}}))
        };
        let default_selector =
            |pod: Pod| workloads.default_selector(&pod).map(|selector| selector.to_string());
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "rs", "controller": true});
        assert_eq!(default_selector(pod(owner)).as_deref(), Some("app=web,tier=front"));
        assert_eq!(default_selector(pod(json!({}))).as_deref(), Some("app=web"));
        assert_eq!(default_selector(parsed(&json!({"metadata": {"namespace": "d"}}))), None);
    }
}
