//! Contract tests of the etcd API, as scripts that run against this project's server and against a real etcd.
//!
//! A script (`scripts/*.script`) contains cases. A case calls RPCs in protobuf's JSON form and states the expected
//! responses. `ETCD_BIN` selects a real etcd. Not here: faults, third-party clients.

pub mod call;
pub mod differential;
pub mod http;
pub mod json;
pub mod matrix;
pub mod script;
pub mod target;
