//! The queues of one priority level, and the selection of the next request.
//!
//! The hash of a flow selects a few queues, and a request joins the one with the least work. The next request comes
//! from the queue whose first request would finish first if all queues were served at equal rates. So a flow with a
//! thousand requests delays another flow's single request by at most one round. Source: apiserver
//! util/flowcontrol/fairqueuing/queueset, util/shufflesharding.
//! Invariants: the caller passes the time. The number of used seats is at most the limit, unless a single request needs
//! more. Queues are bounded.
//! Not here: assigning requests to levels (`schemas.rs`), the seats of a level (`shares.rs`).

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

/// Seats × nanoseconds.
type Work = i128;

/// Assumed duration of a request until it is known. Source: queueset.go `estimatedServiceDuration`.
const ESTIMATED_NS: Work = 3_000_000;
const HAND_SIZE_MAX: usize = 15;

/// What happens to requests without a free seat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queuing {
    /// Requests never wait.
    Exempt,
    Reject,
    Queue {
        queues: usize,
        hand_size: usize,
        length_max: usize,
    },
}

/// Seats and additional time of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WorkEstimate {
    pub(crate) initial_seats: usize,
    /// Used after the response, for the events that a write sends to watchers.
    pub(crate) final_seats: usize,
    pub(crate) final_duration: Duration,
}

impl WorkEstimate {
    pub(crate) fn seats(&self) -> usize {
        self.initial_seats.max(self.final_seats)
    }

    fn work(&self) -> Work {
        let after = Work::try_from(self.final_duration.as_nanos()).unwrap_or(Work::MAX);
        seats(self.initial_seats) * ESTIMATED_NS + seats(self.final_seats).saturating_mul(after)
    }
}

fn seats(count: usize) -> Work {
    Work::try_from(count).unwrap_or(Work::MAX)
}

pub(crate) struct Queues {
    queuing: Queuing,
    limit: usize,
    queues: Vec<Queue>,
    executing: HashMap<u64, Executing>,
    seats_in_use: usize,
    seats_waiting: usize,
    requests_waiting: usize,
    /// Virtual time: the work that each active queue would have received by now.
    now_r: Work,
    synced: Instant,
    last_id: u64,
    last_served: usize,
    enqueued: usize,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    /// Seats of the waiting requests.
    seats_waiting: usize,
    work_waiting: Work,
    /// Virtual time at which its next request starts.
    next_r: Work,
    executing: usize,
    seats_in_use: usize,
}

struct Waiting {
    id: u64,
    estimate: WorkEstimate,
    arrived_r: Work,
    wake: oneshot::Sender<()>,
}

struct Executing {
    queue: Option<usize>,
    estimate: WorkEstimate,
    began: Instant,
}

/// Result for a new request. `leave` must be called once for each id.
#[derive(Debug)]
pub(crate) enum Entry {
    Serve(u64),
    /// The request is admitted when the receiver resolves.
    Wait(u64, oneshot::Receiver<()>),
    Refused(RejectReason),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RejectReason {
    ConcurrencyLimit,
    QueueFull,
    TimeOut,
}

impl RejectReason {
    /// The name in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            RejectReason::ConcurrencyLimit => "concurrency-limit",
            RejectReason::QueueFull => "queue-full",
            RejectReason::TimeOut => "time-out",
        }
    }
}

impl Queues {
    pub(crate) fn new(now: Instant) -> Queues {
        Queues {
            queuing: Queuing::Exempt,
            limit: 0,
            queues: Vec::new(),
            executing: HashMap::new(),
            seats_in_use: 0,
            seats_waiting: 0,
            requests_waiting: 0,
            now_r: 0,
            synced: now,
            last_id: 0,
            last_served: 0,
            enqueued: 0,
        }
    }

    /// Also applies to waiting requests. Superfluous queues are removed when they are empty.
    pub(crate) fn configure(&mut self, queuing: Queuing, limit: usize, now: Instant) {
        self.sync(now);
        (self.queuing, self.limit) = (queuing, limit);
        if let Queuing::Queue { queues, .. } = queuing
            && self.queues.len() < queues
        {
            self.queues.resize_with(queues, Queue::default);
        }
        self.serve(now);
    }

    /// Number of seats that would be used without a limit.
    pub(crate) fn demand(&self) -> usize {
        self.seats_in_use + self.seats_waiting
    }

    pub(crate) fn waiting(&self) -> usize {
        self.requests_waiting
    }

    pub(crate) fn executing(&self) -> usize {
        self.executing.len()
    }

    pub(crate) fn enter(&mut self, hash: u64, estimate: WorkEstimate, now: Instant) -> Entry {
        self.sync(now);
        self.last_id += 1;
        let id = self.last_id;
        let Queuing::Queue { queues, hand_size, length_max } = self.queuing else {
            if !self.fits(estimate.seats()) {
                return Entry::Refused(RejectReason::ConcurrencyLimit);
            }
            self.seats_in_use += estimate.seats();
            self.executing.insert(id, Executing { queue: None, estimate, began: now });
            return Entry::Serve(id);
        };
        let index = self.choose(hash, queues, hand_size);
        let now_r = self.now_r;
        let queue = &mut self.queues[index];
        if self.seats_in_use >= self.limit && queue.waiting.len() >= length_max {
            return Entry::Refused(RejectReason::QueueFull);
        }
        if queue.waiting.is_empty() && queue.executing == 0 {
            queue.next_r = now_r;
        }
        let (wake, mut served) = oneshot::channel();
        queue.push(Waiting { id, estimate, arrived_r: now_r, wake });
        self.requests_waiting += 1;
        self.seats_waiting += estimate.seats();
        self.serve(now);
        match served.try_recv() {
            Ok(()) => Entry::Serve(id),
            Err(_) => Entry::Wait(id, served),
        }
    }

    /// Call this when a request has ended or was cancelled. Its seats may stay reserved for a time; then `release` must
    /// be called afterwards.
    pub(crate) fn leave(&mut self, id: u64, now: Instant) -> Option<(Release, Duration)> {
        self.sync(now);
        let Some(executing) = self.executing.remove(&id) else {
            self.stop_waiting(id);
            return None;
        };
        let Executing { queue, estimate, began } = executing;
        if let Some(queue) = queue.and_then(|index| self.queues.get_mut(index)) {
            let took = Work::try_from((now - began).as_nanos()).unwrap_or(Work::MAX);
            queue.executing -= 1;
            queue.next_r -= seats(estimate.initial_seats) * (ESTIMATED_NS - took);
            queue.not_before_arrival();
        }
        let release = Release { queue, seats: estimate.seats() };
        if estimate.final_duration.is_zero() {
            self.release(release, now);
            return None;
        }
        Some((release, estimate.final_duration))
    }

    pub(crate) fn release(&mut self, release: Release, now: Instant) {
        self.sync(now);
        self.seats_in_use -= release.seats;
        if let Some(queue) = release.queue.and_then(|index| self.queues.get_mut(index)) {
            queue.seats_in_use -= release.seats;
        }
        let wanted = if let Queuing::Queue { queues, .. } = self.queuing { queues } else { 0 };
        while self.queues.len() > wanted && self.queues.last().is_some_and(Queue::is_idle) {
            self.queues.pop();
        }
        self.serve(now);
    }

    fn stop_waiting(&mut self, id: u64) {
        for queue in &mut self.queues {
            if let Some(at) = queue.waiting.iter().position(|waiting| waiting.id == id)
                && let Some(waiting) = queue.take(at)
            {
                self.requests_waiting -= 1;
                self.seats_waiting -= waiting.estimate.seats();
                return;
            }
        }
    }

    /// Advances virtual time to the current time.
    fn sync(&mut self, now: Instant) {
        let passed_ns = now.saturating_duration_since(self.synced).as_nanos();
        self.synced = now;
        let mut active = 0;
        let mut wanted = 0;
        for queue in self.queues.iter().filter(|queue| !queue.is_idle()) {
            wanted += queue.seats_in_use + queue.seats_waiting;
            active += usize::from(!queue.waiting.is_empty() || queue.executing > 0);
        }
        if active > 0 && passed_ns > 0 {
            let ratio = wanted.min(self.limit) as f64 / active as f64;
            self.now_r += (ratio * passed_ns as f64) as Work;
        }
    }

    fn fits(&self, seats: usize) -> bool {
        match self.queuing {
            Queuing::Exempt => true,
            // The request can never fit, so it runs alone.
            _ if seats > self.limit => self.executing.is_empty(),
            _ => self.seats_in_use + seats <= self.limit,
        }
    }

    /// The queue of the flow's selection with the least waiting work.
    fn choose(&mut self, hash: u64, queues: usize, hand_size: usize) -> usize {
        let hand = deal(hash, queues, hand_size);
        let offset = self.enqueued % hand.len().max(1);
        self.enqueued = self.enqueued.wrapping_add(1);
        let turned = (0..hand.len()).map(|at| hand[(offset + at) % hand.len()]);
        turned.min_by_key(|index| self.queues[*index].work_waiting).unwrap_or(0)
    }

    fn serve(&mut self, now: Instant) {
        while self.requests_waiting > 0 && self.seats_in_use < self.limit {
            let count = self.queues.len();
            // Starts after the last served queue, so that equal queues take turns.
            let order = (1..=count).map(|step| (self.last_served + step) % count);
            let finish = |index: &usize| {
                let queue = &self.queues[*index];
                queue.waiting.front().map(|first| queue.next_r + first.estimate.work())
            };
            let candidates = order.filter_map(|index| Some((finish(&index)?, index)));
            let Some((_, index)) = candidates.min_by_key(|(finish, _)| *finish) else { return };
            let seats = self.queues[index].waiting.front().map_or(0, |first| first.estimate.seats());
            if !self.fits(seats) {
                return;
            }
            self.last_served = index;
            let queue = &mut self.queues[index];
            let Some(Waiting { id, estimate, wake, .. }) = queue.take(0) else { return };
            self.requests_waiting -= 1;
            self.seats_waiting -= seats;
            // If the client was cancelled, `leave` will not find the request.
            if wake.send(()).is_ok() {
                queue.executing += 1;
                queue.seats_in_use += seats;
                queue.next_r += estimate.work();
                self.seats_in_use += seats;
                self.executing.insert(id, Executing { queue: Some(index), estimate, began: now });
                self.queues[index].not_before_arrival();
            }
        }
    }
}

impl Queue {
    fn push(&mut self, waiting: Waiting) {
        self.seats_waiting += waiting.estimate.seats();
        self.work_waiting += waiting.estimate.work();
        self.waiting.push_back(waiting);
        self.not_before_arrival();
    }

    fn take(&mut self, at: usize) -> Option<Waiting> {
        let waiting = self.waiting.remove(at)?;
        self.seats_waiting -= waiting.estimate.seats();
        self.work_waiting -= waiting.estimate.work();
        self.not_before_arrival();
        Some(waiting)
    }

    fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.executing == 0 && self.seats_in_use == 0
    }

    /// An idle queue does not accumulate credit.
    fn not_before_arrival(&mut self) {
        if let Some(first) = self.waiting.front() {
            self.next_r = self.next_r.max(first.arrived_r);
        }
    }
}

/// Seats that stay reserved after a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Release {
    queue: Option<usize>,
    seats: usize,
}

/// Selects different queues for a flow, distributed as evenly as the hash.
fn deal(mut hash: u64, queues: usize, hand_size: usize) -> Vec<usize> {
    let mut hand: Vec<usize> = Vec::with_capacity(hand_size);
    for dealt in 0..hand_size.min(HAND_SIZE_MAX).min(queues) {
        let left = (queues - dealt) as u64;
        let mut card = (hash % left) as usize;
        hash /= left;
        // The number is an index into the queues that are left.
        let mut taken = hand.clone();
        taken.sort_unstable();
        for other in taken {
            if card >= other {
                card += 1;
            }
        }
        hand.push(card);
    }
    hand
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: WorkEstimate =
        WorkEstimate { initial_seats: 1, final_seats: 0, final_duration: Duration::ZERO };
    const QUEUES: Queuing = Queuing::Queue { queues: 64, hand_size: 6, length_max: 50 };

    fn queues(queuing: Queuing, limit: usize) -> (Queues, Instant) {
        let now = Instant::now();
        let mut queues = Queues::new(now);
        queues.configure(queuing, limit, now);
        (queues, now)
    }

    #[test]
    fn five_hundred_requests_of_one_client_delay_another_by_one_turn() {
        let (mut queues, now) = queues(QUEUES, 10);
        let (mut served, mut waiting, mut refused) = (Vec::new(), Vec::new(), 0);
        for _ in 0..500 {
            match queues.enter(1, ONE, now) {
                Entry::Serve(id) => served.push(id),
                Entry::Wait(id, wake) => waiting.push((id, wake)),
                Entry::Refused(RejectReason::QueueFull) => refused += 1,
                Entry::Refused(other) => panic!("{other:?}"),
            }
        }
        assert_eq!((served.len(), waiting.len(), refused), (10, 300, 190), "6 queues of 50");
        let Entry::Wait(_, mut other) = queues.enter(987_654_321, ONE, now) else {
            panic!("no seat is free")
        };
        assert!(other.try_recv().is_err());
        queues.leave(served[0], now);
        assert!(other.try_recv().is_ok(), "the next free seat is for the other client");
        queues.leave(served[1], now);
        let woken = waiting.iter_mut().filter_map(|(_, wake)| wake.try_recv().ok()).count();
        assert_eq!(woken, 1, "then the first one's go on");
    }

    #[test]
    fn who_stops_waiting_takes_no_seat_and_who_leaves_frees_it() {
        let (mut queues, now) = queues(QUEUES, 1);
        let Entry::Serve(first) = queues.enter(1, ONE, now) else { panic!() };
        let Entry::Wait(second, wake) = queues.enter(2, ONE, now) else { panic!() };
        let Entry::Wait(third, mut last) = queues.enter(3, ONE, now) else { panic!() };
        assert_eq!((queues.demand(), queues.waiting(), queues.executing()), (3, 2, 1));
        drop(wake);
        queues.leave(second, now);
        queues.leave(first, now);
        assert!(last.try_recv().is_ok());
        queues.leave(third, now);
        assert_eq!((queues.executing(), queues.demand()), (0, 0));
    }

    #[test]
    fn a_request_that_needs_more_than_all_seats_is_served_alone() {
        let (mut queues, now) = queues(QUEUES, 2);
        let large = WorkEstimate { initial_seats: 5, ..ONE };
        let Entry::Serve(first) = queues.enter(1, ONE, now) else { panic!() };
        let Entry::Wait(second, mut wake) = queues.enter(2, large, now) else { panic!() };
        queues.leave(first, now);
        assert!(wake.try_recv().is_ok());
        assert!(matches!(queues.enter(3, ONE, now), Entry::Wait(..)));
        queues.leave(second, now);
        assert_eq!(queues.waiting(), 0);
    }

    #[test]
    fn seats_stay_taken_while_events_of_a_write_go_out() {
        let (mut queues, now) = queues(Queuing::Reject, 3);
        let write =
            WorkEstimate { initial_seats: 1, final_seats: 3, final_duration: Duration::from_millis(5) };
        let Entry::Serve(id) = queues.enter(1, write, now) else { panic!() };
        let (release, after) = queues.leave(id, now).unwrap();
        assert_eq!(after, Duration::from_millis(5));
        assert!(matches!(queues.enter(1, ONE, now), Entry::Refused(RejectReason::ConcurrencyLimit)));
        queues.release(release, now);
        assert!(matches!(queues.enter(1, ONE, now), Entry::Serve(_)));
    }

    #[test]
    fn a_hand_has_different_queues_and_follows_from_the_hash() {
        for hash in [0, 1, 5, u64::MAX, 123_456_789_012_345] {
            let mut hand = deal(hash, 64, 6);
            assert_eq!(hand, deal(hash, 64, 6));
            assert!(hand.iter().all(|queue| *queue < 64));
            hand.sort_unstable();
            hand.dedup();
            assert_eq!(hand.len(), 6, "{hash}");
        }
        assert_eq!(deal(7, 1, 1), [0]);
    }
}
