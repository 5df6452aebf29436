//! What `undelete` knows about single kinds: which stay deleted, their order, and what ties them to their former life.

use apimachinery::views::batchv1::{Job, JobConditionType, JobMut};
use apimachinery::views::corev1::{
    ConditionStatus, Endpoints, PersistentVolume, PersistentVolumeClaim, PersistentVolumeMut,
    PersistentVolumeReclaimPolicy, Pod, PodMut, PodPhase, Secret, SecretMut, Service, ServiceMut,
};
use apimachinery::views::{View as _, ViewMut as _};
use apimachinery::{kinds, meta};
use kubeclient::{ApiResource, Client, Patch};
use serde_json::{Value, json};

use super::plan::Former;

/// Longer chains of owners are created in any order.
pub(super) const OWNERS_DEPTH_MAX: usize = 8;
/// The API server sets them on a Job's template, and selects by them.
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

fn name(resource: &ApiResource) -> (&str, &str) {
    (&resource.group, &resource.plural)
}

fn built_in(resource: &ApiResource) -> Option<&'static kinds::Resource> {
    kinds::find(&resource.group, &resource.version, &resource.plural).map(|found| &**found.stored())
}

pub(super) fn is_namespace(resource: &ApiResource) -> bool {
    name(resource) == ("", "namespaces")
}

/// Events, which tell of objects that are gone.
pub(super) fn expires(resource: &ApiResource) -> bool {
    built_in(resource).is_some_and(|kind| kind.options().expires)
}

/// Lower ones are created first: the namespace, then what pods and bindings refer to.
pub(super) fn rank(resource: &ApiResource) -> usize {
    match name(resource) {
        ("", "namespaces") => 0,
        ("rbac.authorization.k8s.io", "rolebindings" | "clusterrolebindings") => 2,
        // Until its usage is counted, a quota refuses everything; and defaults are not for what had none.
        ("", "resourcequotas" | "limitranges") => usize::MAX / 2,
        _ if built_in(resource).is_some_and(|kind| kind.options().pod_spec_path.is_some()) => 2,
        _ => 1,
    }
}

/// Why objects like this one come back only if they are asked for by name.
pub(super) fn why_not(Former { resource, object, .. }: &Former<'_>) -> Option<&'static str> {
    const MADE_ANEW: &str = "their controller makes new ones";
    const FINISHED: &str = "they had finished, and would run again";
    let has_controller = meta::of(object).controller().is_some();
    match name(resource) {
        ("", "pods") | ("discovery.k8s.io", "endpointslices") if has_controller => Some(MADE_ANEW),
        ("", "pods") => {
            matches!(Pod::of(object).status().phase_enum(), PodPhase::Succeeded | PodPhase::Failed)
                .then_some(FINISHED)
        }
        ("", "endpoints") => {
            Endpoints::of(object).metadata().label("endpoints.kubernetes.io/managed-by").map(|_| MADE_ANEW)
        }
        ("batch", "jobs") => {
            let mut conditions = Job::of(object).status().conditions().iter();
            conditions
                .any(|it| {
                    matches!(it.type_enum(), JobConditionType::Complete | JobConditionType::Failed)
                        && it.status_enum() == ConditionStatus::True
                })
                .then_some(FINISHED)
        }
        ("scheduling.binnacle.dev", "decisions") => Some("the scheduler decides anew"),
        _ => None,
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
    former: &Former<'_>,
    now: &Value,
    is_dry_run: bool,
) -> Option<String> {
    let volume = PersistentVolumeClaim::of(&former.object).spec().volume_name();
    if name(former.resource) != ("", "persistentvolumeclaims") || volume.is_empty() {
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
