//! `binnacle history` and `binnacle undelete`, for objects of the API and for keys of the store.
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

use crate::cli::past::{History, Subject, Undelete};
use crate::shell::{printable, printable_lines, say};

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

pub(crate) async fn show(History { subject, limit }: History) -> Result<()> {
    let (kind, Some(name)) = subject.words()? else { bail!("say whose history: KIND NAME, or key KEY") };
    // One more, from which the oldest one differs.
    let (steps, limits) = match kind {
        keys::WORD => keys::steps(&subject.store, name, limit + 1).await?,
        _ => objects::Cluster::open(&subject).await?.steps(kind, name, limit + 1).await?,
    };
    say_limits(&limits);
    if steps.is_empty() {
        bail!("no change of {kind} {name} is known");
    }
    if steps.len() > limit as usize {
        say("There are older changes; --limit shows more.");
    }
    for (place, step) in steps.iter().enumerate().take(limit as usize).rev() {
        say(&step.describe(steps.get(place + 1).and_then(|earlier| earlier.text.as_deref())));
    }
    Ok(())
}

pub(crate) async fn undelete(options: Undelete) -> Result<()> {
    let since = match (options.since_revision, options.since) {
        (None, None) => None,
        (revision, time_ms) => {
            Some(Moment { revision: revision.unwrap_or(0), time_ms: time_ms.unwrap_or(0) })
        }
    };
    match options.subject.words()? {
        (keys::WORD, Some(key)) => keys::undelete(&options, key, since).await,
        (keys::WORD, None) => bail!("say which key, or with --prefix which keys"),
        (kind, name) => {
            let cluster = objects::Cluster::open(&options.subject).await?;
            let plan = plan::make(&cluster, kind, name, options.prefix, since).await?;
            revive::run(&cluster, plan, options.dry_run).await
        }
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

impl Subject {
    fn words(&self) -> Result<(&str, Option<&str>)> {
        Ok(match (self.kind.split_once('/'), &self.name) {
            (Some(_), Some(_)) => bail!("write KIND NAME or KIND/NAME; for a key of the store, key KEY"),
            (Some(("", _)), None) => bail!("for a key of the store, write: key {}", self.kind),
            (Some((kind, name)), None) => (kind, Some(name)),
            (None, name) => (&self.kind, name.as_deref()),
        })
    }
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
