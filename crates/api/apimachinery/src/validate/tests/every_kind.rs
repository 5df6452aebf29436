//! Every served kind has rules beyond those for metadata, or is named here with the reason.

use super::*;

/// Kinds whose rules are elsewhere, or for which upstream has none.
const WITHOUT_RULES: &[(&str, &str)] = &[
    ("CustomResourceDefinition", "structural/definition.rs"),
    ("Decision", "our own record of the scheduler; the API server limits its size"),
    ("ServiceAccount", "upstream validates only metadata"),
];
const WITHOUT_STATUS_RULES: &[(&str, &str)] = &[
    ("CronJob", "upstream has none"),
    ("CustomResourceDefinition", "structural/definition.rs"),
    ("PersistentVolume", "upstream validates only metadata"),
    ("ServiceCIDR", "upstream validates only metadata"),
];

fn path(resource: &Resource) -> String {
    format!("{}/{}", resource.api_version(), resource.plural)
}

fn is_listed(list: &[(&str, &str)], resource: &Resource) -> bool {
    list.iter().any(|(kind, _)| *kind == resource.kind)
}

fn is_about_content(errors: &[FieldError]) -> bool {
    errors
        .iter()
        .any(|error| !error.field.starts_with("metadata") || error.field.starts_with("metadata.taints"))
}

/// An invalid object of the kinds whose empty object is valid.
fn invalid(kind: &str) -> Option<Value> {
    let selector = json!({"matchLabels": {"a b": "c"}});
    Some(match kind {
        "CSIDriver" => json!({"spec": {"fsGroupPolicy": "x"}}),
        "CSINode" => json!({"spec": {"drivers": [{}]}}),
        "ClusterRole" | "Role" => json!({"rules": [{}]}),
        "ConfigMap" | "Secret" => json!({"data": {"a b": ""}}),
        "ControllerRevision" => json!({"revision": -1}),
        "DeviceClass" => json!({"spec": {"selectors": [{}]}}),
        "Endpoints" => json!({"subsets": [{}]}),
        "Lease" => json!({"spec": {"leaseDurationSeconds": -1}}),
        "LimitRange" => json!({"spec": {"limits": [{"type": "x"}]}}),
        "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => json!({"webhooks": [{}]}),
        "Namespace" => json!({"spec": {"finalizers": ["a b"]}}),
        "NetworkPolicy" => json!({"spec": {"podSelector": selector}}),
        "Node" => json!({"spec": {"podCIDR": "x", "podCIDRs": ["10.1.0.0/24"]}}),
        "PodDisruptionBudget" => json!({"spec": {"selector": selector}}),
        "PriorityClass" => json!({"value": 2_000_000_000}),
        "ResourceClaim" => json!({"spec": {"devices": {"requests": [{}]}}}),
        "ResourceClaimTemplate" => json!({"spec": {"spec": {"devices": {"requests": [{}]}}}}),
        "ResourceQuota" => json!({"spec": {"hard": {"x": "1"}}}),
        "ServiceCIDR" => json!({"spec": {"cidrs": ["x"]}}),
        _ => return None,
    })
}

fn invalid_status(kind: &str) -> Value {
    match kind {
        "DaemonSet" | "Deployment" | "Pod" | "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
            json!({"observedGeneration": -1})
        }
        "HorizontalPodAutoscaler" => json!({"currentReplicas": -1}),
        "Ingress" | "Service" => json!({"loadBalancer": {"ingress": [{"ip": "x"}]}}),
        "Job" => json!({"active": -1}),
        "Namespace" => json!({"phase": "Terminating"}),
        "Node" | "PersistentVolumeClaim" => json!({"capacity": {"storage": "-1"}}),
        "ResourceClaim" => json!({"reservedFor": [{}]}),
        "ResourceQuota" => json!({"used": {"pods": "-1"}}),
        "VolumeAttachment" => json!({"attachError": {"errorCode": -1}}),
        _ => json!({"conditions": [{}]}),
    }
}

#[test]
fn every_stored_kind_is_validated_on_create_and_update() {
    let stored =
        kinds::resources().iter().filter(|resource| resource.verbs.create && !resource.strategy.review);
    let mut unvalidated = Vec::new();
    for resource in stored.filter(|resource| !is_listed(WITHOUT_RULES, resource)) {
        let path = path(resource);
        let new = object(&path, invalid(&resource.kind).unwrap_or(json!({})));
        if !is_about_content(&create(resource, &new)) {
            unvalidated.push(format!("create {path}"));
        }
        // The old object would hide errors that it has too, so the rules of an update are called directly.
        let old = object(&path, json!({}));
        let errors = match invalid(&resource.kind) {
            Some(_) => update(resource, &new, &old),
            None => collect_errors(&new, |at| resource.rules().validate(at, Some(&Value::Null))),
        };
        if resource.verbs.update && !is_about_content(&errors) {
            unvalidated.push(format!("update {path}"));
        }
    }
    assert_eq!(unvalidated, [""; 0]);
}

#[test]
fn every_status_is_validated() {
    let with_status = kinds::resources().iter().filter(|resource| resource.subresources.status);
    let unvalidated =
        with_status.filter(|resource| !is_listed(WITHOUT_STATUS_RULES, resource)).filter(|resource| {
            let path = path(resource);
            let new = object(&path, json!({"status": invalid_status(&resource.kind)}));
            !is_about_content(&update_status(resource, &new, &object(&path, json!({}))))
        });
    assert_eq!(unvalidated.map(|resource| path(resource)).collect::<Vec<_>>(), [""; 0]);
}
