//! VolumeAttachments: asks the driver of a CSI volume to attach it to the node of a pod that uses it, and to detach it
//! when the last such pod is gone.
//!
//! Invariants: a volume for one node is attached to another only after the first attachment is gone. A volume that its
//! node still has in use stays attached, unless the node is out of service, or is not ready and no pod has needed the
//! volume for long. Attachments with other names than this controller's are not changed. Source of rules, names and
//! texts: upstream's `pkg/controller/volume/attachdetach`.
//! Not here: attaching (the driver's attacher, which writes `status.attached`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use apimachinery::Value;
use apimachinery::version::Release;
use apimachinery::views::corev1::{
    Node, NodeMut, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, Pod, Volume,
};
use apimachinery::views::storagev1::{CSIDriver, VolumeAttachment};
use parking_lot::Mutex;
use reconciler::prelude::*;
use ring::digest;
use serde_json::json;

use super::ephemeral::is_claim_of;
use crate::tuning::Tuning;

/// Annotation of nodes whose kubelet leaves attaching to this controller.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
const PREFIX: &str = "csi-";
const UNIQUE_PREFIX: &str = "kubernetes.io/csi/";
/// How long a lost node keeps a volume that no pod needs. Source: upstream `maxWaitForUnmountDuration`.
const UNMOUNT_MS_MAX: u64 = 360_000;
/// Pause while another node's attachment of the volume is being created.
const RECHECK_MS: u64 = 500;

/// Keys are nodes.
#[derive(Default)]
pub(crate) struct AttachDetachController {
    tuning: Tuning,
    /// By node; none is empty.
    memories: Mutex<BTreeMap<String, Memory>>,
    /// The last versions of deleted nodes that have attachments.
    deleted_nodes: BTreeMap<String, Value>,
}

/// What the last plan for a node has found, by the unique names of volumes.
#[derive(Default, PartialEq)]
struct Memory {
    unneeded_since_ms: BTreeMap<String, u64>,
    /// Their attachments may not be in the cache yet.
    requested: BTreeSet<String>,
    /// Their pods were told that another node has them.
    refused: BTreeSet<String>,
}

/// A volume that pods on a node need.
struct Need<'a> {
    volume: PersistentVolume<'a>,
    pods: Vec<Pod<'a>>,
}

impl AttachDetachController {
    pub(crate) fn new(tuning: Tuning) -> AttachDetachController {
        AttachDetachController { tuning, ..AttachDetachController::default() }
    }
}

impl Controller for AttachDetachController {
    fn name(&self) -> &'static str {
        "persistentvolume-attach-detach-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[
            Kind::Node,
            Kind::Pod,
            Kind::PersistentVolumeClaim,
            Kind::PersistentVolume,
            Kind::VolumeAttachment,
            Kind::CSIDriver,
        ]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if let Some(node) = change.of::<Node>() {
            let name = change.meta().name();
            self.deleted_nodes.remove(name);
            if node.new.is_none() && cache.attachments_on(name).next().is_some() {
                self.deleted_nodes.insert(name.to_owned(), node.latest.to_json());
            }
            let differs = node.differs(|node| {
                (
                    node.meta().annotation(MANAGED),
                    node.status().volumes_in_use().json(),
                    node.is_true("Ready"),
                    node.spec().taints().json(),
                )
            });
            keys.extend(differs.then(|| change.key()));
        } else if let Some(pod) = change.of::<Pod>() {
            let differs = pod.differs(|pod| (pod.meta().uid(), pod.spec().node_name(), pod.has_stopped()));
            keys.extend(node_of(pod.latest).filter(|_| differs && pod.latest.claims().next().is_some()));
        } else if let Some(claim) = change.of::<PersistentVolumeClaim>() {
            if claim.differs(|claim| claim.status().phase()) {
                keys.extend(cache.pods_naming(&change.key()).filter_map(node_of));
            }
        } else if let Some(volume) = change.of::<PersistentVolume>() {
            volume.versions().for_each(|volume| keys.extend(nodes_of_users(cache, volume)));
        } else if let Some(attachment) = change.of::<VolumeAttachment>() {
            let node = attachment.latest.spec().node_name();
            if cache.attachments_on(node).next().is_none() {
                self.deleted_nodes.remove(node);
            }
            keys.push(Key::new("", node));
            // Another node may be waiting for the volume.
            let name = attachment.latest.spec().source().persistent_volume_name().unwrap_or_default();
            let volume = cache.get::<PersistentVolume>("", name).filter(|volume| !is_shareable(*volume));
            for volume in volume.into_iter().flat_map(|volume| cache.volumes_like(volume)) {
                keys.extend(nodes_of_users(cache, volume));
            }
        } else {
            let volumes = cache
                .all::<PersistentVolume>()
                .filter(|volume| volume.spec().csi().driver() == change.meta().name());
            keys.extend(volumes.flat_map(|volume| nodes_of_users(cache, volume)));
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let (cache, name) = (context.cache, &*key.name);
        let mut memories = self.memories.lock();
        let before = memories.remove(name).unwrap_or_default();
        let node = cache.get::<Node>("", name);
        if node.is_some_and(|node| node.meta().annotation(MANAGED).is_none()) {
            return Plan::default();
        }
        let mut round = Round {
            tuning: &self.tuning,
            context,
            name,
            node,
            before,
            memory: Memory::default(),
            plan: Plan::default(),
        };
        let last = node.or_else(|| self.deleted_nodes.get(name).map(Node::of));
        let mut needed = needed(cache, name);
        round.review(last.unwrap_or(Node::of(&Value::Null)), &mut needed);
        for need in needed.values().filter(|_| node.is_some()) {
            round.request(need, &memories);
        }
        if round.memory != Memory::default() {
            memories.insert(name.to_owned(), round.memory);
        }
        round.plan
    }
}

/// One plan for a node.
struct Round<'a> {
    tuning: &'a Tuning,
    context: &'a Context<'a>,
    name: &'a str,
    node: Option<Node<'a>>,
    before: Memory,
    memory: Memory,
    plan: Plan,
}

impl Round<'_> {
    /// Reports or deletes the node's attachments, and takes their volumes out of `needed`. `last` is the last version
    /// of the node.
    fn review(&mut self, last: Node<'_>, needed: &mut BTreeMap<String, Need<'_>>) {
        let in_use = last.status().volumes_in_use().iter();
        let in_use: BTreeMap<String, &str> =
            in_use.map(|volume| (attachment_name(volume, self.name), volume)).collect();
        let reported: BTreeSet<&str> =
            last.status().volumes_attached().iter().map(|volume| volume.name()).collect();
        let (mut attached, mut later) = (BTreeSet::<String>::new(), Vec::new());
        for attachment in self.context.cache.attachments_on(self.name).filter(|known| is_ours(*known)) {
            let (name, status) = (attachment.meta().name(), attachment.status());
            let volume = match needed.remove(name) {
                _ if attachment.is_terminating() => continue,
                Some(need) => {
                    let volume = unique_name(need.volume);
                    if !reported.contains(volume.as_str()) {
                        later.extend(progress(attachment, &need));
                    }
                    Some(volume)
                }
                None => {
                    in_use.get(name).filter(|volume| self.holds(volume)).map(|volume| (*volume).to_owned())
                }
            };
            match volume {
                Some(volume) => attached.extend(status.attached().then_some(volume)),
                None => later.push(Action::delete(attachment)),
            }
        }
        // The kubelet must stop to mount a volume before it is detached.
        if let Some(node) = self.node.filter(|_| !attached.iter().eq(&reported)) {
            let mut changed = node.to_json();
            let attached = attached.iter().map(|name| json!({"name": name, "devicePath": ""})).collect();
            NodeMut::of(&mut changed).status().volumes_attached().set_json(attached);
            self.plan.push(Action::status(Kind::Node, changed));
        }
        self.plan.actions.extend(later);
    }

    /// Whether the node may still write to a volume that it has in use and that no pod needs.
    fn holds(&mut self, volume: &str) -> bool {
        let now_ms = self.context.now.ms;
        let since_ms = self.before.unneeded_since_ms.get(volume).copied().unwrap_or(now_ms);
        self.memory.unneeded_since_ms.insert(volume.to_owned(), since_ms);
        match self.node {
            Some(node) if is_out_of_service(node) => false,
            Some(node) if node.is_true("Ready") => true,
            _ if self.tuning.disable_force_detach_on_timeout.0 => true,
            _ if now_ms >= since_ms + UNMOUNT_MS_MAX => false,
            _ => {
                self.plan.wake_in_ms(since_ms + UNMOUNT_MS_MAX - now_ms);
                true
            }
        }
    }

    /// Creates the attachment, unless the volume allows only one node and has another.
    fn request(&mut self, need: &Need<'_>, others: &BTreeMap<String, Memory>) {
        let (cache, volume, unique) = (self.context.cache, need.volume, unique_name(need.volume));
        if !is_shareable(volume) {
            let attachments =
                cache.volumes_like(volume).flat_map(|like| cache.attachments_of(like.meta().name()));
            if let Some(other) =
                attachments.filter(|known| is_ours(*known)).max_by_key(|known| known.status().attached())
            {
                if self.before.refused.contains(&unique) {
                    self.memory.refused.insert(unique);
                } else if other.status().attached() && !is_leaving(cache, other, &unique) {
                    self.plan.actions.splice(..0, multi_attach_errors(cache, need, other));
                    self.memory.refused.insert(unique);
                }
                return;
            }
            if others.values().any(|other| other.requested.contains(&unique)) {
                return self.plan.wake_in_ms(RECHECK_MS);
            }
        }
        let spec = json!({"attacher": volume.spec().csi().driver(), "nodeName": self.name,
            "source": {"persistentVolumeName": volume.meta().name()}});
        let attachment = json!({"apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment",
            "metadata": {"name": attachment_name(&unique, self.name)}, "spec": spec});
        self.plan.push(Action::create(Kind::VolumeAttachment, attachment));
        self.memory.requested.insert(unique);
    }
}

fn is_out_of_service(node: Node<'_>) -> bool {
    node.spec().taints().iter().any(|taint| taint.key() == OUT_OF_SERVICE)
}

/// Whether the attachment is being deleted, or will be by the next plan for its node.
fn is_leaving(cache: &Cache, attachment: VolumeAttachment<'_>, unique_name: &str) -> bool {
    let name = attachment.spec().node_name();
    let lets_go =
        |node: Node<'_>| is_out_of_service(node) || !node.status().volumes_in_use().contains(unique_name);
    attachment.is_terminating()
        || cache.get::<Node>("", name).is_some_and(lets_go)
            && !needed(cache, name).contains_key(attachment.meta().name())
}

fn node_of(pod: Pod<'_>) -> Option<Key> {
    Some(pod.spec().node_name()).filter(|node| !node.is_empty()).map(|node| Key::new("", node))
}

fn nodes_of_users(cache: &Cache, volume: PersistentVolume<'_>) -> Vec<Key> {
    let claim = volume.spec().claim_ref();
    cache.pods_naming(&Key::new(claim.namespace(), claim.name())).filter_map(node_of).collect()
}

/// The name of a volume in a node's status. Several PersistentVolumes may have the same.
fn unique_name(volume: PersistentVolume<'_>) -> String {
    let source = volume.spec().csi();
    format!("{UNIQUE_PREFIX}{}^{}", source.driver(), source.volume_handle())
}

fn attachment_name(unique_name: &str, node: &str) -> String {
    let (driver, handle) = unique_name.trim_start_matches(UNIQUE_PREFIX).split_once('^').unwrap_or_default();
    let hash = digest::digest(&digest::SHA256, format!("{handle}{driver}{node}").as_bytes());
    hash.as_ref().iter().fold(PREFIX.to_owned(), |mut name, byte| {
        let _ = write!(name, "{byte:02x}");
        name
    })
}

fn is_ours(attachment: VolumeAttachment<'_>) -> bool {
    let hash = attachment.meta().name().strip_prefix(PREFIX);
    hash.is_some_and(|hash| hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn is_shareable(volume: PersistentVolume<'_>) -> bool {
    volume.spec().access_modes().iter().any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany")
}

/// The PersistentVolume behind a volume of the pod, if it is bound to the claim and has to be attached.
fn attachable<'a>(cache: &'a Cache, pod: Pod<'_>, source: Volume<'_>) -> Option<PersistentVolume<'a>> {
    let claim = |name: &str| cache.get::<PersistentVolumeClaim>(pod.meta().namespace(), name);
    let claim = match source.ephemeral().is_set() {
        true => claim(&format!("{}-{}", pod.meta().name(), source.name()))
            .filter(|claim| is_claim_of(*claim, pod))?,
        false => claim(source.persistent_volume_claim().claim_name())?,
    };
    let volume = cache.get::<PersistentVolume>("", claim.spec().volume_name())?;
    let driver = cache.get::<CSIDriver>("", volume.spec().csi().option()?.driver());
    let is_bound = claim.status().phase_enum() == PersistentVolumeClaimPhase::Bound
        && volume.spec().claim_ref().uid() == claim.meta().uid();
    (is_bound && driver.is_none_or(|driver| driver.spec().attach_required() != Some(false))).then_some(volume)
}

/// By the name of the attachment.
fn needed<'a>(cache: &'a Cache, node: &'a str) -> BTreeMap<String, Need<'a>> {
    let mut needed = BTreeMap::new();
    for pod in cache.pods_on(node).filter(|pod| !pod.has_stopped()) {
        for volume in pod.spec().volumes().iter().filter_map(|source| attachable(cache, pod, source)) {
            let name = attachment_name(&unique_name(volume), node);
            needed.entry(name).or_insert(Need { volume, pods: Vec::new() }).pods.push(pod);
        }
    }
    needed
}

/// Tells the pods what the attacher has achieved.
fn progress(attachment: VolumeAttachment<'_>, need: &Need<'_>) -> Vec<Action> {
    let (volume, status) = (need.volume.meta().name(), attachment.status());
    let event = |pod: &Pod<'_>| match status.attach_error().option() {
        _ if status.attached() => Some(Action::event(
            *pod,
            "SuccessfulAttachVolume",
            format!("AttachVolume.Attach succeeded for volume {volume:?} "),
        )),
        Some(error) => {
            let text = format!("AttachVolume.Attach failed for volume {volume:?} : {}", error.message());
            Some(Action::warning(*pod, "FailedAttachVolume", text))
        }
        None => None,
    };
    need.pods.iter().filter_map(event).collect()
}

/// Events for pods whose volume is attached to another node. They name no pods of other namespaces.
fn multi_attach_errors(cache: &Cache, need: &Need<'_>, other: VolumeAttachment<'_>) -> Vec<Action> {
    let users = needed(cache, other.spec().node_name())
        .remove(other.meta().name())
        .map(|need| need.pods)
        .unwrap_or_default();
    let (title, consequence) = match cache.release >= Release(37) {
        true => ("Waiting for detach", ", waiting on detach before it can be attached to another node"),
        false => ("Multi-Attach error", " and can't be attached to another"),
    };
    let warning = |pod: &Pod<'_>| {
        let near = users.iter().filter(|user| user.meta().namespace() == pod.meta().namespace());
        let near: Vec<&str> = near.map(|user| user.meta().name()).collect();
        let why = match (near.join(", "), users.len() - near.len()) {
            _ if users.is_empty() => {
                format!("exclusively attached to one node{consequence}")
            }
            (_, far) if near.is_empty() => format!("used by {far} pod(s) in different namespaces"),
            (names, 0) => format!("used by pod(s) {names}"),
            (names, far) => format!("used by pod(s) {names} and {far} pod(s) in different namespaces"),
        };
        let text = format!("{title} for volume {:?} Volume is already {why}", need.volume.meta().name());
        Action::warning(*pod, "FailedAttachVolume", text)
    };
    need.pods.iter().map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    const NAME: &str = "csi-b4fb1218df65b78728331528241928ef675f8b5ad28b2af6adfe61af16800667";

    fn pod(name: &str, node: &str) -> Value {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
        json!({"metadata": {"name": name}, "spec": {"nodeName": node, "containers": [{"name": "c"}], "volumes": [volume]}})
    }

    fn cluster(flags: &str) -> TestCluster {
        let mut cluster = TestCluster::with_flags(2, flags);
        for node in ["node-1", "node-2"] {
            cluster
                .change(Kind::Node, node, |node| node["metadata"]["annotations"] = json!({MANAGED: "true"}));
        }
        cluster.create(Kind::PersistentVolume, json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"}, "storageClassName": "",
            "accessModes": ["ReadWriteOnce"], "csi": {"driver": "x.example", "volumeHandle": "h1"}}})).unwrap();
        cluster.create(Kind::PersistentVolumeClaim, json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}})).unwrap();
        cluster.create(Kind::Pod, pod("first", "node-1")).unwrap();
        cluster.settle();
        cluster
    }

    fn attachments(cluster: &TestCluster) -> Vec<&str> {
        cluster.cache.all::<VolumeAttachment>().map(|known| known.spec().node_name()).collect()
    }

    #[test]
    fn a_volume_moves_only_after_its_first_node_let_go() {
        let mut cluster = cluster("");
        assert_eq!(cluster.cache.all::<VolumeAttachment>().next().unwrap().meta().name(), NAME);
        cluster.change_status(Kind::VolumeAttachment, NAME, |attachment| {
            attachment["status"] = json!({"attached": true})
        });
        cluster.settle();
        assert_eq!(
            cluster.get::<Node>("node-1").status().volumes_attached().first().unwrap().name(),
            "kubernetes.io/csi/x.example^h1"
        );
        cluster.create(Kind::Pod, pod("second", "node-2")).unwrap();
        cluster.settle();
        assert_eq!(attachments(&cluster), ["node-1"]);
        let refused =
            "FailedAttachVolume: Multi-Attach error for volume \"v\" Volume is already used by pod(s) first";
        assert!(cluster.events.contains(&refused.to_owned()), "{:?}", cluster.events);
        cluster.delete(Kind::Pod, "first");
        cluster.settle();
        assert_eq!(attachments(&cluster), ["node-2"]);
        assert!(cluster.get::<Node>("node-1").status().volumes_attached().is_empty());
    }

    #[test]
    fn two_nodes_that_are_planned_at_once_do_not_both_get_a_volume() {
        let mut cluster = cluster("");
        cluster.create(Kind::Pod, pod("second", "node-2")).unwrap();
        cluster.delete(Kind::VolumeAttachment, NAME);
        let context = Context { cache: &cluster.cache, now: Now::default(), failure: None };
        let controller = AttachDetachController::default();
        let writes =
            ["node-2", "node-1"].map(|node| controller.plan(&context, &Key::new("", node)).actions.len());
        assert_eq!(writes, [1, 0]);
    }

    /// The first node is lost while it has the volume in use.
    fn with_lost_node(flags: &str) -> TestCluster {
        let mut cluster = cluster(flags);
        let used = json!(["kubernetes.io/csi/x.example^h1"]);
        cluster.change_status(Kind::Node, "node-1", |node| node["status"]["volumesInUse"] = used);
        cluster.delete(Kind::Pod, "first");
        cluster.settle();
        assert_eq!(attachments(&cluster), ["node-1"]);
        cluster.change(Kind::Node, "node-1", |node| {
            node["metadata"]["annotations"]["simulation.binnacle.dev/failed"] = json!("true")
        });
        let since = json!([{"type": "Ready", "status": "Unknown", "lastTransitionTime": cluster.time()}]);
        cluster.change_status(Kind::Node, "node-1", |node| node["status"]["conditions"] = since);
        cluster.settle();
        cluster
    }

    #[test]
    fn a_node_keeps_what_it_has_in_use_until_it_is_lost_for_long() {
        for (flags, expected) in [("", 0), ("--disable-force-detach-on-timeout", 1)] {
            let mut cluster = with_lost_node(flags);
            assert_eq!(attachments(&cluster), ["node-1"]);
            cluster.wait_s(400);
            assert_eq!(attachments(&cluster).len(), expected, "{flags}");
        }
    }
}
