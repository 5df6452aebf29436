//! NodeVolumeLimits: CSI drivers can attach only so many volumes to a node, and none where they are not installed.

use std::collections::BTreeSet;

use placement::migration::driver_of;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;
use crate::storage::Claim;
use crate::volumes::CsiVolume;

#[derive(Debug)]
pub(crate) struct NodeVolumeLimits;

#[derive(Clone)]
struct State<'a> {
    cluster: &'a Cluster,
    wanted: BTreeSet<CsiVolume>,
    /// Without the volumes of old types, which do not count on a node without a CSINode.
    native: BTreeSet<CsiVolume>,
}

/// Claims that do not exist have no volume.
fn volumes<'a>(pod: &'a Pod, cluster: &'a Cluster) -> impl Iterator<Item = CsiVolume> {
    let claims = pod.claims.iter().filter_map(|claim| cluster.storage.claim(&pod.namespace, &claim.name));
    claims.filter_map(|claim| volume(claim, cluster)).chain(pod.migrated.iter().cloned())
}

/// A volume that is yet to be made is named after its claim.
fn volume(claim: &Claim, cluster: &Cluster) -> Option<CsiVolume> {
    if let Some(volume) = cluster.storage.volume(&claim.volume) {
        return volume.csi.as_ref().or(volume.migrated.as_ref()).cloned();
    }
    let driver = CsiVolume::driver(&cluster.storage.class(&claim.class)?.provisioner)?;
    Some(CsiVolume { driver: driver.to_owned(), handle: format!("claim {}", claim.full_name()) })
}

fn is_migrated(claim: &Claim, cluster: &Cluster) -> bool {
    match cluster.storage.volume(&claim.volume) {
        Some(volume) => volume.csi.is_none(),
        None => {
            cluster.storage.class(&claim.class).is_some_and(|class| driver_of(&class.provisioner).is_some())
        }
    }
}

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        // VolumeBinding, which runs next, reports a claim that does not exist.
        let wanted: BTreeSet<CsiVolume> = volumes(pod, cluster).collect();
        let filters = !wanted.is_empty();
        let claims = pod.claims.iter().filter_map(|claim| cluster.storage.claim(&pod.namespace, &claim.name));
        let native = claims.filter(|claim| !is_migrated(claim, cluster));
        let native = native.filter_map(|claim| volume(claim, cluster)).collect();
        Ok(Prepared::new(State { cluster, wanted, native }).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        match event {
            Event::PodRemoved { pod: gone, .. } => !gone.claims.is_empty() || !gone.migrated.is_empty(),
            other => other.concerns_claims(pod) || other.node(|_| false).is_some(),
        }
    }
}

impl State<'_> {
    fn missing_driver(&self, node: &Node) -> Option<&str> {
        let volumes = if self.cluster.storage.has_csi_node(&node.name) { &self.wanted } else { &self.native };
        let mut drivers = volumes.iter().map(|volume| volume.driver.as_str());
        drivers.find(|driver| self.cluster.storage.lacks_driver(&node.name, driver))
    }

    /// The first driver that would have too many volumes, with the number and its limit.
    fn exceeded(&self, node: &Node) -> Option<(&str, i64, i64)> {
        let storage = &self.cluster.storage;
        let limits = storage.limits(&node.name)?;
        let mut attached: BTreeSet<CsiVolume> =
            node.pods().iter().flat_map(|pod| volumes(pod, self.cluster)).collect();
        // As in kube-scheduler, a volume that is only attached counts once more for the pod that wants it.
        let new: Vec<&CsiVolume> = self.wanted.iter().filter(|volume| !attached.contains(volume)).collect();
        attached.extend(storage.attached(&node.name).filter_map(|volume| volume.csi.clone()));
        let number = |volumes: &mut dyn Iterator<Item = &CsiVolume>, driver: &str| {
            i64::try_from(volumes.filter(|volume| volume.driver == driver).count()).unwrap_or(i64::MAX)
        };
        limits.iter().find_map(|(driver, limit)| {
            let more = number(&mut new.iter().copied(), driver);
            let total = more + number(&mut attached.iter(), driver);
            (more > 0 && total > *limit).then_some((driver.as_str(), total, *limit))
        })
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        if let Some(driver) = self.missing_driver(node) {
            return Err(Rejection::resolvable(format!("{driver} CSI driver is not installed on the node")));
        }
        match self.exceeded(node) {
            None => Ok(()),
            Some(_) => Err(Rejection::resolvable("node(s) exceed max volume count")),
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let exceeded = self.exceeded(node).into_iter();
        exceeded
            .map(|(driver, total, limit)| {
                format!("{driver} would have {total} volumes there, it can attach {limit}")
            })
            .chain(
                self.missing_driver(node).map(|driver| format!("the driver {driver} is not installed there")),
            )
            .collect()
    }
}
