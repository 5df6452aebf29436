//! Mirrors Endpoints that users write, for Services without a selector, to EndpointSlices.
//!
//! Invariant: there is one slice for each IP family and set of ports that has addresses. Source of rules and texts:
//! upstream's `pkg/controller/endpointslicemirroring`.

use std::collections::BTreeMap;

use apimachinery::Value;
use apimachinery::views::corev1::{EndpointAddress, Endpoints, Service};
use apimachinery::views::discoveryv1::{EndpointMut, EndpointSlice};
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use serde_json::json;

use super::packing::{self, Groups, ports_key};
use super::writes::{self, Writes, in_place_of, known_slices, new_slice, services_named};
use crate::network::endpoints::{TRIGGERED, parse_address};
use crate::network::subsets;
use crate::tuning::{Tuned, Tuning};

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP_MIRROR: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints that are the lock of a leader election.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
const OWN_ANNOTATIONS: [&str; 2] = [TRIGGERED, "kubectl.kubernetes.io/last-applied-configuration"];

pub(crate) fn controller(tuning: Tuning) -> Tuned {
    Tuned {
        tuning,
        name: "endpointslice-mirroring-controller",
        watches: &[Kind::Service, Kind::Endpoints, Kind::EndpointSlice],
        affected: |_, change, keys| match change.kind {
            Kind::EndpointSlice => services_named(change, keys),
            _ => keys.push(change.key()),
        },
        plan,
    }
}

fn plan(tuning: &Tuning, context: &Context<'_>, key: &Key) -> Plan {
    let (cache, mut plan) = (context.cache, Plan::default());
    let service = cache.get::<Service>(&key.namespace, &key.name);
    let is_mirrored = |endpoints: &Endpoints<'_>| {
        service.is_some_and(|service| service.spec().selector().is_empty())
            && endpoints.meta().annotation(LEADER).is_none()
            && endpoints.meta().label(SKIP_MIRROR) != Some("true")
    };
    let mut writes = Writes { obsolete: known_slices(cache, key, MANAGER), ..Writes::default() };
    let Some(endpoints) = cache.get::<Endpoints>(&key.namespace, &key.name).filter(is_mirrored) else {
        return writes.into_actions(false, |_| false).into();
    };
    let labels = writes::labels(&key.name, MANAGER, endpoints.meta().labels().collect());
    let annotations: Value =
        endpoints.meta().annotations().filter(|(key, _)| !OWN_ANNOTATIONS.contains(key)).collect();
    let is_current = |slice: EndpointSlice<'_>| {
        slice.object_meta().labels().is_same(&labels)
            && slice.object_meta().annotations().is_same(&annotations)
            && slice.meta().controller().is_none_or(|owner| owner.uid == endpoints.meta().uid())
    };
    let mut known = BTreeMap::new();
    for slice in std::mem::take(&mut writes.obsolete) {
        writes
            .obsolete
            .extend(known.insert((slice.address_type(), ports_key(slice.ports().as_slice())), slice));
    }
    for (family, groups) in groups(endpoints, tuning.mirroring_max_endpoints_per_subset, &mut plan) {
        for (ports, group) in groups {
            let old = known.remove(&(family, ports));
            if old.is_some_and(|old| is_current(old) && group.is_in(old)) {
                continue;
            }
            let mut slice =
                new_slice(endpoints, &labels, family, group.ports, group.endpoints.into_values().collect());
            object_meta_mut(&mut slice).annotations().set_json(annotations.clone());
            match old {
                Some(old) => {
                    object_meta_mut(&mut slice).generate_name().remove();
                    writes.changed.push(in_place_of(old, slice));
                }
                None => writes.new.push(slice),
            }
        }
    }
    writes.obsolete.extend(known.into_values());
    plan.actions.extend(writes.into_actions(!endpoints.is_terminating(), |_| true));
    plan
}

/// By IP family. Adds warnings about the addresses that are left out.
fn groups(endpoints: Endpoints<'_>, addresses_max: usize, plan: &mut Plan) -> BTreeMap<&'static str, Groups> {
    let mut by_family: BTreeMap<&str, Groups> = BTreeMap::new();
    let (mut invalid, mut surplus) = (0, 0);
    for subset in subsets::repack(endpoints.subsets().as_slice()) {
        let listed = subset
            .ready
            .iter()
            .map(|address| (address, true))
            .chain(subset.unready.iter().map(|address| (address, false)));
        let valid: Vec<_> = listed
            .filter_map(|(address, is_ready)| endpoint(EndpointAddress::of(address), is_ready))
            .collect();
        invalid += subset.ready.len() + subset.unready.len() - valid.len();
        surplus += valid.len().saturating_sub(addresses_max);
        for (family, endpoint) in valid.into_iter().take(addresses_max) {
            packing::group(by_family.entry(family).or_default(), subset.ports.clone()).insert(endpoint);
        }
    }
    if invalid > 0 {
        let text = format!("Skipped {invalid} invalid IP addresses when mirroring to EndpointSlices");
        plan.push(Action::warning(endpoints, "InvalidIPAddress", text));
    }
    if surplus > 0 {
        let text = format!(
            "A max of {addresses_max} addresses can be mirrored to EndpointSlices per Endpoints subset. {} addresses were skipped",
            surplus + invalid
        );
        plan.push(Action::warning(endpoints, "TooManyAddressesToMirror", text));
    }
    by_family
}

/// With its IP family; `None` if the address is invalid.
fn endpoint(address: EndpointAddress<'_>, is_ready: bool) -> Option<(&'static str, Value)> {
    let (family, ip) = parse_address(address.ip())?;
    let mut endpoint = json!({"addresses": [ip], "conditions": {"ready": is_ready}});
    let mut fields = EndpointMut::of(&mut endpoint);
    if !address.hostname().is_empty() {
        fields.hostname().set(address.hostname());
    }
    if let Some(node) = address.node_name() {
        fields.node_name().set(node);
    }
    fields.target_ref().set_json(address.target_ref().json().clone());
    Some((family, endpoint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn a_thousand_addresses_of_a_subset_are_mirrored_to_one_slice() {
        for (flags, mirrored) in [("", 1000), ("--mirroring-max-endpoints-per-subset=10", 10)] {
            let mut cluster = TestCluster::with_flags(0, flags);
            let ports = json!([{"port": 80}]);
            cluster
                .create(Kind::Service, json!({"metadata": {"name": "web"}, "spec": {"ports": ports}}))
                .unwrap();
            let addresses: Value = (0..1002)
                .map(|number| json!({"ip": format!("10.1.{}.{}", number / 250, number % 250)}))
                .collect();
            let subsets = json!([{"addresses": addresses, "ports": ports}]);
            cluster
                .create(Kind::Endpoints, json!({"metadata": {"name": "web"}, "subsets": subsets}))
                .unwrap();
            cluster.settle();
            let sizes: Vec<usize> =
                cluster.cache.all::<EndpointSlice>().map(|slice| slice.endpoints().len()).collect();
            assert_eq!(sizes, [mirrored]);
            let skipped = format!("subset. {} addresses were skipped", 1002 - mirrored);
            assert!(cluster.events.iter().any(|event| event.ends_with(&skipped)));
        }
    }
}
