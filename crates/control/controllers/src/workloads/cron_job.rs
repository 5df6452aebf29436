//! CronJobs: creates a job for each time of a schedule.
//!
//! Invariant: the name of a job is derived from its time, so each time has at most one job. Source of rules, names and
//! texts: upstream's `pkg/controller/cronjob`.
//! Not here: the times of a schedule (apimachinery's `cron`).

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::cron::Schedule;
use apimachinery::views::batchv1::{CronJob, CronJobStatusMut, Job, JobMut};
use apimachinery::views::corev1::ObjectReference;
use apimachinery::{Value, meta, time};
use reconciler::Verb;
use reconciler::object::copy_labels_and_annotations;
use reconciler::prelude::*;
use serde_json::json;

use crate::workloads::job::{end_of, has_ended};

const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
const INSTANTIATE: &str = "cronjob.kubernetes.io/instantiate";
/// More missed times than this cause a warning.
const MISSED_MAX: i64 = 100;
/// Longest timer, because the machine's clock may change.
const SLEEP_S_MAX: i64 = 600;

#[derive(Default)]
pub(crate) struct CronJobController {
    /// Cron jobs whose last change was one of the schedule, with its time. It does not make a past time due.
    rescheduled_ms: BTreeMap<Key, u64>,
}

impl Controller for CronJobController {
    fn name(&self) -> &'static str {
        "cronjob-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::CronJob, Kind::Job]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let Some(cron) = change.of::<CronJob>() else {
            let owners = change.versions().filter_map(|job| meta::of(job).controller());
            for owner in owners.filter(|owner| owner.kind == "CronJob") {
                let key = Key::new(change.meta().namespace(), owner.name);
                self.rescheduled_ms.remove(&key);
                keys.push(key);
            }
            return;
        };
        match cron.versions().count() == 2
            && cron.differs(|cron| (cron.spec().schedule(), cron.spec().time_zone()))
        {
            true => self.rescheduled_ms.insert(change.key(), change.at_ms),
            false => self.rescheduled_ms.remove(&change.key()),
        };
        keys.push(change.key());
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let mut plan = Plan::default();
        let Some(cron) = context.cache.get::<CronJob>(&key.namespace, &key.name) else { return plan };
        let jobs: Vec<Job<'_>> = context.cache.dependents::<Job>(cron.meta()).collect();
        let age_s = |at_ms: &u64| i64::try_from(context.now.ms.saturating_sub(*at_ms) / 1000).unwrap_or(0);
        let rescheduled_s = self.rescheduled_ms.get(key).map(|at_ms| context.now.wall_s - age_s(at_ms));
        let due = match cron.is_terminating() || cron.spec().suspend().unwrap_or(false) {
            true => None,
            false => due(context, cron, rescheduled_s, &mut plan),
        };
        let surplus = surplus(cron, &jobs);
        let clean_up = surplus.iter().map(|job| delete(cron, *job)).collect();
        // Jobs are scheduled also while old ones cannot be deleted.
        let is_refused =
            context.failure.is_some_and(|failure| failure.verb == Verb::Delete && !failure.conflict);
        let (first, last) = if is_refused { (Vec::new(), clean_up) } else { (clean_up, Vec::new()) };
        plan.actions.extend(first);
        let (status, events) = review(context.cache, cron, &jobs, if is_refused { &[] } else { &surplus });
        let due_name = due.as_ref().map(|(at_s, _)| job_name(cron, *at_s));
        let is_current = cron.has_status(&status);
        plan.set_status(cron, status);
        plan.actions.extend(events.into_iter().chain(warn_of_unexpected(cron, &jobs, due_name)));
        if let Some((at_s, schedule)) = due.filter(|_| is_current) {
            start(context.cache, cron, at_s, &schedule, &mut plan);
        }
        plan.push_regardless(last);
        plan
    }
}

fn job_name(cron: CronJob<'_>, at_s: i64) -> String {
    format!("{}-{}", cron.meta().name(), at_s / 60)
}

/// The status without the jobs that have ended or are gone, and the events about these. `deleted` were just deleted.
fn review(cache: &Cache, cron: CronJob<'_>, jobs: &[Job<'_>], deleted: &[Job<'_>]) -> (Value, Vec<Action>) {
    let deleted: BTreeSet<&str> = deleted.iter().map(|job| job.meta().uid()).collect();
    let (mut active, mut events) = (Vec::new(), Vec::new());
    for listed in cron.status().active().iter().filter(|listed| !deleted.contains(listed.uid())) {
        let Some(job) = cache.get::<Job>(cron.meta().namespace(), listed.name()) else {
            events.push(Action::event(
                cron,
                "MissingJob",
                format!("Active job went missing: {}", listed.name()),
            ));
            continue;
        };
        match end_of(job).filter(|_| is_own(cron, job) && job.meta().uid() == listed.uid()) {
            Some(end) => {
                let text = format!("Saw completed job: {}, condition: {}", listed.name(), end.type_());
                events.push(Action::event(cron, "SawCompletedJob", text));
            }
            // Earlier releases listed the jobs of `kubectl create job --from`, to which no policy applies.
            None if job.meta().annotation(INSTANTIATE) == Some("manual") => {}
            None => active.push(listed.json().clone()),
        }
    }
    let mut status = with_active(cron, active);
    let succeeded = jobs.iter().filter(|job| job.is_true("Complete"));
    let times_s = succeeded.filter_map(|job| job.status().completion_time().unix_s());
    if let Some(success_s) = times_s.chain(cron.status().last_successful_time().unix_s()).max() {
        CronJobStatusMut::of(&mut status).last_successful_time().set(time::format_s(success_s));
    }
    (status, events)
}

fn is_own(cron: CronJob<'_>, job: Job<'_>) -> bool {
    job.meta().controller().is_some_and(|owner| owner.uid == cron.meta().uid())
}

fn with_active(cron: CronJob<'_>, active: Vec<Value>) -> Value {
    let mut status = cron.status().option().map_or_else(|| json!({}), |status| status.json().clone());
    CronJobStatusMut::of(&mut status).active().set_json(if active.is_empty() {
        Value::Null
    } else {
        active.into()
    });
    status
}

/// The job of the time that is due is about to be listed.
fn warn_of_unexpected(cron: CronJob<'_>, jobs: &[Job<'_>], due: Option<String>) -> Vec<Action> {
    let listed: BTreeSet<&str> = cron.status().active().iter().map(ObjectReference::uid).collect();
    let unlisted = jobs.iter().filter(|job| !has_ended(**job) && !listed.contains(job.meta().uid()));
    let names = unlisted.map(|job| job.meta().name()).filter(|name| Some(*name) != due.as_deref());
    let text = |name| format!("Saw a job that the controller did not create or forgot: {name}");
    names.map(|name| Action::warning(cron, "UnexpectedJob", text(name))).collect()
}

/// The next step for a time that is due: make room for its job, create it, list it.
fn start(cache: &Cache, cron: CronJob<'_>, at_s: i64, schedule: &Schedule, plan: &mut Plan) {
    let (namespace, name, active) = (cron.meta().namespace(), job_name(cron, at_s), cron.status().active());
    if active.iter().any(|listed| listed.name() == name) {
        return;
    }
    match (cron.spec().concurrency_policy(), cache.get::<Job>(namespace, &name)) {
        ("Forbid", _) if !active.is_empty() => {
            // The job is created later if the running one ends before the next time.
            let why = "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.push(Action::event(cron, "JobAlreadyActive", why.to_owned()));
        }
        ("Replace", _) if !active.is_empty() => {
            let running = active.iter().filter_map(|listed| cache.get::<Job>(namespace, listed.name()));
            plan.actions.extend(running.map(|job| delete(cron, job)));
            plan.set_status(cron, with_active(cron, Vec::new()));
        }
        (_, None) => plan.push(create(cron, &name, at_s, schedule)),
        (_, Some(job)) if is_own(cron, job) => {
            let reference = json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": namespace, "name": name,
                                   "uid": job.meta().uid(), "resourceVersion": job.meta().resource_version()});
            let mut status = with_active(cron, [active.as_slice(), &[reference]].concat());
            CronJobStatusMut::of(&mut status).last_schedule_time().set(time::format_s(at_s));
            plan.set_status(cron, status);
        }
        (_, Some(_)) => {}
    }
}

/// The latest time that has passed and is not in the status, with the schedule. Also sets the timer.
fn due(
    context: &Context<'_>,
    cron: CronJob<'_>,
    rescheduled_s: Option<i64>,
    plan: &mut Plan,
) -> Option<(i64, Schedule)> {
    let (now_s, text) = (context.now.wall_s, cron.spec().schedule());
    if text.contains("TZ") {
        let text = format!(
            "CRON_TZ or TZ used in schedule {text:?} is not officially supported, see \
             https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details"
        );
        plan.push(Action::warning(cron, "UnsupportedSchedule", text));
    }
    let schedule = match Schedule::parse(text, cron.spec().time_zone()) {
        Ok(schedule) => schedule,
        Err(why) => {
            plan.push(Action::warning(
                cron,
                "UnparseableSchedule",
                format!("unparseable schedule: {text:?} : {why}"),
            ));
            return None;
        }
    };
    let Some(next_s) = schedule.next(now_s) else {
        let why = "time difference between two schedules is less than 1 second";
        plan.push(Action::warning(cron, "InvalidSchedule", format!("invalid schedule: {text} : {why}")));
        return None;
    };
    plan.wake_in_s((next_s - now_s).min(SLEEP_S_MAX));
    let created_s = cron.object_meta().creation_timestamp().unix_s().unwrap_or(now_s);
    let last_s = cron.status().last_schedule_time().unix_s().unwrap_or(created_s);
    let latest_s = schedule.latest(last_s.max(rescheduled_s.unwrap_or(last_s)), now_s)?;
    // A job that was created in time is listed even if the deadline has passed since.
    let job = context.cache.get::<Job>(cron.meta().namespace(), &job_name(cron, latest_s));
    let started_s =
        job.and_then(|job| job.object_meta().creation_timestamp().unix_s()).map_or(now_s, |at_s| at_s - 1);
    let deadline_s = cron.spec().starting_deadline_seconds();
    let since_s = deadline_s.map_or(last_s, |deadline_s| last_s.max(started_s.saturating_sub(deadline_s)));
    // Upstream estimates the number of missed times from the first two.
    let first_s = schedule.next(since_s).filter(|first_s| *first_s <= latest_s)?;
    if schedule.next(first_s).is_some_and(|second_s| (now_s - first_s) / (second_s - first_s) >= MISSED_MAX) {
        let why =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.push(Action::warning(cron, "TooManyMissedTimes", why.to_owned()));
    }
    Some((latest_s, schedule))
}

fn delete(cron: CronJob<'_>, job: Job<'_>) -> Action {
    Action::delete(job).reported(Report {
        regarding: cron.identity(),
        done: ("SuccessfulDelete", "Deleted job {}".to_owned()),
        failed: ("FailedDelete", "Deleted job: {}".to_owned()),
    })
}

fn create(cron: CronJob<'_>, name: &str, at_s: i64, schedule: &Schedule) -> Action {
    let template = cron.spec().job_template();
    let mut job = cron.new_dependent(Kind::Job, name);
    copy_labels_and_annotations(template.json(), &mut job);
    meta::of_mut(&mut job).set_annotation(SCHEDULED, &schedule.format(at_s));
    JobMut::of(&mut job).spec().set_json(template.spec().json().clone());
    Action::create(Kind::Job, job).reported(Report {
        regarding: cron.identity(),
        done: ("SuccessfulCreate", "Created job {}".to_owned()),
        failed: ("FailedCreate", "Error creating job: {}".to_owned()),
    })
}

/// The oldest finished jobs beyond the limits.
fn surplus<'a>(cron: CronJob<'_>, jobs: &[Job<'a>]) -> Vec<Job<'a>> {
    let mut surplus = Vec::new();
    for (kind, limit) in [
        ("Complete", cron.spec().successful_jobs_history_limit()),
        ("Failed", cron.spec().failed_jobs_history_limit()),
    ] {
        let Some(limit) = limit else { continue };
        let mut ended: Vec<Job<'_>> = jobs.iter().copied().filter(|job| job.is_true(kind)).collect();
        ended.sort_by_key(|job| (job.status().start_time().unix_s().unwrap_or(i64::MAX), job.meta().name()));
        ended.truncate(ended.len().saturating_sub(usize::try_from(limit).unwrap_or(0)));
        surplus.extend(ended.into_iter().filter(|job| !job.is_terminating()));
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn an_active_job_that_is_gone_is_reported_and_forgotten() {
        let mut cluster = TestCluster::new(0);
        let pod = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "c"}]}});
        let spec = json!({"schedule": "0 3 17 8 *", "jobTemplate": {"spec": {"template": pod}}});
        cluster.create(Kind::CronJob, json!({"metadata": {"name": "web"}, "spec": spec})).unwrap();
        cluster.change_status(Kind::CronJob, "web", |cron| {
            cron["status"]["active"] = json!([{"name": "web-1", "uid": "gone"}]);
        });
        cluster.settle();
        assert!(cluster.get::<CronJob>("web").status().active().is_empty());
        assert!(cluster.events.contains(&"MissingJob: Active job went missing: web-1".to_owned()));
    }
}
