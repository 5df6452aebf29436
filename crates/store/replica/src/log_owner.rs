//! Runs the log's writer in a thread, or as a task in simulations without threads.
//!
//! Not here: the loop itself (wal), what is written (log_store.rs).

use std::future::poll_fn;

use tokio::task::JoinHandle;
use wal::{NextStep, OpenError, Owner, Recovered, Wal};

use crate::environment::{Environment, Latency, Threads};

/// An opened log. If its writer is to be a task, the task has not started yet.
pub(crate) struct OpenedLog {
    pub wal: Wal,
    owner: Option<Owner>,
}

/// The task, if there is one.
pub(crate) struct LogOwner {
    task: tokio::sync::Mutex<Option<JoinHandle<()>>>,
}

pub(crate) fn open(
    config: wal::Config,
    environment: &Environment,
) -> Result<(OpenedLog, Recovered), OpenError> {
    let disk = environment.disk.clone();
    match environment.threads {
        Threads::System => {
            let (wal, recovered) = wal::open(config, disk)?;
            Ok((OpenedLog { wal, owner: None }, recovered))
        }
        Threads::Tasks(_) => {
            let (wal, owner, recovered) = wal::open_inline(config, disk)?;
            Ok((OpenedLog { wal, owner: Some(owner) }, recovered))
        }
    }
}

impl OpenedLog {
    pub(crate) fn start(self, environment: &Environment) -> (Wal, LogOwner) {
        let task = match (self.owner, &environment.threads) {
            (Some(owner), Threads::Tasks(latency)) => {
                let latency = latency.clone();
                Some(tokio::spawn(run(owner, latency)))
            }
            _ => None,
        };
        (self.wal, LogOwner { task: tokio::sync::Mutex::new(task) })
    }
}

impl LogOwner {
    /// Waits for the task after `Wal::close`, which has already waited for a thread.
    pub(crate) async fn ended(&self) {
        if let Some(task) = self.task.lock().await.take()
            && task.await.is_err()
        {
            tracing::error!("the WAL task panicked");
        }
    }
}

async fn run(mut owner: Owner, latency: Latency) {
    loop {
        match owner.next_step() {
            NextStep::Again => {}
            NextStep::Wait => poll_fn(|context| owner.poll_queued(context)).await,
            NextStep::Pause(pause) => {
                // Whatever is queued meanwhile is written in the next round.
                let _over = tokio::time::timeout(pause, poll_fn(|context| owner.poll_queued(context))).await;
            }
            NextStep::Ended => return,
        }
        tokio::time::sleep(latency()).await;
    }
}
