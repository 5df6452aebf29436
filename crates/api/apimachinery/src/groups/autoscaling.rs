//! The group `autoscaling`. Not here: the `scale` subresource of workloads (rest/scale.rs).

mod conversion;
mod horizontal_pod_autoscaler;
mod metrics;

pub(crate) use horizontal_pod_autoscaler::{
    HorizontalPodAutoscalerStrategy, HorizontalPodAutoscalerV1Strategy,
};

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[horizontal_pod_autoscaler::DEFAULTS];

#[cfg(test)]
mod tests;
