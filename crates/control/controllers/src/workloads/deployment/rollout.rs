//! Computes the next size of each replica set of a deployment.
//!
//! Invariants: the sum of all sets never exceeds the replicas by more than `maxSurge`. A rollout never reduces the
//! available pods to more than `maxUnavailable` below the replicas.

use std::cmp::Reverse;

use apimachinery::views::appsv1::{ReplicaSet, ReplicaSetMut};
use reconciler::prelude::*;

use super::{Rollout, history, size};

fn total<'a>(sets: impl Iterator<Item = ReplicaSet<'a>>) -> i64 {
    sets.map(size).sum()
}

/// Whether the status of a set was written after it got its size.
fn is_observed(set: ReplicaSet<'_>) -> bool {
    set.status().observed_generation() >= set.meta().generation()
}

/// A set that was just made smaller may still count pods that are about to go.
fn available(set: ReplicaSet<'_>) -> i64 {
    let available = set.status().available_replicas();
    if is_observed(set) { available } else { available.min(size(set)) }
}

fn annotated(set: ReplicaSet<'_>, annotation: &str) -> Option<i64> {
    let number: i32 = set.meta().annotation(annotation)?.parse().ok()?;
    (number >= 0).then_some(number.into())
}

/// Changes the size of a replica set, if it has another one.
pub(super) fn resize(rollout: &Rollout<'_>, set: ReplicaSet<'_>, to: i64) -> Vec<Action> {
    if size(set) == to { Vec::new() } else { write_size(rollout, set, to) }
}

pub(super) fn stop_old_sets(rollout: &Rollout<'_>) -> Vec<Action> {
    rollout.old.iter().flat_map(|set| resize(rollout, *set, 0)).collect()
}

/// Writes the size of a replica set and the replicas that it was computed for, with an event on the deployment.
fn write_size(rollout: &Rollout<'_>, set: ReplicaSet<'_>, to: i64) -> Vec<Action> {
    let from = size(set);
    let mut changed = set.to_json();
    ReplicaSetMut::of(&mut changed).spec().replicas().set(to);
    history::annotate_size(rollout, &mut changed);
    if changed == *set.json() {
        return Vec::new();
    }
    // A current set whose revision is no number gets them only now.
    if rollout.current.is_some_and(|current| current.is(set)) {
        history::copy_annotations(rollout.deployment, &mut changed);
    }
    let mut actions = vec![Action::update(Kind::ReplicaSet, changed)];
    if from != to {
        let direction = if from < to { "up" } else { "down" };
        let text = format!("Scaled {direction} replica set {} from {from} to {to}", set.meta().name());
        actions.push(Action::event(rollout.deployment, "ScalingReplicaSet", text));
    }
    actions
}

/// Initial size of a new set.
pub(super) fn first_size(rollout: &Rollout<'_>) -> i64 {
    grown(rollout, 0)
}

/// The largest size that the current set may have now.
fn grown(rollout: &Rollout<'_>, size: i64) -> i64 {
    if super::is_recreated(rollout.deployment) {
        return rollout.replicas;
    }
    // The pods of an old set that was reduced still exist for a moment.
    let pods_of = |set| self::size(set).max(if is_observed(set) { 0 } else { set.status().replicas() });
    let pods = size + rollout.old.iter().copied().map(pods_of).sum::<i64>();
    let room = rollout.replicas + rollout.surge_max - pods;
    if room <= 0 { size } else { size + room.min(rollout.replicas - size) }
}

/// Brings the current set of a rolling update as close to the replicas as the surge allows.
pub(super) fn grow(rollout: &Rollout<'_>, current: ReplicaSet<'_>) -> Vec<Action> {
    let wanted = match size(current) {
        larger if larger > rollout.replicas => rollout.replicas,
        size => grown(rollout, size),
    };
    resize(rollout, current, wanted)
}

/// Takes as many pods from the old sets as the availability allows.
pub(super) fn shrink(rollout: &Rollout<'_>, current: ReplicaSet<'_>) -> Vec<Action> {
    let available_min = rollout.replicas - rollout.unavailable_max;
    let new_unavailable = size(current) - available(current);
    let removable = total(rollout.sets()) - available_min - new_unavailable;
    if removable <= 0 {
        return Vec::new();
    }
    // Old pods that are not ready are deleted first, because they serve no clients.
    let old: Vec<ReplicaSet<'_>> = rollout.old.iter().copied().filter(|set| size(*set) > 0).collect();
    let mut sizes: Vec<i64> = old.iter().map(|set| size(*set)).collect();
    let mut spare = old.iter().copied().chain([current]).map(available).sum::<i64>() - available_min;
    let mut left = removable;
    for (set, size) in old.iter().zip(&mut sizes) {
        if left > 0 && set.status().available_replicas() > *size {
            spare = 0; // it has not deleted the pods of the last step
            break;
        }
        let unhealthy = (*size - available(*set)).clamp(0, left);
        *size -= unhealthy;
        left -= unhealthy;
    }
    for size in &mut sizes {
        let removed = (*size).min(spare.max(0));
        *size -= removed;
        spare -= removed;
    }
    old.into_iter().zip(sizes).flat_map(|(set, to)| resize(rollout, set, to)).collect()
}

/// Whether `spec.replicas` changed since the sets got their sizes.
pub(super) fn was_scaled(rollout: &Rollout<'_>) -> bool {
    let active = rollout.sets().filter(|set| size(*set) > 0);
    active.filter_map(|set| annotated(set, history::DESIRED)).any(|desired| desired != rollout.replicas)
}

/// Applies a change of the replicas, also during a rollout: the sets are scaled in proportion.
pub(super) fn scale(rollout: &Rollout<'_>) -> Vec<Action> {
    let mut active: Vec<ReplicaSet<'_>> = rollout.sets().filter(|set| size(*set) > 0).collect();
    match active.as_slice() {
        [] => {
            let newest = rollout.current.or_else(|| rollout.old.last().copied());
            return newest.map(|set| resize(rollout, set, rollout.replicas)).unwrap_or_default();
        }
        [only] => return resize(rollout, *only, rollout.replicas),
        _ => {}
    }
    if rollout.current.is_some_and(|current| is_saturated(rollout, current)) {
        return stop_old_sets(rollout);
    }
    if super::is_recreated(rollout.deployment) {
        return Vec::new();
    }
    let allowed = if rollout.replicas > 0 { rollout.replicas + rollout.surge_max } else { 0 };
    let missing = allowed - total(active.iter().copied());
    let created = |set: ReplicaSet<'_>| set.meta().creation_timestamp().to_owned();
    if missing > 0 {
        active.sort_by_key(|set| (Reverse(size(*set)), Reverse(created(*set))));
    } else {
        active.sort_by_key(|set| (Reverse(size(*set)), created(*set)));
    }
    let mut added = 0;
    let mut sizes = Vec::with_capacity(active.len());
    for set in &active {
        let share = proportion(rollout, *set, missing, added);
        added += share;
        sizes.push(size(*set) + share);
    }
    if let Some(largest) = sizes.first_mut() {
        *largest = (*largest + missing - added).max(0); // what rounding left over
    }
    active.iter().zip(sizes).flat_map(|(set, size)| write_size(rollout, *set, size)).collect()
}

fn is_saturated(rollout: &Rollout<'_>, current: ReplicaSet<'_>) -> bool {
    size(current) == rollout.replicas
        && annotated(current, history::DESIRED) == Some(rollout.replicas)
        && available(current) == rollout.replicas
}

/// The part of `missing` for one set.
fn proportion(rollout: &Rollout<'_>, set: ReplicaSet<'_>, missing: i64, added: i64) -> i64 {
    if missing == 0 || missing == added {
        return 0;
    }
    let fraction = if rollout.replicas == 0 {
        -size(set)
    } else {
        let before = annotated(set, history::MAX)
            .filter(|max| *max > 0)
            .unwrap_or_else(|| rollout.deployment.status().replicas());
        let product = size(set) * (rollout.replicas + rollout.surge_max);
        // Rounded to the nearest integer, halves up.
        let scaled = if before > 0 { (2 * product + before) / (2 * before) } else { size(set) };
        scaled - size(set)
    };
    let allowed = missing - added;
    if missing > 0 { fraction.min(allowed) } else { fraction.max(allowed) }
}
