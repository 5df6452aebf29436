//! Compares a scope as it was at one moment with the present, and decides what is written, in which order.
//!
//! Invariants: an object is taken as it was at the moment, never while it was being deleted. Dependents come before
//! their owners, so that a controller finds and adopts them instead of making new ones.
//! Not here: the writes (revive.rs).

mod owners;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use apimachinery::meta;
use backup::Moment;
use futures_util::{StreamExt as _, stream};
use kubeclient::ApiResource;
use serde_json::Value;

use super::objects::{Answer, Cluster};
use super::scope::{Scope, Subject};
use super::window::{Past, Query, Window, label, last_life};
use super::{content, kinds, moment, say_limits};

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
pub(super) struct Former {
    pub(super) resource: ApiResource,
    pub(super) object: Value,
    /// The change before which it was like that.
    pub(super) before: Moment,
    /// Whether it was changed again before it was deleted.
    pub(super) is_outdated: bool,
    /// Whether the user asked for it by its name.
    pub(super) is_named: bool,
    /// The object that has its name now.
    pub(super) present: Option<Value>,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) objects: Vec<Former>,
    /// Whether objects that exist are changed.
    pub(super) overwrites: bool,
    /// The objects that were created after the moment, which `revert` deletes.
    pub(super) surplus: Vec<Former>,
    /// The present UID of each owner that exists, by its former UID.
    pub(super) living: BTreeMap<String, String>,
    /// Sentences about the plan, and about what it leaves out.
    pub(super) notes: Vec<String>,
    /// Sentences about objects that cannot come back.
    pub(super) failures: Vec<String>,
}

impl Former {
    fn new(resource: &ApiResource, object: &Value, before: Moment) -> Former {
        let (resource, object) = (resource.clone(), object.clone());
        Former { resource, object, before, is_outdated: false, is_named: false, present: None }
    }

    pub(super) fn meta(&self) -> meta::Meta<'_> {
        meta::of(&self.object)
    }

    pub(super) fn label(&self) -> String {
        label(&self.resource, self.meta().namespace(), self.meta().name())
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
        plan.sort();
        Ok(plan)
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

    async fn of_revert(cluster: &Cluster, scope: &Scope, to: Moment) -> Result<Plan> {
        let window = scope.read(cluster, Query::changes(to)).await?;
        // Otherwise an object whose past is not known could be taken for a new one, and be deleted.
        if !window.limits.is_empty() || window.since_revision == 0 {
            say_limits(&window.limits);
            bail!(
                "nothing was changed, because the history does not show all that has happened since that moment"
            );
        }

        let mut plan = Plan { overwrites: true, ..Plan::default() };
        let after = Moment { revision: window.since_revision + 1, time_ms: 0 };
        plan.add(scope, &window, |past| match (past.existed, past.former()) {
            (Some(false), _) => None,
            _ if kinds::is_machinery(&past.resource) && past.resource != scope.resource => None,
            (_, Some(object)) if kinds::is_ending(&past.resource, object) => None,
            (_, Some(object)) => Some(Ok(Former::new(&past.resource, object, after))),
            (_, None) => Some(Err("what it was then cannot be read")),
        });

        for past in window
            .objects
            .iter()
            .filter(|past| past.existed == Some(false) && scope.has(past) && past.is_of_users())
        {
            plan.surplus.extend(
                past.changes[0].object.as_ref().map(|object| Former::new(&past.resource, object, after)),
            );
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
                (Some(Err(why)), true) => self.failures.push(format!("{}: FAILED: {why}", past.label())),
                _ => {}
            }
        }
        self.add_dependents(others);
    }

    /// Drops what a controller makes anew.
    fn leave_out_by_kind(&mut self) {
        let mut counts = BTreeMap::<(String, &str), usize>::new();
        self.objects.retain(|former| {
            let Some(why) = kinds::why_not(former).filter(|_| !former.is_named) else { return true };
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

    async fn read_present(&mut self, cluster: &Cluster) -> Result<()> {
        let read = async |former: &mut Former| {
            let api = cluster.api(&former.resource, former.meta().namespace());
            former.present = match api.get_opt(former.meta().name()).await {
                // The creation shows whether it exists.
                Err(error) if error.is_forbidden() => None,
                found => found.with_context(|| format!("cannot read {}", former.label()))?,
            };
            anyhow::Ok(())
        };
        let outcomes: Vec<Result<()>> =
            stream::iter(self.objects.iter_mut().map(read)).buffered(READS_AT_ONCE).collect().await;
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
            Some(Ok(Former { is_outdated, ..Former::new(&past.resource, former, before) }))
        }
        None if past.existed == Some(false) && !takes_later => None,
        None => Some(last.map(|last| Former::new(&past.resource, last, began))),
    }
}
