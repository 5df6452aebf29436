//! The group `policy`. Not here: evictions, which the API server decides by these budgets.

mod pod_disruption_budget;

pub(crate) use pod_disruption_budget::PodDisruptionBudgetStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[pod_disruption_budget::DEFAULTS];

#[cfg(test)]
mod tests;
