//! Allowed values and defaults of built-in fields in OpenAPI documents.
//!
//! `kubectl explain` prints the allowed values; client generators use both. They do not affect the server, which has
//! its own rules (apimachinery `validate` and `defaults`). Upstream's documents contain only some of its defaults, and
//! this file has the same ones. Source: the markers `+enum` and `+default` of upstream's types.

use apimachinery::schema::{Field, Kind};
use serde_json::{Value, json};

/// Allowed values, separated by `|`, and the fields whose values, items or members must be one of them.
const ENUMS: &[(&str, &[&str])] = &[
    (
        "Equivalent|Exact",
        &[
            "admissionregistration.v1.MatchResources.matchPolicy",
            "admissionregistration.v1.MutatingWebhook.matchPolicy",
            "admissionregistration.v1.ValidatingWebhook.matchPolicy",
        ],
    ),
    (
        "Fail|Ignore",
        &[
            "admissionregistration.v1.MutatingWebhook.failurePolicy",
            "admissionregistration.v1.ValidatingAdmissionPolicySpec.failurePolicy",
            "admissionregistration.v1.ValidatingWebhook.failurePolicy",
        ],
    ),
    (
        "None|NoneOnDryRun|Some|Unknown",
        &[
            "admissionregistration.v1.MutatingWebhook.sideEffects",
            "admissionregistration.v1.ValidatingWebhook.sideEffects",
        ],
    ),
    (
        "*|CONNECT|CREATE|DELETE|UPDATE",
        &[
            "admissionregistration.v1.NamedRuleWithOperations.operations",
            "admissionregistration.v1.RuleWithOperations.operations",
        ],
    ),
    ("Audit|Deny|Warn", &["admissionregistration.v1.ValidatingAdmissionPolicyBindingSpec.validationActions"]),
    (
        "FieldValueDuplicate|FieldValueForbidden|FieldValueInvalid|FieldValueRequired",
        &["apiextensions.v1.ValidationRule.reason"],
    ),
    (
        "OnDelete|RollingUpdate",
        &["apps.v1.DaemonSetUpdateStrategy.type", "apps.v1.StatefulSetUpdateStrategy.type"],
    ),
    ("Recreate|RollingUpdate", &["apps.v1.DeploymentStrategy.type"]),
    ("OrderedReady|Parallel", &["apps.v1.StatefulSetSpec.podManagementPolicy"]),
    ("Allow|Forbid|Replace", &["batch.v1.CronJobSpec.concurrencyPolicy"]),
    ("Indexed|NonIndexed", &["batch.v1.JobSpec.completionMode"]),
    ("Failed|TerminatingOrFailed", &["batch.v1.JobSpec.podReplacementPolicy"]),
    ("In|NotIn", &["batch.v1.PodFailurePolicyOnExitCodesRequirement.operator"]),
    ("Count|FailIndex|FailJob|Ignore", &["batch.v1.PodFailurePolicyRule.action"]),
    (
        "any|cert sign|client auth|code signing|content commitment|crl sign|data encipherment|decipher only|digital signature|email protection|encipher only|ipsec end system|ipsec tunnel|ipsec user|key agreement|key encipherment|microsoft sgc|netscape sgc|ocsp signing|s/mime|server auth|signing|timestamping",
        &["certificates.v1.CertificateSigningRequestSpec.usages"],
    ),
    ("Localhost|RuntimeDefault|Unconfined", &["core.v1.AppArmorProfile.type", "core.v1.SeccompProfile.type"]),
    ("None|ReadOnly|ReadWrite", &["core.v1.AzureDiskVolumeSource.cachingMode"]),
    ("Dedicated|Managed|Shared", &["core.v1.AzureDiskVolumeSource.kind"]),
    (
        "Always|IfNotPresent|Never",
        &[
            "core.v1.Container.imagePullPolicy",
            "core.v1.EphemeralContainer.imagePullPolicy",
            "core.v1.ImageVolumeSource.pullPolicy",
        ],
    ),
    (
        "FallbackToLogsOnError|File",
        &[
            "core.v1.Container.terminationMessagePolicy",
            "core.v1.EphemeralContainer.terminationMessagePolicy",
        ],
    ),
    (
        "SCTP|TCP|UDP",
        &[
            "core.v1.ContainerPort.protocol",
            "core.v1.EndpointPort.protocol",
            "core.v1.PortStatus.protocol",
            "core.v1.ServicePort.protocol",
            "discovery.v1.EndpointPort.protocol",
            "networking.v1.IngressPortStatus.protocol",
            "networking.v1.NetworkPolicyPort.protocol",
        ],
    ),
    (SIGNALS, &["core.v1.ContainerStatus.stopSignal", "core.v1.Lifecycle.stopSignal"]),
    ("HTTP|HTTPS", &["core.v1.HTTPGetAction.scheme"]),
    (
        "|BlockDevice|CharDevice|Directory|DirectoryOrCreate|File|FileOrCreate|Socket",
        &["core.v1.HostPathVolumeSource.type"],
    ),
    ("InProgress|Infeasible|Pending", &["core.v1.ModifyVolumeStatus.status"]),
    ("Active|Terminating", &["core.v1.NamespaceStatus.phase"]),
    ("DoesNotExist|Exists|Gt|In|Lt|NotIn", &["core.v1.NodeSelectorRequirement.operator"]),
    ("Pending|Running|Terminated", &["core.v1.NodeStatus.phase"]),
    (
        "ReadOnlyMany|ReadWriteMany|ReadWriteOnce|ReadWriteOncePod",
        &[
            "core.v1.PersistentVolumeClaimSpec.accessModes",
            "core.v1.PersistentVolumeClaimStatus.accessModes",
            "core.v1.PersistentVolumeSpec.accessModes",
        ],
    ),
    (
        "Block|Filesystem",
        &["core.v1.PersistentVolumeClaimSpec.volumeMode", "core.v1.PersistentVolumeSpec.volumeMode"],
    ),
    (
        "ControllerResizeInProgress|ControllerResizeInfeasible|NodeResizeInProgress|NodeResizeInfeasible|NodeResizePending",
        &["core.v1.PersistentVolumeClaimStatus.allocatedResourceStatuses"],
    ),
    ("Bound|Lost|Pending", &["core.v1.PersistentVolumeClaimStatus.phase"]),
    (
        "Delete|Recycle|Retain",
        &[
            "core.v1.PersistentVolumeSpec.persistentVolumeReclaimPolicy",
            "storage.v1.StorageClass.reclaimPolicy",
        ],
    ),
    ("Available|Bound|Failed|Pending|Released", &["core.v1.PersistentVolumeStatus.phase"]),
    ("Always|OnRootMismatch", &["core.v1.PodSecurityContext.fsGroupChangePolicy"]),
    ("Merge|Strict", &["core.v1.PodSecurityContext.supplementalGroupsPolicy"]),
    ("ClusterFirst|ClusterFirstWithHostNet|Default|None", &["core.v1.PodSpec.dnsPolicy"]),
    (
        "Never|PreemptLowerPriority",
        &["core.v1.PodSpec.preemptionPolicy", "scheduling.v1.PriorityClass.preemptionPolicy"],
    ),
    ("Always|Never|OnFailure", &["core.v1.PodSpec.restartPolicy"]),
    ("Failed|Pending|Running|Succeeded|Unknown", &["core.v1.PodStatus.phase"]),
    ("BestEffort|Burstable|Guaranteed", &["core.v1.PodStatus.qosClass"]),
    (
        "BestEffort|CrossNamespacePodAffinity|NotBestEffort|NotTerminating|PriorityClass|Terminating|VolumeAttributesClass",
        &["core.v1.ResourceQuotaSpec.scopes", "core.v1.ScopedResourceSelectorRequirement.scopeName"],
    ),
    ("DoesNotExist|Exists|In|NotIn", &["core.v1.ScopedResourceSelectorRequirement.operator"]),
    ("Default|Unmasked", &["core.v1.SecurityContext.procMount"]),
    (
        "Cluster|Local",
        &["core.v1.ServiceSpec.externalTrafficPolicy", "core.v1.ServiceSpec.internalTrafficPolicy"],
    ),
    ("|IPv4|IPv6", &["core.v1.ServiceSpec.ipFamilies"]),
    ("PreferDualStack|RequireDualStack|SingleStack", &["core.v1.ServiceSpec.ipFamilyPolicy"]),
    ("ClientIP|None", &["core.v1.ServiceSpec.sessionAffinity"]),
    ("ClusterIP|ExternalName|LoadBalancer|NodePort", &["core.v1.ServiceSpec.type"]),
    ("NoExecute|NoSchedule|PreferNoSchedule", &["core.v1.Taint.effect", "core.v1.Toleration.effect"]),
    ("Equal|Exists", &["core.v1.Toleration.operator", "resource.v1.DeviceToleration.operator"]),
    (
        "Honor|Ignore",
        &[
            "core.v1.TopologySpreadConstraint.nodeAffinityPolicy",
            "core.v1.TopologySpreadConstraint.nodeTaintsPolicy",
        ],
    ),
    ("DoNotSchedule|ScheduleAnyway", &["core.v1.TopologySpreadConstraint.whenUnsatisfiable"]),
    ("Bidirectional|HostToContainer|None", &["core.v1.VolumeMount.mountPropagation"]),
    ("FQDN|IPv4|IPv6", &["discovery.v1.EndpointSlice.addressType"]),
    ("Exact|ImplementationSpecific|Prefix", &["networking.v1.HTTPIngressPath.pathType"]),
    ("Egress|Ingress", &["networking.v1.NetworkPolicySpec.policyTypes"]),
    ("AlwaysAllow|IfHealthyBudget", &["policy.v1.PodDisruptionBudgetSpec.unhealthyPodEvictionPolicy"]),
    ("NoExecute|NoSchedule", &["resource.v1.DeviceTaint.effect", "resource.v1.DeviceToleration.effect"]),
    ("Immediate|WaitForFirstConsumer", &["storage.v1.StorageClass.volumeBindingMode"]),
];

const SIGNALS: &str = "SIGABRT|SIGALRM|SIGBUS|SIGCHLD|SIGCLD|SIGCONT|SIGFPE|SIGHUP|SIGILL|SIGINT|SIGIO|SIGIOT|SIGKILL|\
    SIGPIPE|SIGPOLL|SIGPROF|SIGPWR|SIGQUIT|SIGRTMAX|SIGRTMAX-1|SIGRTMAX-10|SIGRTMAX-11|SIGRTMAX-12|\
    SIGRTMAX-13|SIGRTMAX-14|SIGRTMAX-2|SIGRTMAX-3|SIGRTMAX-4|SIGRTMAX-5|SIGRTMAX-6|SIGRTMAX-7|\
    SIGRTMAX-8|SIGRTMAX-9|SIGRTMIN|SIGRTMIN+1|SIGRTMIN+10|SIGRTMIN+11|SIGRTMIN+12|SIGRTMIN+13|\
    SIGRTMIN+14|SIGRTMIN+15|SIGRTMIN+2|SIGRTMIN+3|SIGRTMIN+4|SIGRTMIN+5|SIGRTMIN+6|SIGRTMIN+7|\
    SIGRTMIN+8|SIGRTMIN+9|SIGSEGV|SIGSTKFLT|SIGSTOP|SIGSYS|SIGTERM|SIGTRAP|SIGTSTP|SIGTTIN|SIGTTOU|\
    SIGURG|SIGUSR1|SIGUSR2|SIGVTALRM|SIGWINCH|SIGXCPU|SIGXFSZ";

/// Fields with a default marker.
const DEFAULTS: &[(&str, &[(&str, Marker)])] = &[
    ("autoscaling.v1.ScaleSpec", &[("replicas", Number(0))]),
    (
        "core.v1.AzureDiskVolumeSource",
        &[
            ("cachingMode", Text("ReadWrite")),
            ("fsType", Text("ext4")),
            ("kind", Text("Shared")),
            ("readOnly", False),
        ],
    ),
    ("core.v1.ConfigMapEnvSource", &[("name", Text(""))]),
    ("core.v1.ConfigMapKeySelector", &[("name", Text(""))]),
    ("core.v1.ConfigMapProjection", &[("name", Text(""))]),
    ("core.v1.ConfigMapVolumeSource", &[("name", Text(""))]),
    ("core.v1.ContainerPort", &[("protocol", Text("TCP"))]),
    ("core.v1.FileKeySelector", &[("optional", False)]),
    ("core.v1.GRPCAction", &[("service", Text(""))]),
    ("core.v1.ISCSIPersistentVolumeSource", &[("iscsiInterface", Text("default"))]),
    ("core.v1.ISCSIVolumeSource", &[("iscsiInterface", Text("default"))]),
    ("core.v1.LocalObjectReference", &[("name", Text(""))]),
    ("core.v1.RBDPersistentVolumeSource", RADOS),
    ("core.v1.RBDVolumeSource", RADOS),
    ("core.v1.ReplicationControllerSpec", &[("minReadySeconds", Number(0)), ("replicas", Number(1))]),
    ("core.v1.ScaleIOPersistentVolumeSource", SCALE_IO),
    ("core.v1.ScaleIOVolumeSource", SCALE_IO),
    ("core.v1.SecretEnvSource", &[("name", Text(""))]),
    ("core.v1.SecretKeySelector", &[("name", Text(""))]),
    ("core.v1.SecretProjection", &[("name", Text(""))]),
    ("core.v1.ServicePort", &[("protocol", Text("TCP"))]),
    ("resource.v1.DeviceToleration", &[("operator", Text("Equal"))]),
];
const RADOS: &[(&str, Marker)] =
    &[("keyring", Text("/etc/ceph/keyring")), ("pool", Text("rbd")), ("user", Text("admin"))];
const SCALE_IO: &[(&str, Marker)] = &[("fsType", Text("xfs")), ("storageMode", Text("ThinProvisioned"))];

#[derive(Clone, Copy)]
enum Marker {
    Text(&'static str),
    Number(i64),
    False,
}

use Marker::{False, Number, Text};

/// The allowed values of a field, its items or members; `None` if there is no list.
pub(crate) fn enum_values(type_name: &str, field: &str) -> Option<Vec<&'static str>> {
    let is_this = |place: &str| place.rsplit_once('.') == Some((type_name, field));
    let (enum_values, _) = ENUMS.iter().find(|(_, places)| places.iter().any(|place| is_this(place)))?;
    Some(enum_values.split('|').collect())
}

/// The default of a field: the marker's value, or the one that Go writes for an unset field.
pub(crate) fn default(type_name: &str, field: &Field) -> Option<Value> {
    let marked = DEFAULTS.iter().find(|(name, _)| *name == type_name).map(|(_, fields)| *fields);
    let marked = marked.unwrap_or_default().iter().find(|(name, _)| *name == field.name);
    match (marked, &field.kind) {
        (Some((_, Text(text))), _) => Some(json!(text)),
        (Some((_, Number(number))), _) => Some(json!(number)),
        (Some((_, False)), _) => Some(json!(false)),
        (None, kind) if !field.pointer && (field.keep_empty || matches!(kind, Kind::Ref(_))) => zero(kind),
        _ => None,
    }
}

/// The value that Go writes for an unset item or member, if documents contain it.
pub(crate) fn zero(kind: &Kind) -> Option<Value> {
    match kind {
        Kind::String => Some(json!("")),
        Kind::Bool => Some(json!(false)),
        Kind::Int32 | Kind::Int64 | Kind::Double => Some(json!(0)),
        Kind::Ref(_) => Some(json!({})),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use apimachinery::schema::Schema;

    use super::*;

    #[test]
    fn every_row_names_a_field() {
        let schema = Schema::builtin();
        let known = |type_name: &str, field: &str| {
            schema.type_(type_name).is_some_and(|type_| type_.field(field).is_some())
        };
        for place in ENUMS.iter().flat_map(|(_, places)| places.iter()) {
            let (type_name, field) = place.rsplit_once('.').unwrap();
            assert!(known(type_name, field), "{place}");
        }
        for (type_name, fields) in DEFAULTS {
            fields.iter().for_each(|(field, _)| assert!(known(type_name, field), "{type_name} {field}"));
        }
    }
}
