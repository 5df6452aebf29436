//! Finds the revision that the cluster had at a time.
//!
//! Invariant: the answer is exact by the clock of the writer, or it says that the backup does not know.
//! Not here: what a writer vouches for (spans.rs).

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, stream};

use crate::archive::{READ_AHEAD, Segment};
use crate::spans::Span;
use crate::{Archive, Error, Moment};

pub(crate) enum Located {
    Exact(i64),
    /// The cluster had at least `revision` then.
    Unknown {
        revision: i64,
        error: Error,
    },
}

/// The spans of all segments, in order.
#[derive(Default)]
struct Timeline {
    /// With the place of their file in the chain.
    spans: Vec<(Span, usize)>,
    /// Lost files and gaps, with the place of the next span.
    troubles: Vec<(usize, Error)>,
}

impl Archive {
    /// `bases` are the states of the bases, oldest first.
    pub(crate) async fn locate(
        &self,
        time_ms: i64,
        bases: &[Moment],
        chain: &[Segment],
    ) -> Result<Located, Error> {
        let timeline = self.timeline(bases, chain).await?;

        let mut revisions = BTreeSet::new();
        for (span, place) in timeline.spans.iter().filter(|(span, _)| span.has(time_ms)) {
            let moments = if span.first_revision == span.last_revision {
                Vec::new()
            } else {
                self.read(chain[*place].file.clone()).await?.1.moments
            };
            revisions.insert(span.revision_at(time_ms, &moments));
        }

        Ok(match (revisions.first(), revisions.last()) {
            (Some(&first), Some(&last)) if first == last => Located::Exact(first),
            (Some(&first), Some(&last)) => {
                let text = format!(
                    "the clock was set back, and has shown that time twice: at revision {first} and at {last}; \
                     give a revision"
                );
                Located::Unknown { revision: first, error: Error::Settings(text) }
            }
            _ => timeline.outside_of_spans(time_ms, bases.first().copied().unwrap_or_default()),
        })
    }

    async fn timeline(&self, bases: &[Moment], chain: &[Segment]) -> Result<Timeline, Error> {
        let opening: Vec<_> = chain.iter().map(|file| self.open(file.file.clone())).collect();
        let mut opening = stream::iter(opening).buffered(READ_AHEAD);
        let mut timeline = Timeline::default();
        let mut previous: Option<(u64, Moment)> = None;

        for (place, file) in chain.iter().enumerate() {
            let next = timeline.spans.len();
            let opened = match opening.next().await {
                Some(Ok(opened)) => opened,
                Some(Err(error)) if error.is_loss() => {
                    timeline.troubles.push((next, error));
                    continue;
                }
                Some(Err(error)) => return Err(error),
                None => break,
            };

            let (after, end) = (opened.head.after, opened.head.moment());
            let beginning = match previous {
                Some((segment, _)) if file.first > segment + 1 => {
                    timeline.troubles.push((next, self.missing(segment + 1, file.first - 1)));
                    None
                }
                Some((_, from)) if after > from.revision => {
                    timeline.troubles.push((next, Error::Gap { from, to: end }));
                    None
                }
                previous => previous.map(|(_, moment)| moment),
            };
            let base_within = bases.iter().find(|base| (after..=end.revision).contains(&base.revision));
            let beginning = beginning.or(base_within.copied()).unwrap_or(end);

            timeline
                .spans
                .extend(opened.timing.into_spans(beginning, end).into_iter().map(|span| (span, place)));
            previous = Some((file.last, end));
        }
        Ok(timeline)
    }
}

impl Timeline {
    fn outside_of_spans(self, time_ms: i64, beginning: Moment) -> Located {
        let spans: Vec<Span> = self.spans.iter().map(|(span, _)| *span).collect();
        let Some(place) = spans.iter().rposition(|span| span.last_ms < time_ms) else {
            return Located::Unknown { revision: 0, error: Error::TooEarly(beginning) };
        };
        let (before, later) = (spans[place], &spans[place + 1..]);

        // The member was down, and nothing has changed. But its clock may have been wrong when it came back.
        if let Some(next) = later.first()
            && next.first_revision == before.last_revision
            && !next.follows_jump
            && later.iter().all(|span| span.first_ms >= next.first_ms)
        {
            return Located::Exact(before.last_revision);
        }

        let trouble = self.troubles.into_iter().find(|(next, _)| *next == place + 1);
        let error = match (trouble, later.first()) {
            (Some((_, error)), _) => error,
            (None, None) => Error::TooLate(before.last()),
            (None, Some(next)) => Error::Settings(format!(
                "the times between {} and {} are unknown, because the member that has written the backup was down or \
                 cut off, or its clock was set; give a revision",
                before.last(),
                next.first()
            )),
        };
        Located::Unknown { revision: before.last_revision, error }
    }
}
