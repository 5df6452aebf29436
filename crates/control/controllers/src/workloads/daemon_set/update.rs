//! Rolling updates of DaemonSets: without `maxSurge`, old pods are deleted first; with it, new pods are started beside
//! them.

use apimachinery::views::appsv1::DaemonSetUpdateStrategyType;
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;

use super::{Changes, SetState};
use crate::workloads::{scaled_value, to_i64};

/// The pods of a node that are not terminating, if it has at most one old and one new.
type Pair<'a> = Option<(Option<Pod<'a>>, Option<Pod<'a>>)>;

impl<'a> SetState<'a> {
    fn rolls(&self) -> bool {
        self.set.spec().update_strategy().type_enum() != DaemonSetUpdateStrategyType::OnDelete
    }

    /// How many of `nodes` may have two pods.
    fn surge_max(&self, nodes: i64) -> i64 {
        scaled_value(self.set.spec().update_strategy().rolling_update().max_surge(), nodes, true)
    }

    pub(super) fn surges(&self) -> bool {
        self.rolls() && self.surge_max(1) > 0
    }

    /// Superfluous pods if a node has several. With a surge, an old one may stay until its replacement is available.
    pub(super) fn surplus(&self, running: &[Pod<'a>]) -> Vec<Pod<'a>> {
        let (new, old): (Vec<_>, Vec<_>) =
            running.iter().copied().partition(|pod| self.has_latest_hash(*pod));
        let (Some(first_new), Some(first_old), true) = (new.first(), old.first(), self.surges()) else {
            return running.iter().copied().skip(1).collect();
        };
        let kept_old = usize::from(first_old.is_ready() && !self.is_available(*first_new));
        old.into_iter().skip(kept_old).chain(new.into_iter().skip(1)).collect()
    }

    /// Replaces pods of older templates. `None` while the update waits for a node that does not exist.
    pub(super) fn update(&self) -> Option<Changes<'a>> {
        if !self.rolls() {
            return Some(Changes::default());
        }
        let desired = to_i64(self.nodes.values().filter(|node| node.should_run).count());
        match self.surge_max(desired) {
            0 => Some(self.delete_first(desired)),
            surge_max => self.start_beside(desired, surge_max),
        }
    }

    /// The nodes that have or need a pod, each with whether it needs one; `None` if the node does not exist.
    fn pairs(&self) -> impl Iterator<Item = (&'a str, Option<bool>, Pair<'a>)> {
        let known = self.nodes.iter().filter(|(_, node)| node.should_run || !node.pods.is_empty());
        let known = known.map(|(name, node)| (*name, Some(node.should_run), &node.pods));
        known.chain(self.stray.iter().map(|(name, pods)| (*name, None, pods))).map(
            |(name, should_run, pods)| {
                let living = pods.iter().copied().filter(|pod| !pod.is_terminating());
                let (new, old): (Vec<_>, Vec<_>) = living.partition(|pod| self.is_updated(*pod));
                (
                    name,
                    should_run,
                    (old.len() < 2 && new.len() < 2).then(|| (old.first().copied(), new.first().copied())),
                )
            },
        )
    }

    fn delete_first(&self, desired: i64) -> Changes<'a> {
        let limit =
            scaled_value(self.set.spec().update_strategy().rolling_update().max_unavailable(), desired, true);
        let mut room = if desired > 0 { limit.max(1) } else { limit };
        let (mut changes, mut serving) = (Changes::default(), Vec::new());
        for (_, _, pair) in self.pairs() {
            match pair {
                Some((None, Some(new))) if self.is_available(new) => {}
                Some((Some(old), None)) if self.is_available(old) => serving.push(old),
                Some((Some(old), None)) => {
                    changes.pods.push(old);
                    room -= 1;
                }
                _ => room -= 1,
            }
        }
        changes.pods.extend(serving.into_iter().take(usize::try_from(room).unwrap_or(0)));
        changes
    }

    fn start_beside(&self, desired: i64, surge_max: i64) -> Option<Changes<'a>> {
        let (mut changes, mut room, mut available) = (Changes::default(), surge_max, 0);
        // Nodes whose old pod serves, and such pods on nodes that get no new one.
        let (mut waiting, mut without_successor) = (Vec::new(), Vec::new());
        for (name, should_run, pair) in self.pairs() {
            let serves = pair.and_then(|(old, new)| old.or(new)).is_some_and(|pod| self.is_available(pod));
            available += i64::from(serves);
            match (pair, should_run) {
                (Some((None, _)), _) => {}
                // The update waits until the node returns or its pod is collected.
                (Some((Some(_), None)), None) => return None,
                (Some((Some(_), None)), Some(true)) if serves => waiting.push(name),
                (Some((Some(_), None)), Some(true)) => changes.nodes.push(name),
                (Some((Some(old), None)), Some(false)) if serves => without_successor.push(old),
                (Some((Some(old), None)), Some(false)) => changes.pods.push(old),
                (Some((Some(old), Some(new))), _) if self.is_available(new) => changes.pods.push(old),
                _ => room -= 1,
            }
        }
        changes.nodes.extend(waiting.into_iter().take(usize::try_from(room).unwrap_or(0)));
        changes
            .pods
            .extend(without_successor.into_iter().take(usize::try_from(available - desired).unwrap_or(0)));
        Some(changes)
    }
}
