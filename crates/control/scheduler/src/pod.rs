//! A pod, parsed once from its API object into the values that the plugins use.
//!
//! Malformed fields count as absent, because the API server has already refused invalid pods. Not here: allocatable
//! resources (node.rs), pending pods (queue.rs).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::version::Release;
use apimachinery::views::corev1::{PodPhase, PreemptionPolicy};
use apimachinery::views::{View, corev1};
use kubeclient::ObjectText;
use placement::{NodeSelector, PreferredTerm, Taint, Toleration};

use crate::labels::{Labels, labels_of};
use crate::lazy_object::LazyObject;
use crate::pod_affinity::PodAffinity;
use crate::rejection::EXTENDER;
use crate::resources::{Requests, is_sidecar};
use crate::spread::SpreadConstraint;
use crate::volumes::{ClaimReference, CsiVolume, Disk};

/// Distinguishes pods that reuse a name.
pub(crate) type PodUid = Arc<str>;

#[derive(Debug)]
pub(crate) struct Pod {
    pub(crate) uid: PodUid,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) labels: Arc<Labels>,
    /// Empty until bound.
    pub(crate) node_name: String,
    /// The node on which room is made for the pod; empty if there is none.
    pub(crate) nominated_node: String,
    pub(crate) scheduler_name: String,
    pub(crate) priority: i64,
    /// False for `preemptionPolicy: Never`.
    pub(crate) preempts: bool,
    /// When the node started the pod, in seconds since the Unix epoch.
    pub(crate) started_s: i64,
    /// Finished (Succeeded or Failed); uses no resources.
    pub(crate) terminal: bool,
    pub(crate) deleting: bool,
    /// Being deleted to make room for a pod of higher priority.
    pub(crate) preempted: bool,
    pub(crate) scheduling_gates: Vec<String>,
    pub(crate) requests: Requests,
    pub(crate) host_ports: Vec<HostPort>,
    pub(crate) tolerations: Vec<Toleration>,
    pub(crate) node_selector: NodeSelector,
    pub(crate) preferred_node_terms: Vec<PreferredTerm>,
    pub(crate) affinity: Option<Arc<PodAffinity>>,
    pub(crate) spread: Vec<SpreadConstraint>,
    /// Images of all containers and image volumes, with their tags.
    pub(crate) images: Vec<String>,
    pub(crate) claims: Vec<ClaimReference>,
    /// Volumes of old types that a CSI driver attaches.
    pub(crate) migrated: Box<[CsiVolume]>,
    /// Disks of old volume types that only one pod can write to.
    pub(crate) disks: Vec<Disk>,
    pub(crate) object: LazyObject,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct HostPort {
    pub(crate) protocol: String,
    /// `0.0.0.0` means every address.
    pub(crate) address: String,
    pub(crate) port: i64,
}

impl Pod {
    /// `release` decides what a pod counts with during a resize.
    pub(crate) fn parse(object: Arc<Value>, release: Release) -> Pod {
        let pod = corev1::Pod::of(&object);
        let (meta, spec, status) = (pod.metadata(), pod.spec(), pod.status());
        let affinity = spec.affinity();
        let labels = labels_of(&object);
        let deleting = meta.deletion_timestamp().is_some();
        let spread = spec.topology_spread_constraints().iter();
        Pod {
            uid: meta.uid().into(),
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
            node_name: spec.node_name().to_owned(),
            nominated_node: status.nominated_node_name().to_owned(),
            scheduler_name: or_default(spec.scheduler_name(), "default-scheduler"),
            priority: spec.priority().unwrap_or(0),
            preempts: spec.preemption_policy_enum() != PreemptionPolicy::Never,
            started_s: status.start_time().unix_s().unwrap_or(i64::MAX),
            terminal: matches!(status.phase_enum(), PodPhase::Succeeded | PodPhase::Failed),
            deleting,
            preempted: deleting && status.conditions().iter().any(is_preemption),
            scheduling_gates: spec.scheduling_gates().iter().map(|gate| gate.name().to_owned()).collect(),
            requests: Requests::of(pod, release),
            host_ports: host_ports(spec),
            tolerations: spec.tolerations().iter().map(Toleration::of).collect(),
            node_selector: NodeSelector::of_pod(spec),
            preferred_node_terms: PreferredTerm::all(affinity.node_affinity()),
            affinity: PodAffinity::parse(affinity, meta.namespace()).map(Arc::new),
            spread: spread.map(|constraint| SpreadConstraint::parse(constraint, &labels)).collect(),
            images: images(spec),
            claims: spec
                .volumes()
                .iter()
                .filter_map(|volume| ClaimReference::parse(volume, meta.name()))
                .collect(),
            migrated: spec.volumes().iter().filter_map(|volume| CsiVolume::migrated(volume, "")).collect(),
            disks: spec.volumes().iter().filter_map(Disk::parse).collect(),
            labels: Arc::new(labels),
            object: LazyObject::decoded(object.clone()),
        }
    }

    /// Reads `object`.
    pub(crate) fn view(&self) -> corev1::Pod<'_> {
        View::of(&self.object)
    }

    /// Replaces the tree by the text, for a pod that is not read soon.
    pub(crate) fn keep_as(&mut self, text: ObjectText) {
        self.object = LazyObject::of_text(text);
    }

    /// The API object, without keeping it decoded.
    pub(crate) fn whole(&self) -> Arc<Value> {
        self.object.read_once()
    }

    /// `namespace/name`.
    pub(crate) fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    pub(crate) fn tolerates(&self, taint: &Taint<impl AsRef<str>>) -> bool {
        self.tolerations.iter().any(|toleration| toleration.tolerates(taint))
    }

    /// Equal for pods that these plugins treat alike, such as the pods of one ReplicaSet: if the plugins have rejected
    /// one of them, they reject the others, too.
    pub(crate) fn demands(&self, unschedulable_plugins: &[&str]) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.namespace, &self.scheduler_name, self.priority, self.preempts).hash(&mut hasher);
        (&self.requests.needed, &self.host_ports, &self.disks, &self.migrated).hash(&mut hasher);
        // The pods of a StatefulSet differ in these.
        let rejected_by = |plugins: &[&str]| unschedulable_plugins.iter().any(|name| plugins.contains(name));
        if rejected_by(&["InterPodAffinity", "PodTopologySpread", EXTENDER]) {
            self.labels.hash(&mut hasher);
        }
        if rejected_by(&["VolumeBinding", "VolumeRestrictions", "VolumeZone", "NodeVolumeLimits", EXTENDER]) {
            self.claims.hash(&mut hasher);
        }
        let (spec, status) = (self.view().spec(), self.view().status());
        if rejected_by(&["NodeDeclaredFeatures"]) {
            spec.json().hash(&mut hasher);
        }
        (spec.node_selector().json(), spec.affinity().json(), spec.tolerations().json()).hash(&mut hasher);
        spec.topology_spread_constraints().json().hash(&mut hasher);
        (spec.resource_claims().json(), status.resource_claim_statuses().json()).hash(&mut hasher);
        hasher.finish()
    }
}

fn is_preemption(condition: corev1::PodCondition<'_>) -> bool {
    (condition.type_(), condition.status(), condition.reason())
        == ("DisruptionTarget", "True", "PreemptionByScheduler")
}

fn or_default(text: &str, default: &str) -> String {
    if text.is_empty() { default } else { text }.to_owned()
}

fn host_ports(spec: corev1::PodSpec<'_>) -> Vec<HostPort> {
    let sidecars = spec.init_containers().iter().filter(|container| is_sidecar(*container));
    let ports = spec.containers().iter().chain(sidecars).flat_map(corev1::Container::ports);
    let ports = ports.filter(|port| port.host_port() > 0).map(|port| HostPort {
        protocol: or_default(port.protocol(), "TCP"),
        address: or_default(port.host_ip(), "0.0.0.0"),
        port: port.host_port(),
    });
    ports.collect()
}

fn images(spec: corev1::PodSpec<'_>) -> Vec<String> {
    let containers = spec.init_containers().iter().chain(spec.containers()).map(corev1::Container::image);
    let volumes = spec.volumes().iter().filter_map(|volume| Some(volume.image().option()?.reference()));
    containers.chain(volumes).map(with_tag).collect()
}

/// Nodes report images with a tag, so one without gets the tag that it means.
fn with_tag(image: &str) -> String {
    let name = image.rfind('/').map_or(0, |slash| slash + 1);
    if image[name..].contains(':') { image.to_owned() } else { format!("{image}:latest") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn demands_differ_only_in_what_the_rejecting_plugins_look_at() {
        let pod = |app: &str, cpu: &str| {
            Pod::parse(
                Arc::new(json!({"metadata": {"name": app, "labels": {"app": app}},
                "spec": {"containers": [{"resources": {"requests": {"cpu": cpu}}}]}})),
                Release::DEFAULT,
            )
        };
        let same = |left: &Pod, right: &Pod, by: &str| left.demands(&[by]) == right.demands(&[by]);
        let (web, db, large) = (pod("web", "1"), pod("db", "1"), pod("web", "2"));
        assert!(same(&web, &db, "NodeResourcesFit") && !same(&web, &large, "NodeResourcesFit"));
        assert!(!same(&web, &db, "InterPodAffinity"));
    }

    #[test]
    fn an_image_without_a_tag_means_the_latest() {
        for (image, expected) in [
            ("app", "app:latest"),
            ("host:5000/app", "host:5000/app:latest"),
            ("host:5000/app:v1", "host:5000/app:v1"),
            ("app@sha256:aa", "app@sha256:aa"),
        ] {
            assert_eq!(with_tag(image), expected);
        }
    }
}
