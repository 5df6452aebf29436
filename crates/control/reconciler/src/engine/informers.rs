//! One watch per kind: full objects for the controllers, metadata for all other kinds.
//!
//! When a CRD or an APIService changes, API discovery runs again, and then at growing intervals: a server's discovery
//! documents may lag behind the event, and those of another server even more.
//! Not here: processing events (engine.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{SelectAll, StreamExt as _, unfold};
use futures_util::{FutureExt as _, Stream};
use kubeclient::{ApiResource, Client, Delivery, Error, Informer, InformerEvent, InformerOptions, Served};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use crate::kinds::{Content, Kind};

/// Interval of API discovery if no CRD changes.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(600);
/// The first interval after a change of a CRD, and the factor by which each one is longer than the last.
const RECHECK: Duration = Duration::from_secs(1);
const RECHECK_GROWTH: u32 = 4;
/// Time for which changes of CRDs are collected: at least this, and longer with each watched kind, because discovery
/// reads all of them.
const SETTLE: Duration = Duration::from_millis(100);
const SETTLE_PER_KIND: Duration = Duration::from_millis(1);
const RETRY: Duration = Duration::from_secs(2);
/// After this time, a kind that was not listed completely no longer delays the garbage collection of others.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER: usize = 64;

/// The source of an event.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) resource: Arc<ApiResource>,
    /// The controllers' kinds that it provides.
    pub(super) kind: Option<Kind>,
    /// False if the watch has only some of the objects.
    pub(super) complete: bool,
}

pub(super) type Event = (Source, Delivery);

pub(super) enum Wake {
    Event(Event),
    Served(Served),
    /// A timer has ended.
    Time,
}

type DiscoveryRequest = Pin<Box<dyn Future<Output = Result<Served, Error>> + Send>>;

pub(super) struct Informers {
    client: Client,
    term: CancellationToken,
    /// Whether all kinds are watched.
    all_resources: bool,
    events: SelectAll<Pin<Box<dyn Stream<Item = Event> + Send>>>,
    watches: BTreeMap<String, Watch>,
    /// The watches whose initial list is not complete, with its deadline.
    unsynced: BTreeMap<String, Instant>,
    /// A running request for the list of kinds.
    discovery: Option<DiscoveryRequest>,
    next_discovery: Instant,
    /// The pause after the next discovery.
    interval: Duration,
}

struct Watch {
    /// Stops the informer when the kind is removed.
    _stop: DropGuard,
    kind: Option<Kind>,
}

fn key(source: &Source) -> String {
    // Several kinds may be parts of the same resource.
    let part = source.kind.filter(|_| !source.complete).map(|kind| format!(" {kind:?}")).unwrap_or_default();
    format!("{}/{}{part}", source.resource.api_version(), source.resource.plural)
}

/// Kinds that can be owners or dependents: all that can be watched and deleted, except events.
fn is_collected(resource: &ApiResource) -> bool {
    let is_event = resource.plural == "events" && matches!(&*resource.group, "" | "events.k8s.io");
    resource.preferred && ["list", "watch", "delete"].iter().all(|verb| resource.has(verb)) && !is_event
}

impl Informers {
    pub(super) fn new(
        client: Client,
        kinds: &BTreeSet<Kind>,
        all_resources: bool,
        term: CancellationToken,
    ) -> Informers {
        let mut informers = Informers {
            client,
            term,
            all_resources,
            events: SelectAll::new(),
            watches: BTreeMap::new(),
            unsynced: BTreeMap::new(),
            discovery: None,
            next_discovery: Instant::now(),
            interval: DISCOVERY_INTERVAL,
        };
        for kind in kinds {
            let complete = !matches!(kind.row().content, Content::Selected(_));
            let source = Source { resource: Arc::new(kind.resource()), kind: Some(*kind), complete };
            informers.start(source, kind.row().content);
        }
        informers
    }

    fn start(&mut self, source: Source, content: Content) {
        let stop = self.term.child_token();
        let resource = &source.resource;
        let mut api = self.client.api(&resource.group, &resource.version, &resource.plural);
        let mut options = InformerOptions { buffer: BUFFER, ..InformerOptions::default() };
        match content {
            Content::Full => {}
            Content::Metadata => api = api.metadata_only(),
            Content::Selected(fields) => options.field_selector = fields.to_owned(),
        }
        let informer = Informer::start(api, options, stop.clone());
        self.watches.insert(key(&source), Watch { _stop: stop.drop_guard(), kind: source.kind });
        self.unsynced.insert(key(&source), Instant::now() + SYNC_TIMEOUT);
        self.events.push(Box::pin(unfold((informer, source), |(mut informer, source)| async move {
            let event = informer.next_delivery().await?;
            Some(((source.clone(), event), (informer, source)))
        })));
    }

    /// Starts and stops watches for changed kinds.
    fn update(&mut self, served: &Served) {
        let wanted = served.resources.iter().filter(|resource| is_collected(resource)).cloned();
        let sources =
            wanted.map(|resource| Source { resource: Arc::new(resource), kind: None, complete: true });
        let wanted: BTreeMap<String, Source> = sources.map(|source| (key(&source), source)).collect();
        if served.complete {
            self.watches.retain(|known, watch| watch.kind.is_some() || wanted.contains_key(known));
            self.unsynced.retain(|known, _| self.watches.contains_key(known));
            self.discover_within(self.interval);
            self.interval = DISCOVERY_INTERVAL.min(self.interval * RECHECK_GROWTH);
        } else {
            self.discover_within(RETRY);
        }
        for (name, source) in wanted {
            if !self.watches.contains_key(&name) {
                self.start(source, Content::Metadata);
            }
        }
    }

    fn discover_within(&mut self, pause: Duration) {
        self.next_discovery = self.next_discovery.min(Instant::now() + pause);
    }

    /// The next event. Cancel safe.
    pub(super) async fn next(&mut self) -> Wake {
        if self.all_resources && self.discovery.is_none() && Instant::now() >= self.next_discovery {
            self.next_discovery = Instant::now() + DISCOVERY_INTERVAL;
            let client = self.client.clone();
            self.discovery = Some(Box::pin(async move { client.served().await }));
        }
        let due = (self.all_resources && self.discovery.is_none()).then_some(self.next_discovery);
        let wake = due.into_iter().chain(self.unsynced_until()).min();
        let Informers { events, discovery, .. } = self;
        let answer = async {
            match discovery {
                Some(discovery) => discovery.as_mut().await,
                None => std::future::pending().await,
            }
        };
        let timer = async {
            match wake {
                Some(wake) => tokio::time::sleep_until(wake).await,
                None => std::future::pending().await,
            }
        };
        let answer = tokio::select! {
            event = events.next(), if !events.is_empty() => {
                return self.note_event(event).map_or(Wake::Time, Wake::Event);
            }
            answer = answer => answer,
            () = timer => return Wake::Time,
        };
        self.discovery = None;
        match answer {
            Ok(served) => {
                self.update(&served);
                Wake::Served(served)
            }
            Err(error) => {
                warn!(%error, "API discovery failed, retrying");
                self.discover_within(RETRY);
                Wake::Time
            }
        }
    }

    /// An event that has already arrived.
    pub(super) fn ready(&mut self) -> Option<Event> {
        let event = self.events.next().now_or_never().flatten();
        self.note_event(event)
    }

    /// A change of a CRD or an APIService may add or remove a kind.
    fn note_event(&mut self, event: Option<Event>) -> Option<Event> {
        if let Some((source, Delivery { event: Some(event), .. })) = &event {
            if matches!(event, InformerEvent::Synced) {
                self.unsynced.remove(&key(source));
            }
            if matches!(&*source.resource.plural, "customresourcedefinitions" | "apiservices") {
                let kinds = u32::try_from(self.watches.len()).unwrap_or(u32::MAX);
                self.discover_within(SETTLE.max(SETTLE_PER_KIND * kinds));
                self.interval = RECHECK;
            }
        }
        event
    }

    /// The time until which unknown owners may still be listed.
    pub(super) fn unsynced_until(&self) -> Option<Instant> {
        let now = Instant::now();
        self.unsynced.values().copied().filter(|until| *until > now).max()
    }
}
