//! When this member applied each revision, to a tenth of a second. The log has no times.

use std::time::Duration;

use parking_lot::Mutex;
use replica::Handle;

use crate::messages::{Moment, time_of};

const PAUSE: Duration = Duration::from_millis(100);
/// Then every second one of the older half is dropped.
const MOMENTS_MAX: usize = 1 << 16;

/// The moments ascend. The first is that of the start: earlier revisions are older by an unknown time.
#[derive(Default)]
pub(crate) struct Clock(Mutex<Vec<Moment>>);

impl Clock {
    pub(crate) async fn run(&self, handle: &Handle) {
        // What a member catches up on after its start did not happen now.
        while handle.read_barrier().await.is_err() {
            tokio::time::sleep(PAUSE).await;
        }
        let mut revisions = handle.revision_watch();
        loop {
            let revision = *revisions.borrow_and_update();
            self.note(Moment { revision, time_ms: now_ms() });
            tokio::time::sleep(PAUSE).await;
            if revisions.changed().await.is_err() {
                return;
            }
        }
    }

    fn note(&self, moment: Moment) {
        let mut moments = self.0.lock();
        if moments.last().is_some_and(|last| last.revision >= moment.revision) {
            return;
        }
        if moments.len() == MOMENTS_MAX {
            let mut places = 0..;
            moments.retain(|_| places.next().is_some_and(|place| place % 2 == 0 || place >= MOMENTS_MAX / 2));
        }
        moments.push(moment);
    }

    pub(crate) fn start(&self) -> Option<Moment> {
        self.0.lock().first().copied()
    }

    /// A time by which the revision was applied.
    pub(crate) fn time_by(&self, revision: i64) -> i64 {
        time_of(&self.0.lock(), revision).unwrap_or_else(now_ms)
    }

    /// Those after the revision `after`, up to `upto`.
    pub(crate) fn moments(&self, after: i64, upto: i64) -> Vec<Moment> {
        let moments = self.0.lock();
        let first = moments.partition_point(|moment| moment.revision <= after);
        moments[first..].iter().take_while(|moment| moment.revision <= upto).copied().collect()
    }
}

pub(crate) fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}
