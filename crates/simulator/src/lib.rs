//! Simulated nodes: in the API they look like nodes with a kubelet, but no containers run.
//!
//! Invariant: only the holder of the Lease `kube-node-lease/simulated-nodes` simulates them.

mod addresses;
mod kubelet;
mod nodes;
mod pod_status;
mod run;
mod storage_class;

pub use nodes::is_simulated;
pub use run::{controllers, run};
pub use storage_class::PROVISIONER;
