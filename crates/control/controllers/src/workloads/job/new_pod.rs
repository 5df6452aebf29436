//! The content of a job's new pods.

use apimachinery::views::batchv1::Job;
use apimachinery::views::corev1::{ContainerMut, Pod, PodMut};
use apimachinery::{Value, meta};
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use serde_json::json;

use super::failure_policy::{self, Outcome};
use super::{FINALIZER, INDEX, INDEX_FAILURES, INDEX_IGNORED_FAILURES, failures_before};
use crate::workloads::pod_template;

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// A longer `generateName` is cut, and would lose the index.
const PREFIX_LENGTH_MAX: usize = 58;

pub(super) fn plain(job: Job<'_>) -> Value {
    let mut pod = pod_template::new_pod(job.spec().template(), job);
    if !meta::of(&pod).has_finalizer(FINALIZER) {
        object_meta_mut(&mut pod).finalizers().push(FINALIZER);
    }
    pod
}

/// `failed` is the pod that it replaces.
pub(super) fn indexed(job: Job<'_>, index: i64, failed: Option<Pod<'_>>) -> Value {
    let (name, suffix) = (job.meta().name(), format!("-{index}-"));
    let mut pod = plain(job);
    let prefix = name.get(..PREFIX_LENGTH_MAX - suffix.len()).unwrap_or(name);
    object_meta_mut(&mut pod).generate_name().set(format!("{prefix}{suffix}"));
    meta::of_mut(&mut pod).set_annotation(INDEX, &index.to_string()).set_label(INDEX, &index.to_string());
    if job.spec().backoff_limit_per_index().is_some() {
        let (mut counted, mut ignored) = failed.map_or((0, 0), failures_before);
        match failed.map(|failed| failure_policy::apply(job, failed)) {
            Some(Outcome::Ignore) => ignored += 1,
            Some(_) => counted += 1,
            None => {}
        }
        meta::of_mut(&mut pod).set_annotation(INDEX_FAILURES, &counted.to_string());
        if ignored > 0 {
            meta::of_mut(&mut pod).set_annotation(INDEX_IGNORED_FAILURES, &ignored.to_string());
        }
    }
    let mut new = PodMut::of(&mut pod);
    let mut spec = new.spec();
    spec.hostname().set(format!("{name}-{index}"));
    let variable = json!({"name": INDEX_VARIABLE, "valueFrom": {"fieldRef": {
        "fieldPath": format!("metadata.labels['{INDEX}']")}}});
    let add_variable = |mut container: ContainerMut<'_>| {
        if !container.view().env().iter().any(|known| known.name() == INDEX_VARIABLE) {
            container.env().push(variable.clone());
        }
    };
    spec.containers().items().for_each(add_variable);
    spec.init_containers().items().for_each(add_variable);
    pod
}
