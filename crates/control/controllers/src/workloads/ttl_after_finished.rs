//! Deletes finished jobs when their `ttlSecondsAfterFinished` has passed.

use apimachinery::views::batchv1::Job;
use reconciler::prelude::*;

use crate::workloads::job::{end_of, has_ended};

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "ttl-after-finished-controller",
    watches: &[Kind::Job],
    affected: |_, change, keys| {
        if change.new.map(Job::of).is_some_and(has_ended) {
            keys.push(change.key());
        }
    },
    plan,
};

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let Some(job) = context.cache.get::<Job>(&key.namespace, &key.name).filter(|job| has_ended(*job)) else {
        return plan;
    };
    let Some(ttl_s) = job.spec().ttl_seconds_after_finished() else { return plan };
    let ended = end_of(job);
    let ended_s = ended.and_then(|end| end.last_transition_time().unix_s()).unwrap_or(context.now.wall_s);
    let left_s = ended_s + ttl_s - context.now.wall_s;
    if left_s > 0 {
        plan.wake_in_s(left_s);
    } else if !job.is_terminating() {
        // The time to live may just have been extended.
        plan.push(Action::confirm_unchanged(job));
        plan.push(Action::delete_in_foreground(job));
    }
    plan
}
