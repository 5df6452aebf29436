//! Makes a machine a node: configures and supervises containerd, the kubelet and kube-proxy.
//!
//! Invariants: nothing is downloaded, and nothing changes before all checks have passed. Containers outlive this
//! program. A node that has joined starts without a member. Not here: what members do for nodes (machines/nodes.rs).

// Only for the crates of this workspace.
#![doc(hidden)]

// From the first command to the last.
mod agent;
mod checks;
mod joining;
mod reset;

// What a running node keeps up.
mod identity;
mod images;
mod network;
mod problems;
mod programs;
pub mod proxy;
mod registration;
mod settings;

// The machine.
mod addresses;
mod drop_ins;
mod folder;
mod runtime;
mod tools;

pub use self::addresses::of_default_route;
pub use self::agent::Agent;
pub use self::folder::{Containerd, DIR, Topic};
pub use self::identity::Sponsor;
pub use self::joining::{Invitation, Options, check, check_machine, join};
pub use self::reset::reset;
