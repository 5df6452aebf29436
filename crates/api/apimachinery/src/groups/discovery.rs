//! The group `discovery.k8s.io`.

mod endpoint_slice;

pub(crate) use endpoint_slice::EndpointSliceStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[endpoint_slice::DEFAULTS];
