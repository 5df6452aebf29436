//! Shows the history of objects of the API and of keys of the store, and returns them to what they were.
//!
//! Invariant: all of it only asks a running cluster, with the caller's own rights.
//! Not here: the search (crate `backup`).

// Asking.
mod keys;
mod objects;
mod window;

// Deciding.
mod content;
mod kinds;
mod moment;
mod plan;
mod scope;
mod stateful_sets;

// Writing.
mod revert;
mod revive;

use anyhow::{Result, bail};
use backup::Moment;
use similar::TextDiff;
use terminal::{printable, printable_lines, say};

pub use self::keys::{Store, StoreAccess};
pub use self::objects::Cluster;
use self::plan::{Goal, Plan};
pub use self::revert::{Consent, revert};
use self::revive::{Mode, Tally};
use self::scope::Scope;
pub use self::scope::Selection;

/// After this time, the difference between two versions is no longer the shortest one.
const DIFF_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// One change, of an object or a key.
struct Step {
    moment: Moment,
    action: Action,
    manager: Option<String>,
    /// The version after it; `None` if there is none, or it is unreadable.
    text: Option<String>,
    error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, serde::Deserialize)]
#[serde(rename_all = "UPPERCASE")]
enum Action {
    Added,
    Modified,
    Deleted,
}

/// Which keys to bring back.
#[derive(Clone, Copy)]
pub struct Options {
    /// Whether the name is the beginning of names.
    pub prefix: bool,
    /// Leaves out what was deleted before.
    pub since: Option<Moment>,
    pub dry_run: bool,
}

pub async fn show_key(store: &StoreAccess, key: &str, limit: u32) -> Result<()> {
    let (steps, limits) = keys::steps(store, key, limit + 1).await?;
    show(&format!("key {key}"), &steps, &limits, limit)
}

pub async fn show_object(cluster: &Cluster, kind: &str, name: &str, limit: u32) -> Result<()> {
    let (steps, limits) = cluster.steps(kind, name, limit + 1).await?;
    show(&format!("{kind} {name}"), &steps, &limits, limit)
}

/// `steps` may have one more than `limit`, from which the oldest one differs.
fn show(subject: &str, steps: &[Step], limits: &[String], limit: u32) -> Result<()> {
    say_limits(limits);
    if steps.is_empty() {
        bail!("no change of {subject} is known");
    }
    if steps.len() > limit as usize {
        say("There are older changes; --limit shows more.");
    }
    for (place, step) in steps.iter().enumerate().take(limit as usize).rev() {
        say(&step.describe("", steps.get(place + 1).and_then(|earlier| earlier.text.as_deref())));
    }
    Ok(())
}

pub async fn keys(store: &StoreAccess, key: &str, options: Options) -> Result<()> {
    keys::undelete(store, key, options).await
}

/// Brings back what was deleted at `since` or later; without it, what the last deletions have taken.
pub async fn objects(
    cluster: Cluster,
    selection: &Selection,
    since: Option<Moment>,
    is_dry_run: bool,
) -> Result<()> {
    let since = since.map(|since| Moment { revision: (since.revision - 1).max(0), ..since });
    let Tally { done, failed, differing, existing, .. } =
        reach(cluster, selection, Goal::Undelete { since }, is_dry_run).await?;
    if let Some(label) = existing.filter(|_| done + failed == 0) {
        bail!("{label} exists; `history` shows its former versions");
    }
    say_differing(differing);
    conclude(done, failed, is_dry_run)
}

/// Definitions come first, because the past of their objects can be read only while they are served.
async fn reach(mut cluster: Cluster, selection: &Selection, goal: Goal, is_dry_run: bool) -> Result<Tally> {
    let scope = Scope::of(&cluster, selection).await?;
    let (mut plan, mut tally) = (Plan::make(&cluster, &scope, goal).await?, Tally::default());
    revert::check_volumes(&cluster, &plan, "nothing was changed").await?;

    let definitions = if is_dry_run { Vec::new() } else { plan.take_missing_definitions() };
    if !definitions.is_empty() {
        revive::create_all(&cluster, &definitions, &mut tally).await;
        cluster.wait_until_served(&definitions).await?;
        plan = Plan::make(&cluster, &scope, goal).await?;
        plan.objects.retain(|former| definitions.iter().all(|done| done.label() != former.label()));
        revert::check_volumes(&cluster, &plan, "only the CRDs were restored").await?;
    }

    say_limits(&plan.notes);
    plan.obstacles.iter().for_each(|obstacle| say(&printable(&obstacle.text)));
    tally.failed += plan.obstacles.len();
    revive::run(&cluster, &plan, if is_dry_run { Mode::DryRun } else { Mode::Write }, &mut tally).await;
    Ok(tally)
}

/// Prints how each object differs from what it was.
pub async fn show_changes(cluster: &Cluster, selection: &Selection, since: Moment) -> Result<()> {
    let scope = Scope::of(cluster, selection).await?;
    let window = scope.read(cluster, window::Query::changes(since)).await?;
    say_limits(&window.limits);

    let mut count = 0;
    for past in window.objects.iter().filter(|past| scope.has(past) && past.is_of_users()) {
        let (now, then) = (&past.changes[0], past.former());
        let text = |object| yaml::encode(&content::of(&past.resource, object));
        let (old, new) = (then.map(text), now.object.as_ref().map(text));
        if old == new && now.error.is_none() {
            continue;
        }

        let action = match past.existed {
            _ if now.action == Action::Deleted => Action::Deleted,
            Some(false) => Action::Added,
            _ => Action::Modified,
        };
        let step = Step { moment: now.moment(), action, manager: None, text: new, error: now.error.clone() };
        say(&step.describe(&format!("{}, ", past.label()), old.as_deref()));
        count += 1;
    }
    say(&format!("\n{count} changed since revision {}", window.since_revision));
    Ok(())
}

fn say_differing(count: usize) {
    if count > 0 {
        say(&format!("{count} not as before, as named above"));
    }
}

fn say_limits(limits: &[String]) {
    limits.iter().for_each(|limit| say(&printable(limit)));
}

/// The last line of `undelete`.
fn conclude(done: usize, failed: usize, is_dry_run: bool) -> Result<()> {
    match (done, failed) {
        (0, 0) => bail!("nothing to bring back"),
        (_, 0) if is_dry_run => say(&format!("{done} would come back; nothing was changed")),
        (_, 0) => say(&format!("{done} came back")),
        _ => bail!("{failed} of {} failed", done + failed),
    }
    Ok(())
}

impl Step {
    fn describe(&self, subject: &str, earlier: Option<&str>) -> String {
        let action = match self.action {
            Action::Added => "created",
            Action::Modified if earlier.is_none() => "the oldest known version, written",
            Action::Modified => "changed",
            Action::Deleted => "deleted",
        };
        let by =
            self.manager.as_ref().map(|manager| format!(" by {}", printable(manager))).unwrap_or_default();
        let mut text = format!("\n{}{}: {action}{by}", printable(subject), self.moment);
        if let Some(error) = &self.error {
            text.push_str(&format!("\n  unreadable: {}", printable(error)));
        }
        let Some(new) = &self.text else { return text };
        let old = earlier.filter(|_| self.action == Action::Modified).unwrap_or_default();
        let difference = TextDiff::configure().timeout(DIFF_TIME_MAX).diff_lines(old, new);
        for (place, group) in difference.grouped_ops(2).iter().enumerate() {
            text.push_str(if place > 0 { "\n  ..." } else { "" });
            for line in group.iter().flat_map(|operation| difference.iter_changes(operation)) {
                text.push_str(&format!("\n{} {}", line.tag(), line.value().trim_end_matches('\n')));
            }
        }
        printable_lines(&text)
    }
}
