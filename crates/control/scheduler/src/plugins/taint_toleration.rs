//! TaintToleration: rejects nodes with an untolerated taint and prefers nodes with fewer untolerated PreferNoSchedule
//! taints.

use placement::Taint;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared, scale};
use crate::pod::Pod;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct TaintToleration;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
}

impl Plugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, _cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        Ok(Prepared::new(State { pod }))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        event.node(|change| change.taints).is_some_and(|node| State { pod }.filter(node).is_ok())
    }
}

impl State<'_> {
    fn untolerated<'n>(&self, node: &'n Node, hard: bool) -> impl Iterator<Item = &'n Taint> {
        node.taints.iter().filter(move |taint| taint.is_hard() == hard && !self.pod.tolerates(taint))
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        match self.untolerated(node, true).next() {
            None => Ok(()),
            Some(_) => Err(Rejection::unresolvable("node(s) had untolerated taint(s)")),
        }
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        true
    }

    /// The number of PreferNoSchedule taints that the pod does not tolerate.
    fn score(&self, node: &Node) -> i64 {
        i64::try_from(self.untolerated(node, false).count()).unwrap_or(i64::MAX)
    }

    fn normalize(&self, scores: &mut [i64]) {
        scale(scores, true);
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        self.untolerated(node, true).map(|taint| format!("the pod must tolerate the taint {taint}")).collect()
    }
}
