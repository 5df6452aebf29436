//! VolumeRestrictions: a disk of an old type can be written to by one pod on a node, and a claim with access mode
//! ReadWriteOncePod is used by one pod in the cluster.

use std::collections::BTreeSet;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;

const CLAIM_IN_USE: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";

#[derive(Debug)]
pub(crate) struct VolumeRestrictions;

#[derive(Clone)]
struct State<'a> {
    pod: &'a Pod,
    /// Claims of the pod that only one pod can use.
    exclusive: BTreeSet<&'a str>,
    /// How often other pods use them.
    in_use: i64,
}

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        "VolumeRestrictions"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let mut exclusive = BTreeSet::new();
        for reference in pod.claims.iter().filter(|claim| !claim.ephemeral) {
            let Some(claim) = cluster.storage.claim(&pod.namespace, &reference.name) else {
                return Err(Rejection::unresolvable(not_found("persistentvolumeclaim", &reference.name)));
            };
            if claim.access_modes.iter().any(|mode| mode == "ReadWriteOncePod") {
                exclusive.insert(reference.name.as_str());
            }
        }
        // A pod whose node was deleted holds no claim.
        let is_used = |claim: &str| {
            cluster.pods.users_of(&pod.namespace, claim).any(|id| cluster.node_by_id(id).exists)
        };
        let in_use = exclusive.iter().filter(|claim| is_used(claim)).count();
        let state = State { pod, exclusive, in_use: i64::try_from(in_use).unwrap_or(i64::MAX) };
        let filters = !pod.disks.is_empty() || in_use > 0;
        Ok(Prepared::new(state).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        match event {
            Event::PodRemoved { pod: gone, .. } => {
                let shares_claim = pod.claims.iter().any(|claim| gone.claims.contains(claim));
                shares_disk(pod, gone) || (pod.namespace == gone.namespace && shares_claim)
            }
            Event::Claim { .. } => event.concerns_claims(pod),
            other => other.node(|_| false).is_some(),
        }
    }
}

/// The text of the API server for an object that does not exist.
pub(super) fn not_found(resource: &str, name: &str) -> String {
    format!("{resource} \"{name}\" not found")
}

fn shares_disk(pod: &Pod, other: &Pod) -> bool {
    pod.disks.iter().any(|disk| other.disks.iter().any(|theirs| disk.conflicts_with(theirs)))
}

impl State<'_> {
    fn change(&mut self, other: &Pod, by: i64) {
        if other.namespace != self.pod.namespace {
            return;
        }
        let shared = other
            .claims
            .iter()
            .filter(|claim| !claim.ephemeral && self.exclusive.contains(claim.name.as_str()));
        self.in_use += by * i64::try_from(shared.count()).unwrap_or(0);
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        if !self.pod.disks.is_empty() && node.pods().iter().any(|other| shares_disk(self.pod, other)) {
            return Err(Rejection::resolvable("node(s) had no available disk"));
        }
        if self.in_use > 0 { Err(Rejection::resolvable(CLAIM_IN_USE)) } else { Ok(()) }
    }

    fn add_pod(&mut self, pod: &Pod, _node: &Node) {
        self.change(pod, 1);
    }

    fn remove_pod(&mut self, pod: &Pod, _node: &Node) {
        self.change(pod, -1);
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let sharing = node.pods().iter().filter(|other| shares_disk(self.pod, other));
        let mut remedies: Vec<String> =
            sharing.map(|other| format!("{} uses the same disk", other.full_name())).collect();
        if self.in_use > 0 {
            let claims: Vec<&str> = self.exclusive.iter().copied().collect();
            remedies.push(format!(
                "another pod uses the claim {}, which only one pod can use",
                claims.join(", ")
            ));
        }
        remedies
    }
}
