//! Shows the history of objects of the API and of keys of the store, and brings deleted ones back.
//!
//! Invariant: both only ask a running cluster, with the caller's own rights. Not here: the search (crate `backup`).

mod keys;
mod kinds;
mod objects;
mod plan;
mod revive;

use anyhow::{Result, bail};
use backup::Moment;
use similar::TextDiff;
use terminal::{printable, printable_lines, say};

pub use self::keys::StoreAccess;
pub use self::objects::Cluster;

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

/// What to bring back.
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
        say(&step.describe(steps.get(place + 1).and_then(|earlier| earlier.text.as_deref())));
    }
    Ok(())
}

pub async fn keys(store: &StoreAccess, key: &str, options: Options) -> Result<()> {
    keys::undelete(store, key, options).await
}

pub async fn objects(cluster: &Cluster, kind: &str, name: Option<&str>, options: Options) -> Result<()> {
    let plan = plan::make(cluster, kind, name, options.prefix, options.since).await?;
    revive::run(cluster, plan, options.dry_run).await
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
    fn describe(&self, earlier: Option<&str>) -> String {
        let action = match self.action {
            Action::Added => "created",
            Action::Modified if earlier.is_none() => "the oldest known version, written",
            Action::Modified => "changed",
            Action::Deleted => "deleted",
        };
        let by =
            self.manager.as_ref().map(|manager| format!(" by {}", printable(manager))).unwrap_or_default();
        let mut text = format!("\n{}: {action}{by}", self.moment);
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
