//! The queue of keys to be planned.
//!
//! Invariants: a key has at most one plan at a time; a change during its execution causes another one. Controllers are
//! served in turn, so that none delays the others. After each failure of a key, and after many plans in a row, the
//! pause increases. A key also pauses after a plan that has read much (pace.rs). Pure; callers pass the time.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::RangeInclusive;

use monitoring::WorkQueue;

use super::pace::Pace;
use crate::cache::PendingWrite;
use crate::object::Key;
use crate::plan::{Failure, Verb};

/// Limit of concurrently executed plans per controller. The few controllers of a small engine get more each.
const RUNNING_MAX: RangeInclusive<usize> = 16..=48;
const RUNNING_SHARED: usize = 240;
/// So many large plans of a controller use all requests. More would only make each take longer, during which other
/// controllers plan again and again for its pods.
const LARGE_RUNNING_MAX: usize = 3;
/// While this many keys of a controller wait for the watches to bring their writes, it gets no more plans. So writers
/// slow down when readers lag.
const WAITING_MAX: usize = 256;
const ITEMS_RESERVED: usize = 128;
const BACKOFF_MS: u64 = 10;
const BACKOFF_MS_MAX: u64 = 60_000;
/// Number of consecutive plans, and the pause between them from then on. So a large rollout updates its status a few
/// times per second instead of after each pod.
const PAUSES_MS: &[(u32, u64)] = &[(200, 500), (20, 50)];

/// A key of a controller, which is given by its index.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Task {
    pub(super) controller: usize,
    pub(super) key: Key,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    Ready,
    Running,
    /// Waits until the caches contain the writes of the last plan.
    Waiting,
    /// Its plan was large, and is made again when fewer large ones run.
    Deferred,
}

#[derive(Debug, Default)]
struct Item {
    state: State,
    /// When it became ready, or began to run.
    since_ms: u64,
    /// A change arrived during the execution of the plan.
    changed: bool,
    /// The plan that runs is a large one.
    is_large: bool,
    due_ms: Option<u64>,
    /// The writes of a failed plan.
    waits: Vec<PendingWrite>,
    /// No plan before this time.
    pauses_until_ms: u64,
    failure: Option<Failure>,
    failures: u32,
    /// Number of consecutive plans with actions.
    rounds: u32,
}

#[derive(Debug)]
pub(super) struct Queue {
    items: HashMap<Task, Item>,
    ready: Vec<VecDeque<Key>>,
    running: Vec<usize>,
    running_max: usize,
    large_running: Vec<usize>,
    deferred: Vec<VecDeque<Key>>,
    timers: BTreeSet<(u64, Task)>,
    /// By controller: keys with their writes that have not arrived.
    waiting: Vec<BTreeMap<Key, Vec<PendingWrite>>>,
    /// Idle keys that are kept only until their pause ends.
    pausing: BTreeSet<(u64, Task)>,
    pace: Pace,
    now_ms: u64,
    /// The controller to be served next.
    turn: usize,
    /// By controller; empty if no port serves them.
    metrics: Vec<WorkQueue>,
}

impl Queue {
    pub(super) fn new(controllers: usize) -> Queue {
        Queue {
            items: HashMap::new(),
            ready: (0..controllers).map(|_| VecDeque::new()).collect(),
            running: vec![0; controllers],
            running_max: (RUNNING_SHARED / controllers.max(1))
                .clamp(*RUNNING_MAX.start(), *RUNNING_MAX.end()),
            large_running: vec![0; controllers],
            deferred: vec![VecDeque::new(); controllers],
            timers: BTreeSet::new(),
            waiting: vec![BTreeMap::new(); controllers],
            pausing: BTreeSet::new(),
            pace: Pace::default(),
            now_ms: 0,
            turn: 0,
            metrics: Vec::new(),
        }
    }

    pub(super) fn with_metrics(self, metrics: Vec<WorkQueue>) -> Queue {
        Queue { metrics, ..self }
    }

    /// Requests a plan.
    pub(super) fn add(&mut self, task: Task) {
        let item = self.items.entry(task.clone()).or_default();
        match item.state {
            State::Idle if item.pauses_until_ms > self.now_ms => {
                let until_ms = item.pauses_until_ms;
                self.add_at(task, until_ms);
            }
            State::Idle => {
                item.state = State::Ready;
                item.since_ms = self.now_ms;
                self.metrics.get(task.controller).inspect(|metrics| metrics.added());
                self.ready[task.controller].push_back(task.key);
            }
            State::Running => item.changed = true,
            State::Ready | State::Waiting | State::Deferred => {}
        }
    }

    /// Requests a plan at a time; the earliest one counts.
    pub(super) fn add_at(&mut self, task: Task, due_ms: u64) {
        let item = self.items.entry(task.clone()).or_default();
        if item.due_ms.is_some_and(|known| known <= due_ms) {
            return;
        }
        if let Some(later) = item.due_ms.replace(due_ms) {
            self.timers.remove(&(later, task.clone()));
        }
        self.timers.insert((due_ms, task));
    }

    pub(super) fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// Marks keys as ready whose time has come.
    pub(super) fn advance(&mut self, now_ms: u64) {
        self.set_time(now_ms);
        while self.pausing.first().is_some_and(|(until_ms, _)| *until_ms <= now_ms) {
            self.pausing.pop_first().into_iter().for_each(|(_, task)| self.forget(&task));
        }
        while self.timers.first().is_some_and(|(due_ms, _)| *due_ms <= now_ms) {
            let Some((_, task)) = self.timers.pop_first() else { return };
            if let Some(item) = self.items.get_mut(&task) {
                item.due_ms = None;
            }
            self.add(task);
        }
    }

    /// The next time at which a key becomes ready.
    pub(super) fn next_due_ms(&self) -> Option<u64> {
        self.timers.first().map(|(due_ms, _)| *due_ms)
    }

    /// The next key of a controller for which `may_run` holds, and the failure of its last plan.
    pub(super) fn next(&mut self, may_run: impl Fn(usize) -> bool) -> Option<(Task, Option<Failure>)> {
        for step in 0..self.ready.len() {
            let controller = (self.turn + step) % self.ready.len();
            let is_due =
                self.large_running[controller] < LARGE_RUNNING_MAX && !self.deferred[controller].is_empty();
            let keys = if is_due { &mut self.deferred[controller] } else { &mut self.ready[controller] };
            if keys.is_empty()
                || self.running[controller] >= self.running_max
                || self.waiting[controller].len() >= WAITING_MAX
                || !may_run(controller)
            {
                continue;
            }
            let key = keys.pop_front()?;
            self.turn = controller + 1;
            let task = Task { controller, key };
            let item = self.items.entry(task.clone()).or_default();
            item.state = State::Running;
            item.changed = false;
            let waited_ms = self.now_ms - std::mem::replace(&mut item.since_ms, self.now_ms);
            self.metrics.get(controller).inspect(|metrics| metrics.taken(waited_ms));
            self.running[controller] += 1;
            return Some((task, item.failure.clone()));
        }
        None
    }

    /// Call this when a plan was made, with the number of cached objects that it has read.
    pub(super) fn planned(&mut self, task: &Task, reads: usize, now_ms: u64) {
        if let Some(item) = self.items.get_mut(task) {
            item.pauses_until_ms = self.pace.next_plan_ms(reads, now_ms);
        }
    }

    /// Call this before a large plan is executed. If it returns `false`, drop the plan: the key comes again later, and
    /// meanwhile keeps no other waiting.
    pub(super) fn admit_large(&mut self, task: &Task) -> bool {
        if self.large_running[task.controller] < LARGE_RUNNING_MAX {
            self.large_running[task.controller] += 1;
            self.items.entry(task.clone()).or_default().is_large = true;
            return true;
        }
        if let Some(item) = self.finish(task) {
            item.state = State::Deferred;
            self.metrics.get(task.controller).inspect(|metrics| metrics.added());
            self.deferred[task.controller].push_back(task.key.clone());
        }
        false
    }

    /// Call this if the plan was empty.
    pub(super) fn rest(&mut self, task: Task) {
        if let Some(item) = self.finish(&task) {
            (item.failure, item.failures, item.rounds) = (None, 0, 0);
            if item.changed {
                return self.add(task);
            }
            self.forget(&task);
        }
    }

    /// Call this when the plan was executed. The next one waits for its writes. `progress` is false if it changed
    /// nothing.
    pub(super) fn done(&mut self, task: Task, waits: Vec<PendingWrite>, progress: bool, now_ms: u64) {
        let Some(item) = self.finish(&task) else { return };
        (item.failure, item.failures) = (None, 0);
        if !progress && !item.changed {
            return self.forget(&task);
        }
        item.rounds += 1;
        let rounds = item.rounds;
        let pause = PAUSES_MS.iter().find(|(after, _)| rounds > *after);
        item.pauses_until_ms = item.pauses_until_ms.max(pause.map_or(0, |(_, pause_ms)| now_ms + pause_ms));
        self.wait(task, waits);
    }

    /// Call this if an action failed. The key is planned again after a pause or a change. Returns the number of
    /// consecutive failures.
    pub(super) fn failed(
        &mut self,
        task: Task,
        waits: Vec<PendingWrite>,
        failure: Failure,
        now_ms: u64,
    ) -> u32 {
        self.metrics.get(task.controller).inspect(|metrics| metrics.failed());
        let Some(item) = self.finish(&task) else { return 0 };
        // The next plan reports a refusal, or avoids a name that is taken. That must not wait as long as the failures
        // of the other kind before it have.
        let is_other_kind = item.failure.as_ref().is_some_and(|last| last.conflict != failure.conflict);
        let is_news = is_other_kind && (!failure.conflict || failure.verb == Verb::Create);
        let doubled = BACKOFF_MS << if is_news { 0 } else { item.failures.min(20) };
        item.failures += 1;
        item.failure = Some(failure);
        item.waits = waits;
        let (failures, has_changed) = (item.failures, item.changed);
        if has_changed {
            self.add(task.clone());
        }
        self.add_at(task, now_ms + doubled.min(BACKOFF_MS_MAX));
        failures
    }

    /// Writes that must have arrived before the next plan for the key.
    pub(super) fn waits(&self, task: &Task) -> &[PendingWrite] {
        self.items.get(task).map_or(&[], |item| &item.waits)
    }

    /// Returns a key from `next` to the queue until `release` finds its writes.
    pub(super) fn postpone(&mut self, task: Task) {
        let waits = self.finish(&task).map(|item| std::mem::take(&mut item.waits)).unwrap_or_default();
        self.wait(task, waits);
    }

    fn wait(&mut self, task: Task, waits: Vec<PendingWrite>) {
        let item = self.items.entry(task.clone()).or_default();
        item.state = State::Waiting;
        item.waits.clear();
        self.waiting[task.controller].insert(task.key, waits);
    }

    /// Marks waiting keys as ready whose writes have arrived.
    pub(super) fn release(&mut self, has_arrived: impl Fn(&PendingWrite) -> bool) {
        let mut released = Vec::new();
        for (controller, waiting) in self.waiting.iter_mut().enumerate() {
            waiting.retain(|key, waits| {
                while waits.pop_if(|wait| has_arrived(wait)).is_some() {}
                released.extend(waits.is_empty().then(|| Task { controller, key: key.clone() }));
                !waits.is_empty()
            });
        }
        for task in released {
            if let Some(item) = self.items.get_mut(&task) {
                item.state = State::Idle;
            }
            self.add(task);
        }
    }

    fn finish(&mut self, task: &Task) -> Option<&mut Item> {
        let item = self.items.get_mut(task).filter(|item| item.state == State::Running)?;
        self.running[task.controller] -= 1;
        self.large_running[task.controller] -= usize::from(std::mem::take(&mut item.is_large));
        item.state = State::Idle;
        self.metrics.get(task.controller).inspect(|metrics| metrics.finished(self.now_ms - item.since_ms));
        Some(item)
    }

    /// Removes the data of keys without a timer, once their pause has ended.
    fn forget(&mut self, task: &Task) {
        match self.items.get(task).filter(|item| item.due_ms.is_none() && item.state == State::Idle) {
            Some(item) if item.pauses_until_ms > self.now_ms => {
                self.pausing.insert((item.pauses_until_ms, task.clone()));
            }
            Some(_) => drop(self.items.remove(task)),
            None => {}
        }

        // The deletion of a namespace queues all its pods at once.
        if self.items.capacity() > 8 * self.items.len().max(ITEMS_RESERVED) {
            self.items.shrink_to(2 * self.items.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::Kind;

    fn task(controller: usize, name: &str) -> Task {
        Task { controller, key: Key::new("d", name) }
    }

    fn next(queue: &mut Queue) -> String {
        queue
            .next(|_| true)
            .map_or("-".to_owned(), |(task, _)| format!("{}{}", task.key.name, task.controller))
    }

    #[test]
    fn controllers_take_turns_and_a_key_is_planned_once_at_a_time() {
        let mut queue = Queue::new(2);
        for name in ["a", "b", "a"] {
            queue.add(task(0, name));
        }
        queue.add(task(1, "x"));
        assert_eq!([next(&mut queue), next(&mut queue), next(&mut queue)], ["a0", "x1", "b0"]);
        queue.add(task(0, "a"));
        assert_eq!(next(&mut queue), "-");
        queue.rest(task(0, "a"));
        assert_eq!(next(&mut queue), "a0", "it changed meanwhile");
        queue.rest(task(0, "a"));
        assert_eq!(next(&mut queue), "-");
    }

    #[test]
    fn a_key_waits_for_its_own_writes() {
        let mut queue = Queue::new(1);
        queue.add(task(0, "a"));
        next(&mut queue);
        let wait = PendingWrite::Version { kind: Kind::Pod, revision: 7 };
        queue.done(task(0, "a"), vec![wait], true, 0);
        queue.add(task(0, "a"));
        assert_eq!(next(&mut queue), "-");
        queue.release(|_| false);
        assert_eq!(next(&mut queue), "-");
        queue.release(|_| true);
        assert_eq!(next(&mut queue), "a0");
    }

    #[test]
    fn failures_lead_to_longer_pauses_which_a_change_cuts_short() {
        let mut queue = Queue::new(1);
        let failure = Failure { verb: Verb::Create, message: "no".to_owned(), conflict: false };
        queue.add(task(0, "a"));
        let mut now_ms = 0;
        for pause_ms in [10, 20, 40] {
            assert_eq!(next(&mut queue), "a0");
            queue.failed(task(0, "a"), Vec::new(), failure.clone(), now_ms);
            assert_eq!(queue.next_due_ms(), Some(now_ms + pause_ms));
            now_ms += pause_ms;
            queue.advance(now_ms);
        }
        assert_eq!(queue.next(|_| true).unwrap().1.unwrap().message, "no");
        queue.failed(task(0, "a"), Vec::new(), failure, now_ms);
        queue.add(task(0, "a"));
        assert_eq!(next(&mut queue), "a0");
    }

    #[test]
    fn a_change_during_a_failing_plan_is_not_lost() {
        let mut queue = Queue::new(1);
        queue.add(task(0, "a"));
        next(&mut queue);
        queue.add(task(0, "a"));
        let failure = Failure { verb: Verb::Create, message: "no".to_owned(), conflict: false };
        queue.failed(task(0, "a"), Vec::new(), failure, 0);
        assert_eq!(next(&mut queue), "a0");
    }

    #[test]
    fn a_key_that_never_rests_slows_down() {
        let mut queue = Queue::new(1);
        queue.add(task(0, "a"));
        let mut plans = 0;
        for now_ms in 0..1000 {
            queue.advance(now_ms);
            queue.release(|_| true);
            queue.add(task(0, "a"));
            while next(&mut queue) == "a0" {
                plans += 1;
                queue.done(task(0, "a"), Vec::new(), true, now_ms);
                queue.release(|_| true);
            }
        }
        assert_eq!(plans, 21 + 19);
    }

    #[test]
    fn changes_during_the_pause_after_a_large_plan_lead_to_one_plan() {
        let mut queue = Queue::new(1);
        for name in ["large", "quiet"] {
            queue.add(task(0, name));
            next(&mut queue);
            queue.planned(&task(0, name), 1_000_000, 0);
            queue.rest(task(0, name));
        }
        (0..100).for_each(|_| queue.add(task(0, "large")));
        queue.add(task(0, "small"));
        assert_eq!([next(&mut queue), next(&mut queue)], ["small0", "-"]);
        queue.advance(queue.next_due_ms().unwrap());
        assert_eq!([next(&mut queue), next(&mut queue)], ["large0", "-"]);
        assert!(!queue.items.contains_key(&task(0, "quiet")));
    }

    #[test]
    fn a_controller_stops_writing_while_the_watch_lags() {
        let mut queue = Queue::new(1);
        (0..2 * WAITING_MAX).for_each(|number| queue.add(task(0, &number.to_string())));
        let mut plans = 0;
        while let Some((task, _)) = queue.next(|_| true) {
            plans += 1;
            queue.done(task, vec![PendingWrite::Version { kind: Kind::Pod, revision: 7 }], true, 0);
        }
        assert_eq!(plans, WAITING_MAX);
        queue.release(|_| true);
        assert_ne!(next(&mut queue), "-");
    }

    #[test]
    fn keys_with_large_plans_wait_in_order_and_let_others_pass() {
        let mut queue = Queue::new(1);
        for number in 0..100 {
            let large = task(0, &format!("large{number}-"));
            queue.add(large.clone());
            next(&mut queue);
            assert_eq!(queue.admit_large(&large), number < LARGE_RUNNING_MAX);
        }
        queue.add(task(0, "large9-"));
        queue.add(task(0, "small"));
        assert_eq!([next(&mut queue), next(&mut queue)], ["small0", "-"]);
        queue.done(task(0, "large0-"), Vec::new(), false, 0);
        assert_eq!(next(&mut queue), "large3-0");
        queue.rest(task(0, "large3-"));
        assert_eq!(next(&mut queue), "large4-0", "the one before needs nothing any more");
        assert!(queue.admit_large(&task(0, "large4-")));
        assert_eq!(next(&mut queue), "-");
    }

    #[test]
    fn a_plan_that_changes_nothing_is_not_repeated() {
        let mut queue = Queue::new(1);
        queue.add(task(0, "a"));
        next(&mut queue);
        queue.done(task(0, "a"), Vec::new(), false, 0);
        queue.release(|_| true);
        assert_eq!((next(&mut queue), queue.items.len()), ("-".to_owned(), 0));
    }
}
