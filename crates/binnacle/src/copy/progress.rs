//! A progress bar on standard error, if that is a terminal. It is erased when it is dropped.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};

const WIDTH: usize = 30;

pub(super) struct Progress {
    /// `None` without a terminal.
    label: Option<&'static str>,
    total: usize,
    done: AtomicUsize,
}

impl Progress {
    pub(super) fn new(label: &'static str, total: usize) -> Progress {
        let label = std::io::stderr().is_terminal().then_some(label);
        let progress = Progress { label, total: total.max(1), done: AtomicUsize::new(0) };
        progress.draw(0, None);
        progress
    }

    pub(super) fn add(&self, amount: usize) {
        let before = self.done.fetch_add(amount, Ordering::Relaxed);
        self.draw(before + amount, Some(before));
    }

    pub(super) fn set(&self, done: usize) {
        self.draw(done, Some(self.done.swap(done, Ordering::Relaxed)));
    }

    fn draw(&self, done: usize, before: Option<usize>) {
        let percent = |done: usize| done.min(self.total) * 100 / self.total;
        if let Some(label) = self.label.filter(|_| before.map(percent) != Some(percent(done))) {
            let bar = "#".repeat(percent(done) * WIDTH / 100);
            show(&format!("\r{label} [{bar:WIDTH$}] {:3}%", percent(done)));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.label.is_some() {
            show("\r\x1b[K");
        }
    }
}

fn show(text: &str) {
    // The work goes on without its terminal.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
