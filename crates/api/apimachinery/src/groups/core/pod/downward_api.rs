//! References to fields and resources of the pod itself, in environment variables and in files.

use crate::names;
use crate::views::corev1::{ObjectFieldSelectorAt, ResourceFieldSelectorAt};

/// Fields of a pod that may be environment variables of its containers.
pub(super) const VARIABLE_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Fields of a pod that may be files in a volume.
pub(crate) const VOLUME_FIELDS: &[&str] =
    &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];

/// A reference to a field of the pod itself, such as `metadata.labels['app']`.
pub(crate) fn field_reference(reference: ObjectFieldSelectorAt<'_>, allowed: &[&str]) {
    const KNOWN: &[&str] = &[
        "metadata.annotations",
        "metadata.labels",
        "spec.restartPolicy",
        "spec.schedulerName",
        "status.phase",
    ];
    let (version, field) = (reference.api_version(), reference.field_path());
    if !version.require("") || !field.require("") {
        return;
    }
    let path = field.text();
    let subscript =
        path.strip_suffix("']").and_then(|path| path.split_once("['")).filter(|(map, _)| !map.is_empty());
    let unknown = |why: String| field.invalid(format!("error converting fieldPath: {why}"));
    match subscript {
        _ if version.text() != "v1" => unknown(format!("unsupported pod version: {}", version.text())),
        Some(("metadata.annotations", key)) => {
            reference.format_of(&key.to_lowercase(), names::qualified_name);
        }
        Some(("metadata.labels", key)) => {
            reference.format_of(key, names::qualified_name);
        }
        Some(_) => unknown(format!("field label does not support subscript: {path}")),
        None if allowed.contains(&path) => {}
        None if path == "spec.host" => {
            if !allowed.contains(&"spec.nodeName") {
                field.unsupported_as("spec.nodeName", allowed);
            }
        }
        None if KNOWN.contains(&path) || VARIABLE_FIELDS.contains(&path) => field.unsupported(allowed),
        None => unknown(format!("field label not supported: {path}")),
    }
}

/// A reference to a resource of a container.
pub(crate) fn resource_reference(reference: ResourceFieldSelectorAt<'_>, from_volume: bool) {
    const FIELDS: &[&str] = &[
        "limits.cpu",
        "limits.ephemeral-storage",
        "limits.memory",
        "requests.cpu",
        "requests.ephemeral-storage",
        "requests.memory",
    ];
    const SIZES: &[&str] =
        &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
    let resource = reference.resource();
    let huge_pages =
        ["limits.hugepages-", "requests.hugepages-"].iter().any(|start| resource.text().starts_with(start));
    if from_volume && reference.container_name().is_empty() {
        reference.container_name().required("");
    } else if resource.require("") && !FIELDS.contains(&resource.text()) && !huge_pages {
        resource.unsupported(FIELDS);
    }
    let divisor = reference.divisor();
    let Some(given) =
        divisor.quantity().filter(|divisor| !divisor.is_zero()).map(|divisor| divisor.to_string())
    else {
        return;
    };
    let name = ["limits.", "requests."].iter().find_map(|side| resource.text().strip_prefix(side));
    let (allowed, what) = match name.unwrap_or("") {
        "cpu" => (&["1m", "1"][..], "1m and 1 are supported with the cpu resource"),
        "memory" => (
            SIZES,
            "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the memory resource",
        ),
        "ephemeral-storage" => (
            SIZES,
            "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the local ephemeral storage resource",
        ),
        _ if huge_pages => (
            SIZES,
            "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the hugepages resource",
        ),
        _ => return,
    };
    if !allowed.contains(&given.as_str()) {
        divisor.invalid_as(resource.text(), format!("only divisor's values {what}"));
    }
}
