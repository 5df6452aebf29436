//! Removes the tracking finalizer from pods that no job will count: their job is gone, or has released them.
//!
//! Source: upstream's `handleSingleOrphanPod`.

use apimachinery::views::batchv1::Job;
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;

use super::{is_tracked, release};

/// Marks the keys of pods among those of jobs; no name has a slash.
const KEY_PREFIX: &str = "pod/";

pub(super) fn affected(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    let key = |pod: Pod<'_>| Key::new(pod.meta().namespace(), &format!("{KEY_PREFIX}{}", pod.meta().name()));
    if let Some(pod) = change.of::<Pod>().and_then(|pod| pod.new) {
        keys.extend(is_orphan(cache, pod).then(|| key(pod)));
    } else if let Some(job) = change.of::<Job>()
        && let Some(old) = job.old
        && job.differs(|job| job.meta().uid())
    {
        keys.extend(cache.dependents::<Pod>(old.meta()).filter(|pod| is_tracked(*pod)).map(key));
    }
}

/// `None` for the key of a job.
pub(super) fn plan(cache: &Cache, key: &Key) -> Option<Plan> {
    let pod = cache.get::<Pod>(&key.namespace, key.name.strip_prefix(KEY_PREFIX)?);
    Some(pod.filter(|pod| is_orphan(cache, *pod)).map(|pod| release(pod).into()).unwrap_or_default())
}

/// Other kinds of controllers may use the finalizer for their own pods.
fn is_orphan(cache: &Cache, pod: Pod<'_>) -> bool {
    let meta = pod.meta();
    is_tracked(pod)
        && meta.controller().is_none_or(|owner| {
            let job = cache.get::<Job>(meta.namespace(), owner.name);
            (owner.api_version, owner.kind) == ("batch/v1", "Job")
                && job.is_none_or(|job| job.meta().uid() != owner.uid)
        })
}
