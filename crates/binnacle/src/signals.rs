//! Shutdown on SIGTERM, SIGINT, or the end of the parent process.
//!
//! The first signal starts an orderly shutdown. A second one ends the process at once with status 130.

use anyhow::{Context, Result};
use supervise::Tasks;
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// A token that is cancelled by the first signal.
pub(crate) struct Stop {
    token: CancellationToken,
    ignored: CancellationToken,
    /// They run until the process ends.
    tasks: Tasks,
}

impl Stop {
    pub(crate) fn install() -> Result<Stop> {
        let token = CancellationToken::new();
        let mut terminate = signal(SignalKind::terminate()).context("cannot watch for SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot watch for SIGINT")?;
        let cancelled = token.clone();
        let tasks = Tasks::new("program");
        let ignored = CancellationToken::new();
        let is_ignored = ignored.clone().cancelled_owned();
        let watching = async move {
            tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
            cancelled.cancel();
            tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
            std::process::exit(130);
        };
        tasks.spawn_isolated("signals", async {
            tokio::select! { biased; () = is_ignored => {}, () = watching => {} }
        });
        Ok(Stop { token, ignored, tasks })
    }

    /// From now on the caller handles signals.
    pub(crate) fn ignore_signals(&self) {
        self.ignored.cancel();
    }

    /// Also stops when standard input closes, which happens when the parent process ends.
    pub(crate) fn with_parent(self) -> Stop {
        let token = self.token.clone();
        self.tasks.spawn_isolated("standard input", async move {
            let mut sink = [0u8; 64];
            let mut stdin = tokio::io::stdin();
            while matches!(stdin.read(&mut sink).await, Ok(1..)) {}
            token.cancel();
        });
        self
    }

    pub(crate) fn token(&self) -> CancellationToken {
        self.token.clone()
    }

    pub(crate) async fn wait(&mut self) {
        self.token.cancelled().await;
    }
}
