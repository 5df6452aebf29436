//! Pods with a chosen node that wait for their volumes and devices.
//!
//! Invariants: such a pod counts on its node and holds its volumes and devices. It is bound once all its claims are
//! ready, and returns to the queue if that fails or takes too long. A pod of higher priority can displace it.

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::views::View;
use tracing::debug;

use super::{Scheduling, elapsed_ms, wake};
use crate::devices::is_reserved;
use crate::events::Event;
use crate::plugins::Plan;
use crate::pod::{Pod, PodUid};
use crate::records::Record;
use crate::storage::Progress;
use crate::writer::PreBindError;

pub(super) struct Reservation {
    node: String,
    plan: Plan,
    /// The plan's objects as the API server has stored them.
    written: Option<Plan>,
    deadline_ms: u64,
    record: Record,
}

impl Scheduling {
    pub(super) fn reserve(&mut self, node: String, plan: Plan, record: Record) {
        self.cluster.storage.assume(&plan.volumes);
        self.cluster.devices.assume(&plan.devices);
        self.writer.prepare(record.pod.clone(), node.clone(), plan.clone());
        let wait_s = self.profile_of(&record.pod).map_or(0, |profile| match plan.volumes.is_empty() {
            true => profile.device_wait_s,
            false => profile.volume_wait_s,
        });
        let deadline_ms = self.now_ms() + wait_s * 1000;
        let uid = record.pod.uid.clone();
        self.reservations.insert(uid, Reservation { node, plan, written: None, deadline_ms, record });
    }

    /// The plan of a pod is stored, or not all of it could be.
    pub(super) fn prepared(&mut self, pod: &Arc<Pod>, written: Plan, result: Result<(), PreBindError>) {
        self.cluster.devices.settle(&written.devices);
        let Some(reservation) = self.reservations.get_mut(&pod.uid) else { return };
        match result {
            Ok(()) => {
                if written.devices.has_binding_conditions() {
                    self.writer.report_binding_conditions(pod, &reservation.node);
                }
                reservation.written = Some(written);
                self.check_reservations();
            }
            Err(error) => {
                reservation.written = Some(written);
                self.fail(&pod.uid, &error);
            }
        }
    }

    /// Binds the pods whose volumes and devices are ready.
    pub(super) fn check_reservations(&mut self) {
        let outcomes = self.reservations.iter();
        let outcomes =
            outcomes.filter_map(|(uid, reservation)| Some((uid.clone(), self.outcome(reservation)?)));
        for (uid, outcome) in outcomes.collect::<Vec<_>>() {
            match outcome {
                Err(error) => self.fail(&uid, &error),
                Ok(()) => {
                    if let Some(Reservation { node, written, record, .. }) = self.reservations.remove(&uid) {
                        self.reserved_claims.insert(uid.clone(), reserved_claims(written, &uid));
                        self.bind(node, record);
                    }
                }
            }
        }
    }

    /// `None` while the pod has to wait.
    fn outcome(&self, reservation: &Reservation) -> Option<Result<(), PreBindError>> {
        let written = reservation.written.as_ref()?;
        let Some(node) = self.cluster.node(&reservation.node) else {
            return Some(Err(PreBindError::NodeNotFound { node: reservation.node.clone() }));
        };
        match self.cluster.storage.progress(&written.volumes, &reservation.node, &node.labels) {
            Progress::Done => {}
            Progress::Waiting => return None,
            Progress::Failed(error) => return Some(Err(PreBindError::VolumeBinding(error))),
        }
        match self.cluster.devices.progress(&written.devices) {
            Progress::Done => Some(Ok(())),
            Progress::Waiting => None,
            Progress::Failed(error) => Some(Err(PreBindError::DeviceBinding(error))),
        }
    }

    /// Returns pods to the queue that have waited too long. Returns when the next one is due.
    pub(super) fn check_deadlines(&mut self, now_ms: u64) -> Option<u64> {
        let late = self.reservations.iter().filter(|(_, reservation)| reservation.deadline_ms <= now_ms);
        let late: Vec<PodUid> = late.map(|(uid, _)| uid.clone()).collect();
        for uid in late {
            let devices = self.reservations.get(&uid).map(|reservation| reservation.plan.devices.clone());
            let claim = devices.and_then(|devices| self.cluster.devices.give_up(&devices));
            self.fail(
                &uid,
                &claim.map_or(PreBindError::VolumeTimeout, |claim| PreBindError::DeviceTimeout { claim }),
            );
        }
        self.reservations.values().map(|reservation| reservation.deadline_ms).min()
    }

    fn fail(&mut self, uid: &PodUid, error: &PreBindError) {
        let Some(pod) = self.reservations.get(uid).map(|reservation| reservation.record.pod.clone()) else {
            return;
        };
        let message = error.to_string();
        self.release(uid, &message);
        self.report_failure(pod, "SchedulerError", message, Some(String::new()), None);
    }

    /// Removes a pod from the node on which it waits. Returns `false` if it does not wait.
    pub(super) fn release(&mut self, uid: &PodUid, why: &str) -> bool {
        let Some(Reservation { node, plan, written, record, .. }) = self.reservations.remove(uid) else {
            return false;
        };
        debug!(pod = record.pod.full_name(), node, why, "unreserving the pod before its binding");
        // Its devices stay with the claims until it is known whether they are stored.
        self.cluster.storage.forget(&plan.volumes);
        self.cluster.forget_assumed(uid);
        self.unreserve(uid, reserved_claims(written, uid));
        if let Some(node) = self.cluster.node(&node) {
            let event = Event::PodRemoved { pod: &record.pod, node };
            wake(&mut self.queue, &self.profiles, elapsed_ms(self.started), &event);
        }
        true
    }

    /// Takes a pod that was not bound out of its claims, and returns it to the queue.
    pub(super) fn unreserve(&mut self, uid: &PodUid, claims: Vec<Arc<Value>>) {
        match claims.is_empty() {
            true => self.queue.failed(uid, self.now_ms()),
            // The pod returns to the queue afterwards, or the write could undo its next reservation.
            false => self.writer.unreserve(uid.clone(), claims),
        }
    }

    /// Forgets a pod that was deleted while it waited.
    pub(super) fn drop_reservation(&mut self, uid: &PodUid) {
        if let Some(reservation) = self.reservations.remove(uid) {
            self.cluster.storage.forget(&reservation.plan.volumes);
        }
    }
}

fn reserved_claims(written: Option<Plan>, pod: &PodUid) -> Vec<Arc<Value>> {
    let claims = written.into_iter().flat_map(|written| written.devices.claims).map(|claim| claim.object);
    claims.filter(|claim| is_reserved(View::of(claim), pod)).collect()
}
