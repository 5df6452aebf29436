//! Removes the fields of features that are switched off from objects that are written.
//!
//! Invariant: an object that already uses a feature keeps its fields, so switching a gate off changes no stored object.
//! Facts: the `drop...` functions of upstream's `pkg/api/*/util.go` and `pkg/registry/*/strategy.go`.

use std::collections::BTreeSet;

use apimachinery::Value;
use apimachinery::gates::Gates;
use apimachinery::kinds::Resource;
use apimachinery::version::Release;
use apimachinery::views::corev1::{Pod, PodMut, PodSpec as Spec, PodSpecMut, VolumeMount};
use apimachinery::views::{View, ViewMut};

/// Where the paths of a row begin.
#[derive(Clone, Copy)]
pub(crate) enum Root {
    /// The `spec` of a pod or of a pod template.
    PodSpec,
    /// The `spec` of a ResourceClaim or of its template.
    ClaimSpec,
    /// An object of this type, in its stored form.
    Type(&'static str),
}

use Root::{ClaimSpec, PodSpec, Type};

const POD: Root = Type("core.v1.Pod");
const DRIVER: Root = Type("storage.v1.CSIDriver");
const ATTACHMENT: Root = Type("storage.v1.VolumeAttachment");
const CLAIM: Root = Type("resource.v1.ResourceClaim");
const SLICE: Root = Type("resource.v1.ResourceSlice");

/// Gate, root and paths. A step of a path is a field, alternatives `a|b`, `*` for all members of a map, or the name of
/// a group (`alternatives`). Lists are passed through.
const GATED: &[(&str, Root, &[&str])] = &[
    ("ClusterTrustBundleProjection", PodSpec, &["volumes.projected.sources.clusterTrustBundle"]),
    ("PodCertificateRequest", PodSpec, &["volumes.projected.sources.podCertificate"]),
    (
        "ContainerRestartRules",
        PodSpec,
        &[
            "CONTAINERS.restartPolicyRules",
            "containers|ephemeralContainers.restartPolicy",
            INIT_RESTART_POLICY,
        ],
    ),
    ("ContainerStopSignals", PodSpec, &["CONTAINERS.lifecycle.stopSignal"]),
    ("EnvFiles", PodSpec, &["CONTAINERS.env.valueFrom.fileKeyRef"]),
    ("GenericWorkload", PodSpec, &["schedulingGroup"]),
    ("HostnameOverride", PodSpec, &["hostnameOverride"]),
    ("MatchLabelKeysInPodTopologySpread", PodSpec, &["topologySpreadConstraints.matchLabelKeys"]),
    ("PodLevelResources", PodSpec, &["resources"]),
    ("DRAExtendedResource", POD, &["status.extendedResourceClaimStatus"]),
    ("DRANodeAllocatableResources", POD, &["status.nodeAllocatableResourceClaimStatuses"]),
    ("ImageVolumeWithDigest", POD, &["status.STATUSES.volumeMounts.volumeStatus"]),
    ("InPlacePodLevelResourcesVerticalScaling", POD, &["status.resources|allocatedResources"]),
    ("ResourceHealthStatus", POD, &["status.STATUSES.allocatedResourcesStatus"]),
    ("ResourceHealthStatusMessage", POD, &["status.STATUSES.allocatedResourcesStatus.resources.message"]),
    ("NodeDeclaredFeatures", Type("core.v1.Node"), &["status.declaredFeatures"]),
    ("CrossNamespaceVolumeDataSource", Type("core.v1.PersistentVolumeClaim"), &[DATA_SOURCE]),
    ("DeploymentReplicaSetTerminatingReplicas", Type("apps.v1.Deployment"), &["status.terminatingReplicas"]),
    ("DeploymentReplicaSetTerminatingReplicas", Type("apps.v1.ReplicaSet"), &["status.terminatingReplicas"]),
    (
        "MaxUnavailableStatefulSet",
        Type("apps.v1.StatefulSet"),
        &["spec.updateStrategy.rollingUpdate.maxUnavailable"],
    ),
    (
        "HPAConfigurableTolerance",
        Type("autoscaling.v2.HorizontalPodAutoscaler"),
        &["spec.behavior.scaleUp|scaleDown.tolerance"],
    ),
    ("CoordinatedLeaderElection", Type("coordination.v1.Lease"), &["spec.strategy"]),
    ("CoordinatedLeaderElection", Type("coordination.v1.Lease"), &["spec.preferredHolder"]),
    ("CSIServiceAccountTokenSecrets", DRIVER, &["spec.serviceAccountTokenInSecrets"]),
    ("MutableCSINodeAllocatableCount", DRIVER, &["spec.nodeAllocatableUpdatePeriodSeconds"]),
    ("MutableCSINodeAllocatableCount", ATTACHMENT, &["status.attachError.errorCode"]),
    ("MutableCSINodeAllocatableCount", ATTACHMENT, &["status.detachError.errorCode"]),
    ("VolumeLimitScaling", DRIVER, &["spec.preventPodSchedulingIfMissing"]),
    (
        "CRDObservedGenerationTracking",
        Type("apiextensions.v1.CustomResourceDefinition"),
        &["status.observedGeneration", "status.conditions.observedGeneration"],
    ),
    ("DRAExtendedResource", Type("resource.v1.DeviceClass"), &["spec.extendedResourceName"]),
    ("DRAPrioritizedList", ClaimSpec, &["devices.requests.firstAvailable"]),
    ("DRADeviceTaints", ClaimSpec, &["devices.requests.exactly|firstAvailable.tolerations"]),
    (
        "DRAConsumableCapacity",
        ClaimSpec,
        &["devices.constraints.distinctAttribute", "devices.requests.exactly|firstAvailable.capacity"],
    ),
    (
        "DRAConsumableCapacity",
        CLAIM,
        &["status.allocation.devices.results.shareID|consumedCapacity", "status.devices.shareID"],
    ),
    (
        "DRADeviceBindingConditions",
        CLAIM,
        &["status.allocation.devices.results.bindingConditions|bindingFailureConditions"],
    ),
    ("DRAResourceClaimDeviceStatus", CLAIM, &["status.devices"]),
    (
        "DRAConsumableCapacity",
        SLICE,
        &["spec.devices.allowMultipleAllocations", "spec.devices.capacity.*.requestPolicy"],
    ),
    (
        "DRADeviceBindingConditions",
        SLICE,
        &["spec.devices.bindingConditions|bindingFailureConditions|bindsToNode"],
    ),
    ("DRADeviceTaints", SLICE, &["spec.devices.taints"]),
    ("DRAListTypeAttributes", SLICE, &["spec.devices.attributes.*.bools|ints|strings|versions"]),
    ("DRANodeAllocatableResources", SLICE, &["spec.devices.nodeAllocatableResourceMappings"]),
    (
        "DRAPartitionableDevices",
        SLICE,
        &[
            "spec.sharedCounters|perDeviceNodeSelection",
            "spec.devices.consumesCounters|nodeName|nodeSelector|allNodes",
        ],
    ),
];

/// The same for fields that only 1.37 has.
const GATED_SINCE_37: &[(&str, Root, &[&str])] = &[
    (
        "AtomicWriteVolumeUserFields",
        PodSpec,
        &[
            "volumes.configMap|downwardAPI|projected|secret.defaultUser",
            "volumes.configMap|downwardAPI|secret.items.user",
            "volumes.projected.sources.configMap|downwardAPI|secret.items.user",
            "volumes.projected.sources.clusterTrustBundle|podCertificate|serviceAccountToken.user",
        ],
    ),
    ("EmptyDirVolumeMode", PodSpec, &["volumes.emptyDir.mode"]),
    ("EvictionRequestAPI", PodSpec, &["evictionResponders"]),
    ("GRPCContainerProbeTLS", PodSpec, &["CONTAINERS.livenessProbe|readinessProbe|startupProbe.grpc.mode"]),
    (
        "H2CContainerProbe",
        PodSpec,
        &[
            "CONTAINERS.livenessProbe|readinessProbe|startupProbe.httpGet.protocol",
            "CONTAINERS.lifecycle.postStart|preStop.httpGet.protocol",
        ],
    ),
    ("VolumeBindMountOptions", PodSpec, &["CONTAINERS.volumeMounts.bindMountOptions"]),
    ("CSIVolumeHealth", POD, &["status.volumeHealth"]),
    ("CSIVolumeHealth", Type("core.v1.PersistentVolumeClaim"), &["status.healthStatus"]),
    ("CSIVolumeHealth", Type("storage.v1.CSINode"), &["status.storageHealth"]),
    ("InPlacePodVerticalScalingSchedulerPreemption", Type("core.v1.Node"), &["spec.podPreemptionPolicy"]),
    ("KubeletInUserNamespace", Type("core.v1.Node"), &["status.nodeInfo.runningInUserNamespace"]),
    ("WorkloadWithJob", Type("batch.v1.Job"), &["spec.scheduling"]),
    ("WorkloadWithJob", Type("batch.v1.CronJob"), &["spec.jobTemplate.spec.scheduling"]),
    ("DRADerivedAttributes", ClaimSpec, &["devices.requests.exactly|firstAvailable.derivedAttributes"]),
    ("DRAOptionalNodeOperations", CLAIM, &["status.allocation.devices.results.skipNodeOperations"]),
    ("DRAOptionalNodeOperations", SLICE, &["spec.skipNodeOperations"]),
    ("DRADeviceCompatibilityGroups", SLICE, &["spec.devices.consumesCounters.compatibilityGroups"]),
    ("DRANodeAllocatableResources", SLICE, &["spec.devices.nodeAllocatableResources"]),
    ("DRAPartitionableDevicesType", SLICE, &["spec.partitionTypeAttribute"]),
];

const INIT_RESTART_POLICY: &str = "initContainers.restartPolicy";
const DATA_SOURCE: &str = "spec.dataSourceRef";

/// Two fields are gated for some values only.
fn is_gated(path: &str, value: &Value) -> bool {
    match path {
        INIT_RESTART_POLICY => value != "Always",
        DATA_SOURCE => value["namespace"].as_str().is_some_and(|namespace| !namespace.is_empty()),
        _ => true,
    }
}

/// `new` and `old` are in the stored form; `old` is `None` for a new object.
pub(crate) fn drop_disabled(gates: &Gates, stored: &Resource, new: &mut Value, old: Option<&Value>) {
    if let Some(root) = PodSpec.in_type(stored).filter(|_| !gates.is_on("ImageVolume"))
        && let Some(spec) = root.iter().try_fold(&mut *new, |value, field| value.get_mut(field))
    {
        let old = root.iter().fold(old.unwrap_or(&Value::Null), |value, field| &value[field]);
        drop_image_volumes(spec, Spec::of(old));
    }
    let newer = if gates.release() >= Release(37) { GATED_SINCE_37 } else { &[] };
    for (gate, root, paths) in GATED.iter().chain(newer) {
        let Some(root) = root.in_type(stored).filter(|_| !gates.is_on(gate)) else { continue };
        let uses = |object: &Value, counts: fn(&str, &Value) -> bool| {
            let start = root.iter().fold(object, |value, field| &value[field]);
            paths.iter().any(|path| contains(start, path, &|value| counts(path, value)))
        };
        // As upstream, any reference of a stored claim counts as a use.
        let was_used = |old| uses(old, |path, value| path == DATA_SOURCE || is_gated(path, value));
        if !uses(new, is_gated) || old.is_some_and(was_used) {
            continue;
        }
        let Some(start) = root.iter().try_fold(&mut *new, |value, field| value.get_mut(field)) else {
            continue;
        };
        for path in *paths {
            remove(start, path, &|value| is_gated(path, value));
        }
    }
}

/// `pods/resize` ignores the resources of the whole pod.
pub(crate) fn drop_disabled_resize(gates: &Gates, new: &mut Value, old: &Value) {
    if !gates.is_on("InPlacePodLevelResourcesVerticalScaling") {
        PodMut::of(new).spec().resources().set_json(Pod::of(old).spec().resources().json().clone());
    }
}

/// The whole volumes go, with their mounts.
fn drop_image_volumes(spec: &mut Value, old: Spec<'_>) {
    let images = |spec: Spec<'_>| -> BTreeSet<String> {
        spec.volumes()
            .iter()
            .filter(|volume| volume.image().is_set())
            .map(|volume| volume.name().to_owned())
            .collect()
    };
    let names = images(Spec::of(spec));
    if names.is_empty() || !images(old).is_empty() {
        return;
    }
    let is_kept = |mount: VolumeMount<'_>| !names.contains(mount.name());
    let mut spec = PodSpecMut::of(spec);
    spec.volumes().retain(|volume| !volume.image().is_set());
    spec.containers().items().for_each(|mut one| one.volume_mounts().retain(is_kept));
    spec.init_containers().items().for_each(|mut one| one.volume_mounts().retain(is_kept));
    spec.ephemeral_containers().items().for_each(|mut one| one.volume_mounts().retain(is_kept));
}

impl Root {
    fn in_type(self, stored: &Resource) -> Option<&'static [&'static str]> {
        match (self, stored.type_name) {
            (PodSpec, _) => stored.options().pod_spec_path,
            (ClaimSpec, "resource.v1.ResourceClaim") => Some(&["spec"]),
            (ClaimSpec, "resource.v1.ResourceClaimTemplate") => Some(&["spec", "spec"]),
            (Type(wanted), type_name) if wanted == type_name => Some(&[]),
            (ClaimSpec | Type(_), _) => None,
        }
    }
}

fn alternatives(step: &str) -> impl Iterator<Item = &str> {
    let names = match step {
        "CONTAINERS" => "containers|initContainers|ephemeralContainers",
        "STATUSES" => "containerStatuses|initContainerStatuses|ephemeralContainerStatuses",
        names => names,
    };
    names.split('|')
}

fn contains(value: &Value, path: &str, counts: &dyn Fn(&Value) -> bool) -> bool {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    let inside =
        |member: &Value| if rest.is_empty() { counts(member) } else { contains(member, rest, counts) };
    match value {
        Value::Array(items) => items.iter().any(|item| contains(item, path, counts)),
        Value::Object(members) if step == "*" => members.values().any(inside),
        Value::Object(members) => alternatives(step).filter_map(|name| members.get(name)).any(inside),
        _ => false,
    }
}

fn remove(value: &mut Value, path: &str, counts: &dyn Fn(&Value) -> bool) {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| remove(item, path, counts)),
        Value::Object(members) => members.retain(|name, member| {
            if step != "*" && !alternatives(step).any(|wanted| wanted == name) {
                return true;
            }
            if rest.is_empty() {
                return !counts(member);
            }
            remove(member, rest, counts);
            // As upstream, a lifecycle that held only the stop signal goes too.
            name != "lifecycle" || member.as_object().is_none_or(|left| !left.is_empty())
        }),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use apiconfig::feature_gates::{Support, all};
    use apimachinery::kinds;
    use apimachinery::schema::{Kind, Schema};
    use serde_json::json;

    use super::*;

    fn exists(kind: &Kind, path: &str) -> bool {
        let (step, rest) = path.split_once('.').unwrap_or((path, ""));
        match kind {
            _ if path.is_empty() => true,
            Kind::Array(item) => exists(item, path),
            Kind::Map(member) => step == "*" && exists(member, rest),
            Kind::Ref(name) => alternatives(step).all(|field| {
                Schema::union()
                    .type_(name)
                    .unwrap()
                    .field(field)
                    .is_some_and(|field| exists(&field.kind, rest))
            }),
            _ => false,
        }
    }

    #[test]
    fn every_path_is_a_field_of_a_stored_kind() {
        for (gate, root, paths) in GATED.iter().chain(GATED_SINCE_37) {
            let stored = kinds::resources().iter().filter(|resource| resource.is_stored_form());
            let roots: Vec<_> =
                stored.filter_map(|resource| Some((resource.type_name, root.in_type(resource)?))).collect();
            assert!(!roots.is_empty(), "{gate}");
            for (type_name, root) in roots {
                for path in *paths {
                    let path = [root, &[path]].concat().join(".");
                    assert!(exists(&Kind::Ref(type_name), &path), "{gate}: {type_name} {path}");
                }
            }
        }
    }

    #[test]
    fn fields_go_unless_the_old_object_uses_the_feature() {
        let gates = Gates::without(vec!["ContainerRestartRules", "ContainerStopSignals"]);
        let pods = kinds::find("", "v1", "pods").unwrap();
        let sent = json!({"spec": {
            "containers": [{"name": "a", "restartPolicy": "Never", "lifecycle": {"stopSignal": "SIGINT"}}],
            "initContainers": [{"restartPolicy": "Always"}, {"restartPolicy": "Never"}],
        }});
        let mut new = sent.clone();
        drop_disabled(&gates, pods, &mut new, None);
        let left =
            json!({"containers": [{"name": "a"}], "initContainers": [{"restartPolicy": "Always"}, {}]});
        assert_eq!(new["spec"], left);
        let mut updated = sent.clone();
        drop_disabled(&gates, pods, &mut updated, Some(&sent));
        assert_eq!(updated, sent);
    }

    fn sources(folder: &Path) -> String {
        let read = |path: &Path| match path.is_dir() {
            true => sources(path),
            false if path.ends_with("feature_gates.rs") => String::new(),
            false => std::fs::read_to_string(path).unwrap(),
        };
        std::fs::read_dir(folder).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
    }

    #[test]
    fn the_code_reads_exactly_the_gates_that_the_table_calls_switchable() {
        let code = sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
        let asked = regex::Regex::new(r#"gates(?:\(\))?\s*\.is_on\("(\w+)"\)"#).unwrap();
        let mut read: BTreeSet<&str> =
            asked.captures_iter(&code).map(|found| found.extract::<1>().1[0]).collect();
        read.extend(GATED.iter().chain(GATED_SINCE_37).map(|(gate, _, _)| *gate));
        let switchable =
            all(Release::DEFAULT).filter(|gate| matches!(gate.support, Support::Switch | Support::Fields));
        assert_eq!(read, switchable.map(|gate| gate.name).collect());
    }
}
