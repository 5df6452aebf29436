//! CronJob.

use super::job;
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod_template::{CONTAINERS, IMAGES, SELECTOR};
use crate::groups::core::{pod, pod_template};
use crate::printer::{AGE, Column, NAME, Now, boolean, cells, column, integer};
use crate::strategy::{Options, PrefixCheck, Status, Strategy, Subresource, UpdateWarnings};
use crate::views::View;
use crate::views::batchv1::{CronJob, CronJobAt, CronJobSpecMut};
use crate::{Value, cron, printer, selector, time};

/// Longest name of a cron job: its jobs' names add eleven characters.
const CRON_JOB_NAME_LENGTH_MAX: usize = 52;

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut spec: CronJobSpecMut<'_>| {
    spec.concurrency_policy().set_default("Allow");
    spec.failed_jobs_history_limit().set_default(1);
    spec.successful_jobs_history_limit().set_default(3);
    spec.suspend().set_default(false);
}];

pub(crate) struct CronJobStrategy;

impl<'a> Strategy<'a> for CronJobStrategy {
    type Object = CronJob<'a>;

    const OPTIONS: Options = Options {
        update_warnings: UpdateWarnings::Always,
        pod_spec_path: Some(&["spec", "jobTemplate", "spec", "template", "spec"]),
        prefix_check: PrefixCheck::OnCreate,
        status_has_plain_finalizers: true,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Schedule", "The schedule in Cron format, see https://en.wikipedia.org/wiki/Cron."),
        column("Timezone", "The time zone name for the given schedule."),
        boolean("Suspend", "Whether subsequent executions are suspended."),
        integer("Active", "Jobs that are running now."),
        column("Last Schedule", "When a job was last successfully scheduled."),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ];

    fn validate(job: CronJobAt<'_>, old: Option<CronJob<'_>>) {
        let (metadata, spec) = (job.metadata(), job.spec());
        let (schedule, zone) = (spec.schedule(), spec.time_zone());
        if schedule.require("") {
            if let Err(why) = cron::Schedule::parse(schedule.text(), None) {
                schedule.invalid(why.to_string());
            }
            let had_zone = old.is_some_and(|old| old.spec().schedule().contains("TZ"));
            if schedule.text().contains("TZ") {
                if !had_zone {
                    schedule.invalid("cannot use TZ or CRON_TZ in schedule, use timeZone field instead");
                } else if zone.is_set() {
                    schedule.invalid("cannot use both timeZone field and TZ or CRON_TZ in schedule");
                }
            }
        }
        spec.starting_deadline_seconds().not_negative();
        if zone.is_set()
            && let Err(why) = cron::time_zone(zone.text())
        {
            zone.invalid(why.to_string());
            // Upstream looks the name up as well, and finds only this spelling.
            if matches!(why, cron::TimeZoneError::Local) && zone.text() != "Local" {
                zone.invalid(cron::TimeZoneError::Unknown(zone.text().to_owned()).to_string());
            }
        }
        spec.concurrency_policy().require_one_of(&["Allow", "Forbid", "Replace"]);
        let job_spec = spec.job_template().spec();
        job::spec::validate(job_spec);
        if job_spec.selector().is_set() {
            job_spec.selector().invalid("`selector` will be auto-generated");
        }
        if job_spec.manual_selector().is_true() {
            job_spec.manual_selector().unsupported(&["nil", "false"]);
        }
        spec.successful_jobs_history_limit().not_negative();
        spec.failed_jobs_history_limit().not_negative();
        let name = metadata.name();
        if old.is_none() && name.len() > CRON_JOB_NAME_LENGTH_MAX {
            name.invalid(format!("must be no more than {CRON_JOB_NAME_LENGTH_MAX} characters"));
        }
    }

    fn validate_update(_new: CronJobAt<'_>, _old: CronJob<'_>) {}

    fn warnings(job: CronJobAt<'_>) {
        job::spec::warnings(job.spec().job_template().spec());
    }

    fn create_warnings(job: CronJobAt<'_>) {
        pod::warnings::of_name(job.metadata(), pod_template::NAME_IS_USED_IN);
        Self::warnings(job);
    }

    fn update_warnings(job: CronJobAt<'_>, old: CronJob<'_>) {
        if job.metadata().generation().differs_from(old.metadata().generation()) {
            Self::warnings(job);
        }
        if job.spec().schedule().text().contains("TZ") {
            job.warn(
                "cannot use TZ or CRON_TZ in spec.spec.schedule, use timeZone instead, see \
                 https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            );
        }
    }

    fn cells(cron_job: CronJob<'_>, now: Now) -> Vec<Value> {
        let (spec, job) = (cron_job.spec(), cron_job.spec().job_template().spec());
        let last = cron_job.status().last_schedule_time().option().map(|last| time::age(last.text(), now.0));
        cells![
            cron_job.metadata().name(),
            spec.schedule(),
            printer::or(spec.time_zone(), "<none>"),
            spec.suspend().map_or("<unset>", |suspend| if suspend { "True" } else { "False" }),
            cron_job.status().active().len(),
            printer::or(last.as_deref(), "<none>"),
            now.age(cron_job),
            pod_template::container_names(job.template()),
            pod_template::images(job.template()),
            selector::format(job.selector().option().map(View::json)),
        ]
    }
}

impl Subresource<'_, Status> for CronJobStrategy {
    /// Upstream has no rules.
    fn validate(_new: CronJobAt<'_>, _old: CronJob<'_>) {}
}
