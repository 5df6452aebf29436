//! TaintNodesByCondition: a new node is tainted as not ready, so that no pod is scheduled to it too early.

use apimachinery::Value;
use apimachinery::views::corev1::{Node, NodeMut, TaintEffect};
use apimachinery::views::{View, ViewMut};
use serde_json::json;
use storage::resources::NODES;

use crate::Attributes;

pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";

pub(crate) fn admit(attributes: &Attributes<'_>, node: &mut Value) {
    let is_tainted = |node: Node<'_>| {
        node.spec()
            .taints()
            .iter()
            .any(|taint| taint.key() == NOT_READY && taint.effect_enum() == TaintEffect::NoSchedule)
    };
    if attributes.creates(NODES) && !is_tainted(Node::of(node)) {
        NodeMut::of(node).spec().taints().push(json!({"key": NOT_READY, "effect": "NoSchedule"}));
    }
}
