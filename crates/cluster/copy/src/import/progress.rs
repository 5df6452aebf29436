//! A progress bar on standard error, if that is a terminal. It is erased when it is dropped.

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

pub(super) struct Progress(ProgressBar);

impl Progress {
    pub(super) fn new(label: &'static str, total: usize) -> Progress {
        let bar = ProgressBar::new(total as u64).with_message(label).with_finish(ProgressFinish::AndClear);
        if let Ok(style) = ProgressStyle::with_template("{msg} {wide_bar} {percent}% {eta}") {
            bar.set_style(style);
        }
        Progress(bar)
    }

    pub(super) fn add(&self, amount: usize) {
        self.0.inc(amount as u64);
    }

    pub(super) fn set(&self, done: usize) {
        self.0.set_position(done as u64);
    }
}
