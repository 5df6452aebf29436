//! The group `scheduling.k8s.io`.

mod priority_class;

pub(crate) use priority_class::PriorityClassStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[priority_class::DEFAULTS];

#[cfg(test)]
mod tests;
