//! The time at which a plan is made, on the wall clock and on a monotonic one.

use apimachinery::time;

#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Seconds since the Unix epoch, for comparison with times in objects.
    pub wall_s: i64,
    /// Milliseconds of a monotonic clock, for comparison with `Cache::seen_ms`.
    pub ms: u64,
}

impl Now {
    /// In the format of API objects.
    pub fn text(self) -> String {
        time::format_s(self.wall_s)
    }
}
