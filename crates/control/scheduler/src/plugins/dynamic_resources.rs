//! DynamicResources: a pod runs where its claims have, or can get, their devices, and where devices serve the extended
//! resources that its containers request.

use std::sync::Arc;

use apimachinery::Value;

use crate::cluster::Cluster;
use crate::devices::extended::Extended;
use crate::devices::{Allocator, DeviceClaim, uses_claim};
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plan, Plugin, PostFilterResult, Prepared, scale};
use crate::pod::Pod;
use crate::rejection::Rejection;

#[derive(Debug)]
pub(crate) struct DynamicResources;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
    cluster: &'a Cluster,
    allocated: Vec<&'a DeviceClaim>,
    /// Chooses devices for the claims without any, if there are such claims.
    allocator: Option<Arc<Allocator<'a>>>,
    open: Vec<&'a DeviceClaim>,
    /// Extended resources that need devices on nodes that do not advertise them.
    extended: Option<Arc<Extended<'a>>>,
}

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        "DynamicResources"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let claims = cluster.devices.of_pod(pod)?;
        let extended = cluster.devices.extended(pod).map(Arc::new);
        let filters = !claims.is_empty() || extended.is_some();
        let (allocated, open): (Vec<_>, Vec<_>) = claims.into_iter().partition(|claim| claim.nodes.is_some());
        let allocator = match open.is_empty() {
            true => None,
            false => Some(cluster.devices.allocator(open.clone())?),
        };
        Ok(Prepared::new(State { pod, cluster, allocated, allocator, open, extended }).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        match event {
            Event::Devices => true,
            Event::DeviceClaim { namespace, name, freed } => *freed || uses_claim(pod, namespace, name),
            other => other.node(|change| change.labels || change.allocatable).is_some(),
        }
    }
}

impl State<'_> {
    /// Whether the devices of an allocated claim can be used on the node.
    fn reaches(&self, claim: &DeviceClaim, node: &Node) -> bool {
        claim.nodes.as_ref().is_some_and(|nodes| nodes.matches(&node.name, &node.labels))
            && self.cluster.devices.is_usable(claim)
    }

    /// The claim for extended resources on this node.
    fn extended_claim(&self, node: &Node) -> Option<(DeviceClaim, Value)> {
        self.extended.as_ref().and_then(|extended| extended.claim(node))
    }

    /// Chooses devices for this claim and all that have none yet: one must not take what another one needs.
    fn allocator_with<'b>(&'b self, claim: &'b DeviceClaim) -> Result<Arc<Allocator<'b>>, Rejection> {
        let claims = self.open.iter().copied().chain([claim]).collect();
        self.cluster.devices.allocator(claims)
    }

    /// Whether the node has devices for the claims that have none yet.
    fn check_open_claims(&self, node: &Node) -> Result<(), Rejection> {
        match (self.extended_claim(node), &self.allocator) {
            (Some((claim, _)), _) => self.allocator_with(&claim)?.check(node),
            (None, Some(allocator)) => allocator.check(node),
            (None, None) => Ok(()),
        }
    }

    fn outdated(&self) -> Option<&DeviceClaim> {
        self.extended.as_ref().and_then(|extended| extended.outdated)
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        if self.outdated().is_some() {
            return Err(Rejection::unresolvable("cannot schedule extended resource claim"));
        }
        self.check_open_claims(node)?;
        match self.allocated.iter().all(|claim| self.reaches(claim, node)) {
            true => Ok(()),
            false => Err(Rejection::unresolvable("resourceclaim not available on the node")),
        }
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        true
    }

    fn score(&self, node: &Node) -> i64 {
        let Some(allocator) = &self.allocator else { return 0 };
        // The same on all nodes, but the scores are scaled by the highest.
        allocator.score(node) + self.allocated.iter().map(|claim| claim.allocated_score()).sum::<i64>()
    }

    fn normalize(&self, scores: &mut [i64]) {
        scale(scores, false);
    }

    fn reserve(&self, node: &Node, plan: &mut Plan) {
        self.allocated.iter().for_each(|claim| plan.devices.add(claim, self.pod, None));
        match (self.extended_claim(node), &self.allocator) {
            (Some((claim, mappings)), _) => {
                let Ok(allocator) = self.allocator_with(&claim) else { return };
                allocator.reserve(node, self.pod, &mut plan.devices);
                plan.devices.create(&claim, mappings);
            }
            (None, Some(allocator)) => allocator.reserve(node, self.pod, &mut plan.devices),
            (None, None) => {}
        }
    }

    /// A claim whose devices alone keep the pod away from a node can get others, if no other pod uses it.
    fn post_filter(&self, rejected: &mut dyn Iterator<Item = &Node>) -> Option<PostFilterResult> {
        if let Some(outdated) = self.outdated() {
            let deallocated = Some(outdated.object.clone());
            return Some(PostFilterResult { text: "deletion of ResourceClaim completed", deallocated });
        }
        if self.allocated.is_empty() && self.allocator.is_none() && self.extended.is_none() {
            return None;
        }
        let nodes: Vec<&Node> = rejected.collect();
        let blocks = |claim: &&&DeviceClaim| {
            nodes.iter().any(|node| !self.reaches(claim, node) && self.check_open_claims(node).is_ok())
        };
        let mut blocking = self.allocated.iter().filter(blocks);
        let deallocated = blocking.find_map(|claim| claim.deallocated(self.pod));
        Some(match deallocated {
            Some(claim) => {
                PostFilterResult { text: "deallocation of ResourceClaim completed", deallocated: Some(claim) }
            }
            None => PostFilterResult { text: "still not schedulable", deallocated: None },
        })
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let mut remedies: Vec<String> = Vec::new();
        for claim in &self.allocated {
            let unmet = claim.nodes.as_ref().map(|nodes| nodes.unmet(&node.name, &node.labels).join(", "));
            remedies.extend(
                unmet
                    .filter(|unmet| !unmet.is_empty())
                    .map(|unmet| format!("the devices of claim {} are on nodes with {unmet}", claim.name)),
            );
            if !self.cluster.devices.is_usable(claim) {
                remedies.push(format!("the driver could not prepare the devices of claim {}", claim.name));
            }
        }
        if self.allocator.as_ref().is_some_and(|allocator| allocator.check(node).is_err()) {
            let names: Vec<&str> = self.open.iter().map(|claim| claim.name.as_str()).collect();
            remedies.push(format!("no free devices there fit the claims {}", names.join(", ")));
        } else if let Some((claim, _)) = self.extended_claim(node)
            && self.allocator_with(&claim).is_ok_and(|allocator| allocator.check(node).is_err())
        {
            remedies.push("no free devices there fit the extended resources of the pod".to_owned());
        }
        remedies
    }
}
