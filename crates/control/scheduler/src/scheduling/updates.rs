//! Applies events from the watches and reports of writers, and retries the waiting pods that they could help.

use std::sync::Arc;

use apimachinery::views::{View, corev1};
use apimachinery::{Value, meta};
use kubeclient::{InformerEvent, ObjectText};
use tracing::{debug, warn};

use super::{Scheduling, elapsed_ms, wake};
use crate::devices::{ClaimChange, DeviceKind};
use crate::events::Event;
use crate::node::{NodeChange, NodeId};
use crate::pod::{Pod, PodUid};
use crate::storage::StorageKind;
use crate::watches::Source;
use crate::writer::{Bound, Report};

/// Pods that join a longer queue wait as text.
const DECODED_PODS_MAX: usize = 256;

impl Scheduling {
    pub(super) fn changed(&mut self, source: Source, event: InformerEvent) {
        match (source, event) {
            (_, InformerEvent::Synced) => {}
            (Source::Pods, InformerEvent::Applied { object, old, text }) => {
                self.pod_applied(object, old, text);
            }
            (Source::Pods, InformerEvent::Deleted { object }) => self.pod_deleted(&object),
            (Source::Nodes, InformerEvent::Applied { object, old, .. }) => {
                // An extender may read any part of a node; those for devices keep their state in annotations.
                let has_extenders = !self.extenders.is_empty();
                if has_extenders || old.is_none_or(|old| node_differs(View::of(&old), View::of(&object))) {
                    let change = self.cluster.update_node(&object);
                    self.node_changed(meta::of(&object).name(), change);
                }
            }
            (Source::Nodes, InformerEvent::Deleted { object }) => {
                self.cluster.remove_node(meta::of(&object).name());
                self.wake(&Event::NodeDeleted);
            }
            (Source::Namespaces, InformerEvent::Applied { object, old, .. }) => {
                self.cluster.update_namespace(&object);
                if old.is_none_or(|old| labels_differ(&old, &object)) {
                    self.wake(&Event::Namespace);
                }
            }
            (Source::Namespaces, InformerEvent::Deleted { object }) => {
                self.cluster.remove_namespace(meta::of(&object).name());
            }
            (Source::Storage(kind), InformerEvent::Applied { object, .. }) => {
                self.cluster.storage.apply(kind, &object);
                self.storage_changed(kind, &object);
            }
            (Source::Storage(kind), InformerEvent::Deleted { object }) => {
                self.cluster.storage.delete(kind, &object);
                self.storage_changed(kind, &object);
            }
            (Source::Workloads(kind), InformerEvent::Applied { object, .. }) => {
                self.cluster.workloads.apply(kind, &object);
            }
            (Source::Workloads(kind), InformerEvent::Deleted { object }) => {
                self.cluster.workloads.delete(kind, &object);
            }
            (Source::Devices(kind), InformerEvent::Applied { object, .. }) => {
                let change = self.cluster.devices.apply(kind, &object);
                self.devices_changed(kind, change, &object);
            }
            (Source::Devices(kind), InformerEvent::Deleted { object }) => {
                let change = self.cluster.devices.delete(kind, &object);
                self.devices_changed(kind, change, &object);
            }
        }
    }

    fn devices_changed(&mut self, kind: DeviceKind, change: ClaimChange, object: &Value) {
        if kind == DeviceKind::Claim && !self.reservations.is_empty() {
            self.check_reservations();
        }
        let (meta, freed) = (meta::of(object), change == ClaimChange::Freed);
        match (change, kind) {
            (ClaimChange::Nothing, _) => {}
            (_, DeviceKind::Claim) => {
                self.wake(&Event::DeviceClaim { namespace: meta.namespace(), name: meta.name(), freed });
            }
            _ => self.wake(&Event::Devices),
        }
    }

    fn storage_changed(&mut self, kind: StorageKind, object: &Value) {
        if matches!(kind, StorageKind::Claim | StorageKind::Volume) && !self.reservations.is_empty() {
            self.check_reservations();
        }
        let meta = meta::of(object);
        self.wake(&match kind {
            StorageKind::Claim => Event::Claim { namespace: meta.namespace(), name: meta.name() },
            _ => Event::Storage,
        });
    }

    fn node_changed(&mut self, name: &str, change: NodeChange) {
        if let Some(node) = self.cluster.node(name) {
            let event = Event::Node { node, change };
            wake(&mut self.queue, &self.profiles, elapsed_ms(self.started), &event);
        }
    }

    fn pod_deleted(&mut self, object: &Arc<Value>) {
        let uid: PodUid = meta::of(object).uid().into();
        self.queue.remove(&uid, self.now_ms());
        self.drop_reservation(&uid);
        let nominated = self.cluster.nominated_node(&uid);
        let freed = self.cluster.remove_pod(&uid);
        if freed.or(nominated).is_some() {
            let pod = Pod::parse(object.clone(), self.cluster.release);
            self.resources_freed(&pod, freed.or(nominated));
        }
    }

    /// A node may have gained free resources: retries the waiting pods that fit on it.
    fn resources_freed(&mut self, pod: &Pod, node: Option<NodeId>) {
        let Some(node) = node.map(|id| self.cluster.node_by_id(id)) else { return };
        if !node.exists {
            // A pod that has waited for room there must look elsewhere.
            let has_waited =
                |waiting: &Pod| !pod.node_name.is_empty() && waiting.nominated_node == pod.node_name;
            self.queue.wake(self.now_ms(), |waiting, _| has_waited(waiting));
        }
        // Also on a deleted node, the pod may have kept others out of its zone, or from its volume.
        let event = Event::PodRemoved { pod, node };
        wake(&mut self.queue, &self.profiles, elapsed_ms(self.started), &event);
    }

    fn pod_applied(&mut self, object: Arc<Value>, old: Option<Arc<Value>>, text: ObjectText) {
        if let Some(old) = old.as_ref().filter(|old| meta::of(old).uid() != meta::of(&object).uid()) {
            self.pod_deleted(old); // deleted and created again while no watch was open
        }
        let matters = old.as_ref().is_none_or(|old| pod_differs(View::of(old), View::of(&object)));
        let was_nominated =
            old.as_ref().is_some_and(|old| !corev1::Pod::of(old).status().nominated_node_name().is_empty());
        let mut pod = Arc::new(Pod::parse(object.clone(), self.cluster.release));
        let ours = self.profile_of(&pod).is_some();
        if pod.node_name.is_empty() && ours && !pod.deleting && !pod.terminal {
            if let Some(pod) = Arc::get_mut(&mut pod).filter(|_| self.queue.len() > DECODED_PODS_MAX) {
                pod.keep_as(text);
            }
            if self.cluster.is_assumed(&pod.uid) {
                // If the binding fails, the next attempt and its record use this version of the pod.
                return self.queue.update(pod, false, self.now_ms());
            }
            match pod.nominated_node.as_str() {
                // The room that this scheduler has just reserved is kept: it appears in the pod's status later.
                "" if !was_nominated => {}
                node => self.set_nomination(&pod, node),
            }
            // Without its nomination it no longer waits for the end of its victims, and may preempt others.
            let matters = matters || was_nominated && pod.nominated_node.is_empty();
            self.queue.update(pod, matters, self.now_ms());
            return;
        }
        self.queue.remove(&pod.uid, self.now_ms());
        if let Some(pod) = Arc::get_mut(&mut pod) {
            pod.keep_as(text);
            self.cluster.pods.share_labels(pod);
        }
        let before = self.cluster.counted(&pod.uid).cloned();
        let is_relabelled = before.as_ref().is_some_and(|before| before.labels != pod.labels);
        let is_resized = before.as_ref().is_some_and(|before| before.requests.needed != pod.requests.needed);
        let freed = self.cluster.update_pod(pod.clone());
        if !pod.node_name.is_empty() && !pod.terminal && (before.is_none() || matters) {
            self.wake(&Event::PodPlaced { pod: &pod });
        }
        let here =
            self.cluster.node(&pod.node_name).map(|node| node.id).filter(|_| is_relabelled || is_resized);
        self.resources_freed(before.as_ref().unwrap_or(&pod), freed.or(here));
    }

    /// Reserves room for a pod on a node, or on none if the name is empty. Others may use the room that it had before.
    pub(super) fn set_nomination(&mut self, pod: &Arc<Pod>, node: &str) {
        let before = self.cluster.nominated_node(&pod.uid);
        self.cluster.nominate(pod.clone(), node);
        if before != self.cluster.nominated_node(&pod.uid) {
            self.resources_freed(pod, before);
        }
    }

    pub(super) fn reported(&mut self, report: Report) {
        match report {
            Report::Bound(bound) => self.bound(bound),
            Report::Prepared { pod, written, result } => self.prepared(&pod, written, result),
            Report::Unreserved { pod } => self.queue.failed(&pod, self.now_ms()),
            Report::NotEvicted { preemptor } => {
                self.cluster.withdraw_nomination(&preemptor);
                if let Some(pod) = self.queue.pod(&preemptor).cloned() {
                    self.queue.update(pod, true, self.now_ms());
                }
            }
        }
    }

    fn bound(&mut self, bound: Bound) {
        self.bindings_in_flight -= 1;
        let Bound { pod, node, result } = bound;
        let claims = self.reserved_claims.remove(&pod.uid).unwrap_or_default();
        let id = |scheduling: &Scheduling, name: &str| scheduling.cluster.node(name).map(|node| node.id);
        let error = match result {
            Ok(found) => {
                // If the watch has already confirmed the pod, the state is up to date.
                if found != node && self.cluster.is_assumed(&pod.uid) {
                    debug!(pod = pod.full_name(), node, found, "pod is already bound to another node");
                    self.cluster.assume(pod.clone(), &found);
                    self.resources_freed(&pod, id(self, &node));
                }
                return;
            }
            Err(error) => error,
        };
        warn!(pod = pod.full_name(), node, %error, "binding failed");
        if self.cluster.forget_assumed(&pod.uid) {
            match error.is_not_found() {
                true => self.queue.remove(&pod.uid, self.now_ms()), // the pod was deleted
                false => {
                    self.unreserve(&pod.uid, claims);
                    let message = format!("running Bind plugin \"DefaultBinder\": {error}");
                    self.report_failure(pod.clone(), "SchedulerError", message, Some(String::new()), None);
                }
            }
            self.resources_freed(&pod, id(self, &node));
        }
    }
}

/// Compares the parts that the scheduler uses. Heartbeats change other parts.
fn node_differs(old: corev1::Node<'_>, new: corev1::Node<'_>) -> bool {
    let (before, after) = (old.status(), new.status());
    old.spec().json() != new.spec().json()
        || labels_differ(old.json(), new.json())
        || before.allocatable().json() != after.allocatable().json()
        || before.images().json() != after.images().json()
        || before.declared_features().json() != after.declared_features().json()
}

/// Compares the parts after whose change a waiting pod is retried.
fn pod_differs(old: corev1::Pod<'_>, new: corev1::Pod<'_>) -> bool {
    old.spec().json() != new.spec().json()
        || labels_differ(old.json(), new.json())
        || old.status().resource_claim_statuses().json() != new.status().resource_claim_statuses().json()
}

fn labels_differ(old: &Value, new: &Value) -> bool {
    meta::of(old).field("labels") != meta::of(new).field("labels")
}
