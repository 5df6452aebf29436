//! Reads history without the state's lock, and what may take long on another thread than Raft's.

use std::ops::Range;
use std::sync::Arc;

use mvcc::{
    Event, EventBatch, EventsBound, EventsError, History, HistoryPart, KeyRange, RecordsError,
    RevisionReader, StoredHistory,
};

use super::{Core, State};
use crate::state_file::{PinnedRecords, StateFile};

/// What follows in the history of a range of keys.
pub enum HistoryRead {
    Whole(HistoryPart),
    Long(Box<LongRevision>),
}

/// A revision whose events are read in parts. It pins pages of the state file, so finish it soon.
pub struct LongRevision {
    pub revision: i64,
    /// `None` at the end.
    reader: Option<RevisionReader>,
    source: Source,
}

/// The records of one moment.
struct Source {
    state: Arc<State>,
    file: Arc<StateFile>,
    records: Arc<PinnedRecords>,
}

enum Plan {
    InMemory(HistoryRead),
    Stored(StoredHistory, Source),
}

impl State {
    /// History of a range of keys in these revisions, as much as one call returns.
    pub(crate) async fn history(
        self: &Arc<Self>,
        range: &KeyRange,
        revisions: Range<i64>,
        bound: EventsBound,
    ) -> Result<HistoryRead, EventsError> {
        let plan = self.with_core(|core| {
            if let Some(reader) = core.store.revision_reader(range, &revisions) {
                return Ok(Plan::InMemory(self.source(core)?.with_reader(reader)));
            }
            Ok::<_, EventsError>(match core.store.history(range, revisions, bound)? {
                History::Known(part) => Plan::InMemory(HistoryRead::Whole(part)),
                History::Stored(stored) => Plan::Stored(stored, self.source(core)?),
            })
        });
        let (stored, source) = match plan? {
            Plan::InMemory(read) => return Ok(read),
            Plan::Stored(stored, source) => (stored, source),
        };

        let (reader, stored) =
            source.read(move |records| Ok((stored.revision_reader(records)?, stored))).await?;
        Ok(match reader {
            Some(reader) => source.with_reader(reader),
            None => HistoryRead::Whole(source.read(move |records| stored.read(records)).await?),
        })
    }

    fn source(self: &Arc<Self>, core: &Core) -> Result<Source, RecordsError> {
        Ok(Source { state: self.clone(), file: core.file.clone(), records: Arc::new(core.file.pinned()?) })
    }
}

impl HistoryRead {
    /// Collects a long revision, whatever memory that takes.
    pub(crate) async fn whole(self) -> Result<HistoryPart, EventsError> {
        let mut long = match self {
            HistoryRead::Whole(part) => return Ok(part),
            HistoryRead::Long(long) => long,
        };

        let mut batch = EventBatch { revision: long.revision, events: Vec::new() };
        while let Some(events) = long.next_part().await? {
            batch.events.extend(events);
        }
        let batches = (!batch.events.is_empty()).then(|| Arc::new(batch)).into_iter().collect();
        Ok(HistoryPart { batches, next_revision: long.revision + 1 })
    }
}

impl LongRevision {
    /// `None` after the last part. A part may be empty. Do not go on after an error or a cancelled call.
    pub async fn next_part(&mut self) -> Result<Option<Vec<Event>>, RecordsError> {
        let Some(mut reader) = self.reader.take().filter(|reader| !reader.is_done()) else { return Ok(None) };
        let (events, reader) = self.source.read(move |records| Ok((reader.read(records)?, reader))).await?;
        self.reader = Some(reader);
        Ok(Some(events))
    }
}

impl Source {
    fn with_reader(self, reader: RevisionReader) -> HistoryRead {
        HistoryRead::Long(Box::new(LongRevision {
            revision: reader.revision(),
            reader: Some(reader),
            source: self,
        }))
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&PinnedRecords) -> Result<T, RecordsError> + Send + 'static,
    ) -> Result<T, RecordsError> {
        let records = self.records.clone();
        let result = self.state.environment.blocking(move || read(&records)).await;
        let result = result.unwrap_or_else(|panic| Err(RecordsError::Read(Arc::new(panic))));
        result.inspect_err(|error| self.state.note_unreadable(&self.file, error))
    }
}
