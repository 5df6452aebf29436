//! Controllers of nodes, and of pods whose node is lost or tainted.

pub(crate) mod eviction;
pub(crate) mod node_ipam;
pub(crate) mod node_lifecycle;
pub(crate) mod pending_events;
pub(crate) mod pod_gc;
pub(crate) mod taint_eviction;
pub(crate) mod ttl;
