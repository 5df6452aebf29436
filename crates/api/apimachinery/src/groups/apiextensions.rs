//! The group `apiextensions.k8s.io`. The strategy of the custom resources themselves is in kinds/custom/.

mod custom_resource_definition;
mod table;

pub use custom_resource_definition::CLEANUP_FINALIZER;
pub(crate) use custom_resource_definition::CustomResourceDefinitionStrategy;
pub(crate) use custom_resource_definition::storage_version;
pub(crate) use table::DETAILED_TABLE;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[custom_resource_definition::DEFAULTS];
