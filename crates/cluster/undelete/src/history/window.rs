//! Asks the API server for the objects that have changed since a moment, with what they were then.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use apimachinery::meta;
use backup::Moment;
use kubeclient::ApiResource;
use serde::Deserialize;
use serde_json::Value;

use super::objects::{Change, Cluster, escaped};
use super::{Action, kinds};

/// Changes of each deleted object that are asked for. Those before the last one are the steps of its deletion.
const DELETION_STEPS_MAX: u32 = 10;

#[derive(Clone, Copy)]
pub(super) struct Query {
    /// A time, or without one a revision. Later changes count.
    pub(super) since: Moment,
    pub(super) until_revision: Option<i64>,
    pub(super) only_deleted: bool,
    /// Most changes of each object.
    pub(super) limit: u32,
}

/// Where to look. The caller needs the right to the history of `resource`, also with `has_all_kinds`.
pub(super) struct Area<'a> {
    pub(super) resource: &'a ApiResource,
    pub(super) name: &'a str,
    /// Empty for all of them.
    pub(super) namespace: &'a str,
    pub(super) has_all_kinds: bool,
}

#[derive(Default)]
pub(super) struct Window {
    pub(super) since_revision: i64,
    pub(super) objects: Vec<Past>,
    /// Sentences about what the server could not see.
    pub(super) limits: Vec<String>,
    /// Plurals of the kinds that the caller may not read.
    pub(super) forbidden: Vec<String>,
    /// The numbers of objects by the names of definitions that are gone.
    pub(super) unserved: BTreeMap<String, usize>,
}

/// One name, and what has happened to it.
pub(super) struct Past {
    pub(super) resource: ApiResource,
    pub(super) namespace: String,
    pub(super) name: String,
    /// Newest first, at least one. If the object has existed at the moment, the last one wrote what it was then.
    pub(super) changes: Vec<Change>,
    /// At the moment; `None` if the history does not show it.
    pub(super) existed: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Page {
    items: Vec<Item>,
    since_revision: i64,
    limits: Vec<String>,
    forbidden: Vec<String>,
    unserved: BTreeMap<String, usize>,
    #[serde(rename = "continue")]
    rest: Option<String>,
}

#[derive(Deserialize)]
struct Item {
    group: String,
    version: String,
    resource: String,
    namespace: String,
    name: String,
    existed: Option<bool>,
    changes: Vec<Change>,
}

impl Query {
    /// Each changed object as it is, and as it was.
    pub(super) fn changes(since: Moment) -> Query {
        Query { since, until_revision: None, only_deleted: false, limit: 1 }
    }

    pub(super) fn deletions(since: Moment) -> Query {
        Query { since, until_revision: None, only_deleted: true, limit: DELETION_STEPS_MAX }
    }

    fn text(&self, area: &Area<'_>, from: &str) -> String {
        let Query { since, until_revision, only_deleted, limit } = self;
        let since = match since.time() {
            Some(time) => format!("changedSinceTime={time}"),
            None => format!("changedSinceRevision={}", since.revision),
        };
        let until = until_revision.map(|revision| format!("&untilRevision={revision}")).unwrap_or_default();
        let (all_kinds, from) = (area.has_all_kinds, escaped(from));
        format!(
            "{since}{until}&deletedOnly={only_deleted}&limit={limit}&allKinds={all_kinds}&continue={from}"
        )
    }
}

pub(super) async fn read(cluster: &Cluster, area: &Area<'_>, mut query: Query) -> Result<Window> {
    let (mut window, mut next) = (Window::default(), Some(String::new()));
    while let Some(from) = next {
        let page: Value =
            cluster.ask(area.resource, area.namespace, area.name, &query.text(area, &from)).await?;
        let page: Page = serde_json::from_value(page).context("the API server is of an earlier release")?;

        for Item { group, version, resource, namespace, name, existed, changes } in page.items {
            if let Some(known) = cluster.named(&group, &resource).filter(|_| !changes.is_empty()) {
                let resource = ApiResource { version, ..known.clone() };
                window.objects.push(Past { resource, namespace, name, changes, existed });
            }
        }
        for (definition, count) in page.unserved {
            *window.unserved.entry(definition).or_default() += count;
        }
        window.limits.extend(page.limits);
        window.forbidden = page.forbidden;
        window.since_revision = page.since_revision;

        query.since = Moment { revision: page.since_revision, time_ms: 0 };
        next = page.rest;
    }

    window.limits.sort_unstable();
    window.limits.dedup();
    Ok(window)
}

impl Past {
    /// What it was at the moment.
    pub(super) fn former(&self) -> Option<&Value> {
        self.changes.last().filter(|_| self.existed == Some(true))?.object.as_ref()
    }

    /// Newest first.
    pub(super) fn versions(&self) -> impl DoubleEndedIterator<Item = &Value> {
        self.changes.iter().filter_map(|change| change.object.as_ref())
    }

    /// Whether neither a controller nor the cluster itself keeps it.
    pub(super) fn is_of_users(&self) -> bool {
        !kinds::is_machinery(&self.resource)
            && self.versions().all(|object| {
                meta::of(object).controller().is_none() && !kinds::is_made_anew(&self.resource, object)
            })
    }

    pub(super) fn reference(&self) -> String {
        reference(&self.resource, &self.namespace, &self.name)
    }

    pub(super) fn label(&self) -> String {
        label(&self.resource, &self.namespace, &self.name)
    }
}

/// When the last deletion began, and the version before it. `None` if there is no deletion.
pub(super) fn last_life<'a>(
    resource: &ApiResource,
    changes: &'a [Change],
) -> Option<(Moment, Result<&'a Value, &'a str>)> {
    let is_end = |change: &Change| {
        change.action == Action::Deleted
            || change.object.as_ref().is_some_and(|object| kinds::is_uninstalled(resource, object))
    };
    let mut changes = changes.iter().skip_while(|change| !is_end(change));
    let end = changes.next()?;

    let (mut began, mut last) = (end.moment(), end.object.as_ref());
    for change in changes.take_while(|change| change.action != Action::Deleted) {
        let Some(object) = &change.object else {
            return Some((began, Err(change.error.as_deref().unwrap_or_default())));
        };
        last = Some(object);
        if !kinds::is_ending(resource, object) {
            break;
        }
        began = change.moment();
    }
    Some((began, last.ok_or("its last version is older than the history")))
}

pub(super) fn label(resource: &ApiResource, namespace: &str, name: &str) -> String {
    let kind = resource.kind.to_lowercase();
    if namespace.is_empty() { format!("{kind} {name}") } else { format!("{kind} {namespace}/{name}") }
}

/// Identifies an object as `--exclude` takes it. Unlike a label, it tells kinds of different groups apart.
pub(super) fn reference(resource: &ApiResource, namespace: &str, name: &str) -> String {
    let mut kind = resource.kind.to_lowercase();
    if kinds::is_custom(resource) {
        kind = format!("{kind}.{}", resource.group);
    }
    if namespace.is_empty() { format!("{kind}/{name}") } else { format!("{kind}/{namespace}/{name}") }
}
