//! The OpenAPI documents of a catalog of kinds, as pure functions.
//!
//! Not here: serving and caching them (crates/apiserver/apiserver), documents of other servers
//! (crates/apiserver/aggregation).

mod descriptions;
mod paths;
pub mod protobuf;
mod schemas;
mod values;
pub mod version_2;
pub mod version_3;
