//! The group `apiregistration.k8s.io`: API aggregation.

mod api_service;

pub(crate) use api_service::APIServiceStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[api_service::DEFAULTS];
