//! Devices for extended resources that containers name among their requests: when a pod gets its node, one claim for
//! all of them is created.
//!
//! Source: Kubernetes 1.36 scheduler `plugins/dynamicresources/extendeddynamicresources.go`. Invariant: of a resource
//! that a node offers itself, by a device plugin, no devices are claimed there.
//! Not here: how the claim gets its devices (allocator.rs) and how it is stored (writer/claims.rs).

use std::sync::Arc;

use apimachinery::views::{View, corev1, resourcev1};
use apimachinery::{Value, meta};
use serde_json::json;

use super::requests::Class;
use super::{DeviceClaim, DevicePlan, Devices, ExtendedClaim};
use crate::node::Node;
use crate::pod::Pod;
use crate::resources::is_sidecar;

/// On claims for extended resources.
const ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";
/// Prefix of the implicit extended resource that each class provides.
const OF_CLASS: &str = "deviceclass.resource.kubernetes.io/";

/// The extended resources of a pod that classes of devices can provide.
pub(crate) struct Extended<'a> {
    pod: &'a Pod,
    /// Names of the resources and of their classes.
    resources: Vec<(&'a str, &'a str)>,
    /// The claim of an earlier attempt to place the pod. Its devices may not suit the next node.
    pub(crate) outdated: Option<&'a DeviceClaim>,
}

/// A container and the request that it uses. The kubelet reads this from the status of the pod.
struct Mapping {
    container: String,
    request: String,
}

pub(crate) fn is_extended(claim: &Value) -> bool {
    meta::of(claim).annotation(ANNOTATION) == Some("true")
}

/// Whether the claim was made for the extended resources of this pod.
pub(crate) fn belongs_to(claim: &Value, pod: &str) -> bool {
    is_extended(claim) && meta::of(claim).controller().is_some_and(|owner| owner.uid == pod)
}

impl Devices {
    /// The class that provides an extended resource: of several the one that was created last.
    pub(crate) fn provides(&self, resource: &str) -> Option<&str> {
        let own = resource.strip_prefix(OF_CLASS).and_then(|name| self.classes.get(name));
        let class = own.or_else(|| {
            let named = self.classes.values().filter(|class| class.extended_resource == resource);
            // Among classes created in the same second, the first by name wins.
            let later = |best: &'_ Class, class: &'_ Class| class.created > best.created;
            named.reduce(|best, class| if later(best, class) { class } else { best })
        });
        class.map(|class| &*class.name)
    }

    /// How many devices provide an extended resource on the node, and how many of them are allocated.
    pub(crate) fn offered_and_used(&self, resource: &str, node: &Node) -> Option<(i64, i64)> {
        let class = self.classes.get(self.provides(resource)?)?;
        let (mut offered, mut used) = (0, 0);
        for (_, device) in self.pools().offers(node, self.release).into_iter().flat_map(|offer| offer.devices)
        {
            if class.selectors.iter().all(|selector| selector.selects(device).unwrap_or(false)) {
                offered += 1;
                used += i64::from(self.usage.is_exclusive(&device.id) || self.usage.is_shared(&device.id));
            }
        }
        Some((offered, used))
    }

    pub(crate) fn extended<'a>(&'a self, pod: &'a Pod) -> Option<Extended<'a>> {
        let wanted = pod.requests.needed.scalar.iter().filter(|(_, amount)| **amount > 0);
        let resources = wanted.filter_map(|(name, _)| Some((name.as_str(), self.provides(name)?)));
        let resources: Vec<(&str, &str)> = resources.collect();
        if resources.is_empty() {
            return None;
        }
        let outdated = self.claims.values().find(|claim| belongs_to(&claim.object, &pod.uid));
        Some(Extended { pod, resources, outdated: outdated.map(|claim| &**claim) })
    }
}

impl DevicePlan {
    /// Makes a planned claim one that is created with the plan.
    pub(crate) fn create(&mut self, claim: &DeviceClaim, mappings: Value) {
        if let Some(planned) =
            self.claims.iter_mut().find(|planned| Arc::ptr_eq(&planned.object, &claim.object))
        {
            planned.extended = Some(ExtendedClaim { key: claim.key(), mappings });
        }
    }
}

impl Extended<'_> {
    /// The claim that the pod needs on the node, and the requests of its containers; `None` if the node offers all
    /// resources itself.
    pub(crate) fn claim(&self, node: &Node) -> Option<(DeviceClaim, Value)> {
        let pod = self.pod;
        let (mut requests, mut mappings) = (Vec::new(), Vec::new());
        for (resource, class) in self.resources.iter().filter(|(name, _)| node.allocatable.get(name) == 0) {
            let (wanted, users) = requests_for(pod.view().spec(), resource);
            requests.extend(wanted.into_iter().map(|(name, count)| {
                let exactly =
                    json!({"deviceClassName": class, "allocationMode": "ExactCount", "count": count});
                json!({"name": name, "exactly": exactly})
            }));
            mappings.extend(users.into_iter().map(|Mapping { container, request }| {
                json!({"containerName": container, "resourceName": resource, "requestName": request})
            }));
        }
        if requests.is_empty() {
            return None;
        }
        requests.sort_by_key(|request| resourcev1::DeviceRequest::of(request).name().to_owned());
        let owner = json!({
            "apiVersion": "v1", "kind": "Pod", "name": pod.name, "uid": &*pod.uid, "controller": true,
        });
        let claim = json!({
            "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
            "metadata": {
                // No stored claim can have this name.
                "name": format!("<extended-resources of {}>", pod.uid), "namespace": pod.namespace,
                "generateName": format!("{}-extended-resources-", pod.name),
                "ownerReferences": [owner], "annotations": {ANNOTATION: "true"},
            },
            "spec": {"devices": {"requests": requests}},
        });
        Some((DeviceClaim::parse(&Arc::new(claim)), Value::Array(mappings)))
    }
}

/// Returns the requests for one resource, by name, and the containers that use them. Init containers end before the
/// others start, so they use devices of later containers, and share what they need beyond that.
fn requests_for(spec: corev1::PodSpec<'_>, resource: &str) -> (Vec<(String, i64)>, Vec<Mapping>) {
    let initial = spec.init_containers().iter().map(|container| (container, !is_sidecar(container)));
    let regular = spec.containers().iter().map(|container| (container, false));
    let wanted: Vec<Wanted<'_>> = initial
        .chain(regular)
        .enumerate()
        .filter_map(|(position, (container, short))| Wanted::of(position, container, short, resource))
        .collect();
    let uses = |wanted: &Wanted<'_>, request: &str| Mapping {
        container: wanted.container.name().to_owned(),
        request: request.to_owned(),
    };
    let long_running: Vec<&Wanted<'_>> = wanted.iter().filter(|wanted| !wanted.short).collect();
    let mut requests: Vec<(String, i64)> =
        long_running.iter().map(|wanted| (wanted.name.clone(), wanted.count)).collect();
    let mut mappings: Vec<Mapping> = long_running.iter().map(|wanted| uses(wanted, &wanted.name)).collect();
    // For each init container: the later containers whose devices it can use, and how many more it needs.
    let short = wanted.iter().filter(|wanted| wanted.short).map(|short| {
        let mut missing = short.count;
        let later = long_running.iter().filter(|later| later.position >= short.position);
        let found = later.take_while(|later| {
            let needed = missing > 0;
            missing -= later.count;
            needed
        });
        let found: Vec<&Wanted<'_>> = found.copied().collect();
        let missing = short.count - found.iter().map(|later| later.count).sum::<i64>();
        (short, found, missing)
    });
    let short: Vec<(&Wanted<'_>, Vec<&Wanted<'_>>, i64)> = short.collect();
    // The first of the largest.
    let beyond = short.iter().rev().filter(|(_, _, missing)| *missing > 0);
    let largest = beyond.max_by_key(|(_, _, missing)| *missing).map(|(short, _, missing)| (short, *missing));
    requests.extend(largest.map(|(short, missing)| (short.name.clone(), missing)));
    for (short, found, missing) in &short {
        mappings.extend(found.iter().map(|later| uses(short, &later.name)));
        mappings.extend(largest.filter(|_| *missing > 0).map(|(largest, _)| uses(short, &largest.name)));
    }
    (requests, mappings)
}

/// What one container wants of the resource.
struct Wanted<'a> {
    position: usize,
    container: corev1::Container<'a>,
    short: bool,
    /// Name of the device request, from the indexes of the container and of the resource in its requests.
    name: String,
    count: i64,
}

impl<'a> Wanted<'a> {
    fn of(
        position: usize,
        container: corev1::Container<'a>,
        short: bool,
        resource: &str,
    ) -> Option<Wanted<'a>> {
        let requests = container.resources().requests();
        let count = requests.get(resource)?.amount()?.to_units();
        let number = requests.keys().filter(|name| *name < resource).count();
        let name = format!("container-{position}-request-{number}");
        (count > 0).then_some(Wanted { position, container, short, name, count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_containers_share_devices_with_those_that_come_later() {
        let of = |name: &str, gpus: i64| json!({"name": name, "resources": {"requests": {"cpu": "1", "example.com/gpu": gpus, "x": "1"}}});
        let mut sidecar = of("side", 1);
        sidecar["restartPolicy"] = json!("Always");
        for (initial, regular, expected) in [
            (json!([]), json!([of("a", 2), of("b", 1)]), "0-1=2 1-1=1 | a:0-1 b:1-1"),
            (json!([of("i", 1)]), json!([of("a", 2)]), "1-1=2 | a:1-1 i:1-1"),
            (
                json!([of("i", 3), of("j", 5)]),
                json!([of("a", 2)]),
                "2-1=2 1-1=3 | a:2-1 i:2-1 i:1-1 j:2-1 j:1-1",
            ),
            (json!([sidecar, of("i", 1)]), json!([of("a", 0)]), "0-1=1 1-1=1 | side:0-1 i:1-1"),
        ] {
            let spec = json!({"initContainers": initial, "containers": regular});
            let (requests, mappings) = requests_for(View::of(&spec), "example.com/gpu");
            let short = |name: &str| name.replace("container-", "").replace("request-", "");
            let requests = requests.iter().map(|(name, count)| format!("{}={count}", short(name)));
            let mappings = mappings.iter().map(|user| format!("{}:{}", user.container, short(&user.request)));
            let found = requests.chain(["|".to_owned()]).chain(mappings).collect::<Vec<_>>().join(" ");
            assert_eq!(found, expected);
        }
    }
}
