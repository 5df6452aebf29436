//! References of a pod to other API objects.
//!
//! Source: upstream `pkg/api/pod/util.go` `HasAPIObjectReference`.

use apimachinery::views::View;
use apimachinery::views::corev1::{PodSpec, Volume, VolumeProjection};
use auth::pod_references::{config_map_names, secret_names};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reference<'a> {
    To(&'static str),
    /// A projection that this version does not know may refer to anything.
    UnknownSource {
        volume: &'a str,
    },
}

/// The first kind of object that the pod refers to.
pub(super) fn first(spec: PodSpec<'_>) -> Option<Reference<'_>> {
    first_present([
        (!spec.service_account_name().is_empty(), "serviceaccounts"),
        (secret_names(spec).next().is_some(), "secrets"),
        (config_map_names(spec).next().is_some(), "configmaps"),
        (!spec.resource_claims().is_empty(), "resourceclaims"),
    ])
    .or_else(|| spec.volumes().iter().find_map(of_volume))
}

fn of_volume(volume: Volume<'_>) -> Option<Reference<'_>> {
    first_present([
        (volume.config_map().is_set(), "configmaps (via configmap volumes)"),
        (volume.secret().is_set(), "secrets (via secret volumes)"),
        (volume.csi().is_set(), "csidrivers (via CSI volumes)"),
        (volume.glusterfs().is_set(), "endpoints (via glusterFS volumes)"),
        (volume.persistent_volume_claim().is_set(), "persistentvolumeclaims"),
        (volume.ephemeral().is_set(), "persistentvolumeclaims (via ephemeral volumes)"),
        (volume.azure_file().is_set(), "secrets (via azureFile volumes)"),
    ])
    .or_else(|| volume.projected().sources().iter().find_map(|source| of_projection(volume.name(), source)))
}

fn of_projection<'a>(volume: &'a str, source: VolumeProjection<'_>) -> Option<Reference<'a>> {
    first_present([
        (source.config_map().is_set(), "configmaps (via projected volumes)"),
        (source.secret().is_set(), "secrets (via projected volumes)"),
        (source.service_account_token().is_set(), "serviceaccounts (via projected volumes)"),
        (source.cluster_trust_bundle().is_set(), "clustertrustbundles"),
        (source.pod_certificate().is_set(), "podcertificates"),
    ])
    .or_else(|| (!source.downward_api().is_set()).then_some(Reference::UnknownSource { volume }))
}

fn first_present<'a, const N: usize>(rows: [(bool, &'static str); N]) -> Option<Reference<'a>> {
    rows.into_iter().find_map(|(is_present, what)| is_present.then_some(Reference::To(what)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn references_to_other_objects_are_found() {
        let volume = |source: Value| json!({"volumes": [source]});
        for (spec, expected) in [
            (json!({"containers": [{"name": "c", "env": [{"name": "a", "value": "b"}]}]}), None),
            (volume(json!({"hostPath": {"path": "/"}})), None),
            (volume(json!({"projected": {"sources": [{"downwardAPI": {}}]}})), None),
            (json!({"serviceAccountName": "a"}), Some("serviceaccounts")),
            (json!({"imagePullSecrets": [{"name": "a"}]}), Some("secrets")),
            (
                json!({"containers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "a"}}}]}]}),
                Some("secrets"),
            ),
            (json!({"initContainers": [{"envFrom": [{"configMapRef": {"name": "a"}}]}]}), Some("configmaps")),
            (json!({"resourceClaims": [{"name": "a"}]}), Some("resourceclaims")),
            (volume(json!({"secret": {"secretName": "a"}})), Some("secrets")),
            (volume(json!({"secret": {}})), Some("secrets (via secret volumes)")),
            (volume(json!({"persistentVolumeClaim": {"claimName": "a"}})), Some("persistentvolumeclaims")),
            (
                volume(json!({"projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}})),
                Some("serviceaccounts (via projected volumes)"),
            ),
        ] {
            assert_eq!(first(PodSpec::of(&spec)), expected.map(Reference::To), "{spec}");
        }
    }
}
