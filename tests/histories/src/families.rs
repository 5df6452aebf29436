//! The families of histories, one file each.

mod attachment;
mod autoscaler;
mod cron_job;
mod daemon_set;
mod deployment;
mod devices;
mod disruption;
mod endpoints;
mod garbage;
mod job;
mod namespace;
mod node;
mod quota;
mod replica_set;
mod resource_claim;
mod scheduler;
mod stateful_set;
mod volume;

// Shared by families.
mod workloads;

use anyhow::{Context as _, Result};

use crate::family::Family;

pub(crate) const ALL: &[&Family] = &[
    &attachment::FAMILY,
    &autoscaler::FAMILY,
    &cron_job::FAMILY,
    &daemon_set::FAMILY,
    &deployment::FAMILY,
    &devices::FAMILY,
    &disruption::FAMILY,
    &endpoints::FAMILY,
    &garbage::FAMILY,
    &job::FAMILY,
    &namespace::FAMILY,
    &node::FAMILY,
    &quota::FAMILY,
    &replica_set::FAMILY,
    &resource_claim::FAMILY,
    &scheduler::FAMILY,
    &stateful_set::FAMILY,
    &volume::FAMILY,
];

pub(crate) fn find(name: &str) -> Result<&'static Family> {
    ALL.iter()
        .copied()
        .find(|family| family.name == name)
        .with_context(|| format!("no family is named {name:?}"))
}
