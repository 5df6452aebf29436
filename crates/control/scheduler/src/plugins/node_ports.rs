//! NodePorts: two pods on a node cannot have the same host port on the same address and protocol.

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::{HostPort, Pod};
use crate::rejection::Rejection;

/// Matches every address.
const ANY_ADDRESS: &str = "0.0.0.0";

#[derive(Debug)]
pub(crate) struct NodePorts;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
}

impl Plugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, _cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        Ok(Prepared::new(State { pod }).filters_if(!pod.host_ports.is_empty()))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        match event {
            Event::PodRemoved { pod: gone, .. } => {
                gone.host_ports.iter().any(|port| pod.host_ports.iter().any(|wanted| conflict(wanted, port)))
            }
            other => other.node(|_| false).is_some(),
        }
    }
}

impl State<'_> {
    /// Pods on the node that have a port which this pod wants, with that port.
    fn conflicts<'n>(&self, node: &'n Node) -> impl Iterator<Item = (&'n Pod, &'n HostPort)> {
        let pods = if node.has_host_ports() { node.pods() } else { &[] };
        let used = pods.iter().flat_map(|pod| pod.host_ports.iter().map(move |port| (&**pod, port)));
        used.filter(|(_, port)| self.pod.host_ports.iter().any(|wanted| conflict(wanted, port)))
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        match self.conflicts(node).next() {
            None => Ok(()),
            Some(_) => {
                Err(Rejection::resolvable("node(s) didn't have free ports for the requested pod ports"))
            }
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let used = self.conflicts(node);
        used.map(|(pod, port)| format!("{} uses port {}/{}", pod.full_name(), port.port, port.protocol))
            .collect()
    }
}

fn conflict(left: &HostPort, right: &HostPort) -> bool {
    left.port == right.port
        && left.protocol == right.protocol
        && (left.address == right.address || left.address == ANY_ADDRESS || right.address == ANY_ADDRESS)
}
