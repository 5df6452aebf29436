//! Decides which objects `undelete` brings back, and in which order.
//!
//! Invariants: an object is taken as it was before its deletion began. Dependents come before their owners, so that a
//! controller finds and adopts them instead of making new ones. Not here: the writes (revive.rs).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::meta;
use backup::Moment;
use futures_util::{StreamExt as _, stream};
use kubeclient::ApiResource;
use serde_json::Value;
use terminal::{printable, say};

use super::objects::{Answer, Cluster, Item};
use super::{Action, kinds, say_limits};

/// Changes of a named object among which its last deletion is looked for.
const CHANGES_MAX: u32 = 200;
const KINDS_AT_ONCE: usize = 4;

/// An object as it was.
pub(super) struct Former<'a> {
    pub(super) resource: &'a ApiResource,
    pub(super) object: Value,
    /// When its deletion began.
    pub(super) began: Moment,
    /// Whether the user asked for it by its name.
    pub(super) is_named: bool,
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub(super) objects: Vec<Former<'a>>,
    /// The UIDs that owners have now, by their former ones, for those that exist.
    pub(super) living: BTreeMap<String, String>,
    /// Objects or kinds that cannot come back, as was said.
    pub(super) failed: usize,
    limits: BTreeSet<String>,
}

pub(super) async fn make<'a>(
    cluster: &'a Cluster,
    kind: &str,
    name: Option<&str>,
    is_prefix: bool,
    since: Option<Moment>,
) -> Result<Plan<'a>> {
    let resource = cluster.find(kind).await?;
    let (mut plan, namespace) = (Plan::default(), cluster.namespace_of(resource));
    match name.filter(|_| !is_prefix) {
        Some(name) => plan.add_named(cluster, resource, name, since).await?,
        None => {
            let since =
                since.context("without a whole name, say how far back: --since 10m, or --since-revision")?;
            plan.add(resource, cluster.deleted(resource, namespace, name.unwrap_or_default(), since).await?);
        }
    }
    let first = plan.objects.iter().map(|former| former.began.revision).min();
    if let Some(since) = first.map(|revision| since.unwrap_or(Moment { revision, time_ms: 0 })) {
        if kinds::is_namespace(resource) {
            let names: Vec<String> =
                plan.objects.iter().map(|former| former.meta().name().to_owned()).collect();
            for name in names {
                let contents = plan.search(cluster, &name, since, true).await?;
                plan.objects.extend(contents);
            }
        } else {
            let candidates = plan.search(cluster, namespace, since, false).await?;
            plan.add_dependents(candidates);
        }
    }
    say_limits(&Vec::from_iter(std::mem::take(&mut plan.limits)));
    plan.leave_out(cluster).await?;
    plan.sort();
    Ok(plan)
}

impl<'a> Former<'a> {
    /// The last life of the object; `None` if it was never deleted.
    fn of(resource: &'a ApiResource, item: Item) -> Option<Result<Former<'a>, String>> {
        let label = label(resource, &item.namespace, &item.name);
        let mut changes = item.changes.into_iter().skip_while(|change| change.action != Action::Deleted);
        let (mut began, mut last) = (changes.next()?.moment(), None);
        for change in changes.take_while(|change| change.action != Action::Deleted) {
            let moment = change.moment();
            let Some(object) = change.object else {
                return Some(Err(format!("{label}: FAILED: {}", change.error?)));
            };
            let is_ending = meta::of(&object).deletion_timestamp().is_some();
            last = Some(object);
            if !is_ending {
                break;
            }
            began = moment;
        }
        let former = last.map(|object| Former { resource, object, began, is_named: false });
        Some(former.ok_or_else(|| format!("{label}: FAILED: its last version is older than the history")))
    }

    pub(super) fn meta(&self) -> meta::Meta<'_> {
        meta::of(&self.object)
    }

    pub(super) fn label(&self) -> String {
        label(self.resource, self.meta().namespace(), self.meta().name())
    }
}

fn label(resource: &ApiResource, namespace: &str, name: &str) -> String {
    let kind = resource.kind.to_lowercase();
    if namespace.is_empty() { format!("{kind} {name}") } else { format!("{kind} {namespace}/{name}") }
}

impl<'a> Plan<'a> {
    async fn add_named(
        &mut self,
        cluster: &Cluster,
        resource: &'a ApiResource,
        name: &str,
        since: Option<Moment>,
    ) -> Result<()> {
        let Answer { items, limits, .. } = cluster.history(resource, name, CHANGES_MAX).await?;
        let label = label(resource, cluster.namespace_of(resource), name);
        let current = items.first().and_then(|item| item.changes.first()?.object.as_ref()).map(meta::of);
        let (exists, is_ending) =
            (current.is_some(), current.is_some_and(|now| now.deletion_timestamp().is_some()));
        ensure!(!is_ending, "{label} is still being deleted; wait until it is gone");
        // A namespace that is there again may still lack its contents.
        ensure!(
            !exists || kinds::is_namespace(resource),
            "{label} exists; `history` shows its former versions"
        );
        let former = match items.into_iter().next().and_then(|item| Former::of(resource, item)) {
            Some(Ok(former)) => former,
            unknown => {
                say_limits(&limits);
                bail!(
                    unknown
                        .and_then(Result::err)
                        .unwrap_or_else(|| format!("no deletion of {label} is known"))
                );
            }
        };
        let Moment { revision, time_ms } = former.began;
        let is_earlier = |since: Moment| revision < since.revision || time_ms < since.time_ms;
        ensure!(!since.is_some_and(is_earlier), "{label} was deleted before that, at {}", former.began);
        self.objects.push(Former { is_named: true, ..former });
        Ok(())
    }

    fn add(&mut self, resource: &'a ApiResource, answer: Answer) {
        let found = self.formers(resource, answer, true);
        self.objects.extend(found);
    }

    /// `counts` says whether one that cannot be read is a failure.
    fn formers(
        &mut self,
        resource: &'a ApiResource,
        Answer { items, limits, .. }: Answer,
        counts: bool,
    ) -> Vec<Former<'a>> {
        self.limits.extend(limits);
        let mut found = Vec::new();
        for former in items.into_iter().filter_map(|item| Former::of(resource, item)) {
            match former {
                Ok(former) => found.push(former),
                Err(why) if counts => {
                    say(&printable(&why));
                    self.failed += 1;
                }
                Err(_) => {}
            }
        }
        found
    }

    /// What was deleted in a namespace, or everywhere if it is empty. `needs_all`: all of it is to come back.
    async fn search(
        &mut self,
        cluster: &'a Cluster,
        namespace: &str,
        since: Moment,
        needs_all: bool,
    ) -> Result<Vec<Former<'a>>> {
        let is_searched = |resource: &&ApiResource| {
            (resource.namespaced || namespace.is_empty()) && !kinds::expires(resource)
        };
        let ask = async |resource: &'a ApiResource| {
            (resource, cluster.deleted(resource, namespace, "", since).await)
        };
        let mut answers =
            stream::iter(cluster.resources.iter().filter(is_searched).map(ask)).buffered(KINDS_AT_ONCE);
        let (mut found, mut closed) = (Vec::new(), Vec::new());
        while let Some((resource, answer)) = answers.next().await {
            match answer {
                Ok(answer) => found.extend(self.formers(resource, answer, needs_all)),
                Err(error) => match error.downcast_ref::<kubeclient::Error>() {
                    Some(refusal) if refusal.is_forbidden() => closed.push(resource.plural.as_str()),
                    // Of an aggregated API server, or in another store.
                    Some(refusal) if refusal.is_not_found() => {}
                    _ => return Err(error.context(format!("cannot read the history of {}", resource.plural))),
                },
            }
        }
        if !closed.is_empty() {
            self.limits.insert(format!(
                "You may not read the history of these, so none comes back: {}.",
                closed.join(", ")
            ));
        }
        found.retain(|former| former.began.revision >= since.revision);
        Ok(found)
    }

    fn add_dependents(&mut self, candidates: Vec<Former<'a>>) {
        let mut by_owner: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (place, candidate) in candidates.iter().enumerate() {
            for owner in candidate.meta().owner_references() {
                by_owner.entry(owner.uid.to_owned()).or_default().push(place);
            }
        }
        let mut candidates: Vec<Option<Former<'a>>> = candidates.into_iter().map(Some).collect();
        let mut taken: BTreeSet<String> =
            self.objects.iter().map(|former| former.meta().uid().to_owned()).collect();
        let mut next = 0;
        while let Some(owner) = self.objects.get(next) {
            let dependents = by_owner.remove(owner.meta().uid()).unwrap_or_default();
            let dependents = dependents.into_iter().filter_map(|place| candidates[place].take());
            self.objects.extend(dependents.filter(|former| taken.insert(former.meta().uid().to_owned())));
            next += 1;
        }
    }

    /// Drops what a controller makes anew, and what the garbage collector would delete at once.
    async fn leave_out(&mut self, cluster: &Cluster) -> Result<()> {
        let planned: BTreeSet<String> =
            self.objects.iter().map(|former| former.meta().uid().to_owned()).collect();
        let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        let mut count =
            |former: &Former<'a>, why| *counts.entry((&former.resource.plural, why)).or_default() += 1;
        self.objects.retain(|former| {
            kinds::why_not(former).filter(|_| !former.is_named).inspect(|why| count(former, *why)).is_none()
        });
        let mut asked = BTreeSet::new();
        for former in &self.objects {
            for owner in former
                .meta()
                .owner_references()
                .filter(|owner| !planned.contains(owner.uid) && asked.insert(owner.uid))
            {
                let group = owner.api_version.rsplit_once('/').map_or("", |(group, _)| group);
                let Some(resource) =
                    cluster.resources.iter().find(|known| known.group == group && known.kind == owner.kind)
                else {
                    continue;
                };
                let api = cluster.client.api(group, &resource.version, &resource.plural);
                let api = if resource.namespaced { api.namespace(former.meta().namespace()) } else { api };
                let now = api
                    .get_opt(owner.name)
                    .await
                    .with_context(|| format!("cannot read the owner of {}", former.label()))?;
                self.living.extend(now.map(|now| (owner.uid.to_owned(), meta::of(&now).uid().to_owned())));
            }
        }
        loop {
            let kept: BTreeSet<String> =
                self.objects.iter().map(|former| former.meta().uid().to_owned()).collect();
            let is_there = |uid: &str| kept.contains(uid) || self.living.contains_key(uid);
            let is_garbage = |former: &mut Former<'a>| {
                let mut owners = former.meta().owner_references().peekable();
                !former.is_named && owners.peek().is_some() && !owners.any(|owner| is_there(owner.uid))
            };
            let garbage: Vec<Former<'a>> = self.objects.extract_if(.., is_garbage).collect();
            garbage.iter().for_each(|former| count(former, "their owners do not come back"));
            if garbage.is_empty() {
                break;
            }
        }
        counts
            .iter()
            .for_each(|((plural, why), count)| say(&format!("{plural} ({count}): left out, because {why}")));
        Ok(())
    }

    fn sort(&mut self) {
        let mut ranks: BTreeMap<String, usize> = self
            .objects
            .iter()
            .map(|former| (former.meta().uid().to_owned(), kinds::rank(former.resource)))
            .collect();
        // Owners may form a circle, so this is not repeated until nothing changes.
        for _ in 0..kinds::OWNERS_DEPTH_MAX {
            for former in &self.objects {
                let least = ranks[former.meta().uid()] + 1;
                for owner in former.meta().owner_references() {
                    // A namespace stays first.
                    if let Some(rank) = ranks.get_mut(owner.uid).filter(|rank| **rank > 0) {
                        *rank = least.max(*rank);
                    }
                }
            }
        }
        self.objects.sort_by_key(|former| ranks[former.meta().uid()]);
    }
}
