//! Garbage collection: deletes objects after their owners.
//!
//! Invariants: the graph from the watches only suggests objects to check. Decisions are based on the current state of
//! the object and its owners in the API server, and are executed only if the object has not changed (precondition on
//! uid and resource version). An owner in another namespace counts as absent. A cluster-scoped object that names a
//! namespaced owner is kept. An object is checked again and again while no watch has shown one of its owners, because
//! none may show the deletion either.
//! Not here: relations between objects (`graph`), the decision for an object (`decide`).

mod decide;
mod graph;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use apimachinery::{Value, meta};
use kubeclient::{Api, ApiResource, Client, DeleteOptions, Error, EventType, Patch, Served};
use reconciler::Event;
use reconciler::object::{object_meta, object_meta_mut};
use reconciler::prelude::*;
use serde_json::json;
use tracing::{debug, warn};

use decide::{Action as Verdict, OwnerState, PropagationFinalizer, decide};
use graph::{Graph, Item, Owner, Uid};

/// Pause before an object is checked again that other clients keep changing.
const RETRY: Duration = Duration::from_secs(2);
/// Time for owners to finish a foreground deletion that an object no longer blocks.
const UNBLOCK_PAUSE: Duration = Duration::from_millis(100);
/// Attempts to change an object that other clients change at the same time.
const ATTEMPTS_MAX: usize = 5;
/// Pause before an object is checked again whose owner no watch has shown. Within this range it is the object's age,
/// because the watches mostly catch up with a new owner soon.
const UNSEEN_OWNER_PAUSE_S: RangeInclusive<i64> = 1..=30;
const ABSENT_MAX: usize = 10_000;
const SUSPECTS_AT_ONCE: usize = 1024;

const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";

/// Keys are the uids that the graph suggests.
#[derive(Default)]
pub(crate) struct GarbageCollector {
    graph: Graph,
    absent: Absent,
}

impl Controller for GarbageCollector {
    fn name(&self) -> &'static str {
        "garbage-collector-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[]
    }

    fn affected(&mut self, _: &Cache, _: &Change<'_>, _: &mut Vec<Key>) {}

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        plan(self, context, key)
    }

    fn watches_all_resources(&self) -> bool {
        true
    }

    fn observe(
        &mut self,
        _: &Cache,
        resource: &Arc<ApiResource>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Vec<(Key, u64)> {
        match (old, new) {
            (_, Some(object)) => self.graph.update(Item::of(resource, object)),
            (Some(object), None) => self.graph.remove(&Item::of(resource, object)),
            (None, None) => {}
        }
        Vec::new()
    }

    fn take_keys(&mut self) -> Vec<Key> {
        self.graph.take_suspects(SUSPECTS_AT_ONCE).iter().map(|item| Key::new("", &item.uid)).collect()
    }
}

/// References that led to no owner, with the namespace in which it was expected. The uid alone is not enough: a
/// reference with a wrong name says nothing about the object with that uid.
#[derive(Clone, Debug, Default)]
struct Absent(Arc<Mutex<BTreeSet<(String, Owner)>>>);

impl Absent {
    fn has(&self, place: &(String, Owner)) -> bool {
        self.0.lock().is_ok_and(|absent| absent.contains(place))
    }

    fn insert(&self, place: (String, Owner)) {
        if let Ok(mut absent) = self.0.lock() {
            if absent.len() >= ABSENT_MAX {
                absent.clear();
            }
            absent.insert(place);
        }
    }
}

fn plan(collector: &GarbageCollector, context: &Context<'_>, key: &Key) -> Plan {
    let item = collector.graph.get(&key.name).filter(|item| collector.graph.is_suspect(item));
    let Some(item) = item else { return Plan::default() };
    let pause_s = (context.now.wall_s - item.created_s)
        .clamp(*UNSEEN_OWNER_PAUSE_S.start(), *UNSEEN_OWNER_PAUSE_S.end());
    let (item, served, absent) = (item.clone(), context.cache.served.clone(), collector.absent.clone());
    let relations = Relations {
        gone: item.owners.iter().filter(|owner| collector.graph.is_gone(owner, &item)).cloned().collect(),
        unseen: item
            .owners
            .iter()
            .map(|owner| owner.uid.clone())
            .filter(|uid| collector.graph.get(uid).is_none())
            .collect(),
        has_dependents: collector.graph.has_dependents(&item.uid),
        has_waiting_dependent: !item.deleting && collector.graph.has_waiting_dependent(&item.uid),
        dependents: if item.orphans { collector.graph.dependents(&item.uid) } else { Vec::new() },
        is_blocked: item.deleting && item.foreground && collector.graph.is_blocked(&item.uid),
    };
    let mut plan = Plan { actions: invalid_namespaces(&collector.graph, &item), wake_ms: None };
    let is_unknown = |owner: &Owner| {
        served.find_kind(&owner.api_version, &owner.kind).is_none() && !relations.gone.contains(owner)
    };
    if !item.deleting && item.owners.iter().any(is_unknown) {
        plan.wake_in_s(pause_s);
        return plan;
    }
    plan.push(Action::live("collect", move |client| async move {
        let unseen_owner_pause = Duration::from_secs(pause_s.unsigned_abs());
        let collection = Collection { client, served, absent, relations, unseen_owner_pause };
        collection.collect(&item).await
    }));
    plan
}

/// Warnings about owners that exist in another namespace.
fn invalid_namespaces(graph: &Graph, item: &Item) -> Vec<Action> {
    let namespace = &item.namespace;
    let is_invalid = |owner: &&Owner| graph.get(&owner.uid).is_some_and(|known| !known.may_own_in(namespace));
    let warning = |Owner { api_version, kind, name, uid, .. }: &Owner| {
        let regarding = json!({"apiVersion": item.resource.api_version(), "kind": item.resource.kind,
            "metadata": {"namespace": namespace, "name": item.name, "uid": *item.uid}});
        let owner = format!("[{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}]");
        let text = format!("ownerRef {owner} does not exist in namespace {namespace:?}");
        Action::Event(Event {
            regarding: Arc::new(regarding),
            kind: EventType::Warning,
            reason: "OwnerRefInvalidNamespace".into(),
            text,
        })
    };
    item.owners.iter().filter(is_invalid).map(warning).collect()
}

/// Relations of an object in the graph.
struct Relations {
    /// Owners whose deletion was observed.
    gone: Vec<Owner>,
    /// Owners that the graph lacks.
    unseen: Vec<Uid>,
    has_dependents: bool,
    /// Whether a dependent is being deleted in the foreground, and may wait for an owner of the object.
    has_waiting_dependent: bool,
    /// Dependents to release if the object is deleted with orphaning.
    dependents: Vec<Item>,
    /// Whether a foreground deletion must still wait.
    is_blocked: bool,
}

struct Collection {
    client: Client,
    served: Arc<Served>,
    absent: Absent,
    relations: Relations,
    unseen_owner_pause: Duration,
}

impl Collection {
    /// Does what the object's current state requires.
    async fn collect(&self, item: &Item) -> Result<After, Error> {
        for _ in 0..ATTEMPTS_MAX {
            match self.attempt(item).await {
                Ok(after) => return Ok(after),
                Err(error) if error.is_not_found() => return Ok(After::Change),
                // Another client has changed the object: check it again.
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(After::Time(RETRY))
    }

    async fn attempt(&self, item: &Item) -> Result<After, Error> {
        if item.deleting {
            return self.finish_deletion(item).await.map(|()| After::Change);
        }
        let Some(object) = self.read(item).await? else { return Ok(After::Change) };
        let latest = Item::of(&item.resource, &object);
        if latest.deleting {
            return Ok(After::Change); // the watch will show it
        }
        let mut owners = Vec::with_capacity(latest.owners.len());
        for owner in &latest.owners {
            owners.push((owner.uid.clone(), self.owner_state(item, owner).await?));
        }
        self.follow_owners(item, &latest, object, &owners).await?;
        let is_unseen = |(uid, state): &(Uid, OwnerState)| {
            *state == OwnerState::Solid && self.relations.unseen.contains(uid)
        };
        Ok(if owners.iter().any(is_unseen) { After::Time(self.unseen_owner_pause) } else { After::Change })
    }

    /// Keeps, changes or deletes `object`, which the graph knows as `item`.
    async fn follow_owners(
        &self,
        item: &Item,
        latest: &Item,
        object: Value,
        owners: &[(Uid, OwnerState)],
    ) -> Result<(), Error> {
        let finalizer = match (latest.orphans, latest.foreground) {
            (true, _) => PropagationFinalizer::Orphan,
            (_, true) => PropagationFinalizer::Foreground,
            _ => PropagationFinalizer::None,
        };
        match decide(owners, self.relations.has_dependents, finalizer) {
            Verdict::Keep => Ok(()),
            Verdict::DropReferences(dangling) => self.drop_references(item, &object, &dangling).await,
            Verdict::Delete(policy) => {
                let is_awaited = owners.iter().any(|(_, state)| *state == OwnerState::WaitsForDependents);
                if is_awaited
                    && self.relations.has_waiting_dependent
                    && latest.owners.iter().any(|owner| owner.blocks_deletion)
                {
                    return self.unblock_owners(item, object).await;
                }
                debug!(
                    kind = &*item.resource.kind,
                    name = item.name,
                    policy,
                    "deleting an object whose owners are gone"
                );
                let options = DeleteOptions {
                    uid: item.uid.to_string(),
                    resource_version: meta::of(&object).resource_version().to_owned(),
                    propagation_policy: policy.to_owned(),
                    ..DeleteOptions::default()
                };
                self.api(item).delete(&item.name, &options).await.map(drop)
            }
        }
    }

    fn api(&self, item: &Item) -> Api {
        let row = &item.resource;
        let api = self.client.api(&row.group, &row.version, &row.plural);
        if item.namespace.is_empty() { api } else { api.namespace(&item.namespace) }
    }

    /// The current object, unless another one has its name.
    async fn read(&self, item: &Item) -> Result<Option<Value>, Error> {
        let found = self.api(item).get_opt(&item.name).await?;
        Ok(found.filter(|object| meta::of(object).uid() == &*item.uid))
    }

    async fn owner_state(&self, item: &Item, owner: &Owner) -> Result<OwnerState, Error> {
        if self.relations.gone.contains(owner) {
            return Ok(OwnerState::Absent); // perhaps its whole kind was removed
        }
        let Some(row) = self.served.find_kind(&owner.api_version, &owner.kind) else {
            return Ok(OwnerState::Unknown);
        };
        if row.namespaced && item.namespace.is_empty() {
            warn!(
                kind = &*item.resource.kind,
                name = item.name,
                owner = owner.name,
                "keeping a cluster-scoped object that has a namespaced owner"
            );
            return Ok(OwnerState::Unknown);
        }
        let namespace = if row.namespaced { item.namespace.as_str() } else { "" };
        let place = (namespace.to_owned(), owner.clone());
        if self.absent.has(&place) {
            return Ok(OwnerState::Absent);
        }
        let api = self.client.api(&row.group, &row.version, &row.plural);
        let api = if row.namespaced { api.namespace(namespace) } else { api };
        let found = api.get_opt(&owner.name).await?;
        let Some(object) = found.filter(|object| meta::of(object).uid() == &*owner.uid) else {
            self.absent.insert(place);
            return Ok(OwnerState::Absent);
        };
        let waits = Item::of(&Arc::new(row.clone()), &object).waits_for_dependents();
        Ok(if waits { OwnerState::WaitsForDependents } else { OwnerState::Solid })
    }

    /// `orphan`: removes the references of dependents, then the owner's finalizer. `foregroundDeletion`: waits for the
    /// dependents, which are checked separately.
    async fn finish_deletion(&self, item: &Item) -> Result<(), Error> {
        if item.orphans {
            for dependent in &self.relations.dependents {
                if let Some(object) = self.read(dependent).await? {
                    match self.drop_references(dependent, &object, std::slice::from_ref(&item.uid)).await {
                        Err(error) if !error.is_not_found() => return Err(error),
                        _ => {}
                    }
                }
            }
            self.remove_finalizer(item, ORPHAN).await?;
        }
        if item.foreground && !self.relations.is_blocked {
            self.remove_finalizer(item, FOREGROUND).await?;
        }
        Ok(())
    }

    async fn drop_references(&self, item: &Item, object: &Value, owners: &[Uid]) -> Result<(), Error> {
        let references = object_meta(object).owner_references();
        let kept =
            references.iter().filter(|reference| owners.iter().all(|owner| reference.uid() != &**owner));
        let kept: Vec<&Value> = kept.map(View::json).collect();
        if kept.len() == references.len() {
            return Ok(());
        }
        self.change_metadata(item, object, json!({ "ownerReferences": kept })).await
    }

    /// Breaks what may be a cycle of foreground deletions. The owners go on first, as in upstream; then the graph
    /// suggests the object again.
    async fn unblock_owners(&self, item: &Item, mut object: Value) -> Result<(), Error> {
        let mut metadata = object_meta_mut(&mut object);
        for mut reference in metadata.owner_references().items() {
            if reference.view().block_owner_deletion() == Some(true) {
                reference.block_owner_deletion().set(false);
            }
        }
        let change = json!({"ownerReferences": object_meta(&object).owner_references().json()});
        self.change_metadata(item, &object, change).await?;
        tokio::time::sleep(UNBLOCK_PAUSE).await;
        Ok(())
    }

    async fn remove_finalizer(&self, item: &Item, finalizer: &str) -> Result<(), Error> {
        let Some(object) = self.read(item).await? else { return Ok(()) };
        if !meta::of(&object).has_finalizer(finalizer) {
            return Ok(());
        }
        let kept: Vec<&str> = meta::of(&object).finalizers().filter(|other| *other != finalizer).collect();
        self.change_metadata(item, &object, json!({ "finalizers": kept })).await
    }

    /// Changes the object on condition that it has not changed since it was read.
    async fn change_metadata(&self, item: &Item, object: &Value, mut change: Value) -> Result<(), Error> {
        change["uid"] = json!(*item.uid);
        change["resourceVersion"] = json!(meta::of(object).resource_version());
        self.api(item).patch(&item.name, &Patch::Merge(json!({ "metadata": change }))).await.map(drop)
    }
}
