//! A control plane on several machines: how they join and leave, and the commands of their operator.
//!
//! Everything goes through the API server's port, below `/binnacle/v1/`, so RBAC and the audit log cover it.
//! Not here: starting a member (member.rs), its promotion (member/membership.rs).

// In each member.
pub(crate) mod agreed;
pub(crate) mod changes;
mod health;
mod holdings;
pub(crate) mod record;
pub(crate) mod roster;
pub(crate) mod service;

// In its clients.
pub(crate) mod advice;
pub(crate) mod commands;
pub(crate) mod doctor;
pub(crate) mod join;
pub(crate) mod node_config;
pub(crate) mod rotate;
pub(crate) mod token;

const API_PORT: u16 = 6443;
const PREFIX: &str = "/binnacle/v1/";
const JOIN_PATH: &str = "/binnacle/v1/join";
const HEALTH_PATH: &str = "/binnacle/v1/health";
const DATA_PATH: &str = "/binnacle/v1/data";
const ADVERTISE_PATH: &str = "/binnacle/v1/advertise";
const ROTATE_PATH: &str = "/binnacle/v1/rotate";
