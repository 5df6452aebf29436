//! The times at which a writer knew the cluster's revision. Only these can be restored by their time.
//!
//! A span ends when the member stops, loses contact with the leader, or its clock jumps. Spans may overlap and repeat.
//! Not here: recording them (clock.rs), looking a time up (timeline.rs).

use prost::Message;

use crate::Moment;

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Span {
    #[prost(int64, tag = 1)]
    pub first_revision: i64,
    #[prost(int64, tag = 2)]
    pub first_ms: i64,
    #[prost(int64, tag = 3)]
    pub last_revision: i64,
    #[prost(int64, tag = 4)]
    pub last_ms: i64,
    /// Whether the clock was set just before it.
    #[prost(bool, tag = 5)]
    pub follows_jump: bool,
}

/// It is in the same section as a segment's `Head`, with other tags.
#[derive(Clone, Message)]
pub(crate) struct Timing {
    #[prost(message, repeated, tag = 12)]
    pub spans: Vec<Span>,
    /// False in the files of release 0.2.0, which has taken every time as known.
    #[prost(bool, tag = 13)]
    pub is_recorded: bool,
}

impl Span {
    pub(crate) fn between(first: Moment, last: Moment) -> Span {
        Span {
            first_revision: first.revision,
            first_ms: first.time_ms,
            last_revision: last.revision,
            last_ms: last.time_ms,
            follows_jump: false,
        }
    }

    pub(crate) fn first(&self) -> Moment {
        Moment { revision: self.first_revision, time_ms: self.first_ms }
    }

    pub(crate) fn last(&self) -> Moment {
        Moment { revision: self.last_revision, time_ms: self.last_ms }
    }

    pub(crate) fn has(&self, time_ms: i64) -> bool {
        (self.first_ms..=self.last_ms).contains(&time_ms)
    }

    /// The revision at a time that the span has.
    pub(crate) fn revision_at(&self, time_ms: i64, moments: &[Moment]) -> i64 {
        let earlier = moments
            .iter()
            .filter(|moment| moment.time_ms <= time_ms && moment.revision <= self.last_revision);
        earlier.map(|moment| moment.revision).fold(self.first_revision, i64::max)
    }

    fn is_continued_by(&self, next: &Span) -> bool {
        let overlaps = self.has(next.first_ms) && next.first_revision <= self.last_revision;
        next.first() == self.first() || overlaps && !next.follows_jump
    }
}

impl Timing {
    /// Joins the spans that continue each other.
    pub(crate) fn new(mut spans: Vec<Span>) -> Timing {
        spans.dedup_by(|next, earlier| {
            let continues = earlier.is_continued_by(next);
            if continues {
                earlier.last_revision = earlier.last_revision.max(next.last_revision);
                earlier.last_ms = earlier.last_ms.max(next.last_ms);
            }
            continues
        });
        Timing { spans, is_recorded: true }
    }

    /// `beginning` and `end` are those of the file.
    pub(crate) fn into_spans(self, beginning: Moment, end: Moment) -> Vec<Span> {
        if self.is_recorded { self.spans } else { vec![Span::between(beginning, end)] }
    }
}
