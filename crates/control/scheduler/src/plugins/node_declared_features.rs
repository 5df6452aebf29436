//! NodeDeclaredFeatures: a node must declare the features that the pod needs in `status.declaredFeatures`.
//!
//! Source: Kubernetes 1.36 component-helpers `nodedeclaredfeatures/features`, those that matter to scheduling.

use apimachinery::views::corev1;
use apimachinery::views::corev1::ContainerRestartRuleAction;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct NodeDeclaredFeatures;

#[derive(Clone)]
struct State {
    needed: Vec<&'static str>,
}

fn needed(pod: &Pod) -> Vec<&'static str> {
    let spec = pod.view().spec();
    let containers = spec.containers().iter().chain(spec.init_containers());
    let mut rules = containers.flat_map(corev1::Container::restart_policy_rules);
    let mut needed = Vec::new();
    if rules.any(|rule| rule.action_enum() == ContainerRestartRuleAction::RestartAllContainers) {
        needed.push("RestartAllContainersOnContainerExits");
    }
    if spec.host_network() && spec.host_users() == Some(false) {
        needed.push("UserNamespacesHostNetworkSupport");
    }
    needed
}

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, _cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let needed = needed(pod);
        let filters = !needed.is_empty();
        Ok(Prepared::new(State { needed }).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        let state = State { needed: needed(pod) };
        event.node(|change| change.features).is_some_and(|node| state.filter(node).is_ok())
    }
}

impl<'a> CycleState<'a> for State {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        match self.needed.iter().all(|feature| node.features.iter().any(|known| known == feature)) {
            true => Ok(()),
            false => Err(Rejection::unresolvable("node(s) didn't match Pod's required features")),
        }
    }

    fn remedies(&self, _node: &Node) -> Vec<String> {
        vec![format!("the node must support {}", self.needed.join(", "))]
    }
}
