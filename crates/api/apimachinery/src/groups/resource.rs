//! The group `resource.k8s.io`: dynamic resource allocation.
//!
//! Not here: compiling selectors (crates/api/cel), and what needs the namespace or the authorizer (the registry).

mod attribute;
mod capacity;
pub(crate) mod claim;
mod claim_status;
mod device_class;
mod parts;
mod slice;
mod taint_rule;

pub(crate) use claim::{ResourceClaimStrategy, ResourceClaimTemplateStrategy};
pub use claim_status::DeviceId;
pub(crate) use device_class::DeviceClassStrategy;
pub(crate) use parts::expressions;
pub(crate) use slice::ResourceSliceStrategy;
pub(crate) use taint_rule::DeviceTaintRuleStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[claim::DEFAULTS, slice::DEFAULTS];

#[cfg(test)]
mod tests;
