//! Lists a resource and then watches it, without gaps or duplicates.
//!
//! The informer keeps the text of the delivered objects, so that after a relist it delivers only differences: each
//! observed version of an object once, and a deletion for each object that has disappeared. Objects come without
//! `metadata.managedFields`; the server keeps those when such an object is written back. A slow reader delays only its
//! own stream. Not here: queues and caches of consumers.

mod backoff;
mod state;

use std::sync::Arc;
use std::time::Duration;

use apimachinery::meta;
use supervise::Task;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::{Api, Error, ListOptions, ObjectText, Value, WatchEvent, WatchOptions};
use backoff::Backoff;
use state::State;

const PAGE_SIZE: u32 = 500;
/// A watch is reopened after a random time in this range, which spreads watches over the members.
const WATCH_TIMEOUT_S: std::ops::Range<u32> = 300..600;
/// Servers send a bookmark about once a minute. After a longer silence the informer resumes at the next server: a
/// member that lost its peers keeps client connections open but sends nothing.
const SILENCE_MAX: Duration = Duration::from_secs(150);

#[derive(Clone, Debug)]
pub struct InformerOptions {
    pub label_selector: String,
    pub field_selector: String,
    /// Capacity of the event channel. While it is full, the informer stops reading the watch.
    pub buffer: usize,
}

impl Default for InformerOptions {
    fn default() -> InformerOptions {
        InformerOptions { label_selector: String::new(), field_selector: String::new(), buffer: 1024 }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum InformerEvent {
    /// Created or changed. `old` is the version delivered before. `text` is the object for readers that keep many.
    Applied { object: Arc<Value>, old: Option<Arc<Value>>, text: ObjectText },
    /// `object` is the last known version.
    Deleted { object: Arc<Value> },
    /// Sent once, after all objects of the initial list.
    Synced,
}

/// An event, a new resource version, or both.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Delivery {
    pub event: Option<InformerEvent>,
    /// With this delivery, the reader has received every change up to this version. The versions of the objects do not
    /// tell that, because a list is not ordered by them.
    pub complete_through: Option<u64>,
}

/// Receiver of the events. Dropping it stops the task.
#[derive(Debug)]
pub struct Informer {
    events: mpsc::Receiver<Delivery>,
    resource_version: watch::Receiver<String>,
    reflector: Task<()>,
}

impl Informer {
    /// Starts the task. It ends on `shutdown`, or when the informer is dropped.
    pub fn start(api: Api, options: InformerOptions, shutdown: CancellationToken) -> Informer {
        let (sender, events) = mpsc::channel(options.buffer.max(1));
        let (observed, resource_version) = watch::channel(String::new());
        let reflector = Reflector {
            api,
            options,
            state: State::default(),
            resource_version: String::new(),
            synced: false,
            watch_list: true,
            sink: EventSink { sender, observed },
        };
        Informer { events, resource_version, reflector: Task::spawn("informer", reflector.run(shutdown)) }
    }

    /// The next event; `None` after the informer has stopped. A panic of its task continues here, so
    /// that no reader takes an outdated cache for a quiet one. Cancel safe.
    pub async fn next(&mut self) -> Option<InformerEvent> {
        loop {
            if let Some(event) = self.next_delivery().await?.event {
                return Some(event);
            }
        }
    }

    /// Like `next`, for a reader that must know which writes it has seen. Cancel safe.
    pub async fn next_delivery(&mut self) -> Option<Delivery> {
        let delivery = self.events.recv().await;
        if delivery.is_none() {
            self.reflector.join().await;
        }
        delivery
    }

    /// The next event if one is already queued.
    pub fn try_next(&mut self) -> Option<InformerEvent> {
        std::iter::from_fn(|| self.events.try_recv().ok()).find_map(|delivery| delivery.event)
    }

    /// All changes up to this resource version are in the channel. Empty before `Synced`.
    pub fn resource_version(&self) -> String {
        self.resource_version.borrow().clone()
    }

    /// Follows `resource_version`.
    pub fn observed(&self) -> watch::Receiver<String> {
        self.resource_version.clone()
    }
}

/// Why `list_and_watch` returned early.
enum Stop {
    /// The `Informer` was dropped.
    Closed,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

struct EventSink {
    sender: mpsc::Sender<Delivery>,
    observed: watch::Sender<String>,
}

impl EventSink {
    /// `through` is empty for the items of a list.
    async fn send(&self, events: impl IntoIterator<Item = InformerEvent>, through: &str) -> Result<(), Stop> {
        let mut events = events.into_iter().peekable();
        loop {
            let event = events.next();
            let is_last = events.peek().is_none();
            let complete_through = through.parse().ok().filter(|_| is_last);
            if event.is_some() || complete_through.is_some() {
                self.sender.send(Delivery { event, complete_through }).await.map_err(|_| Stop::Closed)?;
            }
            if is_last {
                return Ok(());
            }
        }
    }
}

struct Reflector {
    api: Api,
    options: InformerOptions,
    state: State,
    /// Where the next watch starts. Empty: list first.
    resource_version: String,
    synced: bool,
    /// False once the server has refused `sendInitialEvents`.
    watch_list: bool,
    sink: EventSink,
}

impl Reflector {
    async fn run(mut self, shutdown: CancellationToken) {
        let mut backoff = Backoff::default();
        let reader = self.sink.sender.clone();
        loop {
            let before = self.resource_version.clone();
            let stop = tokio::select! {
                () = shutdown.cancelled() => return,
                () = reader.closed() => return,
                result = self.list_and_watch() => result,
            };
            match stop {
                Ok(()) => {}
                Err(Stop::Closed) => return,
                Err(Stop::Failed(error)) => self.on_error(&error),
            }
            if self.resource_version != before {
                backoff.reset();
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = backoff.wait() => {}
            }
        }
    }

    fn on_error(&mut self, error: &Error) {
        let resource = self.api.plural();
        if error.is_expired() {
            tracing::info!(resource, from = %self.resource_version, "resource version is too old, listing again");
            self.resource_version.clear();
        } else if error.is_transient() {
            tracing::debug!(resource, %error, "watch was interrupted");
        } else if error.is_not_found() {
            // A custom resource definition can be deleted while its objects are watched.
            tracing::info!(resource, "the server no longer has the resource");
        } else {
            tracing::warn!(resource, %error, "watch failed");
        }
    }

    /// Lists if there is no resource version to resume from, then watches until the stream ends.
    async fn list_and_watch(&mut self) -> Result<(), Stop> {
        let initial = self.resource_version.is_empty();
        if initial && !self.watch_list {
            self.list().await?;
        }
        let send_initial_events = initial && self.watch_list;
        let timeout_s = rand::random_range(WATCH_TIMEOUT_S);
        let options = WatchOptions {
            label_selector: self.options.label_selector.clone(),
            field_selector: self.options.field_selector.clone(),
            resource_version: self.resource_version.clone(),
            bookmarks: true,
            send_initial_events,
            timeout_s,
        };
        let mut stream = match self.api.watch(&options).await {
            Err(error) if send_initial_events && refuses_watch_list(&error) => {
                tracing::debug!(resource = self.api.plural(), %error, "the server has no WatchList, listing");
                self.watch_list = false;
                return Ok(());
            }
            result => result?,
        };
        if send_initial_events {
            self.state.begin_replace();
        }
        loop {
            match tokio::time::timeout(SILENCE_MAX, stream.next_text()).await {
                Ok(Some(event)) => self.handle(event?).await?,
                Ok(None) => return Ok(()),
                Err(_) => {
                    tracing::debug!(
                        resource = self.api.plural(),
                        "watch received no event in time, switching to the next server"
                    );
                    self.api.client().avoid_current_server();
                    return Ok(());
                }
            }
        }
    }

    async fn handle(&mut self, event: WatchEvent<ObjectText>) -> Result<(), Stop> {
        let (resource_version, events) = match event {
            WatchEvent::Added(text) | WatchEvent::Modified(text) => {
                (text.resource_version(), self.state.apply(text))
            }
            WatchEvent::Deleted(text) => (text.resource_version(), Vec::from_iter(self.state.delete(&text))),
            WatchEvent::Bookmark { resource_version, initial_events_end: true } => {
                return self.complete(resource_version).await;
            }
            WatchEvent::Bookmark { resource_version, .. } => (resource_version, Vec::new()),
        };
        // The items of an initial list are not ordered by version, so a watch cannot resume between them.
        if self.state.is_replacing() || resource_version.is_empty() {
            return self.sink.send(events, "").await;
        }
        self.sink.send(events, &resource_version).await?;
        self.advance(resource_version);
        Ok(())
    }

    /// Lists everything, page by page, at one resource version.
    async fn list(&mut self) -> Result<(), Stop> {
        let mut options = ListOptions {
            label_selector: self.options.label_selector.clone(),
            field_selector: self.options.field_selector.clone(),
            limit: PAGE_SIZE,
            ..ListOptions::default()
        };
        self.state.begin_replace();
        loop {
            let page = match self.api.list(&options).await {
                // the server compacted its history during the list: list again without pages
                Err(error) if error.is_expired() && !options.continue_token.is_empty() => {
                    options.continue_token.clear();
                    options.limit = 0;
                    self.state.begin_replace();
                    continue;
                }
                page => page?,
            };
            for mut object in page.items {
                meta::of_mut(&mut object).remove("managedFields");
                let text = ObjectText::of(&Arc::new(object));
                self.sink.send(self.state.apply(text), "").await?;
            }
            match page.continue_token {
                Some(token) => options.continue_token = token,
                None => return self.complete(page.resource_version).await,
            }
        }
    }

    /// The initial list is complete as of `resource_version`.
    async fn complete(&mut self, resource_version: String) -> Result<(), Stop> {
        self.sink.send(self.state.end_replace(), "").await?;
        self.advance(resource_version);
        let synced = (!std::mem::replace(&mut self.synced, true)).then_some(InformerEvent::Synced);
        self.sink.send(synced, &self.resource_version).await
    }

    fn advance(&mut self, resource_version: String) {
        self.resource_version.clone_from(&resource_version);
        self.sink.observed.send_replace(resource_version);
    }
}

/// Servers without WatchList support answer 400 or 422 to `sendInitialEvents`.
fn refuses_watch_list(error: &Error) -> bool {
    error.status().is_some_and(|status| matches!(status.code, 400 | 405 | 422 | 501))
}

#[cfg(test)]
mod tests;
