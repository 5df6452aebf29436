//! VolumeZone: a volume with zone or region labels is used only there.

use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::volume_restrictions::not_found;
use crate::plugins::{CycleState, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::Rejection;
use crate::storage::BindingMode;

/// Labels of volumes and nodes, each with the name it has now.
const LABELS: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("topology.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    ("topology.kubernetes.io/region", "topology.kubernetes.io/region"),
];
/// Between the zones of a volume that is in several.
const SEPARATOR: &str = "__";

#[derive(Debug)]
pub(crate) struct VolumeZone;

#[derive(Clone)]
struct State<'a> {
    /// Label, its name now, and its value on the volume.
    places: Vec<(&'static str, &'static str, &'a str)>,
}

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        "VolumeZone"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let storage = &cluster.storage;
        let mut places = Vec::new();
        for reference in pod.claims.iter().filter(|claim| !claim.ephemeral) {
            let claim = storage.claim(&pod.namespace, &reference.name).ok_or_else(|| {
                Rejection::unresolvable(not_found("persistentvolumeclaim", &reference.name))
            })?;
            if claim.volume.is_empty() {
                if claim.class.is_empty() {
                    let why = "PersistentVolumeClaim had no pv name and storageClass name";
                    return Err(Rejection::unresolvable(why));
                }
                let class = storage.class(&claim.class).ok_or_else(|| {
                    Rejection::unresolvable(not_found("storageclass.storage.k8s.io", &claim.class))
                })?;
                match class.binding {
                    BindingMode::WaitForFirstConsumer => continue,
                    BindingMode::Immediate => {
                        return Err(Rejection::unresolvable("PersistentVolume had no name"));
                    }
                    BindingMode::Unset => {
                        let why = format!("VolumeBindingMode not set for StorageClass \"{}\"", claim.class);
                        return Err(Rejection::unresolvable(why));
                    }
                }
            }
            let volume = storage
                .volume(&claim.volume)
                .ok_or_else(|| Rejection::unresolvable(not_found("persistentvolume", &claim.volume)))?;
            places.extend(
                LABELS
                    .iter()
                    .filter_map(|(label, now)| Some((*label, *now, volume.labels.get(*label)?.as_str()))),
            );
        }
        // A list with an empty item is ignored.
        places.retain(|(_, _, values)| !values.split(SEPARATOR).any(str::is_empty));
        let filters = !places.is_empty();
        Ok(Prepared::new(State { places }).filters_if(filters))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        event.concerns_claims(pod) || event.node(|change| change.labels).is_some()
    }
}

impl State<'_> {
    fn conflict(&self, node: &Node) -> Option<&(&'static str, &'static str, &str)> {
        if !LABELS.iter().any(|(label, _)| node.labels.contains_key(*label)) {
            return None; // clusters without zones need no labels
        }
        self.places.iter().find(|(label, now, values)| {
            let here = node.labels.get(*label).or_else(|| node.labels.get(*now));
            !here.is_some_and(|here| values.split(SEPARATOR).any(|value| value.trim() == here))
        })
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        match self.conflict(node) {
            None => Ok(()),
            Some(_) => Err(Rejection::unresolvable("node(s) had no available volume zone")),
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let conflict = self.conflict(node).into_iter();
        conflict.map(|(label, _, value)| format!("a volume of the pod is in {label}={value}")).collect()
    }
}
