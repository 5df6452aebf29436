//! EndpointSlices: distributes endpoints over slices so that a change affects few of them.
//!
//! Invariants: an endpoint stays in its slice as long as its ports are the same. A service with a selector has at least
//! one slice, which distinguishes "no endpoints" from "not processed yet".
//! Source of rules: upstream's `pkg/controller/endpointslice` and `endpointslicemirroring`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use apimachinery::Value;
use apimachinery::views::corev1::{Endpoints, Node, Pod, Service};
use apimachinery::views::discoveryv1;
use apimachinery::views::discoveryv1::{Endpoint, EndpointMut, EndpointSlice, EndpointSliceMut};
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use serde_json::json;

use super::endpoints::{
    HEADLESS, addresses, backends, host_name, labels, ports, selects, services, set_trigger, target, trigger,
};
use crate::selectors;

const SERVICE_NAME: &str = "kubernetes.io/service-name";
const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
const ZONE: &str = "topology.kubernetes.io/zone";
const MIRRORING_MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Source: upstream's default of `--max-endpoints-per-slice`.
const ENDPOINTS_MAX: usize = 100;

pub(crate) const SLICES: Stateless = Stateless {
    name: "endpointslice-controller",
    watches: &[Kind::Service, Kind::Pod, Kind::EndpointSlice],
    affected: |cache, change, keys| match change.kind {
        Kind::Pod => services(cache, change, keys),
        Kind::EndpointSlice => service_of(change, keys),
        _ => keys.push(change.key()),
    },
    plan: plan_selected,
};

/// For Services without a selector, whose endpoints are created by users.
pub(crate) const MIRRORING: Stateless = Stateless {
    name: "endpointslice-mirroring-controller",
    watches: &[Kind::Service, Kind::Endpoints, Kind::EndpointSlice],
    affected: |_, change, keys| match change.kind {
        Kind::EndpointSlice => service_of(change, keys),
        _ => keys.push(change.key()),
    },
    plan: plan_mirrored,
};

fn service_of(change: &Change<'_>, keys: &mut Vec<Key>) {
    let meta = change.meta();
    keys.extend(meta.label(SERVICE_NAME).map(|service| Key::new(meta.namespace(), service)));
}

/// Endpoints with the same address family and ports, by a name that does not depend on their state.
struct Group {
    family: &'static str,
    ports: Vec<Value>,
    endpoints: BTreeMap<String, Value>,
}

/// Common data of all slices of a service.
struct Slices<'a, O> {
    service: &'a str,
    manager: &'static str,
    owner: O,
    labels: Value,
    trigger: Option<String>,
}

fn family(address: &str) -> &'static str {
    match address.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => "IPv4",
        Ok(IpAddr::V6(_)) => "IPv6",
        Err(_) => "FQDN",
    }
}

fn add(groups: &mut Vec<Group>, family: &'static str, mut ports: Vec<Value>, name: String, endpoint: Value) {
    // As the server stores them, so that their slice is recognized: a port without a name has an empty one.
    for port in &mut ports {
        let mut port = discoveryv1::EndpointPortMut::of(port);
        let name = port.view().name().unwrap_or_default().to_owned();
        port.name().set(name);
    }
    let known = groups.iter_mut().find(|group| group.family == family && group.ports == ports);
    match known {
        Some(group) => drop(group.endpoints.insert(name, endpoint)),
        None => groups.push(Group { family, ports, endpoints: BTreeMap::from([(name, endpoint)]) }),
    }
}

fn plan_selected(context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let Some(service) = cache.get::<Service>(&key.namespace, &key.name) else { return Plan::default() };
    if !selects(service) || service.spec().type_() == "ExternalName" || service.is_terminating() {
        return Plan::default();
    }
    let families: Vec<&str> = service.spec().ip_families().iter().collect();
    let mut groups = Vec::new();
    let selector = selectors::of_map(service.spec().selector());
    let pods = backends(cache, service, &selector, true);
    for &pod in &pods {
        let ports = ports(service, pod);
        for address in addresses(pod) {
            let family = family(address);
            if families.is_empty() || families.contains(&family) {
                add(
                    &mut groups,
                    family,
                    ports.clone(),
                    pod.meta().uid().to_owned(),
                    endpoint(cache, service, pod, address),
                );
            }
        }
    }
    // Each family of the Service has a slice, even an empty one.
    for family in ["IPv4", "IPv6"] {
        let is_wanted = families.contains(&family) || groups.is_empty() && families.is_empty();
        if is_wanted && !groups.iter().any(|group| group.family == family) {
            groups.push(Group { family, ports: Vec::new(), endpoints: BTreeMap::new() });
        }
    }
    let mut slices = Slices {
        service: &key.name,
        manager: "endpointslice-controller.k8s.io",
        owner: service,
        labels: labels(service),
        trigger: None,
    };
    slices.trigger = trigger(
        service,
        &pods,
        known(cache, key, slices.manager).into_iter().map(EndpointSlice::meta),
        context.now,
    );
    slices.reconcile(cache, groups)
}

fn endpoint(cache: &Cache, service: Service<'_>, pod: Pod<'_>, address: &str) -> Value {
    let (serving, terminating) = (pod.is_ready(), pod.is_terminating());
    let ready = service.spec().publish_not_ready_addresses() || serving && !terminating;
    let node = pod.spec().node_name();
    let mut endpoint = json!({
        "addresses": [address], "targetRef": target(pod),
        "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
    });
    if !node.is_empty() {
        EndpointMut::of(&mut endpoint).node_name().set(node);
    }
    if let Some(host) = host_name(service, pod) {
        EndpointMut::of(&mut endpoint).hostname().set(host);
    }
    let zone = cache.get::<Node>("", node).and_then(|node| node.meta().label(ZONE));
    if let Some(zone) = zone {
        EndpointMut::of(&mut endpoint).zone().set(zone);
    }
    // Hints make kube-proxy prefer near endpoints. Source: upstream's `trafficdist`.
    let distribution = service.spec().traffic_distribution().unwrap_or_default();
    if ready && matches!(distribution, "PreferClose" | "PreferSameZone" | "PreferSameNode") {
        if let Some(zone) = zone {
            EndpointMut::of(&mut endpoint).hints().for_zones().set_json(json!([{"name": zone}]));
        }
        if distribution == "PreferSameNode" && !node.is_empty() {
            EndpointMut::of(&mut endpoint).hints().for_nodes().set_json(json!([{"name": node}]));
        }
    }
    endpoint
}

fn plan_mirrored(context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let service = cache.get::<Service>(&key.namespace, &key.name);
    let endpoints = cache.get::<Endpoints>(&key.namespace, &key.name);
    let is_mirrored = |endpoints: &Endpoints<'_>| {
        let meta = endpoints.meta();
        let is_lock = meta.annotation("control-plane.alpha.kubernetes.io/leader").is_some();
        service.is_some_and(|service| !selects(service))
            && !is_lock
            && meta.label(SKIP_MIRROR) != Some("true")
    };
    let Some(endpoints) = endpoints.filter(is_mirrored) else {
        let stale = known(cache, key, MIRRORING_MANAGER).into_iter();
        return Plan { actions: stale.map(Action::delete).collect(), wake_ms: None };
    };
    let mut groups = Vec::new();
    for subset in endpoints.subsets() {
        let ports = subset.ports().as_slice().to_vec();
        for (addresses, ready) in [(subset.addresses(), true), (subset.not_ready_addresses(), false)] {
            for address in addresses {
                let ip = address.ip();
                let mut endpoint = json!({"addresses": [ip], "conditions": {"ready": ready}});
                let mut fields = EndpointMut::of(&mut endpoint);
                if !address.hostname().is_empty() {
                    fields.hostname().set(address.hostname());
                }
                if let Some(node) = address.node_name() {
                    fields.node_name().set(node);
                }
                fields.target_ref().set_json(address.target_ref().json().clone());
                add(&mut groups, family(ip), ports.clone(), name(Endpoint::of(&endpoint)), endpoint);
            }
        }
    }
    let labels = endpoints.meta().labels().filter(|(key, _)| *key != HEADLESS).collect();
    let slices =
        Slices { service: &key.name, manager: MIRRORING_MANAGER, owner: endpoints, labels, trigger: None };
    slices.reconcile(cache, groups)
}

/// The existing slices of a service that `manager` has made.
fn known<'w>(cache: &'w Cache, service: &Key, manager: &str) -> Vec<EndpointSlice<'w>> {
    let is_own = |slice: &EndpointSlice<'_>| {
        let meta = slice.meta();
        meta.label(SERVICE_NAME) == Some(&*service.name)
            && meta.label(MANAGED_BY) == Some(manager)
            && meta.deletion_timestamp().is_none()
    };
    cache.in_namespace::<EndpointSlice>(&service.namespace).filter(is_own).collect()
}

impl<'a, O: Object<'a>> Slices<'_, O> {
    fn reconcile(mut self, cache: &Cache, mut groups: Vec<Group>) -> Plan {
        self.labels[SERVICE_NAME] = json!(self.service);
        self.labels[MANAGED_BY] = json!(self.manager);
        let mut known = known(cache, &self.owner.key(), self.manager);
        let (mut changed, mut created, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        for group in &mut groups {
            let fits = |slice: &EndpointSlice<'_>| {
                slice.address_type() == group.family && slice.ports().is_same(&json!(group.ports))
            };
            let (own, others) = known.into_iter().partition::<Vec<_>, _>(fits);
            known = others;
            let mut filled: Vec<(EndpointSlice<'_>, Vec<Value>)> = Vec::new();
            for slice in own {
                let kept =
                    slice.endpoints().iter().filter_map(|endpoint| group.endpoints.remove(&name(endpoint)));
                filled.push((slice, kept.collect()));
            }
            let mut new = std::mem::take(&mut group.endpoints).into_values();
            let is_first = filled.is_empty();
            let kept = filled.iter().map(|(_, endpoints)| endpoints.len()).sum::<usize>() + new.len();
            for (position, (slice, mut endpoints)) in filled.into_iter().enumerate() {
                let room = ENDPOINTS_MAX.saturating_sub(endpoints.len());
                endpoints.extend(new.by_ref().take(room));
                if endpoints.is_empty() && (kept > 0 || position > 0) {
                    deleted.push(Action::delete(slice));
                } else {
                    changed.extend(self.update(slice, endpoints));
                }
            }
            let rest: Vec<Value> = new.collect();
            if rest.is_empty() && is_first {
                created.push(self.create(group, &[]));
            }
            created.extend(rest.chunks(ENDPOINTS_MAX).map(|endpoints| self.create(group, endpoints)));
        }
        deleted.extend(known.into_iter().map(Action::delete));
        changed.append(&mut created);
        changed.append(&mut deleted);
        changed.into()
    }

    fn update(&self, slice: EndpointSlice<'_>, endpoints: Vec<Value>) -> Option<Action> {
        let endpoints = json!(endpoints);
        if slice.endpoints().is_same(&endpoints) && slice.object_meta().labels().is_same(&self.labels) {
            return None;
        }
        let mut changed = slice.to_json();
        EndpointSliceMut::of(&mut changed).endpoints().set_json(endpoints);
        object_meta_mut(&mut changed).labels().set_json(self.labels.clone());
        set_trigger(&mut changed, self.trigger.as_ref());
        Some(Action::update(Kind::EndpointSlice, changed))
    }

    fn create(&self, group: &Group, endpoints: &[Value]) -> Action {
        let mut slice = self.owner.new_dependent(Kind::EndpointSlice, "");
        object_meta_mut(&mut slice).generate_name().set(format!("{}-", self.service));
        object_meta_mut(&mut slice).labels().set_json(self.labels.clone());
        set_trigger(&mut slice, self.trigger.as_ref());
        EndpointSliceMut::of(&mut slice).address_type().set(group.family);
        EndpointSliceMut::of(&mut slice).endpoints().set_json(json!(endpoints));
        EndpointSliceMut::of(&mut slice).ports().set_json(json!(group.ports));
        Action::create(Kind::EndpointSlice, slice)
    }
}

/// The name of an endpoint within its group.
fn name(endpoint: Endpoint<'_>) -> String {
    match endpoint.target_ref().uid() {
        "" => endpoint.addresses().first().unwrap_or_default().to_owned(),
        uid => uid.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, workload};

    #[test]
    fn a_slice_with_an_unnamed_port_stays_and_gets_hints() {
        let mut cluster = TestCluster::new(1);
        cluster.create(Kind::Deployment, workload("web", 1, "web:1")).unwrap();
        let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
        cluster.create(Kind::Service, json!({"metadata": {"name": "web"}, "spec": spec})).unwrap();
        cluster.settle();
        let before = cluster.uids(Kind::EndpointSlice);
        cluster
            .change(Kind::Service, "web", |web| web["spec"]["trafficDistribution"] = json!("PreferSameNode"));
        cluster.settle();
        assert_eq!(cluster.uids(Kind::EndpointSlice), before);
        let slice = cluster.cache.all::<EndpointSlice>().next().unwrap();
        assert_eq!(*slice.ports().json(), json!([{"name": "", "port": 80, "protocol": "TCP"}]));
        assert_eq!(
            *slice.endpoints().first().unwrap().hints().json(),
            json!({"forNodes": [{"name": "node-1"}]})
        );
    }

    #[test]
    fn mirrored_slices_are_deleted_when_the_service_gets_a_selector() {
        let mut cluster = TestCluster::new(0);
        let ports = json!([{"port": 80}]);
        cluster
            .create(Kind::Service, json!({"metadata": {"name": "web"}, "spec": {"ports": ports}}))
            .unwrap();
        let subsets = json!([{"addresses": [{"ip": "192.0.2.7"}], "ports": ports}]);
        cluster.create(Kind::Endpoints, json!({"metadata": {"name": "web"}, "subsets": subsets})).unwrap();
        cluster.settle();
        assert_eq!(known(&cluster.cache, &Key::new("d", "web"), MIRRORING_MANAGER).len(), 1);
        cluster.change(Kind::Service, "web", |web| web["spec"]["selector"] = json!({"app": "web"}));
        cluster.settle();
        assert_eq!(known(&cluster.cache, &Key::new("d", "web"), MIRRORING_MANAGER).len(), 0);
    }
}
