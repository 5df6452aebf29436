//! The steps of `revert`: plan, dry run, rehearsal on a copy, confirmation, and only then the writes.
//!
//! Invariant: nothing is written while there is an obstacle. The exception is a deleted CRD, whose objects can be read
//! from the history, and so be rehearsed, only after it is restored.

mod effects;
mod preview;
mod revival;
mod trial;
mod volumes;

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use apimachinery::meta;
use backup::Moment;
use terminal::{printable, quoted, say};

pub(super) use self::revival::check_volumes;
use self::trial::Trial;
use super::objects::Cluster;
use super::plan::{Former, Goal, Obstacle, Plan};
use super::revive::{self, Mode, Tally};
use super::scope::{Scope, Selection};
use super::{content, say_differing, say_limits};

/// How the user agrees to a revert.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub enum Consent {
    DryRun,
    /// The user has passed `--yes`.
    Given,
    /// The function puts a question to the user.
    Ask(fn(&str) -> bool),
    /// There is no terminal. The revert proceeds unless it would delete the named workload, namespace or release.
    Unattended,
}

/// Returns the selected objects, except for those in `excluded`, to their state at the moment `to`.
pub async fn revert(
    mut cluster: Cluster,
    selection: &Selection,
    excluded: &[String],
    to: Moment,
    consent: Consent,
) -> Result<()> {
    let mut scope = Scope::of(&cluster, selection).await?;
    scope.exclude(&cluster, excluded).await?;
    let mut tally = Tally::default();
    let (mut plan, trial) = approve(&cluster, &scope, to, consent, "nothing was changed").await?;

    if matches!(consent, Consent::DryRun) || trial.dry_run.done == 0 {
        say_differing(trial.dry_run.differing);
        match trial.dry_run.done {
            0 => say("nothing to revert"),
            done => say(&format!("{done} would be reverted; nothing was changed")),
        }
        return Ok(());
    }

    let definitions = plan.take_missing_definitions();
    if !definitions.is_empty() {
        revive::create_all(&cluster, &definitions, &mut tally).await;
        ensure!(tally.failed == 0, "the revert stopped, because a CRD could not be restored");
        cluster.wait_until_served(&definitions).await?;
        (plan, _) = approve(&cluster, &scope, to, consent, "only the CRDs were restored").await?;
    }

    revive::run(&cluster, &plan, Mode::Write, &mut tally).await;
    say_differing(tally.differing);
    let Tally { done, failed, .. } = tally;
    ensure!(
        failed == 0,
        "{failed} of {} failed, and the revert stopped there; fix the cause and repeat the command with --to-revision {}",
        done + failed,
        plan.revision
    );
    say(&format!("{done} reverted"));
    Ok(())
}

/// Returns a plan that is safe, confirmed and current. For errors, `state` says what was written so far.
async fn approve(
    cluster: &Cluster,
    scope: &Scope,
    to: Moment,
    consent: Consent,
    state: &str,
) -> Result<(Plan, Trial)> {
    let mut plan = Plan::make(cluster, scope, Goal::Revert { to }).await?;
    say_limits(&plan.notes);
    if let Some(warning) = &plan.needs_consent {
        ensure!(!matches!(consent, Consent::Unattended), "{state}: {warning}; add --yes if you intend that");
        say(&printable(&format!("Warning: {warning}.")));
    }

    let trial = Trial::run(cluster, scope, &mut plan).await?;
    let ends_here = matches!(consent, Consent::DryRun) || trial.dry_run.done == 0;
    preview::show(&plan, &trial, ends_here && trial.obstacles.is_empty());
    check_obstacles(&trial.obstacles, state)?;
    if ends_here {
        return Ok((plan, trial));
    }

    if let Consent::Ask(ask) = consent {
        let question = format!("Revert {} object(s)?", trial.dry_run.done);
        ensure!(ask(&question), "{state}, because the revert was not confirmed");
        let current = Plan::make(cluster, scope, Goal::Revert { to }).await?;
        check_obstacles(&find_unplanned_changes(&plan, &current), state)?;
        // The answer may have taken long, and an object may own a volume by now.
        check_obstacles(&Trial::run(cluster, scope, &mut plan).await?.obstacles, state)?;
    }
    check_obstacles(&find_concurrent_changes(cluster, &plan).await?, state)?;
    Ok((plan, trial))
}

/// Finds edits to objects that the confirmed plan does not write, and that therefore have no precondition.
fn find_unplanned_changes(confirmed: &Plan, current: &Plan) -> Vec<Obstacle> {
    let known: BTreeSet<String> =
        confirmed.writes().chain(confirmed.deletions()).map(Former::reference).collect();
    let edited = current.writes().chain(current.deletions()).filter(|it| !known.contains(&it.reference()));
    let needed = current.kept.iter().filter(|(later, _)| known.contains(&later.reference()));
    edited
        .map(|former| Obstacle::caused_by(former, revive::CHANGED_MEANWHILE))
        .chain(
            needed.map(|(later, why)| Obstacle::caused_by(later, &format!("must now stay, because {why}"))),
        )
        .collect()
}

/// The preconditions of the writes would find these too, but only after the earlier writes.
async fn find_concurrent_changes(cluster: &Cluster, plan: &Plan) -> Result<Vec<Obstacle>> {
    let mut obstacles = Vec::new();
    for former in plan.writes().chain(plan.deletions()) {
        let api = cluster.api(&former.resource, former.meta().namespace());
        let now = match api.get_opt(former.meta().name()).await {
            Err(error) if error.is_forbidden() => continue,
            now => now?,
        };
        let is_unchanged = match (&former.present, &now) {
            (Some(planned), Some(now)) => content::is_unchanged(&former.resource, planned, now),
            (Some(_), None) => plan.deletions().any(|later| later.meta().uid() == former.meta().uid()),
            (None, now) => now.is_none(),
        };
        if !is_unchanged {
            obstacles.push(Obstacle::caused_by(former, revive::CHANGED_MEANWHILE));
        }
    }
    Ok(obstacles)
}

fn check_obstacles(obstacles: &[Obstacle], state: &str) -> Result<()> {
    if obstacles.is_empty() {
        return Ok(());
    }
    for obstacle in obstacles {
        say(&printable(&obstacle.text));
    }

    let causes: BTreeSet<&String> = obstacles.iter().flat_map(|obstacle| &obstacle.causes).collect();
    let flags: Vec<String> = causes.into_iter().map(|cause| format!("--exclude {}", quoted(cause))).collect();
    let advice = if flags.is_empty() { "--exclude KIND/NAME".to_owned() } else { flags.join(" ") };
    bail!(
        "{state}. Resolve the problems above and repeat the command, or leave out the objects that cause them with: {}",
        printable(&advice)
    )
}

/// Returns the UID of the object that a write changes, or `None` if the write creates one.
fn present_uid(former: &Former) -> Option<&str> {
    former.present.as_ref().map(|present| meta::of(present).uid())
}
