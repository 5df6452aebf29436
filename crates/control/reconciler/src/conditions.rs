//! Conditions in `status.conditions`.
//!
//! Invariant: `lastTransitionTime` changes only with the condition's status.

use apimachinery::Value;
use apimachinery::views::metav1::{Condition, ConditionMut, ConditionStatus};
use apimachinery::views::{
    List, View, ViewMut, appsv1, autoscalingv2, batchv1, certificatesv1, corev1, metav1, networkingv1,
    policyv1, resourcev1, storagemigrationv1,
};
use serde_json::json;

use crate::now::Now;

/// Most kinds have their own type of condition. This module uses only the fields that all share with [`Condition`].
pub trait HasConditions<'a>: Copy {
    type Condition: View<'a>;

    fn conditions(self) -> List<'a, Self::Condition>;

    fn condition(self, type_: &str) -> Option<Self::Condition> {
        self.conditions().iter().find(|condition| Condition::of(condition.json()).type_() == type_)
    }

    fn is_true(self, type_: &str) -> bool {
        self.condition(type_)
            .is_some_and(|condition| Condition::of(condition.json()).status_enum() == ConditionStatus::True)
    }

    /// A copy to change with [`set`] and [`remove`].
    fn copy_conditions(self) -> Vec<Value> {
        self.conditions().as_slice().to_vec()
    }
}

macro_rules! has_conditions {
    ($($module:ident::$kind:ident: $of:ident::$condition:ident,)*) => {$(
        impl<'a> HasConditions<'a> for $module::$kind<'a> {
            type Condition = $of::$condition<'a>;

            fn conditions(self) -> List<'a, Self::Condition> {
                self.status().conditions()
            }
        }
    )*};
}

has_conditions! {
    corev1::Pod: corev1::PodCondition,
    corev1::Node: corev1::NodeCondition,
    corev1::Namespace: corev1::NamespaceCondition,
    appsv1::ReplicaSet: appsv1::ReplicaSetCondition,
    appsv1::Deployment: appsv1::DeploymentCondition,
    appsv1::StatefulSet: appsv1::StatefulSetCondition,
    appsv1::DaemonSet: appsv1::DaemonSetCondition,
    batchv1::Job: batchv1::JobCondition,
    autoscalingv2::HorizontalPodAutoscaler: autoscalingv2::HorizontalPodAutoscalerCondition,
    certificatesv1::CertificateSigningRequest: certificatesv1::CertificateSigningRequestCondition,
    networkingv1::ServiceCIDR: metav1::Condition,
    policyv1::PodDisruptionBudget: metav1::Condition,
    resourcev1::DeviceTaintRule: metav1::Condition,
    storagemigrationv1::StorageVersionMigration: metav1::Condition,
    corev1::PersistentVolumeClaim: corev1::PersistentVolumeClaimCondition,
}

/// A condition with the current time.
pub fn condition(type_: &str, status: &str, reason: &str, message: &str, now: Now) -> Value {
    let mut condition = json!({"type": type_, "status": status, "lastTransitionTime": now.text()});
    if !reason.is_empty() {
        ConditionMut::of(&mut condition).reason().set(reason);
    }
    if !message.is_empty() {
        ConditionMut::of(&mut condition).message().set(message);
    }
    condition
}

/// Replaces the condition of the same type, or appends it.
pub fn set(conditions: &mut Vec<Value>, mut condition: Value) {
    let new = Condition::of(&condition);
    let Some(known) = conditions.iter_mut().find(|known| Condition::of(known).type_() == new.type_()) else {
        return conditions.push(condition);
    };
    let since = Condition::of(known).last_transition_time();
    if Condition::of(known).status() == new.status() {
        ConditionMut::of(&mut condition).last_transition_time().set_json(since.json().clone());
    }
    *known = condition;
}

pub fn remove(conditions: &mut Vec<Value>, type_: &str) {
    conditions.retain(|condition| Condition::of(condition).type_() != type_);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transition_is_a_change_of_status() {
        let at = |wall_s: i64| Now { wall_s, ms: 0 };
        let mut conditions = Vec::new();
        set(&mut conditions, condition("Ready", "True", "A", "", at(0)));
        set(&mut conditions, condition("Ready", "True", "B", "", at(60)));
        assert_eq!(
            (&conditions[0]["reason"], &conditions[0]["lastTransitionTime"]),
            (&json!("B"), &json!("1970-01-01T00:00:00Z"))
        );
        set(&mut conditions, condition("Ready", "False", "B", "", at(60)));
        assert_eq!(conditions[0]["lastTransitionTime"], "1970-01-01T00:01:00Z");
        remove(&mut conditions, "Ready");
        assert!(conditions.is_empty());
    }
}
