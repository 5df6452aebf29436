//! Taints of nodes and devices, and the tolerations that match them.
//!
//! Both types own their texts (`String`) or borrow them from the object (`&str`). Source: k8s.io/api
//! `core/v1/toleration.go`, with the feature gate `TaintTolerationComparisonOperators` off.

use std::fmt;

use apimachinery::views::{View, corev1, resourcev1};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Taint<S = String> {
    pub key: S,
    pub value: S,
    pub effect: S,
}

#[derive(Clone, Debug)]
pub struct Toleration<S = String> {
    /// Empty matches every key.
    key: S,
    operator: Operator<S>,
    /// Empty matches every effect.
    effect: S,
}

#[derive(Clone, Debug)]
enum Operator<S> {
    Equal(S),
    Exists,
    /// Matches no taint.
    Unsupported,
}

/// For callers that compare a toleration only once.
pub fn tolerates(toleration: corev1::Toleration<'_>, taint: corev1::Taint<'_>) -> bool {
    Toleration::<&str>::of(toleration).tolerates(&Taint::<&str>::of(taint))
}

/// Keys and effects of the taints that each pod of a DaemonSet tolerates: it stays on a node with problems.
pub fn tolerated_by_daemons(template: corev1::PodSpec<'_>) -> Vec<(&'static str, &'static str)> {
    let mut taints = vec![
        ("node.kubernetes.io/not-ready", "NoExecute"),
        ("node.kubernetes.io/unreachable", "NoExecute"),
        ("node.kubernetes.io/disk-pressure", "NoSchedule"),
        ("node.kubernetes.io/memory-pressure", "NoSchedule"),
        ("node.kubernetes.io/pid-pressure", "NoSchedule"),
        ("node.kubernetes.io/unschedulable", "NoSchedule"),
    ];
    taints
        .extend(template.host_network().then_some(("node.kubernetes.io/network-unavailable", "NoSchedule")));
    taints
}

impl<'a, S: From<&'a str>> Taint<S> {
    pub fn of(taint: corev1::Taint<'a>) -> Self {
        Taint { key: taint.key().into(), value: taint.value().into(), effect: taint.effect().into() }
    }

    /// Taints of devices have the fields of those of nodes.
    pub fn of_device(taint: resourcev1::DeviceTaint<'a>) -> Self {
        Self::of(View::of(taint.json()))
    }
}

impl<S: AsRef<str>> Taint<S> {
    /// Whether new pods need a toleration, unlike with `PreferNoSchedule`.
    pub fn is_hard(&self) -> bool {
        matches!(self.effect.as_ref(), "NoSchedule" | "NoExecute")
    }
}

impl<S: AsRef<str>> fmt::Display for Taint<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, effect) = (self.key.as_ref(), self.effect.as_ref());
        match self.value.as_ref() {
            "" => write!(f, "{key}:{effect}"),
            value => write!(f, "{key}={value}:{effect}"),
        }
    }
}

impl<'a, S: From<&'a str>> Toleration<S> {
    pub fn of(toleration: corev1::Toleration<'a>) -> Self {
        let operator = match toleration.operator() {
            "" | "Equal" => Operator::Equal(toleration.value().into()),
            "Exists" => Operator::Exists,
            _ => Operator::Unsupported,
        };
        Toleration { key: toleration.key().into(), operator, effect: toleration.effect().into() }
    }

    /// Tolerations of devices have the fields of those of pods.
    pub fn of_device(toleration: resourcev1::DeviceToleration<'a>) -> Self {
        Self::of(View::of(toleration.json()))
    }
}

impl<S: AsRef<str>> Toleration<S> {
    pub fn tolerates(&self, taint: &Taint<impl AsRef<str>>) -> bool {
        let covers = |own: &str, other: &str| own.is_empty() || own == other;
        covers(self.effect.as_ref(), taint.effect.as_ref())
            && covers(self.key.as_ref(), taint.key.as_ref())
            && match &self.operator {
                Operator::Equal(value) => value.as_ref() == taint.value.as_ref(),
                Operator::Exists => true,
                Operator::Unsupported => false,
            }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tolerations_match_by_key_value_and_effect() {
        let taint = json!({"key": "gpu", "value": "2", "effect": "NoSchedule"});
        for (toleration, expected) in [
            (json!({"key": "gpu", "operator": "Equal", "value": "2", "effect": "NoSchedule"}), true),
            (json!({"key": "gpu", "value": "2"}), true),
            (json!({"key": "gpu", "value": "3"}), false),
            (json!({"key": "gpu", "operator": "Exists"}), true),
            (json!({"key": "other", "operator": "Exists"}), false),
            (json!({"operator": "Exists"}), true),
            (json!({"operator": "Exists", "effect": "NoExecute"}), false),
            (json!({"value": "2"}), true),
            (json!({"key": "gpu", "operator": "Gt", "value": "2"}), false),
        ] {
            assert_eq!(tolerates(View::of(&toleration), View::of(&taint)), expected, "{toleration}");
        }
    }
}
