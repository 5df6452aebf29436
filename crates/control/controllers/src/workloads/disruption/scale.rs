//! Reads the number of replicas of custom workloads from their scale subresource.

use std::collections::BTreeMap;

use apimachinery::meta::OwnerReference;
use apimachinery::views::autoscalingv1::Scale;
use apimachinery::views::metav1::APIResourceList;
use apimachinery::{Value, meta};
use kubeclient::{ApiResource, Client, Error, Served};
use reconciler::prelude::*;

/// A workload that controls pods of a budget.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Workload {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) uid: String,
}

/// Why the replicas of a workload are unknown, for the status of the budget.
#[derive(Debug, thiserror::Error)]
pub(super) enum ScaleError {
    #[error("no matches for kind {kind:?} in version {api_version:?}")]
    UnknownKind { api_version: String, kind: String },
    #[error("{0} does not implement the scale subresource")]
    NoScale(String),
    #[error("found no controllers for pod {0:?}")]
    NoController(String),
    #[error(transparent)]
    Request(#[from] Error),
}

impl Workload {
    pub(super) fn of(owner: OwnerReference<'_>) -> Workload {
        Workload {
            api_version: owner.api_version.to_owned(),
            kind: owner.kind.to_owned(),
            name: owner.name.to_owned(),
            uid: owner.uid.to_owned(),
        }
    }
}

/// Asks discovery, because the controller's role allows reading only the Scale of other kinds.
async fn has_scale(client: &Client, resource: &ApiResource) -> Result<bool, Error> {
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    let document = client.get_raw(&format!("/{root}/{}", resource.api_version())).await?;
    let document: Value = serde_json::from_slice(&document).unwrap_or_default();
    let scale = format!("{}/scale", resource.plural);
    Ok(APIResourceList::of(&document).resources().iter().any(|known| known.name() == scale))
}

/// The sum of the replicas of workloads, each given with one of its pods.
pub(super) async fn replicas(
    client: &Client,
    served: &Served,
    namespace: &str,
    workloads: BTreeMap<Workload, String>,
) -> Result<i64, ScaleError> {
    let mut replicas = 0;
    for (workload, pod) in workloads {
        let Some(resource) = served.find_kind(&workload.api_version, &workload.kind) else {
            let Workload { api_version, kind, .. } = workload;
            return Err(ScaleError::UnknownKind { api_version, kind });
        };
        let api = client.api(&resource.group, &resource.version, &resource.plural).namespace(namespace);
        let scale: Value = match api.get_subresource(&workload.name, "scale").await {
            Ok(scale) => scale,
            Err(error) if !error.is_not_found() => return Err(error.into()),
            Err(_) if has_scale(client, resource).await? => Value::Null, // the workload is gone
            Err(_) => {
                let name = format!("{}.{}", resource.plural, resource.group);
                return Err(ScaleError::NoScale(name.trim_end_matches('.').to_owned()));
            }
        };
        if meta::of(&scale).uid() != workload.uid {
            return Err(ScaleError::NoController(pod));
        }
        replicas += Scale::of(&scale).spec().replicas();
    }
    Ok(replicas)
}
