//! Writes devices and the pod that uses them into a ResourceClaim.
//!
//! Source: Kubernetes 1.36 scheduler `plugins/dynamicresources/dynamicresources.go`, `bindClaim`; for extended
//! resources `extendeddynamicresources.go`.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::resourcev1::{ResourceClaim, ResourceClaimMut};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta};
use kubeclient::{Client, DeleteOptions, Error, Patch};
use serde_json::json;

use crate::devices::extended::is_extended;
use crate::devices::{ExtendedClaim, PlannedClaim, is_reserved};
use crate::pod::{Pod, PodUid};
use crate::records::now;

/// On a claim with devices: they are released before the claim is deleted.
const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// Tries when others change the claim at the same time.
const TRIES_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(10);

/// `name` is `namespace/name`, except in `PodStatus`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteClaimError {
    #[error("create claim for extended resources: {0}")]
    Create(Error),
    #[error("update pod status with the claim {name}: {source}")]
    PodStatus { name: String, source: Error },
    #[error("{action} claim {name}: {source}")]
    Update { action: &'static str, name: String, source: Error },
    #[error("get updated claim {name} after conflict: {source}")]
    Get { name: String, source: Error },
    #[error("claim {name}: others change it all the time")]
    TooManyConflicts { name: String },
    #[error("claim {name} got {change} in the meantime")]
    Changed { name: String, change: &'static str },
}

/// Stores what the plan says of a claim.
pub(crate) async fn write_claim(
    client: &Client,
    claim: &mut PlannedClaim,
    pod: &Pod,
) -> Result<(), WriteClaimError> {
    let Some(extended) = claim.extended.clone() else { return reserve(client, claim, pod).await };
    let claims = client.api("resource.k8s.io", "v1", "resourceclaims");
    let mut object = Value::clone(&claim.object);
    meta::of_mut(&mut object).set_name("");
    let made = claims.create(&object).await.map_err(WriteClaimError::Create)?;
    let mut stored = PlannedClaim { object: Arc::new(made), ..claim.clone() };
    let written = match reserve(client, &mut stored, pod).await {
        Ok(()) => patch_pod_status(client, &extended, &stored, pod).await,
        failed => failed,
    };
    match written {
        Ok(()) => *claim = stored,
        // If this fails, the next attempt to place the pod finds the claim, and deletes it.
        Err(_) => drop(deallocate_claim(client, &stored.object).await),
    }
    written
}

/// Writes into the pod which devices its containers have; the kubelet reads it there.
async fn patch_pod_status(
    client: &Client,
    extended: &ExtendedClaim,
    claim: &PlannedClaim,
    pod: &Pod,
) -> Result<(), WriteClaimError> {
    let name = meta::of(&claim.object).name();
    let devices = json!({"resourceClaimName": name, "requestMappings": extended.mappings});
    let patch = json!({"metadata": {"uid": &*pod.uid}, "status": {"extendedResourceClaimStatus": devices}});
    let pods = client.api("", "v1", "pods").namespace(&pod.namespace);
    let written = pods.patch_status(&pod.name, &Patch::Strategic(patch)).await;
    written.map(drop).map_err(|source| WriteClaimError::PodStatus { name: name.to_owned(), source })
}

/// Writes a claim that has no devices any more. One for extended resources is deleted: the next node may need another.
pub(crate) async fn deallocate_claim(client: &Client, claim: &Value) -> Result<(), Error> {
    let meta = meta::of(claim);
    let claims = client.api("resource.k8s.io", "v1", "resourceclaims").namespace(meta.namespace());
    if !is_extended(claim) {
        return claims.update_status(claim).await.map(drop);
    }
    let mut current = claims.get(meta.name()).await?;
    if meta::of(&current).has_finalizer(FINALIZER) {
        let finalizers = meta::of(&current).finalizers().filter(|name| *name != FINALIZER);
        let finalizers: Vec<String> = finalizers.map(str::to_owned).collect();
        meta::of_mut(&mut current).set_finalizers(&finalizers);
        claims.update(&current).await?;
    }
    let options = DeleteOptions { uid: meta.uid().to_owned(), ..DeleteOptions::default() };
    claims.delete(meta.name(), &options).await.map(drop)
}

/// Takes the pod out of the claim's users. A claim for extended resources is deleted.
pub(crate) async fn unreserve_claim(client: &Client, claim: &Value, pod: &PodUid) -> Result<(), Error> {
    if is_extended(claim) {
        return deallocate_claim(client, claim).await;
    }
    let meta = meta::of(claim);
    let claims = client.api("resource.k8s.io", "v1", "resourceclaims").namespace(meta.namespace());
    let users = json!([{"$patch": "delete", "uid": &**pod}]);
    let patch = json!({"metadata": {"uid": meta.uid()}, "status": {"reservedFor": users}});
    claims.patch_status(meta.name(), &Patch::Strategic(patch)).await.map(drop)
}

/// Stores the claim's devices, if they are new, and reserves it for the pod.
async fn reserve(client: &Client, claim: &mut PlannedClaim, pod: &Pod) -> Result<(), WriteClaimError> {
    let claims = client.api("resource.k8s.io", "v1", "resourceclaims");
    let name = format!("{}/{}", meta::of(&claim.object).namespace(), meta::of(&claim.object).name());
    let mut object = Value::clone(&claim.object);
    for tries in 1.. {
        match write(client, &name, &object, claim.allocation.as_ref(), pod).await {
            Ok(stored) => {
                (claim.object, claim.allocation) = (Arc::new(stored), None);
                break;
            }
            Err(WriteClaimError::Update { source, .. }) if source.is_conflict() => {
                if tries >= TRIES_MAX {
                    return Err(WriteClaimError::TooManyConflicts { name });
                }
                tokio::time::sleep(PAUSE).await;
                let found = claims.namespace(&pod.namespace).get(meta::of(&object).name()).await;
                object = found.map_err(|source| WriteClaimError::Get { name: name.clone(), source })?;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn write(
    client: &Client,
    name: &str,
    claim: &Value,
    allocation: Option<&Value>,
    pod: &Pod,
) -> Result<Value, WriteClaimError> {
    let claims = client.api("resource.k8s.io", "v1", "resourceclaims");
    let failed = |action, source| WriteClaimError::Update { action, name: name.to_owned(), source };
    let changed = |change| Err(WriteClaimError::Changed { name: name.to_owned(), change });
    let (known, mut claim) = (ResourceClaim::of(claim), claim.clone());
    if known.metadata().deletion_timestamp().is_some() {
        return changed("deleted");
    }
    let is_allocated = known.status().allocation().is_set();
    if let Some(allocation) = allocation {
        if is_allocated {
            return changed("allocated elsewhere");
        }
        // The claim must have its finalizer before it has devices.
        if !known.metadata().has_finalizer(FINALIZER) {
            let finalizers: Vec<&str> = known.metadata().finalizers().chain([FINALIZER]).collect();
            meta::of_mut(&mut claim).set_finalizers(&finalizers);
            claim = claims.update(&claim).await.map_err(|error| failed("add finalizer to", error))?;
        }
        ResourceClaimMut::of(&mut claim).status().allocation().set_json(allocation.clone());
    } else if !is_allocated {
        return changed("deallocated elsewhere");
    } else if is_reserved(known, &pod.uid) {
        return Ok(claim);
    }
    add_reservation(ResourceClaimMut::of(&mut claim), pod);
    let action =
        if allocation.is_some() { "add allocation and reservation to" } else { "add reservation to" };
    claims.update_status(&claim).await.map_err(|error| failed(action, error))
}

fn add_reservation(mut claim: ResourceClaimMut<'_>, pod: &Pod) {
    let mut status = claim.status();
    if !status.allocation().allocation_timestamp().is_set() {
        status.allocation().allocation_timestamp().set(now());
    }
    status.reserved_for().push(json!({"resource": "pods", "name": pod.name, "uid": &*pod.uid}));
}
