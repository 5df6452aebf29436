//! The devices of a ResourceClaim also count as the extended resources by which a pod could request them.
//!
//! Each DeviceClass has an implicit resource name, and may declare a second one. Source: upstream
//! `pkg/quota/v1/evaluator/core/resource_claims.go`.

use apimachinery::amounts::Amounts;
use apimachinery::meta::{self, Meta};
use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use apimachinery::views::resourcev1::DeviceClass;
use apimachinery::{Value, quota};
use apirequest::now_s;
use storage::item;
use storage::resources::{DEVICE_CLASSES, PODS, RESOURCE_CLAIMS};

use crate::Attributes;

/// Marks the claim that the scheduler has made for the extended resources of a pod.
const OF_EXTENDED_RESOURCES: &str = "resource.kubernetes.io/extended-resource-claim";

fn applies(attributes: &Attributes<'_>) -> bool {
    attributes.is_about(RESOURCE_CLAIMS)
        && attributes.environment.config.feature_gates.is_on("DRAExtendedResource")
}

/// Whether the request is about a claim, and this name of a quota is an extended resource of a DeviceClass.
pub(super) fn counts(attributes: &Attributes<'_>, name: &str) -> bool {
    let Some(name) = name.strip_prefix("requests.").filter(|_| applies(attributes)) else { return false };
    if let Some(class) = name.strip_prefix(quota::OF_DEVICE_CLASS) {
        return attributes.cached(DEVICE_CLASSES, class).is_some();
    }
    attributes.cacher().cache().kind(DEVICE_CLASSES.v1()).is_some_and(|classes| {
        let classes = classes.objects();
        classes
            .values()
            .any(|class| DeviceClass::of(class.value()).spec().extended_resource_name() == Some(name))
    })
}

/// `usage` has the claim's devices by class. What its pod is already charged for does not count again.
pub(super) fn add_extended_resources(attributes: &Attributes<'_>, claim: &Value, usage: &mut Amounts) {
    if !applies(attributes) {
        return;
    }
    let mut extended = Amounts::default();
    for (name, count) in usage.iter() {
        let Some(class) = quota::device_class(name) else { continue };
        extended.set(format!("requests.{}{class}", quota::OF_DEVICE_CLASS), count);
        if let Some(class) = attributes.cached(DEVICE_CLASSES, class)
            && let Some(declared) = DeviceClass::of(class.value()).spec().extended_resource_name()
        {
            extended.set(format!("requests.{declared}"), count);
        }
    }
    usage.add(&extended.above(&usage_of_pod(attributes, meta::of(claim)).unwrap_or_default()));
}

/// The UID and the name of the pod for whose extended resources the claim was made.
fn owner(claim: Meta<'_>) -> Option<(&str, &str)> {
    let owner = claim.controller().filter(|owner| (owner.api_version, owner.kind) == ("v1", "Pod"))?;
    (claim.annotation(OF_EXTENDED_RESOURCES) == Some("true")).then_some((owner.uid, owner.name))
}

/// Anybody can write the annotation, so only one claim of a pod is credited: the one in its status, or else its oldest.
fn usage_of_pod(attributes: &Attributes<'_>, claim: Meta<'_>) -> Option<Amounts> {
    let (uid, name) = owner(claim)?;
    let pod = attributes.cached(PODS, &item(attributes.namespace, name))?;
    let pod = Some(Pod::of(pod.value())).filter(|pod| pod.metadata().uid() == uid)?;
    let is_credited = match pod.status().extended_resource_claim_status().option() {
        Some(status) => status.resource_claim_name() == claim.name(),
        None => {
            let cache = attributes.cacher().cache();
            let claims = cache.snapshot(&*cache.kind(RESOURCE_CLAIMS.v1())?);
            !claims.scan(attributes.namespace, None).any(|(_, other)| {
                let other = meta::of(other.value());
                owner(other).is_some_and(|(of_other, _)| of_other == uid)
                    && (other.creation_timestamp(), other.name()) < (claim.creation_timestamp(), claim.name())
            })
        }
    };
    is_credited.then(|| quota::usage(PODS.v1(), pod.json(), now_s()))
}
