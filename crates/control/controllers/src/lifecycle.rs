//! Controllers that work with objects of every kind.

pub(crate) mod garbage_collector;
pub(crate) mod namespace;
pub(crate) mod resource_quota;
pub(crate) mod storage_version_migrator;
