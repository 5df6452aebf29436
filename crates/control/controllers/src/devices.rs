//! Controllers of dynamic resource allocation.

pub(crate) mod device_taint_eviction;
pub(crate) mod resource_claim;
