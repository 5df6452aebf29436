//! Wrong clocks: each machine's clock has its own speed and may jump ahead, and each reading of the wall clock has
//! another error.
//!
//! The network and the clients have the right time. Machines have the right or a faster clock, because the simulator
//! can only speed a host up. Only the ratio of two clocks matters to members: clocks of 100 and 300 percent are like
//! clocks of 50 and 150 percent in a cluster whose clients run at half speed. Invariants: in each step of the
//! simulation a member's clock advances by whole milliseconds, after the member's tasks have run. Not here: what a
//! wrong clock may cause (checks.rs).

use std::time::Duration;

use wal::sim_disk::crash::Random;

/// How often a member's tasks are polled before its clock advances. It is several times the length of the longest chain
/// of tasks that wake each other.
const TURNS: usize = 8;

/// The clock errors of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// Speed of each machine's clock in percent of the right one, at least 100. Machines that join later begin again
    /// with the first entry.
    pub percents: Vec<u64>,
    /// Largest error of a reading of the wall clock, in both directions. 0 means a right clock.
    pub wall_wrong_s_max: u64,
}

impl Clocks {
    pub(crate) fn draw(random: &mut Random, members: usize) -> Clocks {
        let rate = |random: &mut Random| [100, 100, 110, 150, 200, 300][random.below(6) as usize];
        let percents = (0..members).map(|_| rate(random)).collect();
        let wall_wrong_s_max = [0, 3_600, 86_400][random.below(3) as usize];
        Clocks { percents, wall_wrong_s_max }
    }

    pub(crate) fn percent(&self, number: usize) -> u64 {
        self.percents.get(number % self.percents.len().max(1)).copied().unwrap_or(100)
    }

    pub(crate) fn fastest_percent(&self) -> u64 {
        self.percents.iter().copied().max().unwrap_or(100)
    }
}

/// Speeds up the clock of this task's runtime, which belongs to one machine, until the runtime ends. `jump_ms` returns
/// the length of a requested jump once.
pub(crate) async fn run_fast(percent: u64, jump_ms: impl Fn() -> u64) {
    // Drops a jump that was requested in the machine's previous life.
    jump_ms();
    let mut due = 0;
    loop {
        due += percent;
        let moves_ms = due / 100 + jump_ms();
        due %= 100;
        // Both branches continue in the next step, which begins when this clock has advanced by a millisecond.
        if moves_ms <= 1 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            continue;
        }
        for _ in 0..TURNS {
            tokio::task::yield_now().await;
        }
        tokio::time::advance(Duration::from_millis(moves_ms)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// What a clock of this speed shows after one second, if it jumped by 200 ms after half a second.
    fn shown_ms(percent: u64) -> u64 {
        let (jump_ms, shown_ms) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let mut sim = turmoil::Builder::new().tick_duration(Duration::from_millis(1)).build();
        let (jump, shown) = (Arc::clone(&jump_ms), Arc::clone(&shown_ms));
        sim.host("machine", move || {
            let (jump, shown) = (Arc::clone(&jump), Arc::clone(&shown));
            async move {
                tokio::spawn(run_fast(percent, move || jump.swap(0, Ordering::Relaxed)));
                let began = tokio::time::Instant::now();
                let mut ticks = tokio::time::interval(Duration::from_millis(1));
                loop {
                    ticks.tick().await;
                    let elapsed_ms = u64::try_from(began.elapsed().as_millis())?;
                    shown.store(elapsed_ms, Ordering::Relaxed);
                }
            }
        });
        for step in 0..1_000 {
            if step == 500 {
                jump_ms.store(200, Ordering::Relaxed);
            }
            sim.step().unwrap();
        }
        shown_ms.load(Ordering::Relaxed)
    }

    #[test]
    fn a_clock_goes_at_its_rate_and_jumps() {
        for percent in [100, 110, 150, 200, 300] {
            let (shown_ms, right_ms) = (shown_ms(percent), 10 * percent + 200);
            assert!(right_ms.abs_diff(shown_ms) <= 5, "{percent} %: {shown_ms} ms, not {right_ms} ms");
        }
    }
}
