//! One task that belongs to a value.

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

use crate::panic::panic_text;

/// Dropping it aborts the task.
#[derive(Debug)]
#[must_use = "dropping it aborts the task"]
pub struct Task<T>(Option<JoinHandle<T>>);

impl<T: Send + 'static> Task<T> {
    pub fn spawn(name: &'static str, work: impl Future<Output = T> + Send + 'static) -> Task<T> {
        let logged = AssertUnwindSafe(work).catch_unwind().map(move |ended| {
            ended.unwrap_or_else(|panic| {
                tracing::error!(task = name, panic = panic_text(&*panic), "a task panicked");
                resume_unwind(panic)
            })
        });
        Task(Some(tokio::spawn(logged)))
    }

    /// Waits for the result; a panic of the task continues in the caller. `None` if an earlier call has returned the
    /// result, or the runtime is shutting down. Cancel safe.
    pub async fn join(&mut self) -> Option<T> {
        let ended = self.0.as_mut()?.await;
        self.0 = None;
        ended.map_err(|error| error.try_into_panic().map(resume_unwind)).ok()
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        if let Some(handle) = &self.0 {
            handle.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn the_owner_gets_the_result_once_or_the_panic() {
        let mut task = Task::spawn("sum", async { 7 });
        assert_eq!((task.join().await, task.join().await), (Some(7), None));
        let mut task = Task::<()>::spawn("broken", async { panic!("a bug") });
        let panic = AssertUnwindSafe(task.join()).catch_unwind().await.unwrap_err();
        assert_eq!(panic_text(&*panic), "a bug");
    }

    #[tokio::test]
    async fn a_task_ends_with_its_owner() {
        let (held, released) = oneshot::channel::<()>();
        drop(Task::spawn("endless", async move {
            let _held = held;
            std::future::pending::<()>().await;
        }));
        assert!(released.await.is_err());
    }
}
