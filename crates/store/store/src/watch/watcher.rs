//! One watch: its range and filters, and its progress.

use mvcc::{Event, EventKind, KeyRange, RecordsError};
use tokio::sync::OwnedSemaphorePermit;
use wire::etcdserverpb as pb;

use super::outbox::Events;
use crate::{
    budget::Reservation,
    config::MESSAGE_OVERHEAD_BYTES,
    context::Context,
    convert,
    gate::{Authorized, WatchRange},
};

/// Limits of one call of `collect`: examined events, and the bytes of those that match.
pub(super) const SLICE_EVENTS_MAX: usize = 1024;
pub(super) const SLICE_SIZE_BYTES_MAX: usize = 1024 * 1024;

pub(super) struct Watcher {
    pub allowed: Authorized<WatchRange>,
    /// From the request. 0 means "from now on".
    pub start_revision: i64,
    /// The first revision that this watch has not processed.
    pub next_revision: i64,
    /// Whether it got events since the last progress notification.
    pub active: bool,
    prev_kv: bool,
    fragment: bool,
    puts: bool,
    deletes: bool,
    /// Its place among the member's watches, and its memory.
    _admission: (OwnedSemaphorePermit, Reservation),
}

impl Watcher {
    pub(super) fn new(
        request: &pb::WatchCreateRequest,
        allowed: Authorized<WatchRange>,
        next_revision: i64,
        admission: (OwnedSemaphorePermit, Reservation),
    ) -> Watcher {
        use pb::watch_create_request::FilterType;
        let filtered = |filter: FilterType| request.filters.contains(&i32::from(filter));
        Watcher {
            allowed,
            start_revision: request.start_revision,
            next_revision,
            active: false,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            puts: !filtered(FilterType::Noput),
            deletes: !filtered(FilterType::Nodelete),
            _admission: admission,
        }
    }

    pub(super) fn range(&self) -> &KeyRange {
        self.allowed.range()
    }

    /// Adds the matching ones of the first events to `out`. Returns the number of events that it has examined.
    pub(super) async fn collect(
        &self,
        context: &Context,
        events: &[Event],
        out: &mut Events,
    ) -> Result<usize, RecordsError> {
        let events = &events[..events.len().min(SLICE_EVENTS_MAX)];
        if self.prev_kv {
            self.allowed.read_previous_ahead(events, &|event| self.wants(event)).await;
        }
        let fragment_size_bytes = match self.fragment {
            true => context.config.request_size_bytes_max + MESSAGE_OVERHEAD_BYTES,
            false => usize::MAX,
        };
        let full_at = out.size_bytes + SLICE_SIZE_BYTES_MAX;
        for (examined, event) in events.iter().enumerate().filter(|(_, event)| self.wants(event)) {
            if out.size_bytes >= full_at {
                return Ok(examined);
            }
            let previous = if self.prev_kv { self.allowed.previous(event)? } else { None };
            out.size_bytes += event.kv.size_bytes() + previous.as_ref().map_or(0, mvcc::KeyValue::size_bytes);
            out.revision = event.kv.mod_revision;
            out.push(&convert::event(event, previous), fragment_size_bytes, &context.budget);
        }
        Ok(events.len())
    }

    fn wants(&self, event: &Event) -> bool {
        let wants_kind = match event.kind {
            EventKind::Put => self.puts,
            EventKind::Delete => self.deletes,
        };
        wants_kind && self.range().contains(&event.kv.key)
    }
}
