//! Writes that place pods: bindings, their prerequisites, and deletions of evicted pods.
//!
//! Invariants:
//! - The Event and the Decision follow only after a successful binding.
//! - The outcome of a binding is reported only when it is known. Until then the same binding is sent again.
//! - No request is started after the end of the term, not even by a process that was suspended meanwhile. Responses to
//!   bindings in flight are awaited for `ANSWER_GRACE_PERIOD`; bindings without a response are kept for the next term.
//!
//! Not here: conditions and Decisions, which can wait (records.rs).

mod claims;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use apimachinery::meta;
use apimachinery::views::{View, corev1};
use kubeclient::{Client, DeleteOptions, Error, EventRecorder, EventType, Patch, RecordedEvent, Term};
use serde_json::{Value, json};
use supervise::Tasks;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::{debug, warn};

use crate::decision::shortened;
use crate::devices::DeviceBindingError;
use crate::extender::{self, Extender};
use crate::monitor::Monitor;
use crate::plugins::{ExtensionPoint, Plan};
use crate::pod::{Pod, PodUid};
use crate::records::{Record, Records, now};
use crate::storage::{VolumeBindingError, VolumePlan};
use claims::{WriteClaimError, deallocate_claim, unreserve_claim, write_claim};

/// Pause before a binding with an unknown outcome is sent again; it doubles each time.
const RETRY_PAUSE_FIRST: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// No server processes a request for this long. A binding that has not taken effect by then never will.
const SERVER_REQUEST_MAX: Duration = Duration::from_secs(120);
/// How long responses to bindings are awaited after the end of a term.
const ANSWER_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Longest note of an Event that the API server takes.
const NOTE_BYTES_MAX: usize = 1024;

const VOLUMES: &str = "running PreBind plugin \"VolumeBinding\": binding volumes";
const DEVICES: &str = "running PreBind plugin \"DynamicResources\"";

/// Why the volumes or the devices of a pod did not become ready, in kube-scheduler's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PreBindError {
    #[error("{VOLUMES}: {0}")]
    WriteVolumes(Error),
    #[error("{VOLUMES}: failed to get node \"{node}\": node \"{node}\" not found")]
    NodeNotFound { node: String },
    #[error("{VOLUMES}: {0}")]
    VolumeBinding(VolumeBindingError),
    #[error("{VOLUMES}: context deadline exceeded")]
    VolumeTimeout,
    #[error("{DEVICES}: {0}")]
    WriteClaim(WriteClaimError),
    #[error("{DEVICES}: {0}")]
    DeviceBinding(DeviceBindingError),
    #[error("{DEVICES}: device binding timeout: claim={claim}")]
    DeviceTimeout { claim: String },
}

/// The known outcome of a binding.
pub(crate) struct Bound {
    pub(crate) pod: Arc<Pod>,
    /// The node that the scheduler chose.
    pub(crate) node: String,
    /// The node that the pod is bound to, which may differ from `node`. An error means that this binding will never
    /// take effect.
    pub(crate) result: Result<String, Error>,
}

/// Bindings that were in flight when a term ended, by pod. They may still take effect.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingBindings(Arc<Mutex<BTreeMap<PodUid, String>>>);

impl PendingBindings {
    fn add(&self, uid: &PodUid, node: &str) {
        let mut bindings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        bindings.insert(uid.clone(), node.to_owned());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    pub(crate) fn take(&self) -> BTreeMap<PodUid, String> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Why sending a binding stopped.
enum BindingOutcome {
    /// The node that the pod is bound to, or the error if this binding will never take effect.
    Known(Result<String, Error>),
    /// The term ended, and the binding may still take effect.
    Unknown,
    /// The term ended before the binding was sent.
    Nothing,
}

/// A report to the scheduling loop.
pub(crate) enum Report {
    Bound(Bound),
    /// The prerequisites of a binding, as far as they were stored.
    Prepared {
        pod: Arc<Pod>,
        written: Plan,
        result: Result<(), PreBindError>,
    },
    /// The claims of a pod that was not bound no longer name it, as far as they could be written.
    Unreserved {
        pod: PodUid,
    },
    /// A pod to be evicted could not be deleted.
    NotEvicted {
        preemptor: PodUid,
    },
}

#[derive(Clone)]
pub(crate) struct Writer {
    pub(crate) client: Client,
    /// By the name of the profile.
    pub(crate) recorders: Arc<BTreeMap<String, EventRecorder>>,
    pub(crate) reports: mpsc::Sender<Report>,
    pub(crate) pending: PendingBindings,
    /// All tasks that write, so that the term can wait for them.
    pub(crate) tasks: Tasks,
    pub(crate) term: Term,
    pub(crate) records: Records,
    pub(crate) monitor: Monitor,
    pub(crate) extenders: Arc<[Extender]>,
}

impl Writer {
    /// Binds the pod to the chosen node in a task, which reports the outcome.
    pub(crate) fn bind(&self, node: String, record: Record) {
        let writer = self.clone();
        self.tasks.spawn("binding", async move {
            let pod = record.pod.clone();
            let result = match writer.bind_until_outcome_known(&pod, &node).await {
                BindingOutcome::Known(result) => result,
                BindingOutcome::Unknown => return writer.pending.add(&pod.uid, &node),
                BindingOutcome::Nothing => return,
            };
            let succeeded = result.as_ref().is_ok_and(|found| *found == node);
            writer.report(Report::Bound(Bound { pod: pod.clone(), node: node.clone(), result })).await;
            if succeeded {
                if let Some(decision) = &record.decision {
                    writer.monitor.bound(&pod.scheduler_name, decision.attempt, decision.timing);
                }
                let note = format!("Successfully assigned {} to {node}", pod.full_name());
                writer.event(&pod, None, EventType::Normal, "Scheduled", "Binding", &note);
                writer.records.add(record);
            }
        });
    }

    /// Fails only if the scheduling loop has ended, which then needs no report.
    async fn report(&self, report: Report) {
        drop(self.reports.send(report).await);
    }

    /// Writes the prerequisites of a binding in a task, which reports the stored objects.
    pub(crate) fn prepare(&self, pod: Arc<Pod>, node: String, plan: Plan) {
        let writer = self.clone();
        self.tasks.spawn("binding preparation", async move {
            // Informs others, such as autoscalers, where the pod will run; the binding does not depend on it.
            let nominated = json!({"metadata": {"uid": &*pod.uid}, "status": {"nominatedNodeName": node}});
            let writes = async {
                let pods = writer.client.api("", "v1", "pods").namespace(&pod.namespace);
                if let Err(error) = pods.patch_status(&pod.name, &Patch::Strategic(nominated)).await {
                    debug!(pod = pod.full_name(), %error, "failed to update the nominated node");
                }
                let (mut plan, began) = (plan, std::time::Instant::now());
                let result = writer.write_plan(&mut plan, &pod).await;
                let status = if result.is_ok() { "Success" } else { "Error" };
                writer.monitor.durations().took(ExtensionPoint::PreBind, status, &pod.scheduler_name, began);
                (plan, result)
            };
            let Some((written, result)) = writer.term.ended().run_until_cancelled(writes).await else {
                return;
            };
            writer.report(Report::Prepared { pod: pod.clone(), written, result }).await;
        });
    }

    async fn write_plan(&self, plan: &mut Plan, pod: &Pod) -> Result<(), PreBindError> {
        self.write_volumes(&mut plan.volumes).await.map_err(PreBindError::WriteVolumes)?;
        for claim in &mut plan.devices.claims {
            write_claim(&self.client, claim, pod).await.map_err(PreBindError::WriteClaim)?;
        }
        Ok(())
    }

    async fn write_volumes(&self, plan: &mut VolumePlan) -> Result<(), Error> {
        let volumes = self.client.api("", "v1", "persistentvolumes");
        for (volume, _) in &mut plan.volumes {
            *volume = Arc::new(volumes.update(volume).await?);
        }
        let claims = self.client.api("", "v1", "persistentvolumeclaims");
        for claim in &mut plan.claims {
            *claim = Arc::new(claims.update(claim).await?);
        }
        Ok(())
    }

    /// Releases the devices of a ResourceClaim in a task. If that fails, a later attempt of the pod does it again.
    pub(crate) fn deallocate(&self, claim: Arc<Value>) {
        let writer = self.clone();
        self.tasks.spawn("claim deallocation", async move {
            let written =
                writer.term.ended().run_until_cancelled(deallocate_claim(&writer.client, &claim)).await;
            if let Some(Err(error)) = written {
                debug!(claim = meta::of(&claim).name(), %error, "failed to deallocate a ResourceClaim");
            }
        });
    }

    /// Takes a pod out of these ResourceClaims in a task, which reports its end.
    pub(crate) fn unreserve(&self, pod: PodUid, claims: Vec<Arc<Value>>) {
        let writer = self.clone();
        self.tasks.spawn("claim unreservation", async move {
            let writes = async {
                for claim in &claims {
                    if let Err(error) = unreserve_claim(&writer.client, claim, &pod).await {
                        debug!(claim = meta::of(claim).name(), %error, "failed to unreserve a ResourceClaim");
                    }
                }
            };
            if writer.term.ended().run_until_cancelled(writes).await.is_some() {
                writer.report(Report::Unreserved { pod }).await;
            }
        });
    }

    /// Evicts a pod from its node for another pod, in a task.
    pub(crate) fn evict(&self, victim: Arc<Pod>, preemptor: Arc<Pod>, node: String) {
        let writer = self.clone();
        self.tasks.spawn("preemption", async move {
            let evicted = writer.term.ended().run_until_cancelled(writer.delete(&victim, &preemptor)).await;
            match evicted {
                None => {}
                Some(Ok(())) => {
                    let note = format!("Preempted by pod {} on node {node}", preemptor.uid);
                    writer.event(
                        &victim,
                        Some(&preemptor),
                        EventType::Normal,
                        "Preempted",
                        "Preempting",
                        &note,
                    );
                }
                Some(Err(error)) if error.is_not_found() => {}
                Some(Err(error)) => {
                    warn!(pod = victim.full_name(), %error, "failed to delete a preemption victim");
                    writer.report(Report::NotEvicted { preemptor: preemptor.uid.clone() }).await;
                }
            }
        });
    }

    async fn delete(&self, victim: &Pod, preemptor: &Pod) -> Result<(), Error> {
        let scheduler = &preemptor.scheduler_name;
        let condition = json!({
            "type": "DisruptionTarget",
            "observedGeneration": meta::of(&victim.object).generation(),
            "status": "True",
            "reason": "PreemptionByScheduler",
            "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
            "lastProbeTime": null,
            "lastTransitionTime": now(),
        });
        let pods = self.client.api("", "v1", "pods").namespace(&victim.namespace);
        let patch = json!({"metadata": {"uid": &*victim.uid}, "status": {"conditions": [condition]}});
        pods.patch_status(&victim.name, &Patch::Strategic(patch)).await?;
        let options = DeleteOptions { uid: victim.uid.to_string(), ..DeleteOptions::default() };
        pods.delete(&victim.name, &options).await.map(drop)
    }

    /// Sends the binding until its outcome is known. Repeating it is safe: only one binding of a pod can succeed, and
    /// all of these name the same node.
    async fn bind_until_outcome_known(&self, pod: &Pod, node: &str) -> BindingOutcome {
        let started = Instant::now();
        let mut pause = RETRY_PAUSE_FIRST;
        let mut sent_before = false;
        let over = |sent| if sent { BindingOutcome::Unknown } else { BindingOutcome::Nothing };
        loop {
            if !self.term.holds() {
                return over(sent_before);
            }
            let Some(answer) = self.response_or_term_end(self.post_binding(pod, node)).await else {
                return BindingOutcome::Unknown;
            };
            let error = match answer {
                Ok(()) => return BindingOutcome::Known(Ok(node.to_owned())),
                Err(error) if error.is_not_found() => return BindingOutcome::Known(Err(error)),
                Err(error) => error,
            };
            let late = started.elapsed() > SERVER_REQUEST_MAX;
            let refused = !error.is_transient() && !matches!(error, Error::Answer { .. });
            if refused || late {
                // An earlier attempt, or another scheduler, may have bound the pod: read it. If it has no node, an
                // earlier attempt may still be in flight.
                match self.term.ended().run_until_cancelled(self.current_node(pod)).await {
                    Some(Ok(Some(found))) => return BindingOutcome::Known(Ok(found)),
                    Some(Ok(None)) if late || !sent_before => return BindingOutcome::Known(Err(error)),
                    None if !sent_before => return BindingOutcome::Known(Err(error)),
                    Some(Err(_)) if late => return BindingOutcome::Known(Err(error)),
                    Some(_) | None => {}
                }
            }
            sent_before |= !refused;
            debug!(pod = pod.full_name(), node, %error, "outcome of the binding is unknown, sending it again");
            if self.term.ended().run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
                return over(sent_before);
            }
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
    }

    /// Awaits a response. `None` if there is none `ANSWER_GRACE_PERIOD` after the end of the term.
    async fn response_or_term_end<T>(&self, answer: impl Future<Output = T>) -> Option<T> {
        let too_late = async {
            self.term.ended().cancelled().await;
            tokio::time::sleep(ANSWER_GRACE_PERIOD).await;
        };
        tokio::select! {
            answer = answer => Some(answer),
            () = too_late => None,
        }
    }

    /// The node of the pod by a linearizable read; `None` if it has no node or was deleted.
    async fn current_node(&self, pod: &Pod) -> Result<Option<String>, Error> {
        let pods = self.client.api("", "v1", "pods").namespace(&pod.namespace);
        let found = pods.get_opt(&pod.name).await?.filter(|found| meta::of(found).uid() == &*pod.uid);
        Ok(found
            .map(|found| corev1::Pod::of(&found).spec().node_name().to_owned())
            .filter(|node| !node.is_empty()))
    }

    async fn post_binding(&self, pod: &Pod, node: &str) -> Result<(), Error> {
        if let Some(extender) = extender::binder(&self.extenders, pod) {
            match extender.bind(pod, node).await {
                Err(error) if extender.ignorable => {
                    warn!(%error, "skipping an ignorable extender that failed")
                }
                // Whether the extender has bound the pod is known only from the pod.
                result => return result.map_err(|error| Error::Request(error.to_string())),
            }
        }
        let binding = json!({
            "apiVersion": "v1",
            "kind": "Binding",
            "metadata": {"name": pod.name, "namespace": pod.namespace, "uid": &*pod.uid},
            "target": {"apiVersion": "v1", "kind": "Node", "name": node},
        });
        let began = std::time::Instant::now();
        let result = self.client.api("", "v1", "pods").bind(&binding).await;
        let status = if result.is_ok() { "Success" } else { "Error" };
        self.monitor.durations().took(ExtensionPoint::Bind, status, &pod.scheduler_name, began);
        result
    }

    /// Reports that no node was found.
    pub(crate) fn report_failure(&self, pod: &Pod, message: &str) {
        let note = shortened(message, NOTE_BYTES_MAX);
        self.event(pod, None, EventType::Warning, "FailedScheduling", "Scheduling", &note);
    }

    pub(crate) fn report_binding_conditions(&self, pod: &Pod, node: &str) {
        let note = format!("waiting for binding conditions for device on node {node}");
        self.event(pod, None, EventType::Normal, "BindingConditionsPending", "Scheduling", &note);
    }

    fn event(
        &self,
        pod: &Pod,
        preemptor: Option<&Pod>,
        kind: EventType,
        reason: &'static str,
        action: &'static str,
        note: &str,
    ) {
        let related = preemptor.map(|preemptor| &**preemptor.object);
        if let Some(recorder) = self.recorders.get(&preemptor.unwrap_or(pod).scheduler_name) {
            recorder.record(RecordedEvent { regarding: &pod.object, related, kind, reason, action, note });
        }
    }
}
