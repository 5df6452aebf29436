//! The families of histories, one file each.

mod autoscaler;
mod cron_job;
mod daemon_set;
mod deployment;
mod disruption;
mod job;
mod replica_set;
mod stateful_set;

// Shared by families.
mod workloads;

use anyhow::{Context as _, Result};

use crate::family::Family;

pub(crate) const ALL: &[&Family] = &[
    &autoscaler::FAMILY,
    &cron_job::FAMILY,
    &daemon_set::FAMILY,
    &deployment::FAMILY,
    &disruption::FAMILY,
    &job::FAMILY,
    &replica_set::FAMILY,
    &stateful_set::FAMILY,
];

pub(crate) fn find(name: &str) -> Result<&'static Family> {
    ALL.iter()
        .copied()
        .find(|family| family.name == name)
        .with_context(|| format!("no family is named {name:?}"))
}
