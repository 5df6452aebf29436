//! Revisions of a deployment, stored in annotations of replica sets, where `kubectl rollout history` and `undo` read
//! them.

use apimachinery::views::appsv1::{ReplicaSet, ReplicaSetMut};
use apimachinery::{Value, meta};
use reconciler::prelude::*;

use super::{Rollout, UNLIMITED, size};

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";
const HISTORY: &str = "deployment.kubernetes.io/revision-history";
pub(super) const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
pub(super) const MAX: &str = "deployment.kubernetes.io/max-replicas";
pub(super) const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";
/// Annotations that replica sets do not inherit from their deployment.
const OWN: &[&str] =
    &["kubectl.kubernetes.io/last-applied-configuration", REVISION, HISTORY, DESIRED, MAX, ROLLBACK_TO];
/// Source: upstream `revHistoryLimitInChars`.
const HISTORY_CHARS_MAX: usize = 2000;

pub(super) fn revision(set: ReplicaSet<'_>) -> i64 {
    set.meta().annotation(REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn next_revision(rollout: &Rollout<'_>) -> i64 {
    rollout.old.iter().map(|set| revision(*set)).max().unwrap_or(0) + 1
}

pub(super) fn is_inherited(annotation: &str) -> bool {
    !OWN.contains(&annotation)
}

pub(super) fn copy_annotations<'a>(from: impl Object<'a>, to: &mut Value) {
    for (key, value) in from.meta().annotations().filter(|(key, _)| is_inherited(key)) {
        meta::of_mut(to).set_annotation(key, value);
    }
}

pub(super) fn annotate_size(rollout: &Rollout<'_>, set: &mut Value) {
    meta::of_mut(set)
        .set_annotation(DESIRED, &rollout.replicas.to_string())
        .set_annotation(MAX, &(rollout.replicas + rollout.surge_max).to_string());
}

pub(super) fn annotate_new(rollout: &Rollout<'_>, set: &mut Value) {
    copy_annotations(rollout.deployment, set);
    meta::of_mut(set).set_annotation(REVISION, &next_revision(rollout).to_string());
    annotate_size(rollout, set);
}

/// Updates the annotations of the current set. After an undo it gets a new revision, and the old one is added to its
/// history.
pub(super) fn sync_annotations(rollout: &Rollout<'_>, set: ReplicaSet<'_>) -> Option<Action> {
    let mut changed = set.to_json();
    // As upstream, a revision that is no number stays, and so do the other annotations.
    let is_readable =
        set.meta().annotation(REVISION).is_none_or(|text| text.is_empty() || text.parse::<i64>().is_ok());
    if is_readable {
        copy_annotations(rollout.deployment, &mut changed);
    }
    let (known, next) = (revision(set), next_revision(rollout));
    if is_readable && known < next {
        if known > 0 {
            let mut history: Vec<String> = set
                .meta()
                .annotation(HISTORY)
                .map(|text| text.split(',').map(str::to_owned).collect())
                .unwrap_or_default();
            history.push(known.to_string());
            while history.iter().map(|entry| entry.len() + 1).sum::<usize>() > HISTORY_CHARS_MAX {
                history.remove(0);
            }
            meta::of_mut(&mut changed).set_annotation(HISTORY, &history.join(","));
        }
        meta::of_mut(&mut changed).set_annotation(REVISION, &next.to_string());
    }
    let min_ready_s = rollout.deployment.spec().min_ready_seconds();
    if set.spec().min_ready_seconds() != min_ready_s {
        ReplicaSetMut::of(&mut changed).spec().min_ready_seconds().set(min_ready_s);
    }
    (changed != *set.json()).then(|| Action::update(Kind::ReplicaSet, changed))
}

/// Deletes the oldest empty sets beyond the limit.
pub(super) fn clean_up(rollout: &Rollout<'_>) -> Vec<Action> {
    let limit = rollout.deployment.spec().revision_history_limit().unwrap_or(UNLIMITED);
    if limit == UNLIMITED {
        return Vec::new();
    }
    let lives = |set: &ReplicaSet<'_>| set.meta().deletion_timestamp().is_none();
    let mut old: Vec<ReplicaSet<'_>> = rollout.old.iter().copied().filter(lives).collect();
    old.sort_by_key(|set| revision(*set));
    let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
    let is_empty = |set: &ReplicaSet<'_>| {
        size(*set) == 0
            && set.status().replicas() == 0
            && set.meta().generation() <= set.status().observed_generation()
    };
    old.into_iter().take(surplus).filter(is_empty).map(Action::delete).collect()
}
