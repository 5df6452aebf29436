//! NodeUnschedulable: a cordoned node takes only pods that tolerate the taint of that name.

use placement::Taint;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct NodeUnschedulable;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
}

impl Plugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        "NodeUnschedulable"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, _cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        Ok(Prepared::new(State { pod }))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        event.node(|change| change.taints).is_some_and(|node| State { pod }.filter(node).is_ok())
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        if !node.unschedulable {
            return Ok(());
        }
        let taint = Taint { key: "node.kubernetes.io/unschedulable", value: "", effect: "NoSchedule" };
        match self.pod.tolerates(&taint) {
            true => Ok(()),
            false => Err(Rejection::unresolvable("node(s) were unschedulable")),
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        vec![format!("uncordon the node: kubectl uncordon {}", node.name)]
    }
}
