//! EndpointSlices of Services with a selector.
//!
//! Invariant: such a Service has at least one slice for each of its IP families, which distinguishes "no endpoints"
//! from "not processed yet". Source of rules and texts: upstream's `k8s.io/endpointslice`.
//! Not here: which endpoint is in which slice (`packing`), hints for kube-proxy (`hints`), Services without a selector
//! (`mirroring`), the requests for both (`writes`).

mod hints;
pub(crate) mod mirroring;
mod packing;
mod writes;

use std::collections::BTreeSet;
use std::net::IpAddr;

use apimachinery::Value;
use apimachinery::views::corev1::{Node, Service};
use apimachinery::views::discoveryv1::{EndpointMut, EndpointSlice, EndpointSliceMut};
use parking_lot::Mutex;
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use reconciler::{Failure, PodSummary, Verb};
use serde_json::json;

use self::packing::{Draft, Groups};
use self::writes::{Writes, known_slices, new_slice, services_named};
use super::endpoints::{self, target};
use crate::tuning::Tuning;

const MANAGER: &str = "endpointslice-controller.k8s.io";
const ZONE: &str = "topology.kubernetes.io/zone";

#[derive(Default)]
pub(crate) struct EndpointSliceController {
    tuning: Tuning,
    /// Services whose hints follow the CPUs of the zones.
    balanced: Mutex<BTreeSet<Key>>,
}

impl Controller for EndpointSliceController {
    fn name(&self) -> &'static str {
        "endpointslice-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Service, Kind::Pod, Kind::EndpointSlice, Kind::Node]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if let Some(node) = change.of::<Node>() {
            if node.old.is_none() {
                cache.pods_on(change.meta().name()).for_each(|pod| endpoints::services_of(cache, pod, keys));
            }
            if node.differs(|node| (node.is_true("Ready"), zone(node))) {
                keys.extend(self.balanced.get_mut().iter().cloned());
            }
            return;
        }
        match change.kind {
            Kind::Pod => endpoints::services(cache, change, keys),
            Kind::EndpointSlice => services_named(change, keys),
            _ => keys.push(change.key()),
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let service = context.cache.get::<Service>(&key.namespace, &key.name);
        match service.filter(|service| endpoints::selects_pods(*service)) {
            Some(service) => self.plan_service(context, service),
            None => {
                self.balanced.lock().remove(key);
                Plan::default()
            }
        }
    }
}

impl EndpointSliceController {
    pub(crate) fn new(tuning: Tuning) -> EndpointSliceController {
        EndpointSliceController { tuning, ..EndpointSliceController::default() }
    }

    fn plan_service(&self, context: &Context<'_>, service: Service<'_>) -> Plan {
        let (cache, mut plan) = (context.cache, Plan::default());
        let has_node = |pod: &PodSummary<'_>| {
            service.spec().publish_not_ready_addresses() || cache.contains(Kind::Node, "", pod.node_name())
        };
        let (pods, skipped): (Vec<_>, Vec<_>) =
            endpoints::backends(cache, service, true).into_iter().partition(has_node);
        let mut known = known_slices(cache, &service.key(), MANAGER);
        known.retain(|slice| !slice.is_terminating());
        let trigger = endpoints::trigger(service, &pods, known.iter().map(|slice| slice.meta()), context.now);
        let labels = writes::labels(service.meta().name(), MANAGER, endpoints::labels(service));
        let is_owned = |slice: EndpointSlice<'_>| {
            slice.meta().owner_references().any(|owner| owner.uid == service.meta().uid())
        };
        let mut writes = Writes::default();
        let families = Some(endpoints::families(service)).filter(|families| !families.is_empty());
        for family in families.unwrap_or_else(|| vec!["IPv4", "IPv6"]) {
            let own =
                known.extract_if(.., |slice| slice.address_type() == family && is_owned(*slice)).collect();
            let (mut drafts, obsolete) = packing::pack(
                own,
                groups(cache, service, &pods, family),
                &labels,
                self.tuning.max_endpoints_per_slice,
            );
            plan.actions.extend(self.set_hints(cache, service, family, &mut drafts));
            writes.obsolete.extend(obsolete);
            for Draft { old, ports, endpoints, .. } in drafts {
                let endpoints = Value::Array(endpoints);
                match old {
                    Some(old) => writes.changed.extend(updated(old, &labels, endpoints)),
                    None => writes.new.push(new_slice(service, &labels, family, ports, endpoints)),
                }
            }
        }
        writes.obsolete.extend(known);
        for slice in writes.new.iter_mut().chain(&mut writes.changed) {
            endpoints::set_trigger(slice, trigger.as_ref());
        }
        let actions = writes.into_actions(!service.is_terminating(), is_owned);
        plan.actions.extend(warning(service, &skipped, context.failure, &actions));
        plan.actions.extend(actions);
        plan
    }

    /// Returns the event about hints that follow the CPUs of the zones.
    fn set_hints(
        &self,
        cache: &Cache,
        service: Service<'_>,
        family: &str,
        drafts: &mut [Draft<'_>],
    ) -> Option<Action> {
        let mut balanced = self.balanced.lock();
        let disabled = |why: &str| {
            Action::warning(service, "TopologyAwareHintsDisabled", format!("{why}, addressType: {family}"))
        };
        if !hints::asks_for_balance(service) {
            hints::prefer_near(drafts, service.spec().traffic_distribution());
            return balanced
                .remove(&service.key())
                .then(|| disabled("Topology Aware Hints has been disabled"));
        }
        if let Err(why) = hints::balance(cache, drafts) {
            hints::prefer_near(drafts, None);
            balanced.remove(&service.key());
            return Some(disabled(&why.to_string()));
        }
        let text = format!("Topology Aware Hints has been enabled, addressType: {family}");
        balanced.insert(service.key()).then(|| Action::event(service, "TopologyAwareHintsEnabled", text))
    }
}

fn zone(node: Node<'_>) -> Option<&str> {
    node.meta().label(ZONE).filter(|zone| !zone.is_empty())
}

fn groups(cache: &Cache, service: Service<'_>, pods: &[PodSummary<'_>], family: &str) -> Groups {
    let mut groups = Groups::new();
    for (ports, pods) in endpoints::by_ports(service, pods) {
        let group = packing::group(&mut groups, ports);
        for pod in pods {
            if let Some(address) = endpoints::address(pod, family) {
                group.insert(endpoint(cache, service, pod, address));
            }
        }
    }
    groups
}

fn endpoint(cache: &Cache, service: Service<'_>, pod: PodSummary<'_>, address: IpAddr) -> Value {
    let (serving, terminating) = (pod.is_ready(), pod.is_terminating());
    let ready = service.spec().publish_not_ready_addresses() || serving && !terminating;
    let node = pod.node_name();
    let mut endpoint = json!({
        "addresses": [address],
        "conditions": {"ready": ready, "serving": serving, "terminating": terminating},
    });
    EndpointMut::of(&mut endpoint).target_ref().set_json(target(pod));
    if !node.is_empty() {
        EndpointMut::of(&mut endpoint).node_name().set(node);
    }
    if let Some(host) = pod.host_name_in(service.meta().name()) {
        EndpointMut::of(&mut endpoint).hostname().set(host);
    }
    if let Some(zone) = cache.zone_of(node) {
        EndpointMut::of(&mut endpoint).zone().set(zone);
    }
    endpoint
}

/// `None` if the slice has these labels and endpoints.
fn updated(slice: EndpointSlice<'_>, labels: &Value, endpoints: Value) -> Option<Value> {
    if slice.endpoints().is_same(&endpoints) && slice.object_meta().labels().is_same(labels) {
        return None;
    }
    let mut changed = slice.to_json();
    EndpointSliceMut::of(&mut changed).endpoints().set_json(endpoints);
    object_meta_mut(&mut changed).labels().set_json(labels.clone());
    Some(changed)
}

/// Reports pods whose node is missing, and the write that was refused in the last plan and is tried again.
fn warning(
    service: Service<'_>,
    skipped: &[PodSummary<'_>],
    failure: Option<&Failure>,
    actions: &[Action],
) -> Option<Action> {
    let whose = format!("for Service {}/{}", service.meta().namespace(), service.meta().name());
    let skipping = |pod: &PodSummary<'_>| {
        format!("skipping Pod {} {whose}: Node {} Not Found", pod.key().name, pod.node_name())
    };
    let mut errors: Vec<String> = skipped.iter().map(skipping).collect();
    if let Some(failure) = failure.filter(|failure| !failure.conflict) {
        let write = actions.iter().find_map(|action| match (failure.verb, action) {
            (Verb::Create, Action::Create { .. }) => Some("create".to_owned()),
            (Verb::Update, Action::Update { object, .. }) => Some(format!("update {}", Key::of(object).name)),
            (Verb::Delete, Action::Delete { object, .. }) => Some(format!("delete {}", Key::of(object).name)),
            _ => None,
        });
        errors.extend(
            write.map(|write| format!("failed to {write} EndpointSlice {whose}: {}", failure.message)),
        );
    }
    let errors = match &errors[..] {
        [] => return None,
        [one] => one.clone(),
        several => format!("[{}]", several.join(", ")),
    };
    Some(Action::warning(
        service,
        "FailedToUpdateEndpointSlices",
        format!("Error updating Endpoint Slices {whose}: {errors}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, workload};

    #[test]
    fn a_service_has_a_slice_for_each_family_and_for_each_hundred_pods() {
        for (flags, full) in [("", 100), ("--max-endpoints-per-slice=60", 60)] {
            let mut cluster = TestCluster::with_flags(2, flags);
            cluster.create(Kind::ReplicaSet, workload("web", 101, "web:1")).unwrap();
            cluster.settle();
            let spec =
                json!({"selector": {"app": "web"}, "ports": [{"port": 80}], "ipFamilies": ["IPv6", "IPv4"]});
            cluster.create(Kind::Service, json!({"metadata": {"name": "web"}, "spec": spec})).unwrap();
            cluster.settle();
            let slices = cluster.cache.all::<EndpointSlice>();
            let mut sizes: Vec<_> =
                slices.map(|slice| (slice.address_type(), slice.endpoints().len())).collect();
            sizes.sort_unstable();
            assert_eq!(sizes, [("IPv4", 101 - full), ("IPv4", full), ("IPv6", 0)]);
        }
    }
}
