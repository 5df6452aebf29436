//! The group `apps`: kinds that keep pods running.

mod controller_revision;
pub mod daemon_set;
mod deployment;
mod replica_set;
mod stateful_set;
mod workload;

pub(crate) use controller_revision::ControllerRevisionStrategy;
pub(crate) use daemon_set::DaemonSetStrategy;
pub(crate) use deployment::DeploymentStrategy;
pub(crate) use replica_set::ReplicaSetStrategy;
pub(super) use stateful_set::DEFAULTS_SINCE_37 as STATEFUL_SET_DEFAULTS_SINCE_37;
pub(crate) use stateful_set::StatefulSetStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] =
    &[daemon_set::DEFAULTS, deployment::DEFAULTS, replica_set::DEFAULTS, stateful_set::DEFAULTS];

#[cfg(test)]
mod tests;
