//! The group `storage.k8s.io`. Volumes and their claims are in the core group.

mod csi_driver;
mod csi_node;
mod csi_storage_capacity;
mod storage_class;
mod volume_attachment;
mod volume_attributes_class;

pub(crate) use csi_driver::CSIDriverStrategy;
pub(super) use csi_driver::DEFAULTS_SINCE_37;
pub(crate) use csi_node::CSINodeStrategy;
pub(crate) use csi_storage_capacity::CSIStorageCapacityStrategy;
pub(crate) use storage_class::StorageClassStrategy;
pub(crate) use volume_attachment::VolumeAttachmentStrategy;
pub(crate) use volume_attributes_class::VolumeAttributesClassStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[csi_driver::DEFAULTS, storage_class::DEFAULTS];

#[cfg(test)]
mod tests;
