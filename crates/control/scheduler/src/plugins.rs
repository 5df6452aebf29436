//! Filter and score plugins, named as in kube-scheduler.
//!
//! Invariants: plugins are pure functions of the pod and the cluster. `prepare` runs once for a decision and may keep
//! state for it; the other functions then run for each node. Raw scores are normalized to 0..=100. Texts and formulas
//! are those of Kubernetes 1.36. Not here: which plugins run, and with which weights (profile.rs).

mod balanced_allocation;
mod domains;
mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_declared_features;
mod node_name;
mod node_ports;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
mod resource_weights;
mod resources_fit;
mod taint_toleration;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use std::collections::BTreeSet;
use std::sync::Arc;

use apimachinery::Value;

use crate::cluster::Cluster;
use crate::devices::DevicePlan;
use crate::events::Event;
use crate::node::Node;
use crate::pod::Pod;
use crate::rejection::Rejection;
use crate::storage::VolumePlan;

pub(crate) use balanced_allocation::BalancedAllocation;
pub(crate) use dynamic_resources::DynamicResources;
pub(crate) use image_locality::ImageLocality;
pub(crate) use inter_pod_affinity::InterPodAffinity;
pub(crate) use node_affinity::NodeAffinity;
pub(crate) use node_declared_features::NodeDeclaredFeatures;
pub(crate) use node_name::NodeName;
pub(crate) use node_ports::NodePorts;
pub(crate) use node_unschedulable::NodeUnschedulable;
pub(crate) use node_volume_limits::NodeVolumeLimits;
pub(crate) use pod_topology_spread::PodTopologySpread;
pub(crate) use resource_weights::{ResourceName, WeightedResource};
pub(crate) use resources_fit::{ResourcesFit, Strategy};
pub(crate) use taint_toleration::TaintToleration;
pub(crate) use volume_binding::VolumeBinding;
pub(crate) use volume_restrictions::VolumeRestrictions;
pub(crate) use volume_zone::VolumeZone;

/// The highest normalized score.
pub(crate) const SCORE_MAX: i64 = 100;

pub(crate) trait Plugin: std::fmt::Debug + Send + Sync {
    fn name(&self) -> &'static str;

    /// PreFilter: looks at the whole cluster once. An error means that no node can run the pod.
    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection>;

    /// Whether an event could make a pod schedulable that this plugin has rejected.
    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool;
}

/// An extension point of kube-scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExtensionPoint {
    PreFilter,
    Filter,
    PostFilter,
    PreScore,
    Score,
    PreBind,
    Bind,
}

impl ExtensionPoint {
    pub(crate) fn name(self) -> &'static str {
        match self {
            ExtensionPoint::PreFilter => "PreFilter",
            ExtensionPoint::Filter => "Filter",
            ExtensionPoint::PostFilter => "PostFilter",
            ExtensionPoint::PreScore => "PreScore",
            ExtensionPoint::Score => "Score",
            ExtensionPoint::PreBind => "PreBind",
            ExtensionPoint::Bind => "Bind",
        }
    }
}

/// A plugin's data about one pod during one decision.
pub(crate) struct Prepared<'a> {
    /// False if the plugin cannot reject any node for this pod.
    pub(crate) filters: bool,
    /// The only nodes that the pod can run on, if the plugin knows them.
    pub(crate) nodes: Option<BTreeSet<&'a str>>,
    pub(crate) state: Box<dyn CycleState<'a> + 'a>,
}

pub(crate) trait CycleState<'a>: Send + Sync {
    /// For preemption, which tries changes on a copy.
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a>;

    fn filter(&self, _node: &Node) -> Result<(), Rejection> {
        Ok(())
    }

    /// PreScore: looks at all feasible nodes. False if the plugin does not score this pod.
    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        false
    }

    fn score(&self, _node: &Node) -> i64 {
        0
    }

    /// Turns the raw scores of the feasible nodes into 0..=100, in place.
    fn normalize(&self, _scores: &mut [i64]) {}

    /// A pod is assumed on the node from now on.
    fn add_pod(&mut self, _pod: &Pod, _node: &Node) {}

    /// A pod is assumed to have left the node.
    fn remove_pod(&mut self, _pod: &Pod, _node: &Node) {}

    /// Adds everything that must be written before the pod can be bound to this node.
    fn reserve(&self, _node: &Node, _plan: &mut Plan) {}

    /// PostFilter: what the plugin does after no node was feasible, given the nodes that it has rejected.
    fn post_filter(&self, _rejected: &mut dyn Iterator<Item = &Node>) -> Option<PostFilterResult> {
        None
    }

    /// The changes after which the node would pass `filter`, as text for users.
    fn remedies(&self, _node: &Node) -> Vec<String> {
        Vec::new()
    }
}

/// A change that may help a pod for which no node was feasible.
#[derive(Clone, Debug)]
pub(crate) struct PostFilterResult {
    pub(crate) text: &'static str,
    /// A ResourceClaim without the devices that keep the pod from running.
    pub(crate) deallocated: Option<Arc<Value>>,
}

/// Writes that come before a binding.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    pub(crate) volumes: VolumePlan,
    pub(crate) devices: DevicePlan,
}

impl Plan {
    pub(crate) fn is_empty(&self) -> bool {
        self.volumes.is_empty() && self.devices.is_empty()
    }
}

impl<'a> Prepared<'a> {
    fn new(state: impl CycleState<'a> + 'a) -> Prepared<'a> {
        Prepared { filters: true, nodes: None, state: Box::new(state) }
    }

    fn filters_if(self, filters: bool) -> Prepared<'a> {
        Prepared { filters, ..self }
    }
}

/// `100·s / max`, or `100 − 100·s / max` if less is better.
fn scale(scores: &mut [i64], less_is_better: bool) {
    let maximum = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let share = if maximum == 0 { 0 } else { SCORE_MAX * *score / maximum };
        *score = if less_is_better { SCORE_MAX - share } else { share };
    }
}

#[cfg(test)]
mod reference_tests;

#[cfg(test)]
mod tests {
    use super::scale;

    #[test]
    fn scores_are_scaled_to_a_hundred_or_reversed() {
        for (less_is_better, raw, expected) in [
            (false, [4, 1], [100, 25]),
            (false, [0, 0], [0, 0]),
            (true, [4, 1], [0, 75]),
            (true, [0, 0], [100, 100]),
        ] {
            let mut scores = raw;
            scale(&mut scores, less_is_better);
            assert_eq!(scores, expected, "{less_is_better} {raw:?}");
        }
    }
}
