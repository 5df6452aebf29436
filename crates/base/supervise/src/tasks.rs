//! The tasks of one part.
//!
//! Invariants: the first failure is kept and later ones are only logged. Tasks run until they end or are aborted, also
//! if every handle is dropped, so that answers under way are completed.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::error;

use crate::panic::panic_text;

/// The pause before a restart doubles while the task keeps failing.
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("the task \"{task}\" panicked: {message}")]
    Panicked { task: &'static str, message: String },
    #[error("the task \"{task}\" ended before its part was stopped")]
    Ended { task: &'static str },
}

/// Clones share the tasks.
#[derive(Clone)]
pub struct Tasks {
    part: Arc<Part>,
    running: Arc<Running>,
}

/// Not a `JoinSet` behind a lock: a runtime that has ended drops a task within `spawn`, and what the task owns may
/// spawn when it is dropped.
struct Running {
    tracker: TaskTracker,
    /// In the order of the starts. Those of ended tasks are removed when the list is full.
    handles: Mutex<Vec<AbortHandle>>,
}

impl Default for Running {
    fn default() -> Running {
        let tracker = TaskTracker::new();
        tracker.close(); // a closed tracker still takes tasks, and `wait` returns whenever none runs
        Running { tracker, handles: Mutex::default() }
    }
}

struct Part {
    name: &'static str,
    failure: watch::Sender<Option<Failure>>,
    on_failure: Box<dyn Fn(&Failure) + Send + Sync>,
    /// Of tasks that wait for their restart.
    restarting: Mutex<Vec<Failure>>,
}

impl std::fmt::Debug for Tasks {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Tasks({})", self.part.name)
    }
}

impl Tasks {
    /// The owner learns of a failure from [`Tasks::failed`].
    pub fn new(part: &'static str) -> Tasks {
        Tasks::with_handler(part, |_| {})
    }

    /// `on_failure` is called once, by the task that has failed.
    pub fn with_handler(part: &'static str, on_failure: impl Fn(&Failure) + Send + Sync + 'static) -> Tasks {
        let (failure, restarting) = (watch::Sender::new(None), Mutex::default());
        let part = Part { name: part, failure, on_failure: Box::new(on_failure), restarting };
        Tasks { part: Arc::new(part), running: Arc::default() }
    }

    /// Tasks of the same part that are awaited and aborted separately.
    pub fn group(&self) -> Tasks {
        Tasks { part: self.part.clone(), running: Arc::default() }
    }

    /// For work that the part depends on: its panic is a failure of the part.
    pub fn spawn(&self, task: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.start(task, Box::pin(work), |part, panicked| {
            panicked.into_iter().for_each(|failure| part.fail(failure))
        });
    }

    /// Like `spawn`, for work that must run until `stop`: an earlier end is a failure, too.
    pub fn spawn_until(
        &self,
        task: &'static str,
        stop: &CancellationToken,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = stop.clone();
        self.start(task, Box::pin(work), move |part, panicked| match panicked {
            None if stop.is_cancelled() => {}
            other => part.fail(other.unwrap_or(Failure::Ended { task })),
        });
    }

    /// For one connection or request: its panic is logged and ends only that.
    pub fn spawn_isolated(&self, task: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.start(task, Box::pin(work), |_, _| {});
    }

    /// Like `spawn_isolated`. The work goes on if the receiver is dropped; after a panic the receiver gets an error.
    pub fn spawn_with_result<T: Send + 'static>(
        &self,
        task: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        self.spawn_isolated(task, work.map(|value| drop(sender.send(value))));
        result
    }

    /// For work that keeps no state of its own: after a panic it is started again, and [`Tasks::check`] fails until
    /// then.
    pub fn spawn_restarting<F>(&self, task: &'static str, mut work: impl FnMut() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let part = self.part.clone();
        self.spawn(task, async move {
            let mut pause = RESTART_PAUSE_MIN;
            loop {
                let started = Instant::now();
                let Some(failure) = part.run(task, Box::pin(work())).await else { return };
                if started.elapsed() > RESTART_PAUSE_MAX {
                    pause = RESTART_PAUSE_MIN;
                }
                part.restarting.lock().push(failure.clone());
                tokio::time::sleep(pause).await;
                part.restarting.lock().retain(|other| *other != failure);
                tracing::warn!(part = part.name, task, "restarting a task");
                pause = (pause * 2).min(RESTART_PAUSE_MAX);
            }
        });
    }

    fn start(
        &self,
        task: &'static str,
        work: BoxFuture<'static, ()>,
        ended: impl FnOnce(&Part, Option<Failure>) + Send + 'static,
    ) {
        let part = self.part.clone();
        let started = self.running.tracker.spawn(async move { ended(&part, part.run(task, work).await) });
        let mut handles = self.running.handles.lock();
        if handles.len() == handles.capacity() {
            handles.retain(|handle| !handle.is_finished());
            let running = handles.len();
            handles.reserve(running);
        }
        handles.push(started.abort_handle());
    }

    /// Resolves when the part has failed.
    pub async fn failed(&self) -> Failure {
        let mut failure = self.part.failure.subscribe();
        match failure.wait_for(Option::is_some).await.ok().and_then(|failure| failure.clone()) {
            Some(failure) => failure,
            None => std::future::pending().await, // cannot happen: `self` holds the sender
        }
    }

    /// For readiness: fails if the part has failed, or a task waits for its restart.
    pub fn check(&self) -> Result<(), Failure> {
        let failure = self.part.failure.borrow().clone();
        failure.or_else(|| self.part.restarting.lock().first().cloned()).map_or(Ok(()), Err)
    }

    /// Waits until no task runs.
    pub async fn wait(&self) {
        self.running.tracker.wait().await;
    }

    /// Ends all tasks at their next await.
    pub fn abort(&self) {
        let handles = std::mem::take(&mut *self.running.handles.lock());
        handles.iter().for_each(AbortHandle::abort);
    }
}

impl Part {
    /// Returns the failure if the work panics.
    async fn run(&self, task: &'static str, work: BoxFuture<'static, ()>) -> Option<Failure> {
        let panic = AssertUnwindSafe(work).catch_unwind().await.err()?;
        let message = panic_text(&*panic).to_owned();
        error!(part = self.name, task, panic = message, "a task panicked");
        Some(Failure::Panicked { task, message })
    }

    fn fail(&self, failure: Failure) {
        let is_first = self.failure.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert_with(|| failure.clone());
            is_first
        });
        if is_first {
            error!(part = self.name, error = %failure, "a part has failed and stops");
            (self.on_failure)(&failure);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_panic_fails_the_part_unless_the_task_is_isolated() {
        let handled = CancellationToken::new();
        let tasks = Tasks::with_handler("part", {
            let handled = handled.clone();
            move |_| handled.cancel()
        });
        assert!(tasks.spawn_with_result::<()>("request", async { panic!("one request") }).await.is_err());
        tasks.spawn("short", async {});
        tasks.wait().await;
        assert_eq!((tasks.check(), handled.is_cancelled()), (Ok(()), false));
        tasks.group().spawn("feed", async { panic!("a bug") });
        let failure = tasks.failed().await;
        assert_eq!(failure.to_string(), "the task \"feed\" panicked: a bug");
        assert_eq!((tasks.check(), handled.is_cancelled()), (Err(failure), true));
    }

    #[tokio::test]
    async fn an_early_end_is_a_failure_only_before_the_stop() {
        for (is_stopped, expected) in [(true, Ok(())), (false, Err(Failure::Ended { task: "loop" }))] {
            let (tasks, stop) = (Tasks::new("part"), CancellationToken::new());
            if is_stopped {
                stop.cancel();
            }
            tasks.spawn_until("loop", &stop, async {});
            tasks.wait().await;
            assert_eq!(tasks.check(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_task_makes_its_part_unready_meanwhile() {
        let (tasks, starts) = (Tasks::new("part"), Arc::new(AtomicUsize::new(0)));
        let counted = starts.clone();
        tasks.spawn_restarting("keeper", move || {
            let number = counted.fetch_add(1, Ordering::SeqCst);
            async move { assert!(number >= 2, "not yet") }
        });
        tokio::time::sleep(RESTART_PAUSE_MIN / 2).await;
        assert!(tasks.check().is_err());
        tasks.wait().await;
        assert_eq!((tasks.check(), starts.load(Ordering::SeqCst)), (Ok(()), 3));
    }

    #[tokio::test]
    async fn tasks_outlive_their_handles_but_not_an_abort() {
        let (sender, receiver) = oneshot::channel();
        let result = Tasks::new("part").spawn_with_result("answer", receiver);
        sender.send(7).unwrap();
        assert_eq!(result.await, Ok(Ok(7)));
        let tasks = Tasks::new("part");
        tasks.spawn("endless", std::future::pending());
        tasks.abort();
        tasks.wait().await;
        assert_eq!(tasks.check(), Ok(()));
    }

    #[test]
    fn a_task_may_spawn_when_it_is_dropped_by_a_runtime_that_has_ended() {
        struct SpawnsOnDrop(Tasks);
        impl Drop for SpawnsOnDrop {
            fn drop(&mut self) {
                self.0.spawn_isolated("clean-up", async {});
            }
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (handle, tasks) = (runtime.handle().clone(), Tasks::new("part"));
        drop(runtime);
        let _entered = handle.enter();
        let owned = SpawnsOnDrop(tasks.clone());
        tasks.spawn("late", async move { drop(owned) });
        assert_eq!(tasks.check(), Ok(()));
    }
}
