//! NodeName: a pod that names its node fits nowhere else.

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct NodeName;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
}

impl Plugin for NodeName {
    fn name(&self) -> &'static str {
        "NodeName"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, _cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        Ok(Prepared::new(State { pod }).filters_if(!pod.node_name.is_empty()))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        event.node(|_| false).is_some_and(|node| *node.name == *pod.node_name)
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        match *self.pod.node_name == *node.name {
            true => Ok(()),
            false => Err(Rejection::unresolvable("node(s) didn't match the requested node name")),
        }
    }

    fn remedies(&self, _node: &Node) -> Vec<String> {
        vec![format!("the pod names the node {}", self.pod.node_name)]
    }
}
