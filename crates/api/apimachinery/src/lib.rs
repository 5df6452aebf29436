//! Kubernetes' API machinery as pure functions over ordered JSON trees: no clock, no I/O, no tasks, no randomness.
//!
//! An object is a `Value::Object` with `apiVersion`, `kind` and `metadata`; code that knows its kind reads it through
//! `views`. The layers, from the bottom:
//!
//! 1. what knows no kind: `meta`, `status`, `selector`, `quantity`, `json`, `schema`, `views`, `checks`
//! 2. `strategy`, the trait, and `groups`: a folder for each API group with defaults, validation, warnings and columns
//! 3. `kinds`: one row for each resource, which names its strategy
//! 4. entry points for any resource: `defaults`, `validate`, `rest`, `table`, `quota`, `patch`, `protobuf`
//!
//! Not here: HTTP, storage, authorization (the API server), a client (crates/api/kubeclient).

pub mod address;
pub mod amounts;
mod checks;
pub mod cidr;
pub mod conversion;
pub mod cron;
mod defaulter;
pub mod defaults;
pub mod duration;
pub mod equality;
pub mod gates;
pub mod groups;
pub mod json;
pub mod jsonpath;
pub mod kinds;
pub mod managed_fields;
pub mod meta;
pub mod names;
pub mod patch;
pub mod pattern;
mod pem;
mod printer;
pub mod protobuf;
pub mod quantity;
pub mod quota;
pub mod rest;
pub mod schema;
pub mod selector;
pub mod status;
mod strategy;
pub mod structural;
pub mod table;
pub mod time;
pub mod url;
pub mod validate;
pub mod version;
pub mod views;

pub use ::yaml;

/// An ordered JSON tree: object members keep the order in which they were read.
pub type Value = serde_json::Value;

/// Members of a JSON object, in order.
pub type Object = serde_json::Map<String, Value>;
