//! The group `batch`: jobs and cron jobs.

mod cron_job;
mod job;

pub(crate) use cron_job::CronJobStrategy;
pub(crate) use job::JobStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[cron_job::DEFAULTS, job::DEFAULTS];

#[cfg(test)]
mod tests;
