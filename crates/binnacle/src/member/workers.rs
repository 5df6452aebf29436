//! The threads of scheduler, controllers and simulated nodes.
//!
//! Their requests run in their own tasks, hundreds at a time in a large rollout. On the API server's runtime, a
//! client's request would queue behind them at each step. The operating system shares the processors between runtimes.

use tokio::runtime::{Handle, Runtime};

pub(super) struct Workers {
    pub(super) handle: Handle,
    runtime: Option<Runtime>,
}

impl Workers {
    pub(super) fn start() -> std::io::Result<Workers> {
        let runtime = super::runtime().thread_name("controllers").enable_all().build()?;
        Ok(Workers { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Call this after the API server has stopped: it starts tasks on the runtime of its caller.
    pub(super) async fn stop(mut self) {
        let runtime = self.runtime.take();
        // Fails only if the caller's runtime is ending, too.
        let _ended = tokio::task::spawn_blocking(move || drop(runtime)).await;
    }
}

impl Drop for Workers {
    /// Dropping a runtime blocks, which a task must not.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
