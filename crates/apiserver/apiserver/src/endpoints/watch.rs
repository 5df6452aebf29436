//! WATCH: reads the events of a resource from a cursor and encodes them in the requested format.
//!
//! Invariants:
//! - Nothing is buffered for a client that does not read; its cursor stays behind. Events that the cache no longer has
//!   come from the store's history.
//! - Events are in the order of revisions. A bookmark is sent only after all events up to its revision.
//! - Headers are sent before the first event.
//! - A chunk has whole events. A client in this process can have the text of each object handed over, without a copy.

use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::kinds::{Catalog, Resource};
use apimachinery::status::Status;
use apimachinery::{Value, protobuf};
use apirequest::info::InProcess;
use apirequest::negotiate::{Format, OutputFormat, Shape};
use apirequest::options::{Freshness, WatchOptions};
use apirequest::response::{full, write_json};
use apirequest::{Body, BoxError};
use bytes::Bytes;
use futures_util::stream;
use http::Response;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use rand::Rng as _;
use serde_json::json;
use storage::conversion::{self, unprepared, view_record};
use storage::item;
use storage::record::Record;
use storage::selection::Selection;
use storage::watch_cache::{CacheEvent, Cursor, Scope, Snapshot, TooOld, WatchCache};
use texts::Handover;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::{Call, render};
use crate::ApiServer;

/// Source: upstream cacher `defaultBookmarkFrequency`.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// Events read from the history at once, and the approximate size limit of a chunk.
const EVENTS_AT_ONCE: usize = 128;
const FRAME_SIZE_BYTES: usize = 64 * 1024;
/// A watch sends the events that exist before it times out. Reading them from the store may delay its end by this much.
const REPLAY_GRACE: Duration = Duration::from_secs(5);
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

pub(super) async fn watch(call: Call<'_>) -> Result<Response<Body>, Status> {
    let mut output = call.output_format(false)?;
    output.pretty = false;
    if output.format == Format::Yaml {
        return Err(Status::not_acceptable(&[apirequest::negotiate::JSON, apirequest::negotiate::PROTOBUF]));
    }
    if !call.server.config().feature_gates.is_on("WatchList") {
        WatchOptions::refuse_initial_events(call.query())?;
    }
    let options = WatchOptions::parse(call.query())?;
    let mut fields = options.field_selector.clone();
    if !call.name.is_empty() {
        // The legacy path `/watch/…/{name}` selects one object.
        let separator = if fields.is_empty() { "" } else { "," };
        fields.push_str(&format!("{separator}metadata.name={}", call.name));
    }
    let selection = Selection::parse(&call.resource, &options.label_selector, &fields)?;
    let marks_end = options.initial_events
        && options.bookmarks
        && WatchOptions::marks_end_of_initial_events(call.query());
    if options.initial_events && selection.indexed_node(&call.resource).is_some() {
        call.server.cacher().kind(call.resource.stored())?.index_by_node().await;
    }
    let deadline = Instant::now() + Duration::from_secs(3);
    let (initial, mut cursor) = match begin(&call, &options, deadline).await {
        Ok(beginning) => beginning,
        // As upstream: from here on, errors are events. client-go's RetryWatcher would repeat a plain 410 for ever.
        Err(status) if matches!(status.code, 410 | 504) => {
            return respond(&call, output.format, full(error_frame(output.format, &status)));
        }
        Err(status) => return Err(status),
    };
    if let Some(snapshot) = &initial {
        call.server.cacher().check_readable(call.resource.stored(), &call.namespace, selection.name())?;
        let records = snapshot.records(&call.namespace, None).map(|(_, record)| record);
        let missing = unprepared(&call.resource, records);
        conversion::prepare(call.server.cacher().webhooks(), &call.resource, missing).await?;
    }
    let initial =
        initial.map(|snapshot| initial_objects(&call.resource, &call.namespace, &selection, &snapshot));
    let is_local = call.request.parts().extensions.get::<InProcess>().is_some();
    match selection.scope(&call.resource, &call.namespace) {
        Some(scope @ Scope::Node(_)) => cursor.follow(scope),
        _ if is_local => cursor.hold_back_writers(),
        Some(scope) => cursor.follow(scope),
        None => {}
    }
    let lifetime = options
        .timeout_s
        .map_or_else(|| random_lifetime(call.server.config().min_request_timeout), Duration::from_secs);
    let watcher = Watcher {
        server: call.server.clone(),
        cache: call.server.cacher().cache().clone(),
        catalogs: call.server.cacher().crds().catalogs(),
        replaced: false,
        begin: render::begin(&call.resource.kind, &call.resource.api_version()),
        resource: call.resource.clone(),
        namespace: call.namespace.clone(),
        selection,
        output,
        seen: cursor.after(),
        cursor,
        pending: initial.unwrap_or_default().into_iter(),
        end_mark_due: marks_end,
        bookmarks: options.bookmarks,
        next_bookmark: Instant::now() + BOOKMARK_INTERVAL,
        until: Instant::now() + lifetime,
        timer: Box::pin(tokio::time::sleep(lifetime)),
        header_due: true,
        form: shared_form(&call, &output, &options.label_selector, &fields),
        stopping: Box::pin(call.server.shutdown().clone().cancelled_owned()),
        handover: call.request.parts().extensions.get::<Handover>().cloned(),
        ended: false,
    };
    let frames = stream::unfold(watcher, |mut watcher| async move {
        let bytes = watcher.next().await?;
        Some((Ok::<_, BoxError>(Frame::data(bytes)), watcher))
    });
    respond(&call, output.format, StreamBody::new(frames).boxed_unsync())
}

/// Names everything on which the encoding of events depends, so that watches with the same name can share it. `None`:
/// the response is different for each watch.
fn shared_form(call: &Call<'_>, output: &OutputFormat, labels: &str, fields: &str) -> Option<Arc<str>> {
    let resource = &call.resource;
    let is_local = call.request.parts().extensions.get::<InProcess>().is_some();
    if is_local || resource.custom.is_some() || matches!(output.shape, Shape::Table(_)) {
        return None;
    }
    let (api_version, plural, namespace) = (resource.api_version(), &resource.plural, &call.namespace);
    Some(format!("{api_version} {plural} {output:?} {namespace:?} {labels:?} {fields:?}").into())
}

fn respond(call: &Call<'_>, format: Format, body: Body) -> Result<Response<Body>, Status> {
    let mut response = Response::new(body);
    let content_type = match format {
        Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        Format::Json | Format::Yaml => apirequest::negotiate::JSON,
    };
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    proxy::WatchSession::offer(call.request.parts(), response, format != Format::Protobuf)
}

/// The start of the watch: a state, or a revision.
async fn begin(
    call: &Call<'_>,
    options: &WatchOptions,
    deadline: Instant,
) -> Result<(Option<Snapshot>, Cursor), Status> {
    let registry = call.server.registry();
    let stored = call.resource.stored();
    let (kind, store) = (registry.cacher().kind(stored)?, registry.cacher().store_of(stored));
    match options.freshness {
        Freshness::Consistent => {
            let revision = store.revision().await?;
            registry.cacher().catch_up(stored, revision, deadline).await?;
        }
        Freshness::NotOlderThan(revision) | Freshness::Exact(revision) if options.initial_events => {
            registry.cacher().catch_up(stored, revision, deadline).await?;
        }
        Freshness::NotOlderThan(revision) | Freshness::Exact(revision) => {
            // The revision may be one of the main store, from before the resource got its own.
            if !registry.cacher().is_in_main_store(stored)
                && revision > store.feed.revision()
                && revision > store.revision().await?
            {
                return Err(Status::expired(format!(
                    "resource version {revision} is not one of this resource's store"
                )));
            }
            return Ok((None, kind.watch_from_any(revision)));
        }
        Freshness::Any => {}
    }
    let (snapshot, cursor) = registry.cacher().cache().snapshot_and_watch(&kind);
    Ok((options.initial_events.then_some(snapshot), cursor))
}

fn initial_objects(
    resource: &Arc<Resource>,
    namespace: &str,
    selection: &Selection,
    snapshot: &Snapshot,
) -> Vec<Arc<Record>> {
    if let Some(name) = selection.name().filter(|_| !resource.namespaced || !namespace.is_empty()) {
        let found = snapshot.objects.record(item(namespace, name).as_str());
        return found.filter(|record| selection.selects(resource, record)).cloned().into_iter().collect();
    }
    let records =
        snapshot.candidates(namespace, selection.indexed_node(resource), None).map(|(_, record)| record);
    records.filter(|record| selection.selects(resource, record)).cloned().collect()
}

/// Between the minimum duration and twice that, so that watches do not end at the same time.
fn random_lifetime(shortest: Duration) -> Duration {
    shortest.mul_f64(1.0 + rand::rng().random::<f64>())
}

struct Watcher {
    server: ApiServer,
    cache: Arc<WatchCache>,
    catalogs: watch::Receiver<Arc<Catalog>>,
    /// The definition was changed or deleted: the watch ends after the earlier events.
    replaced: bool,
    resource: Arc<Resource>,
    /// The first bytes of each object's text.
    begin: Vec<u8>,
    namespace: String,
    selection: Selection,
    output: OutputFormat,
    cursor: Cursor,
    /// Everything up to here was sent.
    seen: i64,
    pending: std::vec::IntoIter<Arc<Record>>,
    end_mark_due: bool,
    bookmarks: bool,
    next_bookmark: Instant,
    until: Instant,
    /// Used for bookmarks and the end, whichever comes first.
    timer: Pin<Box<Sleep>>,
    /// The first table row must be sent with the column definitions.
    header_due: bool,
    /// Set if other watches may get the same bytes.
    form: Option<Arc<str>>,
    /// Resolves when the server stops.
    stopping: Pin<Box<WaitForCancellationFutureOwned>>,
    handover: Option<Handover>,
    ended: bool,
}

impl Watcher {
    /// The next chunk of the response; `None` ends it.
    async fn next(&mut self) -> Option<Bytes> {
        if self.ended {
            return None;
        }
        let initial = self.initial_events();
        if !initial.is_empty() {
            self.cursor.note_progress();
            return Some(initial.into());
        }
        loop {
            // Read before the events, which therefore include all events up to this revision.
            let applied = self.cache.revision(self.cursor.kind());
            let events = match self.cursor.read(EVENTS_AT_ONCE) {
                Ok(events) => events,
                // Boxed, so that the many watches that never fall behind stay small.
                Err(too_old) => match Box::pin(self.replay(too_old)).await {
                    ControlFlow::Continue(events) if events.is_empty() => continue,
                    ControlFlow::Continue(events) => events,
                    ControlFlow::Break(chunk) => return chunk,
                },
            };
            if events.is_empty() {
                if self.replaced {
                    return None;
                }
                self.seen = self.seen.max(applied);
                if Instant::now() >= self.until {
                    self.ended = true;
                    return self.bookmarks.then(|| self.bookmark(false));
                }
                if Instant::now() >= self.next_bookmark && self.bookmarks {
                    self.next_bookmark = Instant::now() + BOOKMARK_INTERVAL;
                    return Some(self.bookmark(false));
                }
            } else {
                let shared = self.form.as_deref().and_then(|form| self.cache.frames().find(form, &events));
                if let Some(bytes) = shared {
                    self.seen = self.seen.max(events.last().map_or(0, |event| event.revision));
                    if bytes.is_empty() {
                        continue;
                    }
                    return Some(bytes);
                }
                if let Err(status) = self.convert(&events).await {
                    self.ended = true;
                    return Some(error_frame(self.output.format, &status));
                }
                let texts = events.iter().flat_map(|event| &event.new).map(|record| record.size_bytes());
                let copies_all = self.selection.selects_all() && self.handover.is_none();
                let mut out = Vec::with_capacity(if copies_all { texts.sum() } else { 0 });
                for event in &events {
                    self.event(&mut out, event);
                }
                if let Some(form) = self.form.as_ref().filter(|_| !self.ended) {
                    let bytes = Bytes::from(out);
                    self.cache.frames().keep(form, &events, &bytes);
                    if !bytes.is_empty() {
                        return Some(bytes);
                    }
                } else if !out.is_empty() {
                    return Some(out.into());
                }
                continue;
            }
            let due = if self.bookmarks { self.until.min(self.next_bookmark) } else { self.until };
            if self.timer.deadline() != due {
                self.timer.as_mut().reset(due);
            }
            let may_be_replaced = self.resource.custom.is_some() && !self.replaced;
            tokio::select! {
                biased;
                () = self.cursor.changed() => {}
                () = self.stopping.as_mut() => return self.end_at_shutdown(),
                // Clients must start again with the current definition, or learn that it was deleted.
                () = replaced(&mut self.catalogs, &self.resource), if may_be_replaced => self.replaced = true,
                // Events that were applied meanwhile must be sent before the bookmark.
                () = self.timer.as_mut() => {}
            }
        }
    }

    /// Returns the next events from the store's history, or breaks with the result of `next`.
    async fn replay(&mut self, too_old: TooOld) -> ControlFlow<Option<Bytes>, Vec<Arc<CacheEvent>>> {
        self.seen = self.seen.max(too_old.wanted);
        if Instant::now() >= self.next_bookmark && self.bookmarks {
            self.next_bookmark = Instant::now() + BOOKMARK_INTERVAL;
            return ControlFlow::Break(Some(self.bookmark(false)));
        }

        let (stored, position) = (self.resource.stored(), TooOld { wanted: self.seen, ..too_old });
        let store = self.server.cacher().store_of(stored);
        let last = tokio::select! {
            biased;
            () = self.stopping.as_mut() => self.end_at_shutdown(),
            () = tokio::time::sleep_until(self.until + REPLAY_GRACE) => self.bookmarks.then(|| self.bookmark(false)),
            read = store.replay(stored, &mut self.cursor, position) => match read {
                Ok(events) => return ControlFlow::Continue(events),
                Err(TooOld { wanted, oldest }) => {
                    let status = Status::too_old_resource_version(wanted.unsigned_abs(), oldest.unsigned_abs());
                    Some(error_frame(self.output.format, &status))
                }
            },
        };
        self.ended = true;
        ControlFlow::Break(last)
    }

    /// A watch gets no event for an unreadable object. The next server may have the missing encryption key, so the
    /// client must list again instead of resuming after that change.
    fn end_at_shutdown(&mut self) -> Option<Bytes> {
        self.ended = true;
        self.server
            .cacher()
            .check_readable(self.resource.stored(), &self.namespace, self.selection.name())
            .err()?;
        Some(error_frame(
            self.output.format,
            &Status::expired("the watch has missed a change of an unreadable object"),
        ))
    }

    /// A DELETED event uses the converted forms of the previous state, so that state is converted first.
    async fn convert(&self, events: &[Arc<CacheEvent>]) -> Result<(), Status> {
        let webhooks = self.server.cacher().webhooks();
        let states = events.iter().flat_map(|event| event.old.iter().chain(&event.new));
        conversion::prepare(webhooks, &self.resource, unprepared(&self.resource, states)).await?;
        let gone = events.iter().filter_map(|event| event.gone());
        conversion::prepare(webhooks, &self.resource, unprepared(&self.resource, gone)).await
    }

    /// A chunk of the synthetic ADDED events, or the bookmark after them.
    fn initial_events(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        for _ in 0..EVENTS_AT_ONCE {
            let Some(record) = self.pending.next() else { break };
            self.frame(&mut out, "ADDED", &record);
            if out.len() >= FRAME_SIZE_BYTES {
                break;
            }
        }
        if self.pending.as_slice().is_empty() && std::mem::take(&mut self.end_mark_due) {
            let mark = self.bookmark(true);
            out.extend_from_slice(&mark);
        }
        out
    }

    fn event(&mut self, out: &mut Vec<u8>, event: &CacheEvent) {
        self.seen = self.seen.max(event.revision);
        if !self.namespace.is_empty() {
            let inside =
                event.item.strip_prefix(self.namespace.as_str()).is_some_and(|rest| rest.starts_with('/'));
            if !inside {
                return;
            }
        }
        let matches = |record: &Option<Arc<Record>>| {
            record.as_ref().is_some_and(|record| self.selection.selects(&self.resource, record))
        };
        match (matches(&event.old), matches(&event.new), &event.new) {
            (false, true, Some(new)) => self.frame(out, "ADDED", new),
            (true, true, Some(new)) => self.frame(out, "MODIFIED", new),
            (true, false, _) => {
                if let Some(gone) = event.gone() {
                    self.frame(out, "DELETED", gone);
                }
            }
            _ => {}
        }
    }

    fn frame(&mut self, out: &mut Vec<u8>, kind: &str, record: &Arc<Record>) {
        let record = view_record(&self.resource, record);
        match (self.output.shape, self.output.format) {
            (Shape::Object | Shape::Metadata(_), Format::Protobuf) => {
                match render::envelope(self.output.shape, &self.resource, &record) {
                    Ok(envelope) => out.extend_from_slice(&protobuf::watch_frame(kind, &envelope)),
                    Err(status) => {
                        self.ended = true;
                        out.extend_from_slice(&error_frame(Format::Protobuf, &status));
                    }
                }
            }
            (Shape::Object, _) => {
                begin_json(out, kind);
                match self.handover.as_ref().filter(|_| record.has_beginning(&self.begin)) {
                    Some(handover) => handover.give(record.held(), out),
                    None => {
                        out.extend_from_slice(&self.begin);
                        out.extend_from_slice(record.open().tail());
                    }
                }
                out.extend_from_slice(b"}\n");
            }
            (Shape::Metadata(version), format) => text_frame(format, out, kind, |out| {
                render::write_metadata(out, &self.resource, record.open().metadata(), version);
            }),
            (Shape::Table(version), format) => {
                let mut row = Vec::new();
                render::write_row(
                    &mut row,
                    &self.output,
                    &self.resource,
                    &record,
                    version,
                    apirequest::now_s(),
                );
                let metadata = json!({"resourceVersion": record.revision().to_string()});
                let table = self.table(version, &metadata, &row);
                text_frame(format, out, kind, |out| out.extend_from_slice(&table));
            }
        }
    }

    fn table(&mut self, version: &str, metadata: &Value, row: &[u8]) -> Vec<u8> {
        let header = std::mem::take(&mut self.header_due).then_some(&*self.resource);
        render::table_text(header, version, metadata, row)
    }

    fn bookmark(&mut self, ends_initial_events: bool) -> Bytes {
        let mut metadata = json!({"resourceVersion": self.seen.to_string()});
        if ends_initial_events {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let mut out = Vec::new();
        let mut metadata_text = Vec::new();
        write_json(&mut metadata_text, &metadata);
        let format = self.output.format;
        match self.output.shape {
            Shape::Object => {
                let value = json!({"kind": self.resource.kind, "apiVersion": self.resource.api_version(), "metadata": metadata});
                value_frame(format, &mut out, "BOOKMARK", &value);
            }
            Shape::Metadata(version) => text_frame(format, &mut out, "BOOKMARK", |out| {
                render::write_metadata(out, &self.resource, &metadata_text, version);
            }),
            Shape::Table(version) => {
                let mut row = b"{\"cells\":[],\"object\":".to_vec();
                render::write_metadata(&mut row, &self.resource, &metadata_text, version);
                row.push(b'}');
                let table = self.table(version, &json!({"resourceVersion": self.seen.to_string()}), &row);
                text_frame(format, &mut out, "BOOKMARK", |out| out.extend_from_slice(&table));
            }
        }
        Bytes::from(out)
    }
}

/// An event with an object that is written as JSON.
fn text_frame(format: Format, out: &mut Vec<u8>, kind: &str, write: impl FnOnce(&mut Vec<u8>)) {
    if format == Format::Protobuf {
        let mut text = Vec::new();
        write(&mut text);
        return value_frame(format, out, kind, &serde_json::from_slice(&text).unwrap_or_default());
    }
    begin_json(out, kind);
    write(out);
    out.extend_from_slice(b"}\n");
}

/// An event with an object that is not stored.
fn value_frame(format: Format, out: &mut Vec<u8>, kind: &str, value: &Value) {
    match format {
        Format::Protobuf => match protobuf::encode_object(value) {
            Ok(envelope) => out.extend_from_slice(&protobuf::watch_frame(kind, &envelope)),
            Err(error) => tracing::error!(%error, "watch event cannot be encoded as protobuf"),
        },
        Format::Json | Format::Yaml => text_frame(format, out, kind, |out| write_json(out, value)),
    }
}

fn error_frame(format: Format, status: &Status) -> Bytes {
    let mut out = Vec::new();
    value_frame(format, &mut out, "ERROR", &status.to_value());
    Bytes::from(out)
}

/// Resolves when the catalog no longer contains exactly this resource.
async fn replaced(catalogs: &mut watch::Receiver<Arc<Catalog>>, resource: &Arc<Resource>) {
    drop(catalogs.wait_for(|catalog| !is_served(catalog, resource)).await);
}

/// Whether a catalog contains exactly this resource. Built-in resources never change.
fn is_served(catalog: &Catalog, resource: &Arc<Resource>) -> bool {
    resource.custom.is_none()
        || catalog
            .find(&resource.group, &resource.version, &resource.plural)
            .is_some_and(|served| Arc::ptr_eq(served, resource))
}

fn begin_json(out: &mut Vec<u8>, kind: &str) {
    out.extend_from_slice(b"{\"type\":\"");
    out.extend_from_slice(kind.as_bytes());
    out.extend_from_slice(b"\",\"object\":");
}
