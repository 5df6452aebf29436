//! Pending pods: ready to schedule, in backoff, or waiting for an event that could make them schedulable.
//!
//! Invariants:
//! - A pod has exactly one `State`.
//! - Pure: the time is a parameter, in milliseconds of a monotonic clock.
//! - Order: higher priority first, then the one that has waited longer since it arrived or last failed.
//! - The backoff doubles with each rejection, or each error in a row. While no pod is ready, pods leave it
//!   early, except after an error.
//! - A pod that has waited 5 min for an event is retried anyway.
//! - Waiting pods with the same demands form a group. An event retries one pod of a group, and only when that pod has
//!   found a node or is gone the next one follows, because what one pod of a group cannot do, the others cannot either.
//!   The next one also follows a pod that gets room by preemption, or that other plugins reject now: other events help
//!   such a pod, so it has left the group.
//!   So thousands of pods that do not fit delay others by one attempt.
//!
//! Source: Kubernetes 1.36 scheduler `backend/queue`; groups exist only here.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use crate::pod::{Pod, PodUid};

/// How long a pod waits for an event before it is retried anyway.
const UNSCHEDULABLE_MS_MAX: u64 = 300_000;

/// Sort key: higher priority first, then earlier.
type Order = (std::cmp::Reverse<i64>, u64, PodUid);

/// Pods with the same demands that the same plugins have rejected. Pods for which room is being made are on their own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    demands: u64,
    unschedulable_plugins: Arc<[&'static str]>,
    nominated: Option<PodUid>,
}

#[derive(Debug)]
struct Entry {
    pod: Arc<Pod>,
    attempts: u32,
    /// Attempts that have found no node.
    rejections: u32,
    /// Attempts that have failed otherwise since the last rejection.
    errors: u32,
    arrived_ms: u64,
    /// When the pod arrived or last failed.
    since_ms: u64,
    state: State,
    /// The group that the pod was taken from for this attempt.
    group: Option<GroupKey>,
}

#[derive(Debug, PartialEq)]
enum State {
    Active,
    /// A decision is being made or its binding written.
    InFlight,
    Backoff {
        until_ms: u64,
        error: bool,
    },
    Unschedulable {
        backoff_until_ms: u64,
        group: GroupKey,
    },
    Gated,
}

#[derive(Debug)]
pub(crate) struct Queue {
    backoff_ms_first: u64,
    backoff_ms_max: u64,
    entries: HashMap<PodUid, Entry>,
    active: BTreeSet<Order>,
    /// Pods in backoff by the time at which they are ready, those after an error apart.
    backoff: BTreeSet<(u64, PodUid)>,
    backoff_after_error: BTreeSet<(u64, PodUid)>,
    /// Unschedulable pods by the time at which they are retried without an event.
    overdue: BTreeSet<(u64, PodUid)>,
    groups: BTreeMap<GroupKey, BTreeSet<Order>>,
    gated: usize,
    /// Number of unschedulable pods by the plugin that has rejected them.
    rejected: BTreeMap<&'static str, usize>,
}

/// A pod to schedule, and the number of this attempt, from 1.
#[derive(Debug)]
pub(crate) struct Ready {
    pub(crate) pod: Arc<Pod>,
    pub(crate) number: u32,
    /// When the pod came to the queue.
    pub(crate) arrived_ms: u64,
}

/// Numbers of waiting pods by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) active: usize,
    pub(crate) backoff: usize,
    pub(crate) unschedulable: usize,
    pub(crate) gated: usize,
}

impl Default for Queue {
    fn default() -> Queue {
        Queue::new(1, 10)
    }
}

impl Queue {
    pub(crate) fn new(backoff_s_first: u64, backoff_s_max: u64) -> Queue {
        Queue {
            backoff_ms_first: backoff_s_first * 1000,
            backoff_ms_max: backoff_s_max * 1000,
            entries: HashMap::new(),
            active: BTreeSet::new(),
            backoff: BTreeSet::new(),
            backoff_after_error: BTreeSet::new(),
            overdue: BTreeSet::new(),
            groups: BTreeMap::new(),
            gated: 0,
            rejected: BTreeMap::new(),
        }
    }

    pub(crate) fn counts(&self) -> Counts {
        Counts {
            active: self.active.len(),
            backoff: self.backoff.len() + self.backoff_after_error.len(),
            unschedulable: self.overdue.len(),
            gated: self.gated,
        }
    }

    /// Number of unschedulable pods by the plugin that has rejected them. One without any stays with 0.
    pub(crate) fn rejected(&self) -> &BTreeMap<&'static str, usize> {
        &self.rejected
    }

    /// Adds or updates a pod without a node. `matters`: the change could make the pod schedulable, so it is retried.
    pub(crate) fn update(&mut self, pod: Arc<Pod>, matters: bool, now_ms: u64) {
        let gated = !pod.scheduling_gates.is_empty();
        let uid = pod.uid.clone();
        let Some(mut entry) = self.take(&uid) else {
            let state = if gated { State::Gated } else { State::Active };
            let (arrived_ms, since_ms) = (now_ms, now_ms);
            let entry = Entry {
                pod,
                attempts: 0,
                rejections: 0,
                errors: 0,
                arrived_ms,
                since_ms,
                state,
                group: None,
            };
            return self.put(uid, entry);
        };
        entry.pod = pod;
        let retried = match &entry.state {
            State::InFlight => None,
            _ if gated => Some(State::Gated),
            State::Gated => Some(State::Active),
            State::Unschedulable { backoff_until_ms, .. } if matters => {
                Some(ready_at(*backoff_until_ms, now_ms))
            }
            _ => None,
        };
        entry.state = retried.unwrap_or(entry.state);
        self.put(uid, entry);
    }

    /// Removes a pod that was deleted or bound.
    pub(crate) fn remove(&mut self, uid: &PodUid, now_ms: u64) {
        if let Some(entry) = self.take(uid) {
            self.follow(entry.group, now_ms);
        }
    }

    pub(crate) fn pod(&self, uid: &PodUid) -> Option<&Arc<Pod>> {
        self.entries.get(uid).map(|entry| &entry.pod)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.active.is_empty() || !self.backoff.is_empty()
    }

    /// The next pod to schedule. It is in flight until `failed`, `unschedulable` or `remove`.
    pub(crate) fn pop(&mut self) -> Option<Ready> {
        let uid = match self.active.first() {
            Some((_, _, uid)) => uid.clone(),
            None => self.backoff.first()?.1.clone(),
        };
        self.begin(&uid)
    }

    /// Like `pop`, for a given pod; `None` if it is not ready.
    pub(crate) fn begin(&mut self, uid: &PodUid) -> Option<Ready> {
        let ready = |entry: &&Entry| matches!(entry.state, State::Active | State::Backoff { .. });
        self.entries.get(uid).filter(ready)?;
        let mut entry = self.take(uid)?;
        entry.attempts = entry.attempts.saturating_add(1);
        entry.state = State::InFlight;
        let ready = Ready { pod: entry.pod.clone(), number: entry.attempts, arrived_ms: entry.arrived_ms };
        self.put(uid.clone(), entry);
        Some(ready)
    }

    /// A node was chosen: the next pod with the same demands may find one, too.
    pub(crate) fn scheduled(&mut self, uid: &PodUid, now_ms: u64) {
        let group = self.entries.get_mut(uid).and_then(|entry| entry.group.take());
        self.follow(group, now_ms);
    }

    /// No node was feasible: the pod waits for an event that could change this. `nominated`: room is being made for it.
    pub(crate) fn unschedulable(
        &mut self,
        uid: &PodUid,
        unschedulable_plugins: &[&'static str],
        nominated: bool,
        now_ms: u64,
    ) {
        let Some(mut entry) = self.take(uid) else { return };
        let mut left = None;
        if entry.state == State::InFlight {
            let group = GroupKey {
                demands: entry.pod.demands(unschedulable_plugins),
                unschedulable_plugins: unschedulable_plugins.into(),
                nominated: nominated.then(|| uid.clone()),
            };
            left = entry.group.take().filter(|old| *old != group);
            entry.since_ms = now_ms;
            (entry.rejections, entry.errors) = (entry.rejections.saturating_add(1), 0);
            let backoff_until_ms = now_ms + self.backoff_ms(entry.rejections);
            entry.state = State::Unschedulable { backoff_until_ms, group };
        }
        self.put(uid.clone(), entry);
        self.follow(left, now_ms);
    }

    /// The attempt failed for another reason, such as a failed binding: the pod is retried after its backoff.
    pub(crate) fn failed(&mut self, uid: &PodUid, now_ms: u64) {
        let Some(mut entry) = self.take(uid) else { return };
        if entry.state == State::InFlight {
            entry.since_ms = now_ms;
            entry.errors = entry.errors.saturating_add(1);
            entry.state = State::Backoff { until_ms: now_ms + self.backoff_ms(entry.errors), error: true };
        }
        self.put(uid.clone(), entry);
    }

    /// After an event: retries one pod of each group for which `should_requeue` is true. It gets a pod of the group
    /// and the plugins that rejected it.
    pub(crate) fn wake(&mut self, now_ms: u64, should_requeue: impl Fn(&Pod, &[&'static str]) -> bool) {
        let helped = |(key, pods): (&GroupKey, &BTreeSet<Order>)| {
            let pod = &self.entries.get(&pods.first()?.2)?.pod;
            should_requeue(pod, &key.unschedulable_plugins).then(|| key.clone())
        };
        let helped: Vec<GroupKey> = self.groups.iter().filter_map(helped).collect();
        for group in helped {
            self.follow(Some(group), now_ms);
        }
    }

    /// Retries the first pod of a group, if there is any.
    fn follow(&mut self, group: Option<GroupKey>, now_ms: u64) {
        let Some(group) = group else { return };
        let Some((_, _, uid)) = self.groups.get(&group).and_then(BTreeSet::first).cloned() else { return };
        let Some(mut entry) = self.take(&uid) else { return };
        if let State::Unschedulable { backoff_until_ms, .. } = entry.state {
            entry.state = ready_at(backoff_until_ms, now_ms);
        }
        entry.group = Some(group);
        self.put(uid, entry);
    }

    /// Activates pods whose waiting time is over. Returns when to call again, if any pod waits.
    pub(crate) fn advance(&mut self, now_ms: u64) -> Option<u64> {
        let first = |queue: &Queue| {
            let queues = [&queue.backoff, &queue.backoff_after_error, &queue.overdue];
            queues.into_iter().filter_map(BTreeSet::first).min().cloned()
        };
        while let Some((due_ms, uid)) = first(self) {
            if due_ms > now_ms {
                return Some(due_ms);
            }
            let Some(mut entry) = self.take(&uid) else { return Some(due_ms) };
            entry.state = State::Active;
            self.put(uid, entry);
        }
        None
    }

    fn backoff_ms(&self, failures: u32) -> u64 {
        let doublings = failures.saturating_sub(1).min(20);
        (self.backoff_ms_first << doublings).min(self.backoff_ms_max)
    }

    fn take(&mut self, uid: &PodUid) -> Option<Entry> {
        let entry = self.entries.remove(uid)?;
        match &entry.state {
            State::Active => drop(self.active.remove(&order(&entry))),
            State::InFlight => {}
            State::Gated => self.gated -= 1,
            State::Backoff { until_ms, error } => {
                let queue = if *error { &mut self.backoff_after_error } else { &mut self.backoff };
                queue.remove(&(*until_ms, uid.clone()));
            }
            State::Unschedulable { group, .. } => {
                self.overdue.remove(&(entry.since_ms + UNSCHEDULABLE_MS_MAX, uid.clone()));
                for plugin in &*group.unschedulable_plugins {
                    if let Some(count) = self.rejected.get_mut(plugin) {
                        *count -= 1;
                    }
                }
                if let Some(pods) = self.groups.get_mut(group) {
                    pods.remove(&order(&entry));
                    if pods.is_empty() {
                        self.groups.remove(group);
                    }
                }
            }
        }
        Some(entry)
    }

    fn put(&mut self, uid: PodUid, entry: Entry) {
        match &entry.state {
            State::Active => drop(self.active.insert(order(&entry))),
            State::InFlight => {}
            State::Gated => self.gated += 1,
            State::Backoff { until_ms, error } => {
                let queue = if *error { &mut self.backoff_after_error } else { &mut self.backoff };
                queue.insert((*until_ms, uid.clone()));
            }
            State::Unschedulable { group, .. } => {
                self.overdue.insert((entry.since_ms + UNSCHEDULABLE_MS_MAX, uid.clone()));
                group
                    .unschedulable_plugins
                    .iter()
                    .for_each(|plugin| *self.rejected.entry(*plugin).or_default() += 1);
                self.groups.entry(group.clone()).or_default().insert(order(&entry));
            }
        }
        self.entries.insert(uid, entry);
    }
}

fn ready_at(until_ms: u64, now_ms: u64) -> State {
    if until_ms > now_ms { State::Backoff { until_ms, error: false } } else { State::Active }
}

fn order(entry: &Entry) -> Order {
    (std::cmp::Reverse(entry.pod.priority), entry.since_ms, entry.pod.uid.clone())
}

#[cfg(test)]
mod tests;
