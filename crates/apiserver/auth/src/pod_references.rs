//! The containers of a pod, and the objects that it refers to. The node authorizer and admission read them alike.
//!
//! Source: upstream `pkg/api/v1/pod/util.go`.

use apimachinery::views::corev1::{Container, Pod, PodSpec, Volume, VolumeProjection};
use apimachinery::views::{List, View};

/// The annotation of a pod that a kubelet has created for one of its static pods.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// An ephemeral container has all fields of a container.
pub fn ephemeral_containers(spec: PodSpec<'_>) -> List<'_, Container<'_>> {
    List::of(spec.ephemeral_containers().json())
}

/// Each list with the name of its field.
pub fn container_lists(spec: PodSpec<'_>) -> [(&'static str, List<'_, Container<'_>>); 3] {
    [
        ("initContainers", spec.init_containers()),
        ("containers", spec.containers()),
        ("ephemeralContainers", ephemeral_containers(spec)),
    ]
}

pub fn all_containers(spec: PodSpec<'_>) -> impl Iterator<Item = Container<'_>> {
    container_lists(spec).into_iter().flat_map(|(_, containers)| containers)
}

/// The sources of all projected volumes.
pub fn projections(spec: PodSpec<'_>) -> impl Iterator<Item = VolumeProjection<'_>> {
    spec.volumes().iter().flat_map(|volume| volume.projected().sources())
}

pub fn secret_names(spec: PodSpec<'_>) -> impl Iterator<Item = &str> {
    let of_containers = all_containers(spec).flat_map(|container| {
        let single = container.env().iter().map(|variable| variable.value_from().secret_key_ref().name());
        single.chain(container.env_from().iter().map(|source| source.secret_ref().name()))
    });
    let of_volumes = spec.volumes().iter().flat_map(|volume| {
        [
            volume.azure_file().secret_name(),
            volume.cephfs().secret_ref().name(),
            volume.cinder().secret_ref().name(),
            volume.csi().node_publish_secret_ref().name(),
            volume.flex_volume().secret_ref().name(),
            volume.iscsi().secret_ref().name(),
            volume.rbd().secret_ref().name(),
            volume.scale_io().secret_ref().name(),
            volume.secret().secret_name(),
            volume.storageos().secret_ref().name(),
        ]
    });
    let projected = projections(spec).map(|source| source.secret().name());
    let for_images = spec.image_pull_secrets().iter().map(|secret| secret.name());
    for_images.chain(of_containers).chain(of_volumes).chain(projected).filter(|name| !name.is_empty())
}

pub fn config_map_names(spec: PodSpec<'_>) -> impl Iterator<Item = &str> {
    let of_containers = all_containers(spec).flat_map(|container| {
        let single = container.env().iter().map(|variable| variable.value_from().config_map_key_ref().name());
        single.chain(container.env_from().iter().map(|source| source.config_map_ref().name()))
    });
    let of_volumes = spec.volumes().iter().map(|volume| volume.config_map().name());
    let projected = projections(spec).map(|source| source.config_map().name());
    of_containers.chain(of_volumes).chain(projected).filter(|name| !name.is_empty())
}

/// The PersistentVolumeClaim of a volume, which is named after the pod if the volume is ephemeral.
pub fn claim_name(pod: Pod<'_>, volume: Volume<'_>) -> Option<String> {
    match volume.persistent_volume_claim().option() {
        Some(claim) => Some(claim.claim_name().to_owned()),
        None => volume.ephemeral().is_set().then(|| format!("{}-{}", pod.metadata().name(), volume.name())),
    }
}
