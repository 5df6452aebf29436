//! The objects that have changed since a moment, each with what it was then, in one search of the past.
//!
//! Parameters: docs/reference/history.md, "The API". Invariant: an object is returned only if the caller may get its
//! history, and list its kind or get the named one. Rights in one namespace reach back only to its creation.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use apimachinery::kinds::{Catalog, Resource};
use apimachinery::status::Status;
use apimachinery::time;
use apirequest::info::query_value;
use apirequest::{Body, response};
use auth::authz::Attributes;
use http::{HeaderValue, Response, StatusCode};
use serde_json::json;
use storage::resources::NAMESPACES;

use super::{Call, SUBRESOURCE, describe, parameter};
use crate::past::{ChangedKey, KeyHistory, KeyWindow, WindowChanges};

const SINCE_REVISION: &str = "changedSinceRevision";
const SINCE_TIME: &str = "changedSinceTime";
/// In the path of a request that names no object.
const ANY_NAME: &str = "-";

/// The objects that a request is about, and that its caller may see.
#[derive(Default)]
struct Area {
    /// Of all keys.
    root: String,
    /// Of the keys that are searched.
    prefix: String,
    /// Empty for the whole cluster.
    namespace: String,
    /// By the prefix of their keys.
    kinds: HashMap<String, Arc<Resource>>,
    /// The prefix and the name of the object in the path, if the caller may read no other of its kind.
    only: Option<(String, String)>,
    /// The prefixes of the other kinds that are served.
    others: Vec<String>,
    /// The plurals of the kinds that the caller may not read.
    closed: Vec<String>,
    /// Whether the caller may know of objects whose definition is gone.
    has_unserved: bool,
    /// The creation of the namespace, if the caller needs rights in it.
    first_revision: Option<i64>,
}

enum Place<'a> {
    Served(&'a Arc<Resource>),
    Unserved { group: &'a str, plural: &'a str },
}

pub(super) fn is_asked_for(call: &Call<'_>) -> bool {
    [SINCE_REVISION, SINCE_TIME].iter().any(|name| query_value(call.query(), name).is_some())
}

pub(super) async fn get(
    call: &Call<'_>,
    store: &dyn KeyHistory,
    limit: u32,
) -> Result<Response<Body>, Status> {
    let revision =
        |name| parameter(call, name, |text| text.parse().ok().filter(|revision: &i64| *revision >= 0));
    let since_revision = revision(SINCE_REVISION)?.unwrap_or(0);
    let since_us = parameter(call, SINCE_TIME, time::parse_us)?;
    let until_revision = revision("untilRevision")?.unwrap_or(i64::MAX);
    let only_deleted = parameter(call, "deletedOnly", |text| text.parse().ok())?.unwrap_or(false);

    let area = Arc::new(Area::of(call, store).await?);
    call.request.notes().withhold_bodies();

    let window = KeyWindow {
        prefix: area.prefix.clone(),
        from: format!("{}{}", area.root, query_value(call.query(), "continue").unwrap_or_default()),
        is_wanted: Arc::new({
            let area = area.clone();
            move |key| area.place_of(key).is_some()
        }),
        since_revision,
        since_ms: since_us.map_or(0, |since_us| (since_us / 1000).max(1)),
        revision_min: area.first_revision.unwrap_or(0),
        until_revision,
        only_deleted,
        limit: limit as usize,
    };
    let changes = store.read_window(window).await.map_err(Status::service_unavailable)?;
    let body = render(call, &area, changes).await;
    Ok(response::bytes(StatusCode::OK, HeaderValue::from_static("application/json"), body))
}

/// As text at once, because trees are many times as large.
async fn render(call: &Call<'_>, area: &Area, changes: WindowChanges) -> Vec<u8> {
    let WindowChanges { since_revision, keys, mut limits, rest } = changes;
    let mut unserved = BTreeMap::<String, usize>::new();
    let mut body = br#"{"items":["#.to_vec();

    for ChangedKey { changes, has_existed } in &keys {
        match changes.first().and_then(|change| area.place_of(&change.key)) {
            Some(Place::Served(resource)) => {
                body.extend((body.last() == Some(&b'}')).then_some(b','));
                let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
                let kind = format!(
                    r#""group":{},"version":{},"resource":{}"#,
                    json!(group),
                    json!(version),
                    json!(plural)
                );
                body.extend(format!(r#"{{{kind},"existed":{},"#, json!(has_existed)).into_bytes());
                describe(call, resource, changes, usize::MAX, &mut body).await;
                body.push(b'}');
            }
            Some(Place::Unserved { group, plural }) => {
                *unserved.entry(format!("{plural}.{group}")).or_default() += 1
            }
            None => {}
        }
    }

    if area.first_revision == Some(since_revision) {
        limits.push(format!(
            "Your rights reach back to the creation of the namespace, at revision {since_revision}."
        ));
    }
    let rest = rest.map(|key| String::from_utf8_lossy(&key[area.root.len()..]).into_owned());
    let others = json!({
        "sinceRevision": since_revision, "limits": limits, "forbidden": area.closed, "unserved": unserved, "continue": rest,
    });
    body.extend_from_slice(b"],");
    body.extend_from_slice(&others.to_string().as_bytes()[1..]);
    body
}

impl Area {
    async fn of(call: &Call<'_>, store: &dyn KeyHistory) -> Result<Area, Status> {
        let cacher = call.server.cacher();
        let has_all_kinds = parameter(call, "allKinds", |text| text.parse().ok())?.unwrap_or(false);
        let own_prefix = cacher.key(call.resource.stored(), "");
        let root = &own_prefix[..own_prefix.len() - call.resource.stored().storage_prefix.len() - 1];
        let mut area = Area {
            root: root.to_owned(),
            prefix: if has_all_kinds { root } else { &own_prefix }.to_owned(),
            namespace: call.request.info().namespace.clone(),
            ..Area::default()
        };

        // Once, and not for each kind that is refused.
        cacher.settle().await;
        let mut created = None;
        if !area.namespace.is_empty() {
            let key = cacher.key(NAMESPACES.v1(), &area.namespace);
            created = store.create_revision(key).await.map_err(Status::service_unavailable)?;
        }

        for resource in stored_kinds(&cacher.catalog()) {
            let prefix = resource.stored().storage_prefix.to_string();
            let is_own = prefix == *call.resource.stored().storage_prefix;
            let is_asked_for = is_own || has_all_kinds && !resource.stored().options().expires;
            let is_within = area.namespace.is_empty() || resource.namespaced || is_own;
            if !is_asked_for || !is_within || !cacher.is_in_main_store(resource.stored()) {
                area.others.push(prefix);
                continue;
            }

            let mut reach = first_revision(call, &resource, "", created).await;
            if reach.is_err() && is_own && call.name != ANY_NAME {
                reach = first_revision(call, &resource, &call.name, created).await;
                area.only = Some((prefix.clone(), call.name.clone()));
            }
            match reach {
                Ok(first) => area.first_revision = area.first_revision.or(first),
                // A tenant may ask for what is in its namespace without rights to the namespace itself.
                Err(refusal) if is_own && prefix != *NAMESPACES.v1().storage_prefix => return Err(refusal),
                Err(_) => {
                    area.closed.push(resource.plural.to_string());
                    area.others.push(prefix);
                    continue;
                }
            }
            area.kinds.insert(prefix, if is_own { call.resource.clone() } else { resource });
        }

        area.has_unserved = has_all_kinds && authorize(call, "*", "*", "", "").await.is_ok();
        Ok(area)
    }

    /// `None` for a key outside of the area.
    fn place_of<'a>(&'a self, key: &'a [u8]) -> Option<Place<'a>> {
        let path = str::from_utf8(key).ok()?.strip_prefix(&self.root)?;
        // A prefix has one segment or two.
        let mut splits = path.match_indices('/').take(2).map(|(at, _)| (&path[..at], &path[at + 1..]));
        let (short, long) = (splits.next()?, splits.next());

        for (prefix, item) in long.into_iter().chain([short]) {
            let Some(resource) = self.kinds.get(prefix) else { continue };
            let is_within = match item.split_once('/') {
                Some((namespace, name)) => resource.namespaced && !name.contains('/') && self.has(namespace),
                // In a namespace, only the namespace itself.
                None => !resource.namespaced && self.has(item),
            };
            let name = item.rsplit('/').next().unwrap_or(item);
            let is_hidden = self.only.as_ref().is_some_and(|(kind, only)| kind == prefix && only != name);
            return (is_within && !is_hidden).then_some(Place::Served(resource));
        }

        let (prefix, item) =
            long.filter(|(prefix, _)| self.has_unserved && !self.others.iter().any(|other| other == prefix))?;
        let (group, plural) = prefix.split_once('/').filter(|(group, _)| group.contains('.'))?;
        let namespace = item.split_once('/').map_or("", |(namespace, _)| namespace);
        self.has(namespace).then_some(Place::Unserved { group, plural })
    }

    fn has(&self, namespace: &str) -> bool {
        self.namespace.is_empty() || self.namespace == namespace
    }
}

/// Each in the version that its group prefers.
fn stored_kinds(catalog: &Catalog) -> Vec<Arc<Resource>> {
    let mut kinds = BTreeMap::new();
    for group in catalog.groups() {
        for resource in group.versions.iter().flat_map(|version| catalog.served(&group.name, version)) {
            if !resource.is_computed() && !resource.strategy.review {
                kinds.entry(&*resource.stored().storage_prefix).or_insert(resource);
            }
        }
    }
    kinds.into_values().cloned().collect()
}

/// How far back the caller's rights reach: `None` is without a limit. `created` is the revision of the namespace.
async fn first_revision(
    call: &Call<'_>,
    resource: &Resource,
    name: &str,
    created: Option<i64>,
) -> Result<Option<i64>, Status> {
    let (group, plural) = (&*resource.group, &*resource.plural);
    match authorize(call, group, plural, "", name).await {
        Ok(()) => Ok(None),
        Err(refusal) if created.is_none() || !resource.namespaced => Err(refusal),
        Err(_) => {
            authorize(call, group, plural, &call.request.info().namespace, name).await.map(|()| created)
        }
    }
}

/// Without a name, for all objects of the kind.
async fn authorize(
    call: &Call<'_>,
    api_group: &str,
    resource: &str,
    namespace: &str,
    name: &str,
) -> Result<(), Status> {
    let of_request = Attributes::of_request(call.request.caller(), call.request.info());
    let past = Attributes { api_group, resource, namespace, name, subresource: SUBRESOURCE, ..of_request };
    let present = Attributes { verb: if name.is_empty() { "list" } else { "get" }, subresource: "", ..past };

    for attributes in [&past, &present] {
        call.server.authorizer().decide(attributes).await.or_refuse(attributes)?;
    }
    Ok(())
}
