//! The resource of an object that an autoscaler names: its target, or the object of a metric.

use apimachinery::views::autoscalingv2::CrossVersionObjectReference;
use kubeclient::{ApiResource, Served};

#[derive(Clone, Debug, thiserror::Error)]
#[error("no matches for kind {kind:?} in group {group:?}")]
pub(super) struct UnknownKind {
    kind: String,
    group: String,
}

impl UnknownKind {
    /// `Ingress.networking.k8s.io`
    pub(super) fn qualified(&self) -> String {
        format!("{}.{}", self.kind, self.group).trim_end_matches('.').to_owned()
    }
}

/// The reference's version does not count: it may be one that is not served.
pub(super) fn resource_of<'a>(
    served: &'a Served,
    reference: CrossVersionObjectReference<'_>,
) -> Result<&'a ApiResource, UnknownKind> {
    let (kind, group) =
        (reference.kind(), reference.api_version().split_once('/').map_or("", |(group, _)| group));
    let versions = served.resources.iter().filter(|known| known.kind == kind && known.group == group);
    let unknown = || UnknownKind { kind: kind.to_owned(), group: group.to_owned() };
    versions.max_by_key(|known| known.preferred).ok_or_else(unknown)
}
