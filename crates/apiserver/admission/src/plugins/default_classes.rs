//! Sets the default class of claims and ingresses without one; if several are marked as default, the newest.
//!
//! Plugins: DefaultStorageClass, DefaultIngressClass.

use std::sync::Arc;

use apimachinery::views::corev1::{PersistentVolumeClaim, PersistentVolumeClaimMut};
use apimachinery::views::networkingv1::{Ingress, IngressMut};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta};
use storage::object::Object;
use storage::resources::{INGRESS_CLASSES, INGRESSES, PERSISTENT_VOLUME_CLAIMS, ResourceId, STORAGE_CLASSES};

use crate::Attributes;

const STORAGE: &[&str] =
    &["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
const INGRESS: &[&str] = &["ingressclass.kubernetes.io/is-default-class"];

pub(crate) fn set_storage_class(attributes: &Attributes<'_>, claim: &mut Value) {
    if attributes.creates(PERSISTENT_VOLUME_CLAIMS)
        && PersistentVolumeClaim::of(claim).spec().storage_class_name().is_none()
        && meta::of(claim).annotation("volume.beta.kubernetes.io/storage-class").is_none()
        && let Some(name) = default_class(attributes, STORAGE_CLASSES, STORAGE)
    {
        PersistentVolumeClaimMut::of(claim).spec().storage_class_name().set(name);
    }
}

pub(crate) fn set_ingress_class(attributes: &Attributes<'_>, ingress: &mut Value) {
    if attributes.creates(INGRESSES)
        && Ingress::of(ingress).spec().ingress_class_name().is_none()
        && meta::of(ingress).annotation("kubernetes.io/ingress.class").is_none()
        && let Some(name) = default_class(attributes, INGRESS_CLASSES, INGRESS)
    {
        IngressMut::of(ingress).spec().ingress_class_name().set(name);
    }
}

fn default_class(
    attributes: &Attributes<'_>,
    id: ResourceId<'static>,
    annotations: &[&str],
) -> Option<String> {
    let classes = attributes.cacher().cache().kind(id.v1())?.objects();
    let classes: Vec<Arc<Object>> = classes.values().collect();
    newest(classes.iter(), annotations).map(str::to_owned)
}

fn newest<'a>(classes: impl Iterator<Item = &'a Arc<Object>>, annotations: &[&str]) -> Option<&'a str> {
    let classes = classes.map(|class| meta::of(class.value()));
    let marked = classes.filter(|class| annotations.iter().any(|key| class.annotation(key) == Some("true")));
    // Timestamps have the same length, so they sort as text. For equal ones the first name counts.
    let newest = marked.max_by(|a, b| {
        a.creation_timestamp().cmp(b.creation_timestamp()).then_with(|| b.name().cmp(a.name()))
    });
    newest.map(meta::Meta::name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn of_several_default_classes_the_newest_counts() {
        let class = |name: &str, created: &str, default: &str| {
            let value = json!({"metadata": {"name": name, "creationTimestamp": created,
                "annotations": {"storageclass.kubernetes.io/is-default-class": default}}});
            Arc::new(Object::new(value, 1, 0))
        };
        let classes = [
            class("old", "2026-01-01T00:00:00Z", "true"),
            class("b", "2026-01-02T00:00:00Z", "true"),
            class("a", "2026-01-02T00:00:00Z", "true"),
            class("new", "2026-01-03T00:00:00Z", "false"),
        ];
        assert_eq!(newest(classes.iter(), STORAGE), Some("a"));
        assert_eq!(newest(classes[3..].iter(), STORAGE), None);
    }
}
