//! Computes the number of seats of each priority level.
//!
//! The server's seats are divided in proportion to shares. Every ten seconds, levels lend unused seats to levels with
//! more demand, within the limits of their configuration. The demand is a smoothed average. Source: apiserver
//! util/flowcontrol/apf_controller.go `updateBorrowingLocked`, conc_alloc.go. Pure functions; the caller passes the
//! time.
//! Not here: the requests that get the seats (`queues.rs`).

use tokio::time::Instant;

/// Source: apf_controller.go `seatDemandSmoothingCoefficient`.
const SMOOTHING: f64 = 0.977;
/// Minimum target of a level without demand, which is needed to compute proportions. Source: conc_alloc.go `MinTarget`.
const TARGET_MIN: f64 = 0.001;
const EPSILON: f64 = 1e-7;

/// The nominal number of seats of a level, and its limits for lending and borrowing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) nominal: usize,
    pub(crate) min: usize,
    pub(crate) max: usize,
}

impl Bounds {
    /// `server`: seats of the whole server, of which the level gets the fraction `shares / shares_of_all`.
    pub(crate) fn new(
        server: usize,
        shares: f64,
        shares_of_all: f64,
        lendable_percent: f64,
        borrowing_percent: Option<f64>,
    ) -> Bounds {
        let nominal = if shares_of_all > 0.0 { (server as f64 * shares / shares_of_all).ceil() } else { 0.0 };
        let lendable = (nominal * lendable_percent / 100.0).round();
        let borrowing = match borrowing_percent {
            Some(percent) => (nominal * percent / 100.0).round(),
            None => server as f64,
        };
        Bounds {
            nominal: nominal as usize,
            min: (nominal - lendable) as usize,
            max: (nominal + borrowing) as usize,
        }
    }
}

/// Records how many seats a level could use.
#[derive(Debug)]
pub(crate) struct Demand {
    since: Instant,
    current: f64,
    highest: f64,
    seconds: f64,
    sum: f64,
    sum_of_squares: f64,
    smoothed: f64,
}

impl Demand {
    pub(crate) fn new(now: Instant) -> Demand {
        let (current, highest, seconds, sum, sum_of_squares, smoothed) = (0.0, 0.0, 0.0, 0.0, 0.0, 0.0);
        Demand { since: now, current, highest, seconds, sum, sum_of_squares, smoothed }
    }

    pub(crate) fn set(&mut self, seats: usize, now: Instant) {
        self.pass(now);
        self.current = seats as f64;
        self.highest = self.highest.max(self.current);
    }

    fn pass(&mut self, now: Instant) {
        let passed_s = now.saturating_duration_since(self.since).as_secs_f64();
        self.since = now;
        self.seconds += passed_s;
        self.sum += passed_s * self.current;
        self.sum_of_squares += passed_s * self.current * self.current;
    }

    /// Ends a period. Returns the maximum demand in it, and the smoothed demand.
    pub(crate) fn end_period(&mut self, now: Instant) -> (usize, f64) {
        self.pass(now);
        let highest = self.highest.round() as usize;
        if self.seconds > 0.0 {
            let average = self.sum / self.seconds;
            let deviation = (self.sum_of_squares / self.seconds - average * average).max(0.0).sqrt();
            let envelope = average + deviation;
            self.smoothed = envelope.max(SMOOTHING * self.smoothed + (1.0 - SMOOTHING) * envelope);
        }
        (self.seconds, self.sum, self.sum_of_squares, self.highest) = (0.0, 0.0, 0.0, self.current);
        (highest, self.smoothed)
    }
}

/// One level at the end of a period.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LevelDemand {
    pub(crate) bounds: Bounds,
    pub(crate) exempt: bool,
    pub(crate) highest: usize,
    pub(crate) smoothed: f64,
}

impl LevelDemand {
    /// Seats that it keeps in any case.
    fn kept(&self) -> usize {
        let wanted = if self.exempt { self.highest } else { self.highest.min(self.bounds.nominal) };
        self.bounds.min.max(wanted)
    }
}

/// Seats of each level for the next period.
pub(crate) fn divide(demands: &[LevelDemand]) -> Vec<usize> {
    let all: usize = demands.iter().map(|level| level.bounds.nominal).sum();
    let limited = || demands.iter().filter(|level| !level.exempt);
    let exempt: usize = demands.iter().filter(|level| level.exempt).map(LevelDemand::kept).sum();
    let left = all.saturating_sub(exempt);
    let min: usize = limited().map(|level| level.bounds.min).sum();
    let kept: usize = limited().map(LevelDemand::kept).sum();
    if left <= min {
        let seats = |level: &LevelDemand| if level.exempt { level.kept() } else { level.bounds.min };
        return demands.iter().map(seats).collect();
    }
    if left <= kept {
        let part = (left - min) as f64 / (kept - min) as f64;
        let seats = |level: &LevelDemand| match level.exempt {
            true => level.kept(),
            false => {
                let min = level.bounds.min;
                min + ((level.kept() - min) as f64 * part).round() as usize
            }
        };
        return demands.iter().map(seats).collect();
    }
    let items: Vec<Item> = limited()
        .map(|level| {
            let low = level.kept() as f64;
            Item { low, high: level.bounds.max as f64, target: level.smoothed.max(low).max(TARGET_MIN) }
        })
        .collect();
    let mut fair = allocate(all as f64, &items).into_iter();
    demands
        .iter()
        .map(|level| match level.exempt {
            true => level.kept(),
            false => fair.next().unwrap_or(0.0).round() as usize,
        })
        .collect()
}

struct Item {
    low: f64,
    high: f64,
    target: f64,
}

/// Gives each item the same multiple of its target, within its limits, so that the sum is `total`.
fn allocate(total: f64, items: &[Item]) -> Vec<f64> {
    let at = |multiple: f64| {
        items.iter().map(move |item| (item.target * multiple).clamp(item.low, item.high.max(item.low)))
    };
    // The sum grows with the multiple, and is linear between multiples at which an item reaches a limit.
    let mut bounds: Vec<f64> =
        items.iter().flat_map(|item| [item.low / item.target, item.high / item.target]).collect();
    bounds.sort_by(f64::total_cmp);
    let mut below = 0.0;
    for bound in bounds {
        let (sum_below, sum) = (at(below).sum::<f64>(), at(bound).sum::<f64>());
        if sum + EPSILON < total {
            below = bound;
            continue;
        }
        let rises = sum - sum_below;
        let part = if rises > EPSILON { (total - sum_below).max(0.0) / rises } else { 0.0 };
        return at(below + (bound - below) * part.min(1.0)).collect();
    }
    at(below).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The default levels of a server with 600 seats: shares, lendable percent.
    const LEVELS: [(f64, f64); 8] = [
        (5.0, 0.0),
        (20.0, 50.0),
        (10.0, 0.0),
        (40.0, 25.0),
        (30.0, 33.0),
        (40.0, 50.0),
        (100.0, 90.0),
        (0.0, 0.0),
    ];

    fn demands(demand: [usize; 8]) -> Vec<LevelDemand> {
        let level = |((shares, lendable), highest): ((f64, f64), usize)| LevelDemand {
            bounds: Bounds::new(600, shares, 245.0, lendable, None),
            exempt: shares == 0.0,
            highest,
            smoothed: highest as f64,
        };
        LEVELS.into_iter().zip(demand).map(level).collect()
    }

    #[test]
    fn seats_follow_from_shares_as_upstream_documents_them() {
        let bounds: Vec<_> =
            demands([0; 8]).iter().map(|level| (level.bounds.nominal, level.bounds.min)).collect();
        assert_eq!(bounds, [(13, 13), (49, 24), (25, 25), (98, 73), (74, 50), (98, 49), (245, 24), (0, 0)]);
    }

    #[test]
    fn a_busy_level_borrows_what_others_do_not_need_and_gives_it_back() {
        let seats = divide(&demands([0, 500, 0, 0, 0, 0, 0, 0]));
        assert!(seats[1] > 300, "{seats:?}");
        assert_eq!((seats[0], seats[2]), (13, 25), "who lends nothing keeps all");
        let contested = divide(&demands([20, 500, 30, 100, 80, 100, 250, 0]));
        assert_eq!(contested[6], 245, "who needs his own part has it: {contested:?}");
        assert_eq!(contested[1], 49);
        let sum = seats.iter().sum::<usize>();
        assert!((598..=606).contains(&sum), "{sum}");
        let exempt = divide(&demands([0, 500, 0, 0, 0, 0, 0, 590]));
        assert_eq!((exempt[7], exempt[1]), (590, 24), "exempt requests take from all that lend");
    }

    #[test]
    fn demand_is_smoothed_over_periods() {
        let start = Instant::now();
        let mut demand = Demand::new(start);
        demand.set(10, start);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(demand.end_period(at(10)), (10, 10.0));
        demand.set(0, at(10));
        let (highest, smoothed) = demand.end_period(at(20));
        assert_eq!(highest, 10);
        assert!((smoothed - 9.77).abs() < 1e-9, "{smoothed}");
        assert_eq!(demand.end_period(at(30)).0, 0);
    }
}
