//! The rules for a write to `/status`, by kind. Source: `ValidateUpdate` of upstream's status strategies.
//!
//! Not here: certificate signing requests (the API server's strategy), definitions (structural/definition.rs).

use super::at::At;
use super::{
    conditions, devices, jobs, namespaces, nodes, pod, resources, scaling, services, storage, workloads,
};
use crate::Value;

pub(super) fn update(type_name: &str, at: &At<'_, '_>, old: &Value) {
    let status = at.get("status");
    match type_name {
        "admissionregistration.v1.ValidatingAdmissionPolicy" => policy(&status),
        "apiregistration.v1.APIService" => {
            for condition in status.get("conditions").items() {
                condition.get("status").exactly_one_of(&["True", "False", "Unknown"]);
            }
        }
        "autoscaling.v1.HorizontalPodAutoscaler" | "autoscaling.v2.HorizontalPodAutoscaler" => {
            scaling::autoscaler_status(at);
        }
        "batch.v1.Job" => jobs::status(at, old),
        "core.v1.Namespace" => namespaces::status(at),
        "core.v1.Node" => nodes::node_status(at),
        "core.v1.PersistentVolumeClaim" => storage::claim_status(&status),
        "core.v1.Pod" => pod::status(at, old),
        "core.v1.ResourceQuota" => resources::quota_status(&status),
        "core.v1.Service" => services::balancer_status(at, true),
        "flowcontrol.v1.FlowSchema" | "flowcontrol.v1.PriorityLevelConfiguration" => {
            conditions::distinct(&status.get("conditions"));
        }
        "networking.v1.Ingress" => services::balancer_status(at, false),
        "policy.v1.PodDisruptionBudget" => {
            conditions::standard(&status.get("conditions"));
            scaling::disruption_budget_status(at);
        }
        "resource.v1.ResourceClaim" => devices::claim_status(at, old),
        "storage.v1.VolumeAttachment" => storage::attachment_status(&status),
        name if name.starts_with("apps.") || name == "core.v1.ReplicationController" => {
            workloads::status(at, old)
        }
        _ => {}
    }
}

fn policy(status: &At<'_, '_>) {
    for warning in status.get("typeChecking").get("expressionWarnings").items() {
        warning.get("warning").need("");
        if warning.get("fieldRef").text().trim().is_empty() {
            warning.get("fieldRef").required("");
        }
    }
    conditions::standard(&status.get("conditions"));
}
