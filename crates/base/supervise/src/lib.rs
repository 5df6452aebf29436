//! Owners for tasks. Every task of the program is started here, with a name and with what follows from its panic.
//!
//! A part (store, API server, scheduler) owns its tasks through [`Tasks`]; a value that needs one task owns a [`Task`].
//! Invariant: a panic is logged as an error with the name of its task. `tests/tidy` refuses other ways to spawn.
//! Not here: when a part stops its tasks, which it does by its own tokens.

mod panic;
mod task;
mod tasks;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

pub use panic::panic_text;
pub use task::Task;
pub use tasks::{Failure, Tasks};

/// Cancels `stop` at the first SIGTERM or SIGINT, as long as the task is kept.
pub fn cancel_on_signal(stop: CancellationToken) -> std::io::Result<Task<()>> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    Ok(Task::spawn("signals", async move {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
        tracing::info!("stopping");
        stop.cancel();
    }))
}
