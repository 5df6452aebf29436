//! Progress bars on standard error. Nothing is shown if that is no terminal.

use std::{cell::Cell, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};

const TICK: Duration = Duration::from_millis(120);

const BYTES: &str = "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}";

/// A progress bar. It disappears on drop.
pub(crate) struct Progress {
    bar: ProgressBar,
    /// Shows a spinner until `set` is called with the total.
    awaits_total: Cell<bool>,
}

impl Progress {
    /// Counts bytes. A total of 0 means that it is still unknown.
    pub(crate) fn bytes(doing: &str, total: u64) -> Progress {
        if total > 0 {
            return Progress::styled(ProgressBar::new(total), doing, BYTES);
        }
        let progress = Progress::waiting(doing);
        progress.awaits_total.set(true);
        progress
    }

    /// Counts items, such as keys or seconds.
    pub(crate) fn count(doing: &str, total: u64) -> Progress {
        Progress::styled(ProgressBar::new(total), doing, "{msg} {wide_bar} {pos}/{len} {eta}")
    }

    /// Counts without a known total.
    pub(crate) fn endless(doing: &str) -> Progress {
        let progress = Progress::styled(ProgressBar::new_spinner(), doing, "{spinner} {msg} {pos} {elapsed}");
        progress.bar.enable_steady_tick(TICK);
        progress
    }

    /// Shows a spinner for a single long step.
    pub(crate) fn waiting(doing: &str) -> Progress {
        let progress = Progress::styled(ProgressBar::new_spinner(), doing, "{spinner} {msg} {elapsed}");
        progress.bar.enable_steady_tick(TICK);
        progress
    }

    fn styled(bar: ProgressBar, doing: &str, template: &str) -> Progress {
        set_style(&bar, template);
        bar.set_message(doing.to_owned());
        Progress { bar, awaits_total: Cell::new(false) }
    }

    /// Hides the bar while `print` writes.
    pub(crate) fn suspended(&self, print: impl FnOnce()) {
        self.bar.suspend(print);
    }

    pub(crate) fn set(&self, done: u64, total: u64) {
        if self.awaits_total.take() {
            self.bar.disable_steady_tick();
            self.bar.reset();
            set_style(&self.bar, BYTES);
        }
        self.bar.set_length(total);
        self.bar.set_position(done);
    }

    pub(crate) fn add(&self, count: u64) {
        self.bar.inc(count);
    }
}

fn set_style(bar: &ProgressBar, template: &str) {
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
