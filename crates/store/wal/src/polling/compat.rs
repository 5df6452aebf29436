//! Exported by earlier releases, and no longer used here.

use std::thread;

use super::PollBackoff;

impl PollBackoff {
    /// `None` with one processor, or a quota of one: other threads need that time.
    #[deprecated(note = "use `default`")]
    pub fn if_useful() -> Option<PollBackoff> {
        thread::available_parallelism().is_ok_and(|count| count.get() > 1).then(PollBackoff::default)
    }
}
