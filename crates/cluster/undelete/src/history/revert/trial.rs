//! Tries a plan without changing the cluster, and decides which of its writes would fail.
//!
//! A server-side dry run checks permissions and webhooks, but sees each write alone. The copy runs the writes in order,
//! but has no webhooks. The same dry run on the copy connects the two: an error that both dry runs report, and that is
//! gone when the copy runs the plan, is resolved by an earlier write.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use forecast::{Extent, Rehearsal, Requests};
use tokio::sync::oneshot;

use super::effects::Effects;
use super::volumes;
use crate::history::kinds;
use crate::history::objects::Cluster;
use crate::history::plan::{Former, Obstacle, Plan};
use crate::history::revive::{self, Mode, Tally};
use crate::history::scope::Scope;

/// With more namespaces than this, one list of each kind is cheaper than one in each namespace.
const NAMESPACES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Trial {
    /// The server-side dry run. A write that needs an earlier one counts as done.
    pub(super) dry_run: Tally,
    pub(super) rehearsal: Rehearsal,
    pub(super) obstacles: Vec<Obstacle>,
    /// The objects whose dry run could not pass before the earlier writes.
    pub(super) not_admitted: Vec<String>,
    /// The objects that the cluster accepts and the copy rejects.
    pub(super) not_rehearsed: Vec<String>,
}

#[derive(Default)]
pub(super) struct CopyResults {
    dry_run: Tally,
    writes: Tally,
}

impl Trial {
    /// Reorders the plan if a write succeeds only after a deletion.
    pub(super) async fn run(cluster: &Cluster, scope: &Scope, plan: &mut Plan) -> Result<Trial> {
        let mut trial = Trial { obstacles: plan.obstacles.clone(), ..Trial::default() };
        revive::run(cluster, plan, Mode::Check, &mut trial.dry_run).await;
        if trial.dry_run.done + trial.dry_run.failed == 0 {
            return Ok(trial);
        }

        let (mut rehearsal, mut results) = rehearse(cluster, plan).await?;
        let forbidden = results.writes.errors.iter().filter(|(_, error)| error.contains(" is forbidden: "));
        if plan.make_room_for(&forbidden.map(|(uid, _)| uid.as_str()).collect()) {
            (rehearsal, results) = rehearse(cluster, plan).await?;
        }

        for former in &plan.objects {
            trial.judge_write(plan, former, false, &results);
        }
        for later in plan.deletions() {
            trial.judge_write(plan, later, true, &results);
        }
        let effects = Effects::new(plan, &rehearsal);
        trial.obstacles.extend(volumes::find_losses(&effects));
        trial.obstacles.extend(effects.find_collateral_changes(scope));
        Ok(Trial { rehearsal, ..trial })
    }

    fn judge_write(&mut self, plan: &Plan, former: &Former, is_deletion: bool, copy: &CopyResults) {
        let [in_cluster, alone, in_order] = [&self.dry_run, &copy.dry_run, &copy.writes]
            .map(|tally| tally.errors.get(former.meta().uid()).cloned());

        match (in_cluster, in_order) {
            (None, None) => {}
            (Some(error), None)
                if alone.as_ref() == Some(&error) || is_resolved_earlier(plan, former, &error) =>
            {
                let what = if is_deletion {
                    revive::DELETED.to_owned()
                } else {
                    format!("as before {}", former.before)
                };
                self.dry_run.lines.push(format!("{}: {what}", former.label()));
                self.dry_run.done += 1;
                self.not_admitted.push(former.label());
            }
            // The copy lacks something, such as a PriorityClass that the user may not read.
            (None, Some(_)) if alone.is_some() && !is_deletion => self.not_rehearsed.push(former.label()),
            (Some(error), _) | (None, Some(error)) => {
                let advice = suggest_recreation(former, &error).unwrap_or_default();
                self.obstacles.push(Obstacle::caused_by(former, &format!("FAILED: {error}{advice}")));
            }
        }
    }
}

/// Never suggests deleting an object that holds data.
fn suggest_recreation(former: &Former, error: &str) -> Option<String> {
    let is_immutable =
        ["immutable", "updates to statefulset spec", "may not change", "cannot change roleRef"]
            .iter()
            .any(|words| error.contains(words));
    let is_replaceable = !kinds::holds_data(&former.resource) && !kinds::is_custom(&former.resource);
    (is_immutable && is_replaceable && former.present.is_some()).then(|| {
        let (kind, name) = (former.resource.kind.to_lowercase(), terminal::quoted(former.meta().name()));
        let namespace = if former.resource.namespaced { format!(" -n {}", former.meta().namespace()) } else { String::new() };
        format!(". To let the revert recreate it, first run: kubectl delete --cascade=orphan {kind} {name}{namespace}")
    })
}

/// Recognizes the errors that the copy cannot reproduce, because it calls no webhooks and its client may do anything.
fn is_resolved_earlier(plan: &Plan, former: &Former, error: &str) -> bool {
    let deleted_webhooks = plan.blockers.iter().filter_map(|later| later.object["webhooks"].as_array());
    let role = &former.object["roleRef"];
    let is_role = |other: &Former| role["kind"] == other.resource.kind && role["name"] == other.meta().name();

    deleted_webhooks.flatten().any(|webhook| error.contains(&format!("webhook {}", webhook["name"])))
        || error.ends_with(&format!("{} not found", role["name"])) && plan.writes().any(is_role)
}

pub(super) async fn rehearse(cluster: &Cluster, plan: &Plan) -> Result<(Rehearsal, CopyResults)> {
    let (extent, mut plan) = (find_extent(plan), plan.clone());
    let (resources, namespace) = (cluster.resources.clone(), cluster.namespace.clone());
    let (sender, results) = oneshot::channel();

    let requests: Requests = Box::new(move |client| {
        Box::pin(async move {
            let (copy, mut results) = (Cluster { client, resources, namespace }, CopyResults::default());
            // The copy has its own resource versions.
            plan.read_present(&copy).await?;
            revive::run(&copy, &plan, Mode::Check, &mut results.dry_run).await;
            revive::run(&copy, &plan, Mode::Rehearse, &mut results.writes).await;
            sender.send(results).ok().context("the rehearsal was cancelled")
        })
    });
    let rehearsal = forecast::rehearse(&cluster.client, extent, requests).await;
    Ok((rehearsal.context("cannot rehearse the revert, so it was not carried out")?, results.await?))
}

fn find_extent(plan: &Plan) -> Extent {
    let all = || plan.objects.iter().chain(plan.deletions());
    let namespaces: BTreeSet<String> =
        all().map(|former| former.meta().namespace().to_owned()).filter(|name| !name.is_empty()).collect();
    let affects_namespaces = |former: &Former| {
        kinds::is_definition(&former.resource)
            || matches!(kinds::name(&former.resource), ("", "nodes" | "persistentvolumes"))
    };

    let mut extent = Extent::default();
    // A cluster-scoped object can have dependents in any namespace.
    extent.is_cluster_wide = namespaces.len() > NAMESPACES_MAX
        || plan.deletions().any(|later| !later.resource.namespaced)
        || plan.objects.iter().any(affects_namespaces);
    extent.namespaces = namespaces;
    extent.objects = all().filter_map(|former| former.present.clone()).collect();
    extent
}
