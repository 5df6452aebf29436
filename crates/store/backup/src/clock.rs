//! When this member applied each revision, to a tenth of a second. The log has no times.
//!
//! A member that is cut off applies revisions late. So with a backup it asks the leader every second, and vouches only
//! for the spans in which that succeeded and its clock did not jump.

use std::convert::Infallible;
use std::time::Duration;

use parking_lot::Mutex;
use replica::Handle;
use tokio::time::{Instant, sleep, timeout};

use crate::messages::{Moment, time_of};
use crate::spans::Span;

const PAUSE: Duration = Duration::from_millis(100);
/// Then every second one of the older half is dropped.
const MOMENTS_MAX: usize = 1 << 16;
const SPANS_MAX: usize = 1024;

const CONFIRMATION_PERIOD: Duration = Duration::from_secs(1);
pub(crate) const BARRIER_TIME_MAX: Duration = Duration::from_millis(900);
/// Confirmations that are further apart belong to different spans.
const SILENCE_MAX: Duration = Duration::from_millis(2500);
/// A larger difference between the wall clock and the monotonic one is a jump.
const DRIFT_MS_MAX: i64 = 500;

#[derive(Default)]
pub(crate) struct Clock(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// They ascend by revision. The first is that of the start: earlier revisions are older by an unknown time.
    moments: Vec<Moment>,
    /// Moments before this revision were thinned out.
    exact_from: i64,
    spans: Vec<Span>,
    /// The end of the last span.
    confirmed: Option<Instant>,
    /// The first confirmation since the start or the last jump.
    steady_since: Option<Instant>,
}

impl Clock {
    pub(crate) async fn run(&self, handle: &Handle) {
        // What a member catches up on after its start did not happen now.
        while handle.read_barrier().await.is_err() {
            sleep(PAUSE).await;
        }
        let mut revisions = handle.revision_watch();
        loop {
            let revision = *revisions.borrow_and_update();
            self.0.lock().note(Moment { revision, time_ms: now_ms() });
            sleep(PAUSE).await;
            if revisions.changed().await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn keep_confirming(&self, handle: &Handle) -> Infallible {
        loop {
            let next = Instant::now() + CONFIRMATION_PERIOD;
            if is_current(handle, BARRIER_TIME_MAX).await {
                self.confirm(handle.read(|store, _| store.revision()));
            }
            tokio::time::sleep_until(next).await;
        }
    }

    /// Call it right after `is_current`.
    pub(crate) fn confirm(&self, revision: i64) -> Moment {
        let mut known = self.0.lock();
        let moment = Moment { revision, time_ms: now_ms() };
        known.confirm(moment, Instant::now());
        moment
    }

    pub(crate) fn start(&self) -> Option<Moment> {
        self.0.lock().moments.first().copied()
    }

    /// How long the clock has not jumped.
    pub(crate) fn steady_time(&self) -> Duration {
        self.0.lock().steady_since.map(|since| since.elapsed()).unwrap_or_default()
    }

    /// A time by which the revision was applied.
    pub(crate) fn time_by(&self, revision: i64) -> i64 {
        self.0.lock().time_by(revision)
    }

    /// `None` before the member's start, for what was thinned out, and once the clock has jumped.
    pub(crate) fn revision_at(&self, time_ms: i64) -> Option<i64> {
        let known = self.0.lock();
        if known.spans.iter().any(|span| span.follows_jump) {
            return None;
        }
        let found = known.moments.iter().rfind(|moment| moment.time_ms <= time_ms)?;
        Some(found.revision).filter(|revision| known.spans.is_empty() || *revision >= known.exact_from)
    }

    /// Those after the revision `after`, up to `upto`.
    pub(crate) fn moments(&self, after: i64, upto: i64) -> Vec<Moment> {
        let moments = &self.0.lock().moments;
        let first = moments.partition_point(|moment| moment.revision <= after);
        moments[first..].iter().take_while(|moment| moment.revision <= upto).copied().collect()
    }

    /// Their parts in which the store had a revision from `first` to `last`.
    pub(crate) fn spans(&self, first: i64, last: i64) -> Vec<Span> {
        self.0.lock().spans(first, last)
    }
}

impl Known {
    fn note(&mut self, moment: Moment) {
        if self.moments.last().is_some_and(|last| last.revision >= moment.revision) {
            return;
        }
        if self.moments.len() == MOMENTS_MAX {
            self.exact_from = self.moments[MOMENTS_MAX / 2].revision;
            let mut places = 0..;
            self.moments
                .retain(|_| places.next().is_some_and(|place| place % 2 == 0 || place >= MOMENTS_MAX / 2));
        }
        self.moments.push(moment);
    }

    fn confirm(&mut self, moment: Moment, now: Instant) {
        self.note(moment);
        self.steady_since.get_or_insert(now);

        let mut new = Span::between(moment, moment);
        if let Some((confirmed, span)) = self.confirmed.replace(now).zip(self.spans.last_mut()) {
            let silence = now - confirmed;
            let drift_ms = moment.time_ms - span.last_ms - silence.as_millis() as i64;
            if drift_ms.abs() > DRIFT_MS_MAX {
                new.follows_jump = true;
                self.steady_since = Some(now);
            } else if silence <= SILENCE_MAX || moment.revision == span.last_revision {
                span.last_revision = span.last_revision.max(moment.revision);
                span.last_ms = moment.time_ms;
                return;
            }
        }

        if self.spans.len() == SPANS_MAX {
            self.spans.remove(0);
        }
        self.spans.push(new);
    }

    fn time_by(&self, revision: i64) -> i64 {
        time_of(&self.moments, revision).unwrap_or_else(now_ms)
    }

    fn spans(&self, first: i64, last: i64) -> Vec<Span> {
        let first = first.max(self.exact_from);
        let mut parts = self.spans.clone();
        parts.retain(|span| span.last_revision.min(last) >= span.first_revision.max(first));

        for part in &mut parts {
            let times_ms = part.first_ms..=part.last_ms;
            let within = |time_ms: i64| time_ms.min(*times_ms.end()).max(*times_ms.start());
            if part.first_revision < first {
                *part = Span {
                    first_revision: first,
                    first_ms: within(self.time_by(first)),
                    follows_jump: false,
                    ..*part
                };
            }
            if part.last_revision > last {
                *part = Span { last_revision: last, last_ms: within(self.time_by(last + 1)), ..*part };
            }
        }
        parts
    }
}

/// Whether the member has everything that the cluster had acknowledged a moment ago.
pub(crate) async fn is_current(handle: &Handle, time_max: Duration) -> bool {
    let began = Instant::now();
    // A process that was paused finds the answer before it looks at the timer.
    matches!(timeout(time_max, handle.read_barrier()).await, Ok(Ok(()))) && began.elapsed() <= time_max
}

pub(crate) fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each confirmation has its monotonic second, its second of the wall clock, and a revision.
    fn spans(confirmations: &[(u64, i64, i64)], first: i64, last: i64) -> String {
        let (mut known, start) = (Known::default(), Instant::now());
        for &(monotonic_s, wall_s, revision) in confirmations {
            known.confirm(
                Moment { revision, time_ms: wall_s * 1000 },
                start + Duration::from_secs(monotonic_s),
            );
        }

        let text = |span: &Span| {
            let jump = if span.follows_jump { "jump " } else { "" };
            let (first_s, last_s) = (span.first_ms / 1000, span.last_ms / 1000);
            format!("{jump}{}@{first_s}-{}@{last_s}", span.first_revision, span.last_revision)
        };
        known.spans(first, last).iter().map(text).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_span_ends_at_a_jump_and_at_a_silence_in_which_the_store_has_changed() {
        assert_eq!(spans(&[(0, 10, 1), (1, 11, 2), (9, 19, 2)], 0, 9), "1@10-2@19");
        assert_eq!(spans(&[(0, 10, 1), (1, 11, 2), (9, 19, 3)], 0, 9), "1@10-2@11, 3@19-3@19");
        assert_eq!(
            spans(&[(0, 10, 1), (1, 71, 2), (2, 12, 3)], 0, 9),
            "1@10-1@10, jump 2@71-2@71, jump 3@12-3@12"
        );
    }

    #[test]
    fn a_segment_gets_the_part_with_its_revisions() {
        let steady = [(0, 10, 1), (1, 11, 2), (2, 12, 3), (3, 13, 4), (4, 14, 5)];
        assert_eq!(spans(&steady, 2, 3), "2@11-3@13");
        assert_eq!(spans(&steady, 6, 7), "");
    }
}
