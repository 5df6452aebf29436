//! Plans a revert: which objects go back, which are deleted, and which deletions cannot wait until the end.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::batchv1::Job;
use backup::Moment;

use super::{Former, Obstacle, Plan};
use crate::history::kinds::{self, Stage};
use crate::history::objects::Cluster;
use crate::history::say_limits;
use crate::history::scope::{Scope, Subject};
use crate::history::window::{Past, Query, Window};

impl Plan {
    pub(super) async fn of_revert(cluster: &Cluster, scope: &Scope, to: Moment) -> Result<Plan> {
        let mut window = scope.read(cluster, Query::changes(to)).await?;
        // Otherwise an object whose past is not known could be taken for a new one, and be deleted.
        if !window.limits.is_empty() || window.since_revision == 0 {
            say_limits(&window.limits);
            say_limits(suggest_rollback(scope, to).as_slice());
            bail!(
                "nothing was changed, because the history does not show all that has happened since that moment"
            );
        }
        if !window.objects.iter().any(|past| scope.has(past)) {
            scope.check_exists(cluster).await?;
        }

        let mut plan = Plan { overwrites: true, revision: window.since_revision, ..Plan::default() };
        plan.needs_consent = check_moment(scope, &window, to)?;
        let formers = window.objects.iter().filter_map(Past::former).map(meta::of);
        plan.independent =
            formers.filter(|it| it.controller().is_none()).map(|it| it.uid().to_owned()).collect();
        let excluded = take_excluded(scope, &mut window)?;
        plan.notes.extend(excluded.iter().map(|past| format!("{}: left out by --exclude", past.label())));

        let after = Moment { revision: window.since_revision + 1, time_ms: 0 };
        plan.add(scope, &window, |past| match (past.existed, past.former()) {
            (Some(false), _) => None,
            _ if kinds::is_machinery(&past.resource) && past.resource != scope.resource => None,
            (_, Some(object)) if kinds::is_ending(&past.resource, object) => None,
            (_, Some(object)) => Some(Ok(Former {
                present: past.changes[0].object.clone(),
                ..Former::new(&past.resource, object, after)
            })),
            (_, None) => Some(Err("what it was then cannot be read")),
        });
        plan.members = plan.objects.iter().map(Former::reference).collect();
        plan.read_last_versions(cluster, scope).await?;
        plan.check_boundaries(scope);

        for past in window
            .objects
            .iter()
            .filter(|past| past.existed == Some(false) && scope.has(past) && past.is_of_users())
        {
            if let Some(object) = &past.changes[0].object {
                let later =
                    Former { present: Some(object.clone()), ..Former::new(&past.resource, object, after) };
                plan.add_later(later, &excluded);
            }
        }
        plan.warnings = excluded.iter().filter_map(|past| plan.warn_of_helm_drift(past)).collect();
        Ok(plan)
    }

    /// Helm's next upgrade starts from its record, and so makes the change that the exclusion has avoided.
    fn warn_of_helm_drift(&self, excluded: &Past) -> Option<String> {
        let mut versions = excluded.versions().filter(|it| !kinds::is_release_record(&excluded.resource, it));
        let (namespace, name) = versions.find_map(|it| kinds::release_of(&excluded.resource, it))?;
        let is_record = |former: &Former| {
            kinds::is_release_record(&former.resource, &former.object)
                && kinds::release_of(&former.resource, &former.object) == Some((namespace, name))
        };
        self.writes().chain(self.deletions()).any(is_record).then(|| {
            format!(
                "{} is excluded, but the record of its Helm release {namespace}/{name} goes back. The next `helm upgrade`, \
                 even with --reuse-values, applies the older values to it, which can delete volumes. \
                 Pass its present values, such as the replica count, to that upgrade.",
                excluded.label()
            )
        })
    }

    fn add_later(&mut self, later: Former, excluded: &[Past]) {
        let is_user =
            |past: &&Past| past.changes[0].object.as_ref().is_some_and(|user| later.is_used_by(user));
        if kinds::holds_data(&later.resource) {
            self.kept.push((later, "it may hold data".to_owned()));
        } else if let Some(user) = excluded.iter().find(is_user) {
            self.kept.push((later, format!("{} refers to it", user.label())));
        } else if kinds::is_admission_rule(&later.resource)
            || self.objects.iter().any(|former| kinds::share_address(&later, former))
        {
            self.blockers.push(later);
        } else {
            self.surplus.push(later);
        }
    }

    /// Work that was running at the moment may have finished before it was deleted. Only its last versions show that.
    /// They also show whether a deleted Secret returns with older values.
    async fn read_last_versions(&mut self, cluster: &Cluster, scope: &Scope) -> Result<()> {
        // An operator would see such an object before its status is restored, or would see its old labels.
        for former in self.objects.iter_mut().filter(|former| kinds::is_custom(&former.resource)) {
            former.would_run_again = match &former.present {
                Some(present) => kinds::has_finished_since(former, [present]),
                None => kinds::is_finished(&former.resource, &former.object),
            };
        }

        let is_secret = |former: &Former| kinds::name(&former.resource) == ("", "secrets");
        let is_candidate = |former: &Former| {
            former.is_deleted()
                && (kinds::can_finish(&former.resource) || is_secret(former))
                && kinds::why_not(former).is_none()
        };
        if !self.objects.iter().any(is_candidate) {
            return Ok(());
        }
        let since = Moment { revision: self.revision, time_ms: 0 };
        let window = scope.read(cluster, Query::deletions(since)).await?;

        for former in self.objects.iter_mut().filter(|former| is_candidate(former)) {
            let is_same =
                |past: &&Past| past.name == former.meta().name() && past.reference() == former.reference();
            let versions: Vec<_> = window
                .objects
                .iter()
                .filter(is_same)
                .flat_map(Past::versions)
                .chain(&former.present)
                .collect();
            let has_completions = kinds::name(&former.resource) == ("batch", "jobs")
                && versions.iter().any(|job| Job::of(job).status().succeeded() > 0);
            former.last = versions.first().copied().filter(|_| is_secret(former)).cloned();
            former.would_run_again = kinds::has_finished_since(former, versions);
            former.has_completions = has_completions;
        }
        Ok(())
    }

    /// Unlike a finished Job, a partly finished one is still needed, so the user has to decide.
    pub(super) fn check_partial_jobs(&mut self) {
        let why = "some of its pods had finished, and would run again; `undelete job` restores it regardless";
        let jobs = self.objects.iter().filter(|former| former.has_completions && former.present.is_none());
        self.obstacles.extend(jobs.map(|job| Obstacle::caused_by(job, why)));
    }

    fn check_boundaries(&mut self, scope: &Scope) {
        for former in &self.objects {
            let release = former.present.as_ref().and_then(|now| kinds::release_of(&former.resource, now));
            if let (Subject::Release(own), Some((namespace, name))) = (&scope.subject, release)
                && (namespace, name) != (&scope.namespace, own)
            {
                let why = format!(
                    "is outside the scope, because it now belongs to the Helm release {namespace}/{name}"
                );
                self.obstacles.push(Obstacle::caused_by(former, &why));
            }

            let is_container =
                kinds::is_namespace(&former.resource) || kinds::is_definition(&former.resource);
            if is_container && former.present.is_none() && former.resource != scope.resource {
                let label = former.label();
                self.notes.push(format!("{label}: only its objects within the scope come back; for the others, run: undelete {label}"));
            }
        }
    }

    /// Moves to the front what can free a quota for the objects with these UIDs. Returns whether anything moved.
    pub(in crate::history) fn make_room_for(&mut self, uids: &BTreeSet<&str>) -> bool {
        let rejected: Vec<&Former> =
            self.objects.iter().filter(|former| uids.contains(former.meta().uid())).collect();
        if rejected.is_empty() {
            return false;
        }
        let competes = |later: &mut Former| {
            rejected.iter().filter(|former| former.meta().namespace() == later.meta().namespace()).any(
                |former| {
                    former.resource == later.resource
                        || (kinds::stage(&former.resource), kinds::stage(&later.resource))
                            == (Stage::Pods, Stage::Workloads)
                },
            )
        };
        let known = self.blockers.len();
        self.blockers.extend(self.surplus.extract_if(.., competes));

        let can_wait =
            |former: &Former| kinds::stage(&former.resource) != Stage::Limits || former.present.is_none();
        let was_sorted = self.objects.is_sorted_by_key(can_wait);
        self.objects.sort_by_key(can_wait);
        self.blockers.len() > known || !was_sorted
    }
}

/// A mistyped exclusion would expose the object that it should protect, so it is an error.
fn take_excluded(scope: &Scope, window: &mut Window) -> Result<Vec<Past>> {
    let excluded: Vec<Past> =
        window.objects.extract_if(.., |past| scope.excluded.contains(&past.reference())).collect();
    for reference in &scope.excluded_missing {
        ensure!(
            excluded.iter().any(|past| past.reference() == *reference),
            "--exclude: {reference} does not exist, and did not exist at that time"
        );
    }
    Ok(excluded)
}

/// Returns a warning if the moment is probably a mistake, because the subject of the command did not exist yet.
fn check_moment(scope: &Scope, window: &Window, to: Moment) -> Result<Option<String>> {
    let own = || window.objects.iter().filter(|past| scope.has(past));
    let later = || {
        own()
            .filter(|past| past.existed == Some(false))
            .filter_map(|past| Some((past, past.changes[0].object.as_ref()?)))
    };
    let is_subject_later = match &scope.subject {
        Subject::Named(_) => {
            later().any(|(past, _)| kinds::name(&past.resource) == kinds::name(&scope.resource))
        }
        Subject::Release(_) => {
            let is_first_record =
                |past: &Past| past.name.starts_with("sh.helm.release.") && past.name.ends_with(".v1");
            later().next().is_some()
                && own().all(|past| past.existed == Some(false))
                && own().any(is_first_record)
        }
        Subject::Selected { .. } => false,
    };
    if is_subject_later {
        let subject = scope.describe();
        if let Some(advice) = suggest_rollback(scope, to) {
            bail!(
                "nothing was changed, because {subject} did not exist at revision {}. {advice}",
                to.revision
            );
        }
        // Scripts undo the creation of an object this way. For a workload, users expect a rollback instead.
        let may_mean_rollback = kinds::has_rollouts(&scope.resource)
            || later().any(|(_, object)| (1..=meta::of(object).generation()).contains(&to.revision));
        if matches!(scope.subject, Subject::Named(_))
            && !may_mean_rollback
            && !kinds::holds_data(&scope.resource)
        {
            return Ok(None);
        }
        let contents = if kinds::holds_data(&scope.resource) { "its objects" } else { "it" };
        let warning = format!("{subject} did not exist at that time, so the revert would delete {contents}");
        return Ok(Some(warning).filter(|_| !kinds::is_storage(&scope.resource)));
    }

    // A workload has at most as many rollouts as generations.
    let ambiguous = later().find(|(past, object)| {
        kinds::has_rollouts(&past.resource) && (1..=meta::of(object).generation()).contains(&to.revision)
    });
    Ok(ambiguous.map(|(past, _)| {
        format!(
            "--to-revision takes a revision of the store, not of a rollout, so the revert would delete {}",
            past.label()
        )
    }))
}

/// kubectl and Helm also have revisions, which count the rollouts of one workload or release.
fn suggest_rollback(scope: &Scope, Moment { revision, .. }: Moment) -> Option<String> {
    let (namespace, kind) = (&scope.namespace, scope.resource.kind.to_lowercase());
    let command = match &scope.subject {
        _ if revision == 0 => return None,
        Subject::Release(name) => format!("helm rollback {name} {revision} -n {namespace}"),
        Subject::Named(name) if kinds::has_rollouts(&scope.resource) => {
            format!("kubectl rollout undo {kind} {name} -n {namespace} --to-revision {revision}")
        }
        _ => return None,
    };
    Some(format!(
        "--to-revision takes a revision of the store, as `history` shows it. For the revision of a rollout, run: {command}"
    ))
}
