//! VolumeBinding: finds nodes on which the pod's claims are or can be bound.
//!
//! Claims of a class that waits for its first consumer are bound for the chosen node: to an existing volume that the
//! node reaches, or to a new one. Source: Kubernetes 1.36 scheduler `volumebinding`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::version::Release;

use super::SCORE_MAX;
use super::resources_fit::on_line;
use crate::cluster::Cluster;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::volume_restrictions::not_found;
use crate::plugins::{CycleState, Plan, Plugin, Prepared};
use crate::pod::Pod;
use crate::rejection::{Rejection, RejectionKind};
use crate::storage::{BindingMode, Claim, Volume};

const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const VOLUME_GONE: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";

/// Scores by the share of the capacity that the claims would use: the less, the better.
const DEFAULT_SHAPE: &[(i64, i64)] = &[(0, SCORE_MAX), (100, 0)];

#[derive(Debug, Default)]
pub(crate) struct VolumeBinding {
    /// Without it, nodes are scored from 1.37 on.
    pub(crate) shape: Option<Vec<(i64, i64)>>,
}

#[derive(Clone)]
struct State<'a> {
    cluster: &'a Cluster,
    shape: Option<&'a [(i64, i64)]>,
    bound: Vec<&'a Arc<Claim>>,
    /// Claims that are bound once the node is known: those that have selected one, then the smallest first.
    delayed: Vec<&'a Arc<Claim>>,
    /// Volumes that they could get, by class.
    volumes: BTreeMap<&'a str, Vec<&'a Arc<Volume>>>,
}

/// How the claims are bound on one node.
#[derive(Default)]
struct Choice<'a> {
    existing: Vec<(&'a Arc<Volume>, &'a Arc<Claim>)>,
    new: Vec<&'a Arc<Claim>>,
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let shape = self.shape.as_deref().or((cluster.release >= Release(37)).then_some(DEFAULT_SHAPE));
        let mut state =
            State { cluster, shape, bound: Vec::new(), delayed: Vec::new(), volumes: BTreeMap::new() };
        let mut unbound = false;
        for claim in claims(pod, cluster)? {
            if claim.bound {
                state.bound.push(claim);
                continue;
            }
            let mode =
                cluster.storage.class(&claim.class).map_or(BindingMode::Immediate, |class| class.binding);
            match mode {
                BindingMode::Unset => {
                    return Err(Rejection::error(format!(
                        "VolumeBindingMode not set for StorageClass \"{}\"",
                        claim.class
                    )));
                }
                BindingMode::WaitForFirstConsumer if claim.volume.is_empty() => state.delayed.push(claim),
                _ => unbound = true,
            }
        }
        if unbound {
            return Err(Rejection::unresolvable("pod has unbound immediate PersistentVolumeClaims"));
        }
        state.delayed.sort_by_key(|claim| claim.selected_node.is_none().then_some(claim.request_bytes));
        for claim in &state.delayed {
            let of_class = || cluster.storage.volumes_of_class(&claim.class).collect();
            state.volumes.entry(&claim.class).or_insert_with(of_class);
        }
        Ok(Prepared::new(state).filters_if(!pod.claims.is_empty()))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        event.concerns_claims(pod) || event.node(|change| change.labels).is_some()
    }
}

/// The pod's claims, if all of them exist and can be used.
fn claims<'a>(pod: &Pod, cluster: &'a Cluster) -> Result<Vec<&'a Arc<Claim>>, Rejection> {
    let mut claims = Vec::new();
    for reference in &pod.claims {
        let name = &reference.name;
        let refuse = |why: String| Err(Rejection::unresolvable(why));
        let Some(claim) = cluster.storage.claim(&pod.namespace, name) else {
            return refuse(match reference.ephemeral {
                true => format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
                ),
                false => not_found("persistentvolumeclaim", name),
            });
        };
        if claim.lost {
            let volume = &claim.volume;
            return refuse(format!(
                "persistentvolumeclaim \"{name}\" bound to non-existent persistentvolume \"{volume}\""
            ));
        }
        if claim.deleting {
            return refuse(format!("persistentvolumeclaim \"{name}\" is being deleted"));
        }
        if reference.ephemeral && *claim.controller != *pod.uid {
            let (claim, pod) = (claim.full_name(), pod.full_name());
            return refuse(format!("PVC {claim} was not created for pod {pod} (pod is not owner)"));
        }
        claims.push(claim);
    }
    Ok(claims)
}

impl<'a> State<'a> {
    fn choose(&self, node: &Node) -> Result<Choice<'a>, Rejection> {
        let mut reasons: Vec<Cow<'static, str>> = Vec::new();
        for claim in &self.bound {
            match self.cluster.storage.volume(&claim.volume) {
                Some(volume) if volume.reaches(&node.labels) => continue,
                Some(_) => reasons.push("node(s) didn't match PersistentVolume's node affinity".into()),
                None => reasons.push(VOLUME_GONE.into()),
            }
            break;
        }
        let choice = self.choose_for_delayed(node);
        match choice {
            Err(error) if error.kind == RejectionKind::Error => Err(error),
            Ok(choice) if reasons.is_empty() => Ok(choice),
            other => {
                reasons.extend(other.err().into_iter().flat_map(|rejection| rejection.reasons));
                Err(Rejection { reasons, kind: RejectionKind::Unresolvable })
            }
        }
    }

    /// By class: the bytes that the claims request, and those of their volumes, or else of the drivers' free space.
    fn usage(&self, node: &Node, choice: &Choice<'a>) -> BTreeMap<&'a str, (i64, i64)> {
        let (mut usage, storage) = (BTreeMap::<&str, (i64, i64)>::new(), &self.cluster.storage);
        for &(volume, claim) in &choice.existing {
            let (requested, capacity) = usage.entry(&volume.class).or_default();
            *requested = requested.saturating_add(claim.request_bytes.unwrap_or(0));
            *capacity = capacity.saturating_add(volume.capacity_bytes);
        }
        for &claim in choice.new.iter().filter(|_| choice.existing.is_empty()) {
            let Some((class, bytes)) = storage.class(&claim.class).zip(claim.request_bytes) else { continue };
            let Some(space) = storage.space_bytes(class, bytes, &node.labels) else { continue };
            let (requested, capacity) = usage.entry(&claim.class).or_default();
            (*requested, *capacity) = (requested.saturating_add(bytes), space);
        }
        usage
    }

    fn choose_for_delayed(&self, node: &Node) -> Result<Choice<'a>, Rejection> {
        let mut choice = Choice::default();
        for claim in &self.delayed {
            if let Some(selected) = &claim.selected_node {
                if **selected != *node.name {
                    return Err(Rejection::unresolvable(NO_VOLUME));
                }
                choice.new.push(claim);
                continue;
            }
            let taken: Vec<&Arc<Volume>> = choice.existing.iter().map(|(volume, _)| *volume).collect();
            let volumes = self.volumes.get(claim.class.as_str()).into_iter().flatten().copied();
            match Volume::choose(claim, volumes, &node.labels, &taken) {
                Some(volume) => choice.existing.push((volume, claim)),
                None => choice.new.push(claim),
            }
        }
        for claim in &choice.new {
            if claim.class.is_empty() {
                return Err(Rejection::error(format!("no class for claim \"{}\"", claim.full_name())));
            }
            let Some(class) = self.cluster.storage.class(&claim.class) else {
                return Err(Rejection::error(format!("failed to find storage class \"{}\"", claim.class)));
            };
            if !class.provisions(&node.labels) {
                return Err(Rejection::unresolvable(NO_VOLUME));
            }
            if !self.cluster.storage.has_space(class, claim.request_bytes, &node.labels) {
                return Err(Rejection::unresolvable("node(s) did not have enough free storage"));
            }
        }
        Ok(choice)
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        self.choose(node).map(drop)
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        self.shape.is_some() && !self.delayed.is_empty()
    }

    fn score(&self, node: &Node) -> i64 {
        let Some((shape, choice)) = self.shape.zip(self.choose_for_delayed(node).ok()) else { return 0 };
        let usage = self.usage(node, &choice);
        let of_class = |&(requested, capacity): &(i64, i64)| {
            let percent = (i128::from(requested) * 100).checked_div(capacity.into()).unwrap_or(100);
            on_line(shape, i64::try_from(percent).unwrap_or(100).min(100))
        };
        (usage.values().map(of_class).sum::<i64>() as f64 / usage.len().max(1) as f64).round() as i64
    }

    fn reserve(&self, node: &Node, plan: &mut Plan) {
        let Ok(choice) = self.choose(node) else { return };
        for (volume, claim) in choice.existing {
            plan.volumes.reserve(volume, claim);
        }
        for claim in choice.new {
            plan.volumes.provision(claim, &node.name);
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let unreachable = self.bound.iter().filter_map(|claim| {
            let volume = self.cluster.storage.volume(&claim.volume)?;
            let unmet = volume.nodes.unmet("", &node.labels);
            (!unmet.is_empty())
                .then(|| format!("the volume of claim {} is on nodes with {}", claim.name, unmet.join(", ")))
        });
        let mut remedies: Vec<String> = unreachable.collect();
        if self.choose_for_delayed(node).is_err() {
            let names: Vec<&str> = self.delayed.iter().map(|claim| claim.name.as_str()).collect();
            remedies
                .push(format!("no volume is free or can be made there for the claims {}", names.join(", ")));
        }
        remedies
    }
}
