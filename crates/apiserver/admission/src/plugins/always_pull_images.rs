//! AlwaysPullImages: makes the kubelet pull every image, so that a pod without credentials cannot use an image that the
//! node already has.
//!
//! Source: upstream `plugin/pkg/admission/alwayspullimages`.

use std::collections::HashSet;

use apimachinery::Value;
use apimachinery::status::{FieldError, Path, Status};
use apimachinery::views::corev1::{Container, Pod, PodMut};
use apimachinery::views::{View, ViewMut};
use auth::pod_references::{all_containers, container_lists};
use storage::resources::PODS;

use crate::Attributes;

const ALWAYS: &str = "Always";

/// Whether this is a creation, or an update with another image.
fn has_new_images(attributes: &Attributes<'_>, pod: &Value) -> bool {
    let Some(old) = attributes.old.filter(|_| attributes.updates(PODS)) else {
        return attributes.creates(PODS);
    };
    let known: HashSet<&str> = all_containers(Pod::of(old).spec()).map(Container::image).collect();
    all_containers(Pod::of(pod).spec()).any(|container| !known.contains(container.image()))
}

pub(crate) fn admit(attributes: &Attributes<'_>, pod: &mut Value) {
    if !has_new_images(attributes, pod) {
        return;
    }
    let mut pod = PodMut::of(pod);
    let mut spec = pod.spec();
    spec.init_containers().items().for_each(|mut container| container.image_pull_policy().set(ALWAYS));
    spec.containers().items().for_each(|mut container| container.image_pull_policy().set(ALWAYS));
    spec.ephemeral_containers().items().for_each(|mut container| container.image_pull_policy().set(ALWAYS));
    for mut volume in spec.volumes().items() {
        if volume.image().is_set() {
            volume.image().pull_policy().set(ALWAYS);
        }
    }
}

/// Policies and webhooks may have changed the pod.
pub(crate) fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    if !has_new_images(attributes, pod) {
        return Ok(());
    }
    let (spec, root, mut errors) = (Pod::of(pod).spec(), Path::new("spec"), Vec::new());
    let mut require_always = |path: &Path<'_>, policy: &str| {
        if policy != ALWAYS {
            errors.push(attributes.forbidden(FieldError::not_supported(path, policy, &[ALWAYS])));
        }
    };
    for (field, containers) in container_lists(spec) {
        for (index, container) in containers.iter().enumerate() {
            require_always(
                &root.child(field).index(index).child("imagePullPolicy"),
                container.image_pull_policy(),
            );
        }
    }
    for (index, volume) in spec.volumes().iter().enumerate() {
        if let Some(image) = volume.image().option() {
            require_always(
                &root.child("volumes").index(index).child("image").child("pullPolicy"),
                image.pull_policy(),
            );
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::unforeseen(apiconfig::aggregate(&errors))) }
}
