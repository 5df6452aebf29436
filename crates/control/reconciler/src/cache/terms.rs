//! The terms under which the cache's index finds an object.

use apimachinery::views::View;
use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim, Pod, Service};
use apimachinery::views::policyv1::PodDisruptionBudget;
use apimachinery::views::storagev1::VolumeAttachment;
use apimachinery::{Value, meta};

use crate::kinds::Kind;
use crate::pods::{PodExt, PodState};

/// The index terms of an object.
pub(super) fn terms(kind: Kind, object: &Value) -> Vec<String> {
    let meta = meta::of(object);
    let owner = meta.controller().map(|owner| owner_term(meta.namespace(), owner.uid));
    let mut terms: Vec<String> = owner.into_iter().collect();
    if kind == Kind::PersistentVolumeClaim {
        let volume = PersistentVolumeClaim::of(object).spec().volume_name();
        terms.extend((!volume.is_empty()).then(|| format!("volume/{volume}")));
    }
    if kind == Kind::PersistentVolume {
        let claim = PersistentVolume::of(object).spec().claim_ref().option();
        terms.extend(claim.map(|claim| claim_term(claim.namespace(), claim.name())));
        let volume = PersistentVolume::of(object);
        terms.extend(volume.spec().csi().is_set().then(|| handle_term(volume)));
    }
    if kind == Kind::VolumeAttachment {
        let spec = VolumeAttachment::of(object).spec();
        terms.push(format!("node/{}", spec.node_name()));
        terms.extend(spec.source().persistent_volume_name().map(|volume| format!("volume/{volume}")));
    }
    if kind == Kind::EndpointSlice {
        terms.extend(meta.label(SERVICE_NAME).map(|name| label_term(meta.namespace(), SERVICE_NAME, name)));
    }
    if kind == Kind::Node {
        terms.extend(
            meta.label(ZONE).filter(|zone| !zone.is_empty()).map(|zone| format!("{ZONE_PREFIX}{zone}")),
        );
    }
    if kind == Kind::Service {
        let selector = Service::of(object).spec().selector().iter();
        terms.extend(selector.map(|(key, value)| selector_term(meta.namespace(), key, value)));
    }
    if kind == Kind::PodDisruptionBudget {
        let labels = PodDisruptionBudget::of(object).spec().selector().match_labels();
        terms.extend(labels.iter().map(|(key, value)| selector_term(meta.namespace(), key, value)));
        terms.extend(labels.is_empty().then(|| any_labels_term(meta.namespace())));
    }
    if kind == Kind::Pod {
        terms.extend(meta.controller().is_none().then(|| orphan_term(meta.namespace())));
        let node = Pod::of(object).spec().node_name();
        terms.extend((!node.is_empty()).then(|| format!("node/{node}")));
        terms.extend(Pod::of(object).claims().map(|claim| claim_term(meta.namespace(), &claim)));
        terms.extend(Pod::of(object).resource_claims().map(|claim| devices_term(meta.namespace(), claim)));
        let wanted = Pod::of(object).spec().resource_claims().iter();
        let templates = wanted.filter_map(|claim| claim.resource_claim_template_name());
        terms.extend(templates.map(|template| template_term(meta.namespace(), template)));
        terms.extend(Pod::of(object).is_finished().then(|| FINISHED.to_owned()));
        terms.extend(meta.labels().map(|(key, value)| label_term(meta.namespace(), key, value)));
    }
    terms
}

pub(super) const FINISHED: &str = "finished";
/// The label of an EndpointSlice that names its Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";

pub(super) fn claim_term(namespace: &str, name: &str) -> String {
    format!("claim/{namespace}/{name}")
}

pub(super) fn devices_term(namespace: &str, claim: &str) -> String {
    format!("devices/{namespace}/{claim}")
}

pub(super) fn template_term(namespace: &str, name: &str) -> String {
    format!("template/{namespace}/{name}")
}

pub(super) fn handle_term(volume: PersistentVolume<'_>) -> String {
    let source = volume.spec().csi();
    format!("handle/{}/{}", source.driver(), source.volume_handle())
}

pub(super) fn label_term(namespace: &str, key: &str, value: &str) -> String {
    format!("label/{namespace}/{key}={value}")
}

/// The value of a label, if `term` is the one of this label.
pub(super) fn label_in<'a>(term: &'a str, key: &str) -> Option<&'a str> {
    let (_namespace, label) = term.strip_prefix("label/")?.split_once('/')?;
    label.strip_prefix(key)?.strip_prefix('=')
}

pub(super) fn owner_term(namespace: &str, uid: &str) -> String {
    format!("owner/{namespace}/{uid}")
}

/// The uid, if `term` is that of an owner.
pub(super) fn owner_in(term: &str) -> Option<&str> {
    Some(term.strip_prefix("owner/")?.split_once('/')?.1)
}

pub(super) fn orphan_term(namespace: &str) -> String {
    format!("orphan/{namespace}")
}

pub(super) fn selector_term(namespace: &str, key: &str, value: &str) -> String {
    format!("{SELECTOR_PREFIX}{namespace}/{key}={value}")
}

/// Of a selector without `matchLabels`, which any pod of the namespace may match.
pub(super) fn any_labels_term(namespace: &str) -> String {
    format!("{SELECTOR_PREFIX}{namespace}")
}

pub(super) const SELECTOR_PREFIX: &str = "selector/";
pub(super) const ZONE_PREFIX: &str = "zone/";
const ZONE: &str = "topology.kubernetes.io/zone";
