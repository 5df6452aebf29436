//! Compares a scope as it was at one moment with the present, and decides what is written, in which order.
//!
//! Invariants: an object is taken as it was at the moment, never while it was being deleted. Dependents come before
//! their owners, so that a controller finds and adopts them instead of making new ones.
//! Not here: the writes (revive.rs).

mod claims;
mod owners;
mod revert;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::meta;
use backup::Moment;
use futures_util::{StreamExt as _, stream};
use kubeclient::ApiResource;
use serde_json::Value;

use super::objects::{Answer, Cluster};
use super::scope::{Scope, Subject};
use super::window::{Past, Query, Window, label, last_life, reference};
use super::{content, kinds, moment, say_limits, stateful_sets};

/// Changes of a named object among which its last deletion is looked for.
const CHANGES_MAX: u32 = 200;
const READS_AT_ONCE: usize = 8;

#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// What was deleted after `since` exists again, also if it was created after it. What exists stays as it is.
    Undelete { since: Option<Moment> },
    /// Everything is as it was then.
    Revert { to: Moment },
}

/// An object as it was.
#[derive(Clone)]
pub(super) struct Former {
    pub(super) resource: ApiResource,
    pub(super) object: Value,
    /// The change before which it was like that.
    pub(super) before: Moment,
    /// Whether it was changed again before it was deleted.
    pub(super) is_outdated: bool,
    /// Whether the user asked for it by its name.
    pub(super) is_named: bool,
    /// Whether it is work that has finished, possibly after the moment.
    pub(super) would_run_again: bool,
    /// Whether it is a deleted Job of which some pods had succeeded.
    has_completions: bool,
    /// The ordinals of the pods that the deletion of a StatefulSet has left running.
    pub(super) orphans: Range<i64>,
    /// For a revert, the last version of a deleted Secret.
    pub(super) last: Option<Value>,
    /// The object that has its name now.
    pub(super) present: Option<Value>,
}

/// A reason why an object cannot come back, or why a revert is unsafe.
#[derive(Clone)]
pub(super) struct Obstacle {
    pub(super) text: String,
    /// The references of the objects whose exclusion avoids it.
    pub(super) causes: Vec<String>,
}

#[derive(Clone, Default)]
pub(super) struct Plan {
    pub(super) objects: Vec<Former>,
    /// Whether objects that exist are changed.
    pub(super) overwrites: bool,
    /// The objects that were created after the moment, which `revert` deletes.
    pub(super) surplus: Vec<Former>,
    /// Later objects that are deleted before the writes, because they could reject one or hold what it needs.
    pub(super) blockers: Vec<Former>,
    /// Later objects that stay, each with the reason.
    pub(super) kept: Vec<(Former, String)>,
    /// The revision that a revert returns to.
    pub(super) revision: i64,
    /// The references of the changed objects that were in the scope at the moment, with their dependents.
    pub(super) members: BTreeSet<String>,
    /// The UIDs of the changed objects that existed at the moment and had no controller.
    pub(super) independent: BTreeSet<String>,
    /// Why a revert must not run unattended.
    pub(super) needs_consent: Option<String>,
    /// The present UID of each owner that exists, by its former UID.
    pub(super) living: BTreeMap<String, String>,
    /// Sentences about the plan, and about what it leaves out.
    pub(super) notes: Vec<String>,
    pub(super) obstacles: Vec<Obstacle>,
    /// What the preview of a revert warns of.
    pub(super) warnings: Vec<String>,
    /// Bound claims outside the scope, which a restored StatefulSet may need.
    pub(super) outside_claims: Vec<Former>,
}

impl Obstacle {
    pub(super) fn caused_by(former: &Former, why: &str) -> Obstacle {
        Obstacle { text: format!("{}: {why}", former.label()), causes: vec![former.reference()] }
    }
}

impl Former {
    fn new(resource: &ApiResource, object: &Value, before: Moment) -> Former {
        let (resource, object) = (resource.clone(), object.clone());
        Former {
            resource,
            object,
            before,
            is_outdated: false,
            is_named: false,
            would_run_again: false,
            has_completions: false,
            orphans: 0..0,
            last: None,
            present: None,
        }
    }

    pub(super) fn meta(&self) -> meta::Meta<'_> {
        meta::of(&self.object)
    }

    pub(super) fn label(&self) -> String {
        label(&self.resource, self.meta().namespace(), self.meta().name())
    }

    pub(super) fn reference(&self) -> String {
        reference(&self.resource, self.meta().namespace(), self.meta().name())
    }

    /// Whether it was deleted. Another object may have its name now.
    fn is_deleted(&self) -> bool {
        self.present.as_ref().is_none_or(|present| meta::of(present).uid() != self.meta().uid())
    }

    pub(super) fn is_used_by(&self, user: &Value) -> bool {
        ["", meta::of(user).namespace()].contains(&self.meta().namespace())
            && content::refers_to(&user["spec"], &self.resource.kind.to_lowercase(), self.meta().name())
    }

    /// Returns `present` with the former content. It keeps its identity, owners, finalizers, status and allocations.
    pub(super) fn build_update(&self, present: &Value) -> Value {
        let mut update = self.object.clone();
        update["metadata"] = present["metadata"].clone();
        // Without the status subresource, an update would write the old status.
        if let Some(status) = present.get("status") {
            update["status"] = status.clone();
        }
        for field in ["labels", "annotations"] {
            meta::of_mut(&mut update).set(field, self.meta().field(field).cloned());
        }
        kinds::keep_allocations(&self.resource, &mut update, present);
        update
    }

    /// Returns the fields of `present` that an update would change.
    pub(super) fn find_updates(&self, present: &Value) -> Option<String> {
        content::difference(&self.resource, &self.build_update(present), present)
    }

    /// The fields in which `present` is not as it was.
    pub(super) fn difference(&self, present: &Value) -> Option<String> {
        content::difference(&self.resource, &self.object, present)
    }
}

impl Plan {
    pub(super) async fn make(cluster: &Cluster, scope: &Scope, goal: Goal) -> Result<Plan> {
        let mut plan = match goal {
            Goal::Undelete { since } => Plan::of_undelete(cluster, scope, since).await?,
            Goal::Revert { to } => Plan::of_revert(cluster, scope, to).await?,
        };
        plan.leave_out_by_kind();
        plan.read_present(cluster).await?;
        plan.leave_out_by_owners(cluster).await?;
        plan.check_namespace(cluster, scope, goal).await?;
        plan.add_retained_claims(cluster, scope).await?;
        plan.check_partial_jobs();
        plan.sort();
        Ok(plan)
    }

    /// Without their namespace, all creations would fail with the same error.
    async fn check_namespace(&self, cluster: &Cluster, scope: &Scope, goal: Goal) -> Result<()> {
        let name = scope.namespace.as_str();
        let is_restored =
            |former: &Former| kinds::is_namespace(&former.resource) && former.meta().name() == name;
        let needs_it = |former: &Former| former.present.is_none() && former.meta().namespace() == name;
        if name.is_empty() || self.objects.iter().any(is_restored) || !self.objects.iter().any(needs_it) {
            return Ok(());
        }
        let command = match goal {
            Goal::Undelete { .. } => format!("undelete namespace {name}"),
            Goal::Revert { .. } => format!("revert namespace {name} --to-revision {}", self.revision),
        };
        ensure!(
            !cluster.is_missing(cluster.find("namespaces").await?, "", name).await?,
            "nothing was changed, because namespace {name} was deleted. Restore it with its contents first: binnacle {command}"
        );
        Ok(())
    }

    /// The objects that a revert creates or updates.
    pub(super) fn writes(&self) -> impl Iterator<Item = &Former> {
        self.objects
            .iter()
            .filter(|former| former.present.as_ref().is_none_or(|now| former.find_updates(now).is_some()))
    }

    pub(super) fn deletions(&self) -> impl Iterator<Item = &Former> {
        self.blockers.iter().chain(&self.surplus)
    }

    pub(super) fn take_missing_definitions(&mut self) -> Vec<Former> {
        self.objects
            .extract_if(.., |former| kinds::is_definition(&former.resource) && former.present.is_none())
            .collect()
    }

    async fn of_undelete(cluster: &Cluster, scope: &Scope, since: Option<Moment>) -> Result<Plan> {
        let mut plan = Plan::default();
        let named = match &scope.subject {
            Subject::Named(name) => Some(find_named(cluster, scope, name, since).await?),
            _ => None,
        };

        let moment = match since {
            Some(since) => since,
            None => {
                let last = match &named {
                    Some(named) => named.before,
                    None => moment::last_deletion(cluster, scope).await?,
                };
                let beginning = moment::beginning(cluster, scope, last).await?;
                plan.notes.extend(beginning.hint);
                Moment { revision: beginning.moment.revision - 1, time_ms: 0 }
            }
        };

        let only_deleted = !matches!(scope.subject, Subject::Release(_));
        let window = scope.read(cluster, Query { only_deleted, ..Query::deletions(moment) }).await?;
        plan.add(scope, &window, |past| as_deleted(past, window.since_revision, since.is_some()));

        // The window lacks a named object that was being deleted at the moment already.
        if let Some(named) = named {
            match plan.objects.iter_mut().find(|former| former.label() == named.label()) {
                Some(former) => former.is_named = true,
                None => plan.objects.push(named),
            }
        }
        Ok(plan)
    }

    /// Adds the objects of the scope and all that went with them. `pick` returns `None` for one that does not count.
    fn add<'a>(
        &mut self,
        scope: &Scope,
        window: &'a Window,
        pick: impl Fn(&'a Past) -> Option<Result<Former, &'a str>>,
    ) {
        self.notes.extend(window.limits.iter().cloned());
        if !window.forbidden.is_empty() {
            let kinds = window.forbidden.join(", ");
            self.notes.push(format!("You may not read the history of these, so none comes back: {kinds}."));
        }
        for (definition, count) in window.unserved.iter().filter(|(definition, _)| scope.may_have(definition))
        {
            self.notes.push(format!(
                "{definition} ({count}): can be read once the definition is back: undelete crd {definition}"
            ));
        }

        let mut others = Vec::new();
        for past in &window.objects {
            match (pick(past), scope.has(past)) {
                (Some(Ok(former)), true) => self.objects.push(former),
                (Some(Ok(former)), false) => others.push(former),
                (Some(Err(why)), true) => self.obstacles.push(Obstacle {
                    text: format!("{}: FAILED: {why}", past.label()),
                    causes: vec![past.reference()],
                }),
                _ => {}
            }
        }
        let is_bound_claim = |former: &&Former| {
            kinds::name(&former.resource) == ("", stateful_sets::CLAIMS)
                && !claims::get_volume_name(&former.object).is_empty()
        };
        self.outside_claims = others.iter().filter(is_bound_claim).cloned().collect();
        self.add_dependents(scope, others);
    }

    /// Drops what a controller makes anew.
    fn leave_out_by_kind(&mut self) {
        let mut counts = BTreeMap::<(String, &str), usize>::new();
        self.objects.retain(|former| {
            let Some(why) = kinds::why_not(former).filter(|_| !former.is_named) else { return true };
            if self.overwrites
                && why == kinds::FINISHED
                && (former.is_deleted() || former.would_run_again)
                && former.meta().controller().is_none()
            {
                self.notes.push(format!(
                    "{}: left out, because it had finished, and would run again",
                    former.label()
                ));
            }
            *counts.entry((former.resource.plural.clone(), why)).or_default() += 1;
            false
        });
        if !self.overwrites {
            self.note_left_out(counts);
        }
    }

    fn note_left_out(&mut self, counts: BTreeMap<(String, &str), usize>) {
        let sentence = |((plural, why), count)| format!("{plural} ({count}): left out, because {why}");
        self.notes.extend(counts.into_iter().map(sentence));
    }

    pub(super) async fn read_present(&mut self, cluster: &Cluster) -> Result<()> {
        let read = async |former: &mut Former| {
            let api = cluster.api(&former.resource, former.meta().namespace());
            former.present = match api.get_opt(former.meta().name()).await {
                // A revert knows it from the history. Otherwise the creation shows whether it exists.
                Err(error) if error.is_forbidden() => former.present.take(),
                found => found.with_context(|| format!("cannot read {}", former.label()))?,
            };
            anyhow::Ok(())
        };
        let all = self.objects.iter_mut().chain(&mut self.blockers).chain(&mut self.surplus);
        let outcomes: Vec<Result<()>> = stream::iter(all.map(read)).buffered(READS_AT_ONCE).collect().await;
        outcomes.into_iter().collect()
    }
}

/// The last deletion of the object that the user has named.
async fn find_named(cluster: &Cluster, scope: &Scope, name: &str, since: Option<Moment>) -> Result<Former> {
    let resource = &scope.resource;
    let Answer { items, limits } = cluster.history(resource, name, CHANGES_MAX).await?;
    let (label, changes) =
        (label(resource, &scope.namespace, name), items.first().map_or(&[][..], |item| &item.changes));
    let present = changes.first().and_then(|change| change.object.as_ref());
    ensure!(
        present.is_none_or(|present| meta::of(present).deletion_timestamp().is_none()),
        "{label} is still being deleted; wait until it is gone"
    );

    // One that is there again may still lack its contents, or what an interrupted run has not reached.
    let life = last_life(resource, changes);
    let is_taken = |present: &&Value| match life {
        _ if scope.has_many() || kinds::is_placeholder(resource, present) => false,
        Some((_, Ok(former))) => content::difference(resource, former, present).is_some(),
        _ => true,
    };
    ensure!(present.filter(is_taken).is_none(), "{label} exists; `history` shows its former versions");

    let (began, object) = match life {
        Some((began, Ok(object))) => (began, object),
        unknown => {
            say_limits(&limits);
            match unknown {
                Some((_, Err(why))) => bail!("{label}: FAILED: {why}"),
                _ => bail!("no deletion of {label} is known"),
            }
        }
    };
    let is_earlier = |since: Moment| began.revision <= since.revision || began.time_ms < since.time_ms;
    ensure!(!since.is_some_and(is_earlier), "{label} was deleted before that, at {began}");
    Ok(Former { is_named: true, ..Former::new(resource, object, began) })
}

/// As it was at the moment. If `takes_later`, one that came later is taken as it was before its deletion began.
fn as_deleted(past: &Past, since_revision: i64, takes_later: bool) -> Option<Result<Former, &str>> {
    let (began, last) = last_life(&past.resource, &past.changes)?;
    match past.former() {
        Some(former) if kinds::is_ending(&past.resource, former) => {
            let is_later_life = takes_later && began.revision > since_revision;
            is_later_life.then(|| last.map(|last| Former::new(&past.resource, last, began)))
        }
        Some(former) => {
            let is_outdated =
                last.is_ok_and(|last| content::difference(&past.resource, former, last).is_some());
            let before =
                if is_outdated { Moment { revision: since_revision + 1, time_ms: 0 } } else { began };
            let former = Former::new(&past.resource, former, before);
            let would_run_again = kinds::has_finished_since(&former, past.versions());
            let orphaning = past.versions().find(|version| {
                stateful_sets::has_claims(&former)
                    && meta::of(version).finalizers().any(|name| name == "orphan")
            });
            let orphans = orphaning.map_or(0..0, stateful_sets::ordinals);
            Some(Ok(Former { is_outdated, would_run_again, orphans, ..former }))
        }
        None if past.existed == Some(false) && !takes_later => None,
        None => Some(last.map(|last| Former::new(&past.resource, last, began))),
    }
}
