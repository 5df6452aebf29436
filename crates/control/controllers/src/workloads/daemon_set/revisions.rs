//! The ControllerRevisions of a DaemonSet. Its pods name theirs by a hash, so each revision needs that label.

use std::collections::BTreeSet;

use apimachinery::meta;
use apimachinery::views::appsv1::{ControllerRevision, DaemonSet};
use apimachinery::views::corev1::Pod;
use reconciler::Part;
use reconciler::prelude::*;

use super::hash_of;
use crate::workloads::history::{self, OF_POD, Revisions};

/// The revisions of a set, or the actions that are needed first.
pub(super) fn sync<'a>(
    cache: &'a Cache,
    set: DaemonSet<'a>,
    pods: &[Pod<'_>],
) -> Result<Revisions<'a>, Vec<Action>> {
    let all = history::claim(cache, set)?;
    let mut actions: Vec<Action> = all.iter().filter_map(|revision| add_hash(*revision)).collect();
    if actions.is_empty() {
        actions = merge_duplicates(set, &all, pods);
    }
    if actions.is_empty() { history::sync(cache, set, all) } else { Err(actions) }
}

fn add_hash(revision: ControllerRevision<'_>) -> Option<Action> {
    revision.meta().label(OF_POD).is_none().then(|| {
        let mut labelled = revision.to_json();
        meta::of_mut(&mut labelled).set_label(OF_POD, revision.meta().name());
        Action::update(Kind::ControllerRevision, labelled)
    })
}

/// Of several revisions with the current template the last one stays, and the pods get its hash.
fn merge_duplicates(set: DaemonSet<'_>, all: &[ControllerRevision<'_>], pods: &[Pod<'_>]) -> Vec<Action> {
    let current: Vec<_> =
        all.iter().copied().filter(|revision| history::has_template(*revision, set)).collect();
    let Some((kept, others @ [_, ..])) = current.split_last() else { return Vec::new() };
    let hash = history::hash_of(*kept);
    let relabel = |pod: &Pod<'_>| {
        let mut object = pod.to_json();
        meta::of_mut(&mut object).set_label(OF_POD, hash);
        Action::Update { kind: Kind::Pod, part: Part::Labels, object }
    };
    let relabelled = pods.iter().filter(|pod| hash_of(**pod) != hash).map(relabel);
    relabelled.chain(others.iter().map(|revision| Action::delete(*revision))).collect()
}

/// Deletes the oldest revisions that no pod has, until the old ones are within the limit.
pub(super) fn clean_up(set: DaemonSet<'_>, revisions: &Revisions<'_>, pods: &[Pod<'_>]) -> Vec<Action> {
    let limit = usize::try_from(set.spec().revision_history_limit().unwrap_or(10)).unwrap_or(0);
    let used: BTreeSet<&str> = pods.iter().map(|pod| hash_of(*pod)).collect();
    let old = revisions.all.iter().copied().filter(|revision| !revision.is(revisions.latest));
    let surplus = old.clone().count().saturating_sub(limit);
    old.filter(|revision| !used.contains(history::hash_of(*revision)))
        .take(surplus)
        .filter(|revision| !revision.is_terminating())
        .map(Action::delete)
        .collect()
}
