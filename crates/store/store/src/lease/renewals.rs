//! The renewals of one keep-alive stream. They run concurrently and are answered in order, unless one takes long.
//!
//! Invariants: renewals of the same lease run one after the other, in the order of their requests. Renewals of
//! different leases run at the same time. An answer waits for earlier ones, but for none longer than
//! `BLOCKING_TIME_MAX`. In particular, the renewal of an expired lease is answered only when the lease is removed, and
//! does not delay other answers until then. The first error in the order of answers ends the stream. At most
//! `PENDING_MAX` renewals of a stream are pending; the next request is read when one of them is answered. Not here:
//! the renewal itself (lease.rs), its end (replica).

use std::{collections::VecDeque, time::Duration};

use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{sync::mpsc, time::Instant};
use tonic::Status;

const PENDING_MAX: usize = 256;
/// How long a slow renewal delays the answers after it.
const BLOCKING_TIME_MAX: Duration = Duration::from_millis(100);

type Answer<A> = Result<A, Status>;

/// Renews the leases in `requests` and returns when the requests have ended and all are answered. `Err` ends the
/// stream.
pub(super) async fn answer_all<'a, A: Send + 'a>(
    mut requests: impl Stream<Item = Result<i64, Status>> + Unpin,
    renew: impl Fn(i64) -> BoxFuture<'a, Answer<A>>,
    answers: &mpsc::Sender<Answer<A>>,
) -> Result<(), Status> {
    let mut pending =
        Pending { renew, queue: VecDeque::new(), running: FuturesUnordered::new(), next_number: 0 };
    let mut end = None;
    loop {
        while let Some(answer) = pending.next_ready() {
            if answers.send(Ok(answer?)).await.is_err() {
                return Ok(());
            }
        }
        if pending.queue.is_empty()
            && let Some(end) = end
        {
            return end;
        }
        let deadline = pending.blocked_until();
        let reads = end.is_none() && pending.queue.len() < PENDING_MAX;
        tokio::select! {
            Some((number, answer)) = pending.running.next() => pending.finish(number, answer),
            () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {}
            request = requests.next(), if reads => match request {
                Some(Ok(lease)) => pending.add(lease),
                Some(Err(status)) => end = Some(Err(status)),
                None => end = Some(Ok(())),
            },
        }
    }
}

/// Renewals without an answer, in the order of their requests.
struct Pending<'a, A, R> {
    renew: R,
    queue: VecDeque<Renewal<A>>,
    /// Each with the position of its request.
    running: FuturesUnordered<BoxFuture<'a, (u64, Answer<A>)>>,
    next_number: u64,
}

struct Renewal<A> {
    number: u64,
    lease: i64,
    state: State<A>,
}

enum State<A> {
    /// Waits for an earlier renewal of the same lease.
    Queued,
    Running {
        since: Instant,
    },
    Done(Answer<A>),
}

impl<A> Renewal<A> {
    fn is_done(&self) -> bool {
        matches!(self.state, State::Done(_))
    }

    /// Until when this renewal delays the answers after it. `None` if it does not delay them.
    fn blocks_until(&self) -> Option<Instant> {
        match self.state {
            State::Running { since } => {
                Some(since + BLOCKING_TIME_MAX).filter(|deadline| *deadline > Instant::now())
            }
            // The earlier renewal of the same lease delays them instead.
            State::Queued | State::Done(_) => None,
        }
    }
}

impl<'a, A: Send + 'a, R: Fn(i64) -> BoxFuture<'a, Answer<A>>> Pending<'a, A, R> {
    fn add(&mut self, lease: i64) {
        assert!(self.queue.len() < PENDING_MAX, "the pending renewals of a stream are limited");
        let number = self.next_number;
        self.next_number += 1;
        let is_first = !self.queue.iter().any(|renewal| renewal.lease == lease && !renewal.is_done());
        let state = if is_first { self.begin(number, lease) } else { State::Queued };
        self.queue.push_back(Renewal { number, lease, state });
    }

    fn begin(&mut self, number: u64, lease: i64) -> State<A> {
        self.running.push((self.renew)(lease).map(move |answer| (number, answer)).boxed());
        State::Running { since: Instant::now() }
    }

    fn finish(&mut self, number: u64, answer: Answer<A>) {
        let Some(at) = self.queue.iter().position(|renewal| renewal.number == number) else { return };
        self.queue[at].state = State::Done(answer);
        let lease = self.queue[at].lease;
        let next = (at + 1..self.queue.len()).find(|at| self.queue[*at].lease == lease);
        if let Some(next) = next {
            assert!(matches!(self.queue[next].state, State::Queued), "renewals of a lease run in order");
            self.queue[next].state = self.begin(self.queue[next].number, lease);
        }
    }

    /// The next answer that may be sent.
    fn next_ready(&mut self) -> Option<Answer<A>> {
        for at in 0..self.queue.len() {
            if self.queue[at].is_done() {
                let State::Done(answer) = self.queue.remove(at)?.state else { return None };
                return Some(answer);
            }
            if self.queue[at].blocks_until().is_some() {
                return None;
            }
        }
        None
    }

    /// When a slow renewal stops delaying the answers after it.
    fn blocked_until(&self) -> Option<Instant> {
        self.queue.iter().find_map(Renewal::blocks_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes as many milliseconds as the lease id says. A negative id is refused.
    fn renew(lease: i64) -> BoxFuture<'static, Answer<(i64, u128)>> {
        async move {
            let begun = Instant::now();
            tokio::time::sleep(Duration::from_millis(lease.unsigned_abs())).await;
            if lease < 0 {
                Err(Status::unavailable("refused"))
            } else {
                Ok((lease, begun.elapsed().as_millis()))
            }
        }
        .boxed()
    }

    /// Sends these requests. Returns the answers, each with the milliseconds since the start, and the end of the
    /// stream.
    async fn answered(leases: &[i64]) -> (Vec<(i64, u128)>, Result<(), Status>) {
        let (answers, mut receiver) = mpsc::channel(1);
        let requests = futures_util::stream::iter(leases.iter().map(|lease| Ok(*lease)).collect::<Vec<_>>());
        let stream = tokio::spawn(async move { answer_all(requests, renew, &answers).await });
        let (begun, mut answered) = (Instant::now(), Vec::new());
        while let Some(answer) = receiver.recv().await {
            answered.push((answer.unwrap().0, begun.elapsed().as_millis()));
        }
        (answered, stream.await.unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_renewal_does_not_delay_others() {
        let (answered, end) = answered(&[1, 7000, 2, 3]).await;
        let leases: Vec<i64> = answered.iter().map(|(lease, _)| *lease).collect();
        assert_eq!(leases, [1, 2, 3, 7000]);
        assert!(answered[2].1 < 200, "{answered:?}");
        assert!(end.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn fast_renewals_are_answered_in_order() {
        let (answered, _) = answered(&[90, 5, 60, 1]).await;
        assert_eq!(answered, [(90, 90), (5, 90), (60, 90), (1, 90)]);
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_of_one_lease_run_one_after_the_other() {
        let (answered, _) = answered(&[300, 300, 10, 300]).await;
        assert_eq!(answered, [(10, 100), (300, 300), (300, 600), (300, 900)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_ends_the_stream_after_earlier_answers() {
        let (answered, end) = answered(&[50, -10, 20]).await;
        assert_eq!(answered, [(50, 50)]);
        assert_eq!(end.unwrap_err().message(), "refused");
    }

    #[tokio::test(start_paused = true)]
    async fn pending_renewals_are_bounded_and_all_are_answered() {
        let leases: Vec<i64> = (0..1000).map(|number| 7000 + number).collect();
        let (answered, _) = answered(&leases).await;
        assert_eq!(answered.len(), leases.len());
        assert!(answered.last().unwrap().1 > 20_000, "four rounds");
    }
}
