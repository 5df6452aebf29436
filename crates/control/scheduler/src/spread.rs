//! Topology spread constraints: how evenly pods are distributed over the values of a node label.
//!
//! Source: Kubernetes 1.36 scheduler `podtopologyspread/common.go`.

use apimachinery::selector::{LabelSelector, Operator, Requirement};
use apimachinery::views::corev1;
use apimachinery::views::corev1::{NodeInclusionPolicy, UnsatisfiableConstraintAction};

use crate::labels::{Labels, selector, selects};

pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
pub(crate) const ZONE: &str = "topology.kubernetes.io/zone";

#[derive(Clone, Debug)]
pub(crate) struct SpreadConstraint {
    pub(crate) max_skew: i64,
    pub(crate) topology_key: String,
    /// `DoNotSchedule`; otherwise the constraint only scores.
    pub(crate) hard: bool,
    selector: LabelSelector,
    /// With fewer domains than this, the emptiest one counts as empty.
    pub(crate) min_domains: usize,
    /// Nodes that the pod's node affinity excludes are not counted.
    pub(crate) honors_node_affinity: bool,
    /// Nodes with taints that the pod does not tolerate are not counted.
    pub(crate) honors_taints: bool,
}

impl SpreadConstraint {
    pub(crate) fn parse(
        constraint: corev1::TopologySpreadConstraint<'_>,
        pod_labels: &Labels,
    ) -> SpreadConstraint {
        let mut selector = selector(constraint.label_selector());
        for key in constraint.match_label_keys() {
            let value = pod_labels.get(key).cloned();
            let requirement = value.and_then(|value| Requirement::new(key, Operator::In, vec![value]).ok());
            requirement.into_iter().for_each(|requirement| selector.push(requirement));
        }
        SpreadConstraint {
            max_skew: constraint.max_skew().max(1),
            topology_key: constraint.topology_key().to_owned(),
            hard: constraint.when_unsatisfiable_enum() != UnsatisfiableConstraintAction::ScheduleAnyway,
            selector,
            min_domains: constraint.min_domains().and_then(|count| count.try_into().ok()).unwrap_or(1),
            honors_node_affinity: constraint.node_affinity_policy_enum() != NodeInclusionPolicy::Ignore,
            honors_taints: constraint.node_taints_policy_enum() == NodeInclusionPolicy::Honor,
        }
    }

    /// A default constraint: it spreads the pods that the pod's service and controller select.
    pub(crate) fn default(max_skew: i64, topology_key: &str, hard: bool) -> SpreadConstraint {
        SpreadConstraint {
            max_skew,
            topology_key: topology_key.to_owned(),
            hard,
            selector: LabelSelector::nothing(),
            min_domains: 1,
            honors_node_affinity: true,
            honors_taints: false,
        }
    }

    pub(crate) fn with_selector(&self, selector: &LabelSelector) -> SpreadConstraint {
        SpreadConstraint { selector: selector.clone(), ..self.clone() }
    }

    /// Whether pods with these labels are counted. An empty selector counts none of the pods that exist, though it
    /// selects the pod itself.
    pub(crate) fn counts(&self, labels: &Labels) -> bool {
        !self.selector.is_empty() && selects(&self.selector, labels)
    }

    pub(crate) fn selects(&self, labels: &Labels) -> bool {
        selects(&self.selector, labels)
    }
}
