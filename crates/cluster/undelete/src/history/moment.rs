//! Finds the moment just before the last deletions in a scope began.
//!
//! Deletions belong together while each follows the one before at once, as those of `kubectl delete -f` do, and no
//! object of a user was created or edited between them. So the state at that moment lacks nothing that came later.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use backup::Moment;

use super::objects::Cluster;
use super::scope::{Scope, Subject};
use super::window::{Past, Query, last_life};
use super::{Action, content, kinds};

const PAUSE_MS_MAX: i64 = 1500;
/// Earlier deletions within this time are named.
const LOOK_BACK_MS: i64 = 60_000;
const CHANGES_MAX: u32 = 50;
/// The last deletion is searched in the last 10 minutes, in the last day, then in all of the history.
const AGES_MS: [Option<i64>; 3] = [Some(600_000), Some(86_400_000), None];

pub(super) struct Beginning {
    /// The first step of the deletions.
    pub(super) moment: Moment,
    /// A sentence about deletions shortly before, which do not come back.
    pub(super) hint: Option<String>,
}

/// A change that a user has made or caused.
struct Event<'a> {
    past: &'a Past,
    moment: Moment,
    /// For a step of a deletion, the revision of its first step.
    deletion: Option<i64>,
}

/// When the deletion of the last object in the scope began.
pub(super) async fn last_deletion(cluster: &Cluster, scope: &Scope) -> Result<Moment> {
    let is_release = matches!(scope.subject, Subject::Release(_));
    for age_ms in AGES_MS {
        let time_ms = age_ms.map_or(0, |age_ms| jiff::Timestamp::now().as_millisecond() - age_ms);
        // Helm may keep the record of a release that it has uninstalled.
        let query = Query { only_deleted: !is_release, ..Query::deletions(Moment { revision: 0, time_ms }) };
        let window = scope.read_own_kind(cluster, query).await?;

        let deletions = window.objects.iter().filter(|past| scope.has(past)).filter_map(|past| {
            let (began, _) = last_life(&past.resource, &past.changes)?;
            Some((is_release || past.is_of_users(), began))
        });
        if let Some((_, began)) = deletions.max_by_key(|(is_of_users, began)| (*is_of_users, began.revision))
        {
            return Ok(began);
        }
        if window.since_revision == 0 {
            super::say_limits(&window.limits);
            break;
        }
    }
    None.context("nothing to bring back: no such deletion is known")
}

/// Goes back from the deletion that began at `last`.
pub(super) async fn beginning(cluster: &Cluster, scope: &Scope, last: Moment) -> Result<Beginning> {
    if !scope.has_many() || last.time_ms == 0 {
        return Ok(Beginning { moment: last, hint: None });
    }
    let since = Moment { revision: 0, time_ms: last.time_ms - LOOK_BACK_MS };
    let query =
        Query { since, until_revision: Some(last.revision - 1), only_deleted: false, limit: CHANGES_MAX };
    let window = scope.read(cluster, query).await?;

    let own = window.objects.iter().filter(|past| scope.has(past) && past.is_of_users());
    let mut events: Vec<Event<'_>> = own.flat_map(events).collect();
    events.sort_by_key(|event| std::cmp::Reverse(event.moment.revision));

    let (mut moment, mut first_step) = (last, last.revision);
    for event in &events {
        let follows =
            moment.time_ms - event.moment.time_ms <= PAUSE_MS_MAX || event.moment.revision >= first_step;
        let Some(began) = event.deletion.filter(|_| follows) else { break };
        (moment, first_step) = (event.moment, first_step.min(began));
    }

    let is_gone = |past: &Past| past.changes[0].action == Action::Deleted;
    let earlier =
        events.iter().filter(|event| event.moment.revision < moment.revision && is_gone(event.past));
    Ok(Beginning {
        moment,
        hint: hint(earlier.filter_map(|event| Some((event.past.label(), event.deletion?)))),
    })
}

fn events(past: &Past) -> Vec<Event<'_>> {
    let within = past.changes.len() - usize::from(past.existed == Some(true));
    let is_ending = |place: usize| {
        past.changes.get(place).is_some_and(|change| match &change.object {
            Some(object) => kinds::is_ending(&past.resource, object),
            None => change.action == Action::Deleted,
        })
    };
    let content = |place: usize| Some(content::of(&past.resource, past.changes.get(place)?.object.as_ref()?));

    let mut events = Vec::new();
    for (place, change) in past.changes[..within].iter().enumerate() {
        if is_ending(place) {
            let first = (place..within).take_while(|place| is_ending(*place)).last().unwrap_or(place);
            events.push(Event {
                past,
                moment: change.moment(),
                deletion: Some(past.changes[first].revision),
            });
        } else if content(place) != content(place + 1) {
            events.push(Event { past, moment: change.moment(), deletion: None });
        }
    }
    events
}

/// Of objects, each with the revision at which its deletion began.
fn hint(earlier: impl Iterator<Item = (String, i64)>) -> Option<String> {
    let (labels, revisions): (BTreeSet<String>, BTreeSet<i64>) = earlier.unzip();
    let first = revisions.first()?;
    let labels = Vec::from_iter(labels).join(", ");
    Some(format!("Deleted shortly before, and left out unless you add --since-revision {first}: {labels}."))
}
