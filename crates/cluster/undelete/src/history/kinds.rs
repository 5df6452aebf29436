//! What `undelete` knows about single kinds: which stay deleted, their order, and what ties them to their former life.

use apimachinery::kinds::Catalog;
use apimachinery::views::batchv1::{Job, JobConditionType, JobMut};
use apimachinery::views::corev1::{
    ConditionStatus, PersistentVolume, PersistentVolumeClaim, PersistentVolumeMut,
    PersistentVolumeReclaimPolicy, Pod, PodMut, PodPhase, ResourceQuota, Secret, SecretMut, Service,
    ServiceMut,
};
use apimachinery::views::{View as _, ViewMut as _};
use apimachinery::{kinds, meta};
use kubeclient::{ApiResource, Client, Patch};
use serde_json::{Value, json};

use super::plan::Former;

pub(super) const FINISHED: &str = "they had finished, and would run again";
/// The prefixes of the annotations in which controllers record the binding of a claim.
const BINDING_ANNOTATIONS: [&str; 3] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/"];
/// Longer chains of owners are created in any order.
pub(super) const OWNERS_DEPTH_MAX: usize = 8;
/// The API server sets them on a Job's template, and selects by them.
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

pub(super) fn name(resource: &ApiResource) -> (&str, &str) {
    (&resource.group, &resource.plural)
}

fn built_in(resource: &ApiResource) -> Option<&'static kinds::Resource> {
    kinds::find(&resource.group, &resource.version, &resource.plural).map(|found| &**found.stored())
}

pub(super) fn is_namespace(resource: &ApiResource) -> bool {
    name(resource) == ("", "namespaces")
}

pub(super) fn is_definition(resource: &ApiResource) -> bool {
    name(resource) == ("apiextensions.k8s.io", "customresourcedefinitions")
}

pub(super) fn is_custom(resource: &ApiResource) -> bool {
    Catalog::newest().find(&resource.group, &resource.version, &resource.plural).is_none()
}

/// The name of the object of the kind `container` that takes this one with it when it is deleted.
pub(super) fn container_of(
    container: &ApiResource,
    resource: &ApiResource,
    namespace: &str,
) -> Option<String> {
    if is_namespace(container) {
        Some(namespace.to_owned())
    } else {
        is_definition(container).then(|| format!("{}.{}", resource.plural, resource.group))
    }
}

/// Kinds in which the cluster notes its own state.
pub(super) fn is_machinery(resource: &ApiResource) -> bool {
    matches!(
        name(resource),
        ("", "nodes" | "events")
            | ("coordination.k8s.io" | "events.k8s.io" | "scheduling.binnacle.dev", _)
            | ("networking.k8s.io", "ipaddresses")
            | ("certificates.k8s.io", "certificatesigningrequests")
            | ("resource.k8s.io", "resourceslices")
            | ("storage.k8s.io", "csinodes" | "csistoragecapacities" | "volumeattachments")
    )
}

/// Whether its deletion takes data or other objects with it.
pub(super) fn holds_data(resource: &ApiResource) -> bool {
    is_definition(resource)
        || is_namespace(resource)
        || is_storage(resource)
        || matches!(name(resource), ("snapshot.storage.k8s.io", "volumesnapshots" | "volumesnapshotcontents"))
}

pub(super) fn is_storage(resource: &ApiResource) -> bool {
    matches!(name(resource), ("", "persistentvolumeclaims" | "persistentvolumes"))
}

pub(super) fn has_rollouts(resource: &ApiResource) -> bool {
    matches!(name(resource), ("apps", "deployments" | "statefulsets" | "daemonsets"))
}

/// Whether objects of this kind reject or alter the writes of others.
pub(super) fn is_admission_rule(resource: &ApiResource) -> bool {
    stage(resource) == Stage::Limits || resource.group == "admissionregistration.k8s.io"
}

/// Whether both are Services, and have a cluster IP or a node port in common.
pub(super) fn share_address(one: &Former, other: &Former) -> bool {
    let list_addresses = |service: &Former| -> Vec<String> {
        let spec = Service::of(&service.object).spec();
        let ports = spec.ports().iter().map(|port| port.node_port()).chain([spec.health_check_node_port()]);
        let ips = spec.cluster_ips().iter().filter(|ip| *ip != "None").map(str::to_owned);
        ports.filter(|port| *port != 0).map(|port| port.to_string()).chain(ips).collect()
    };
    [one, other].iter().all(|former| name(&former.resource) == ("", "services"))
        && list_addresses(one).iter().any(|address| list_addresses(other).contains(address))
}

/// Whether a controller makes it, although it has no owner.
pub(super) fn is_made_anew(resource: &ApiResource, object: &Value) -> bool {
    let metadata = meta::of(object);
    match name(resource) {
        ("", "configmaps") => metadata.name() == "kube-root-ca.crt",
        ("", "endpoints") => metadata.label("endpoints.kubernetes.io/managed-by").is_some(),
        ("apiregistration.k8s.io", _) => {
            metadata.label("kube-aggregator.kubernetes.io/automanaged").is_some()
        }
        _ => false,
    }
}

/// The namespace and name of the Helm release that has made the object, or that it is a record of.
pub(super) fn release_of<'a>(resource: &ApiResource, object: &'a Value) -> Option<(&'a str, &'a str)> {
    let metadata = meta::of(object);
    if is_release_record(resource, object) {
        return Some((metadata.namespace(), metadata.label("name")?));
    }
    metadata
        .annotation("meta.helm.sh/release-namespace")
        .zip(metadata.annotation("meta.helm.sh/release-name"))
}

pub(super) fn is_release_record(resource: &ApiResource, object: &Value) -> bool {
    name(resource) == ("", "secrets") && Secret::of(object).type_() == "helm.sh/release.v1"
}

/// Helm marks the record of a release before it deletes anything, and with `--keep-history` keeps it.
pub(super) fn is_uninstalled(resource: &ApiResource, object: &Value) -> bool {
    is_release_record(resource, object)
        && matches!(meta::of(object).label("status"), Some("uninstalling" | "uninstalled"))
}

pub(super) fn is_ending(resource: &ApiResource, object: &Value) -> bool {
    meta::of(object).deletion_timestamp().is_some() || is_uninstalled(resource, object)
}

/// Whether an object that exists has nothing that its former version could destroy.
pub(super) fn is_placeholder(resource: &ApiResource, object: &Value) -> bool {
    let metadata = meta::of(object);
    let is_bare = || {
        let has_content = |field: &String| !["apiVersion", "kind", "metadata"].contains(&field.as_str());
        !object.as_object().is_some_and(|members| members.keys().any(has_content))
            && metadata.labels().chain(metadata.annotations()).next().is_none()
    };
    is_uninstalled(resource, object)
        || name(resource) == ("", "serviceaccounts") && metadata.name() == "default" && is_bare()
}

/// The order of creation. Each waits for the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Definitions,
    Namespaces,
    /// What others refer to.
    Plain,
    Bindings,
    /// These pods have what the limits gave them, and may be older than a quota.
    Pods,
    Limits,
    /// Controllers and operators make pods for them, under the limits.
    Workloads,
    /// Their servers do not run yet, so they could refuse the others.
    Webhooks,
}

pub(super) fn stage(resource: &ApiResource) -> Stage {
    match name(resource) {
        _ if is_definition(resource) => Stage::Definitions,
        ("", "namespaces") => Stage::Namespaces,
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => Stage::Bindings,
        ("", "pods") => Stage::Pods,
        ("", "resourcequotas" | "limitranges") => Stage::Limits,
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => Stage::Webhooks,
        ("autoscaling", _) => Stage::Workloads,
        _ if built_in(resource).is_none_or(|kind| kind.options().pod_spec_path.is_some()) => Stage::Workloads,
        _ => Stage::Plain,
    }
}

/// A quota holds only once a controller has written its status.
pub(super) fn is_in_force(resource: &ApiResource, object: &Value) -> bool {
    let quota = ResourceQuota::of(object);
    name(resource) != ("", "resourcequotas")
        || quota.spec().hard().is_empty()
        || !quota.status().used().is_empty()
}

/// Why objects like this one come back only if they are asked for by name.
pub(super) fn why_not(Former { resource, object, would_run_again, .. }: &Former) -> Option<&'static str> {
    const MADE_ANEW: &str = "their controller makes new ones";
    let has_controller = meta::of(object).controller().is_some();
    match name(resource) {
        ("", "pods") | ("discovery.k8s.io", "endpointslices") if has_controller => Some(MADE_ANEW),
        _ if is_made_anew(resource, object) => Some(MADE_ANEW),
        // `undelete` restores a custom resource that had finished earlier, with the status that says so.
        _ if *would_run_again || !is_custom(resource) && is_finished(resource, object) => Some(FINISHED),
        ("networking.k8s.io", "ipaddresses") => Some("the API server makes new ones"),
        ("scheduling.binnacle.dev", "decisions") => Some("the scheduler decides anew"),
        _ => None,
    }
}

pub(super) fn can_finish(resource: &ApiResource) -> bool {
    is_custom(resource) || matches!(name(resource), ("", "pods") | ("batch", "jobs"))
}

pub(super) fn is_finished(resource: &ApiResource, object: &Value) -> bool {
    match name(resource) {
        ("", "pods") => {
            matches!(Pod::of(object).status().phase_enum(), PodPhase::Succeeded | PodPhase::Failed)
        }
        ("batch", "jobs") => Job::of(object).status().conditions().iter().any(|it| {
            matches!(it.type_enum(), JobConditionType::Complete | JobConditionType::Failed)
                && it.status_enum() == ConditionStatus::True
        }),
        // Custom resources have no standard for this. A phase would not do, because long-lived ones have phases too.
        _ => {
            is_custom(resource)
                && ["completionTime", "completionTimestamp", "finishedAt"]
                    .iter()
                    .any(|field| object["status"][field].is_string())
        }
    }
}

/// Whether work that was unfinished has finished in one of these versions. A pod that its deletion stops has not.
pub(super) fn has_finished_since<'a>(former: &Former, versions: impl IntoIterator<Item = &'a Value>) -> bool {
    let resource = &former.resource;
    !is_finished(resource, &former.object)
        && versions.into_iter().any(|version| is_finished(resource, version) && !is_ending(resource, version))
}

/// Copies into an update what the cluster has allocated to the present object, because that cannot go back.
pub(super) fn keep_allocations(resource: &ApiResource, update: &mut Value, present: &Value) {
    let has_ip = |service: &Value| !matches!(Service::of(service).spec().cluster_ip(), "" | "None");
    let fields: &[&str] = match name(resource) {
        ("", "pods") => &["nodeName", "ephemeralContainers"],
        ("", "services")
            if has_ip(update)
                && has_ip(present)
                && update["spec"]["clusterIP"] != present["spec"]["clusterIP"] =>
        {
            &["clusterIP", "clusterIPs"]
        }
        ("", "persistentvolumeclaims") => &["volumeName", "storageClassName"],
        ("", "persistentvolumes") if present["status"]["phase"] != "Available" => &["claimRef", "capacity"],
        _ => return,
    };
    for field in fields.iter().filter(|field| !present["spec"][field].is_null()) {
        update["spec"][field] = present["spec"][field].clone();
    }

    // An expansion can be taken back only until the volume has grown.
    let size = &present["status"]["capacity"]["storage"];
    if size.is_string() && *size == present["spec"]["resources"]["requests"]["storage"] {
        update["spec"]["resources"] = present["spec"]["resources"].clone();
    }
    for (key, value) in meta::of(present).annotations() {
        if BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix)) {
            meta::of_mut(update).set_annotation(key, value);
        }
    }
}

/// Removes what names the former UID or node. Returns what the user must know.
pub(super) fn detach(resource: &ApiResource, object: &mut Value) -> Option<String> {
    match name(resource) {
        ("", "pods") => {
            PodMut::of(object).spec().node_name().remove();
            PodMut::of(object).spec().ephemeral_containers().remove();
        }
        ("batch", "jobs") if Job::of(object).spec().manual_selector() != Some(true) => {
            JobMut::of(object).spec().selector().remove();
            for label in JOB_UID_LABELS {
                JobMut::of(object).spec().template().metadata().remove_label(label);
                meta::of_mut(object).remove_label(label);
            }
        }
        ("", "secrets") if Secret::of(object).type_() == "kubernetes.io/service-account-token" => {
            SecretMut::of(object).data().remove();
            meta::of_mut(object).remove_annotation("kubernetes.io/service-account.uid");
            return Some("with a new token".to_owned());
        }
        ("", "persistentvolumeclaims") => {
            meta::of_mut(object).remove_annotation("pv.kubernetes.io/bind-completed");
        }
        ("", "persistentvolumes") => _ = PersistentVolumeMut::of(object).spec().claim_ref().uid().remove(),
        _ => {}
    }
    None
}

/// Gives a claim that has come back its volume, if that was retained for it. Returns what the user must know.
pub(super) async fn reattach(
    client: &Client,
    former: &Former,
    now: &Value,
    is_dry_run: bool,
) -> Option<String> {
    let volume = PersistentVolumeClaim::of(&former.object).spec().volume_name();
    if name(&former.resource) != ("", "persistentvolumeclaims") || volume.is_empty() {
        return None;
    }
    let volumes = client.api("", "v1", "persistentvolumes");
    let outcome = async {
        let Some(found) = volumes.get_opt(volume).await? else {
            return Ok(format!(
                "it waits for its volume, which was deleted: delete the claim and make a new one, or if the disk is still there, undelete pv {volume}"
            ));
        };
        let (spec, own) = (PersistentVolume::of(&found).spec(), meta::of(&found));
        let claim = spec.claim_ref();
        if claim.uid() == former.meta().uid() {
            // Otherwise its provisioner may be deleting the data already.
            if spec.persistent_volume_reclaim_policy_enum() != PersistentVolumeReclaimPolicy::Retain
                || own.deletion_timestamp().is_some()
            {
                return Ok(format!("it waits for its volume {volume}, which is not retained"));
            }
            if !is_dry_run {
                let mut patch = json!({"spec": {"claimRef": {"uid": null}}});
                meta::of_mut(&mut patch).set_resource_version(own.resource_version());
                volumes.patch(volume, &Patch::Merge(patch)).await?;
            }
        } else if !["", meta::of(now).uid()].contains(&claim.uid()) {
            return Ok(format!(
                "its volume {volume} belongs to the claim {}/{}",
                claim.namespace(),
                claim.name()
            ));
        }
        Ok(format!("with its volume {volume}"))
    };
    Some(outcome.await.unwrap_or_else(|error: kubeclient::Error| {
        format!("it waits for its volume {volume} until spec.claimRef.uid is removed there: {error}")
    }))
}

/// For a second attempt, removes what another object may have taken meanwhile, and says what that is.
pub(super) fn release(resource: &ApiResource, object: &mut Value) -> Option<&'static str> {
    if name(resource) != ("", "services") {
        return None;
    }
    if Service::of(object).spec().cluster_ip() != "None" {
        ServiceMut::of(object).spec().cluster_ip().remove();
        ServiceMut::of(object).spec().cluster_ips().remove();
    }
    ServiceMut::of(object).spec().health_check_node_port().remove();
    ServiceMut::of(object).spec().ports().items().for_each(|mut port| _ = port.node_port().remove());
    Some("with a new address and new node ports, because one of its own is taken")
}
