//! A control plane on several machines: a member's folder and address, how others join, and what they report.
//!
//! Everything goes through the API server's port, below `/binnacle/v1/`, so RBAC and the audit log cover it.
//! Not here: starting a member, and the commands themselves (crate `binnacle`).

// Only for the crates of this workspace.
#![doc(hidden)]

// In each member.
pub mod agreed;
pub mod changes;
pub mod folder;
pub mod network;
pub mod record;
pub mod roster;
pub mod service;

// In its clients.
pub mod advice;
pub mod join;
pub mod token;

// In members and nodes.
pub mod ancestry;
pub mod nodes;

const API_PORT: u16 = 6443;
const PREFIX: &str = "/binnacle/v1/";
const JOIN_PATH: &str = "/binnacle/v1/join";
pub const HEALTH_PATH: &str = "/binnacle/v1/health";
pub const DATA_PATH: &str = "/binnacle/v1/data";
pub const ADVERTISE_PATH: &str = "/binnacle/v1/advertise";
pub const ROTATE_PATH: &str = "/binnacle/v1/rotate";
