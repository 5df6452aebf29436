//! Which nodes a pod may run on: node selectors, node affinity, taints and tolerations; which driver serves a volume.
//!
//! Pure. The scheduler and the controllers share these rules, so that a DaemonSet creates no pod that the scheduler
//! cannot place. Source: k8s.io/component-helpers `scheduling/corev1`. Not here: rules that depend on other pods
//! (the scheduler's plugins).

pub mod migration;
mod node_affinity;
mod taint_rules;
mod taints;

pub use node_affinity::{NodeSelector, PreferredTerm};
pub use taint_rules::rule_selects;
pub use taints::{Taint, Toleration, tolerated_by_daemons, tolerates};
