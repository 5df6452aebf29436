//! The API server's objects in a store with etcd's protocol: transactions, encryption, the feed, the watch cache.
//!
//! Invariant: all cached state comes from one watch on each store and has a known revision. `Cacher` reads;
//! `etcd::Storage` writes, and only the registry holds one; the CRD controller borrows it.
//! Not here: whether a write is allowed or valid (crates/apiserver/registry), HTTP.

mod cacher;
mod compaction;
pub mod conversion;
pub mod crd;
mod encryption;
pub mod etcd;
pub mod feed;
mod names;
pub mod object;
pub mod ownership;
pub mod record;
mod replay;
pub mod resources;
pub mod selection;
pub mod services;
mod store_revision;
pub mod watch_cache;
pub mod webhooks;

pub use cacher::{Cacher, HealthError, ListMeta, OpenError, Store, StoreClients};
pub use names::{group_kind, group_resource, item};
