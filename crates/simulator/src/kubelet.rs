//! Does the work of a kubelet for the pods of each simulated node.
//!
//! Invariants: pods are planned per node, so two pods of a node never get the same address. A failed node does not
//! update its pods. Not here: the status of a pod (pod_status.rs).

use std::collections::BTreeSet;

use apimachinery::views::corev1::{Node, NodeMut, Pod};
use reconciler::prelude::*;
use serde_json::json;

use crate::addresses::Addresses;
use crate::nodes::{is_running, node_conditions, number};
use crate::pod_status::{self, Update};
use crate::rules::AllRules;

/// Keys are nodes.
pub(crate) struct Kubelets {
    pub(crate) count: u32,
    pub(crate) rules: AllRules,
}

impl Controller for Kubelets {
    fn name(&self) -> &'static str {
        "simulated-kubelets"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node, Kind::Pod, Kind::SimulatedPods]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if change.kind == Kind::SimulatedPods {
            return self.rules.update(cache, change, keys);
        }
        let Some(pod) = change.of::<Pod>() else { return keys.push(change.key()) };
        let nodes = pod.versions().map(|pod| pod.spec().node_name()).filter(|node| !node.is_empty());
        keys.extend(nodes.map(|node| Key::new("", node)));
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        plan_node(self.count, &self.rules, context, key)
    }
}

fn plan_node(count: u32, rules: &AllRules, context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let Some(node) = context.cache.get::<Node>("", &key.name) else { return plan };
    if !is_running(count, node) {
        return plan;
    }
    if !node.is_true("Ready") {
        // The node is new, or had failed and is available again.
        let mut ready = node.to_json();
        NodeMut::of(&mut ready).status().conditions().set_json(json!(node_conditions(context.now)));
        plan.push(Action::status(Kind::Node, ready));
    }
    let Some(addresses) = Addresses::of(node, number(count, &key.name)) else { return plan };
    let pods: Vec<_> = context.cache.pods_on(&key.name).collect();
    let running = pods.iter().filter(|pod| !pod.is_finished());
    let mut taken: BTreeSet<String> = running.map(|pod| pod.status().pod_ip().to_owned()).collect();
    for pod in pods {
        let pod_ips = match pod.status().pod_ip() {
            "" if !pod.is_finished() => {
                addresses.for_pod(|address| taken.contains(address)).unwrap_or_else(|| addresses.own.clone())
            }
            _ => pod.status().pod_ips().iter().map(|known| known.ip().to_owned()).collect(),
        };
        let step = pod_status::next(Pod::of(&rules.apply(pod)), &addresses.own, &pod_ips, context.now);
        if let Some(seconds) = step.wake_s {
            plan.wake_in_s(seconds);
        }
        match step.update {
            Update::None => {}
            Update::Status(status) => {
                taken.extend(pod_ips);
                plan.set_status(pod, status);
            }
            Update::Gone => plan.push(Action::force_delete(pod)),
        }
    }
    plan
}
