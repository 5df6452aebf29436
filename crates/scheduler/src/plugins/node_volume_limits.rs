//! NodeVolumeLimits: CSI drivers can attach only so many volumes to a node.
//!
//! Volumes of old types that a CSI driver serves in their place are not counted.

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::volume_restrictions::not_found;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;
use crate::storage::Claim;

#[derive(Debug)]
pub(crate) struct NodeVolumeLimits;

#[derive(Clone)]
struct State<'a> {
    cluster: &'a Cluster,
    wanted: Volumes,
}

/// Drivers by volume. A volume that is yet to be made is named after its claim.
type Volumes = BTreeMap<String, String>;

fn collect(pod: &Pod, cluster: &Cluster, into: &mut Volumes) -> Result<(), Rejection> {
    for reference in &pod.claims {
        match cluster.storage.claim(&pod.namespace, &reference.name) {
            Some(claim) => into.extend(volume(claim, cluster)),
            None => {
                let name = &reference.name;
                let why = format!(
                    "looking up PVC {}/{name}: {}",
                    pod.namespace,
                    not_found("persistentvolumeclaim", name)
                );
                return Err(Rejection::unresolvable(why));
            }
        }
    }
    Ok(())
}

fn volume(claim: &Claim, cluster: &Cluster) -> Option<(String, String)> {
    let named = |driver: &str, handle: &str| (format!("{driver}/{handle}"), driver.to_owned());
    match cluster.storage.volume(&claim.volume) {
        Some(volume) => volume.csi.as_ref().map(|(driver, handle)| named(driver, handle)),
        None => {
            let class = cluster.storage.class(&claim.class)?;
            Some(named(&class.provisioner, &format!("claim {}", claim.full_name())))
        }
    }
}

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let mut wanted = Volumes::new();
        // VolumeBinding, which runs next, reports a claim that does not exist.
        let filters = !pod.claims.is_empty() && collect(pod, cluster, &mut wanted).is_ok();
        Ok(Prepared::new(State { cluster, wanted }).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        match event {
            Event::PodRemoved { pod: gone, .. } => !gone.claims.is_empty(),
            other => other.concerns_claims(pod) || other.node(|_| false).is_some(),
        }
    }
}

impl State<'_> {
    /// The first driver that would have too many volumes, with the number and its limit.
    fn exceeded(&self, node: &Node) -> Option<(&str, i64, i64)> {
        let storage = &self.cluster.storage;
        let limits = storage.limits(&node.name)?;
        let mut attached = Volumes::new();
        for pod in node.pods() {
            // Claims of pods that exist may be gone; their volumes do not count then.
            let _incomplete = collect(pod, self.cluster, &mut attached);
        }
        // As in kube-scheduler, a volume that is only attached counts once more for the pod that wants it.
        let new: Vec<&String> = self
            .wanted
            .iter()
            .filter(|(volume, _)| !attached.contains_key(*volume))
            .map(|(_, driver)| driver)
            .collect();
        let by_node = storage.attached(&node.name).filter_map(|volume| volume.csi.as_ref());
        attached.extend(by_node.map(|(driver, handle)| (format!("{driver}/{handle}"), driver.clone())));
        let number = |volumes: &mut dyn Iterator<Item = &String>, driver: &str| {
            i64::try_from(volumes.filter(|known| *known == driver).count()).unwrap_or(i64::MAX)
        };
        limits.iter().find_map(|(driver, limit)| {
            let more = number(&mut new.iter().copied(), driver);
            let total = more + number(&mut attached.values(), driver);
            (more > 0 && total > *limit).then_some((driver.as_str(), total, *limit))
        })
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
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
            .collect()
    }
}
