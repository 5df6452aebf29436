//! Writes the audit log: one thread, a bounded queue, one line per event.
//!
//! Invariants: lines are never mixed. A line is written at most `PAUSE` after its event. If the queue is full, a
//! request waits (`blocking`), or its event is dropped and counted (`batch`). A failed write is counted and logged.
//! Not here: the content of the lines, starting a new file (rotation.rs).

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use apiconfig::config::{AuditConfig, AuditRotation};
use apirequest::metrics::Metrics;
use supervise::Tasks;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::{Semaphore, oneshot};
use tracing::error;

use crate::rotation::RotatingFile;

/// Pause after each write. Meanwhile, requests do not have to wake the thread, which takes more time than an event.
const PAUSE: Duration = Duration::from_millis(10);

enum Item {
    Line(Vec<u8>),
    /// Answered when all lines before it are in the file.
    Flush(oneshot::Sender<()>),
}

#[derive(Clone)]
pub(crate) struct Log {
    lines: Sender<Item>,
    drop_when_full: bool,
    metrics: Metrics,
    tasks: Tasks,
}

impl Log {
    pub(crate) fn open(path: &Path, config: &AuditConfig, metrics: Metrics, tasks: Tasks) -> io::Result<Log> {
        let output = Output::open(path, config.rotation)?;
        let (lines, queue) = channel(config.log_queue_events_max.clamp(1, Semaphore::MAX_PERMITS));
        let counts = metrics.clone();
        std::thread::Builder::new()
            .name("audit-log".to_string())
            .spawn(move || write_all(queue, output, &counts))?;
        Ok(Log { lines, drop_when_full: config.drop_when_full, metrics, tasks })
    }

    pub(crate) async fn write(&self, line: Vec<u8>) {
        if self.drop_when_full {
            return self.write_now(line);
        }
        if self.lines.send(Item::Line(line)).await.is_err() {
            self.metrics.audit_lost();
        }
    }

    /// Waits until all events so far are in the file.
    pub(crate) async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.lines.send(Item::Flush(done)).await.is_ok() {
            // An error: the thread has ended.
            drop(written.await);
        }
    }

    /// For code that cannot await: if the queue is full, a new task waits instead.
    pub(crate) fn write_now(&self, line: Vec<u8>) {
        match self.lines.try_send(Item::Line(line)) {
            Ok(()) => {}
            Err(TrySendError::Full(line)) if !self.drop_when_full => {
                let lines = self.lines.clone();
                if tokio::runtime::Handle::try_current().is_ok() {
                    self.tasks.spawn_isolated("audit event", async move { drop(lines.send(line).await) });
                }
            }
            Err(_) => self.metrics.audit_lost(),
        }
    }
}

enum Output {
    Stdout,
    File(Box<RotatingFile>),
}

impl Output {
    fn open(path: &Path, rotation: AuditRotation) -> io::Result<Output> {
        if path.as_os_str() == "-" {
            return Ok(Output::Stdout);
        }
        Ok(Output::File(Box::new(RotatingFile::open(path, rotation)?)))
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        match self {
            Output::Stdout => io::stdout().lock().write_all(line),
            Output::File(file) => file.write(line),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Output::Stdout => io::stdout().lock().flush(),
            Output::File(file) => file.flush(),
        }
    }
}

/// Runs until the last sender is gone.
fn write_all(mut queue: Receiver<Item>, mut output: Output, metrics: &Metrics) {
    let mut waiting = Vec::new();
    while let Some(first) = queue.blocking_recv() {
        let (mut outcome, mut next) = (Ok(()), Some(first));
        while let Some(item) = next {
            match item {
                Item::Line(line) => {
                    outcome = outcome.and(output.write(&line));
                    metrics.audit_written();
                }
                Item::Flush(done) => waiting.push(done),
            }
            next = queue.try_recv().ok();
        }
        if let Err(cause) = outcome.and(output.flush()) {
            metrics.audit_failed();
            error!(%cause, "failed to write audit events");
        }
        if waiting.is_empty() {
            std::thread::sleep(PAUSE);
        }
        for done in waiting.drain(..) {
            // The caller may have stopped waiting.
            let _ = done.send(());
        }
    }
}
