//! The subsets of an Endpoints object in their canonical form, and their limit.
//!
//! Source of rules: upstream's `pkg/api/v1/endpoints` and `pkg/controller/endpoint`.

use std::collections::BTreeMap;

use apimachinery::Value;
use apimachinery::views::corev1::{EndpointPort, EndpointSubset};
use reconciler::prelude::*;
use serde_json::json;

/// Of an Endpoints object.
const ADDRESSES_MAX: usize = 1000;

pub(super) struct Subset {
    pub(super) ports: Vec<Value>,
    pub(super) ready: Vec<Value>,
    pub(super) unready: Vec<Value>,
}

/// Whether each address is ready, by its IP and the uid of its target.
type Members<'a> = BTreeMap<(&'a str, &'a str), bool>;

/// Ports with the same addresses share a subset. An address that is listed as ready and as not ready is not ready.
pub(super) fn repack(subsets: &[Value]) -> Vec<Subset> {
    let mut addresses = BTreeMap::new();
    let mut by_port: BTreeMap<_, (EndpointPort<'_>, Members<'_>)> = BTreeMap::new();
    for subset in subsets.iter().map(EndpointSubset::of) {
        let no_port = subset.ports().is_empty().then(|| EndpointPort::of(&Value::Null));
        for port in subset.ports().iter().chain(no_port) {
            let name = (port.name(), port.port(), port.protocol(), port.app_protocol());
            let (_, members) = by_port.entry(name).or_insert((port, Members::new()));
            for (listed, is_ready) in [(subset.addresses(), true), (subset.not_ready_addresses(), false)] {
                for address in listed {
                    let member = (address.ip(), address.target_ref().uid());
                    addresses.entry(member).or_insert(address.json());
                    *members.entry(member).or_insert(true) &= is_ready;
                }
            }
        }
    }
    let mut by_members: BTreeMap<Members<'_>, Vec<Value>> = BTreeMap::new();
    for (port, members) in by_port.into_values().filter(|(_, members)| !members.is_empty()) {
        by_members.entry(members).or_default().extend(port.option().map(|port| port.json().clone()));
    }
    let mut packed = Vec::new();
    for (members, ports) in by_members {
        let mut subset = Subset { ports, ready: Vec::new(), unready: Vec::new() };
        for (member, is_ready) in members {
            let list = if is_ready { &mut subset.ready } else { &mut subset.unready };
            list.push(Value::clone(addresses[&member]));
        }
        packed.push(subset);
    }
    packed
}

/// Keeps ready addresses first, and of each subset a share by its size. Returns whether any were dropped.
pub(super) fn truncate(subsets: &mut Vec<Subset>) -> bool {
    let ready: usize = subsets.iter().map(|subset| subset.ready.len()).sum();
    let unready: usize = subsets.iter().map(|subset| subset.unready.len()).sum();
    if ready + unready <= ADDRESSES_MAX {
        return false;
    }
    let cuts_ready = ready > ADDRESSES_MAX;
    let (room, total) = if cuts_ready { (ADDRESSES_MAX, ready) } else { (ADDRESSES_MAX - ready, unready) };
    let mut left = room;
    for subset in subsets.iter_mut() {
        if cuts_ready {
            subset.unready.clear();
        }
        let list = if cuts_ready { &mut subset.ready } else { &mut subset.unready };
        let share = (list.len() * room).div_ceil(total).min(left);
        list.truncate(share);
        left -= list.len();
    }
    subsets.retain(|subset| !subset.ready.is_empty() || !subset.unready.is_empty());
    true
}

pub(super) fn to_json(subsets: Vec<Subset>) -> Value {
    let one = |Subset { ports, ready, unready }| {
        let mut subset = json!({});
        for (field, items) in [("addresses", ready), ("notReadyAddresses", unready), ("ports", ports)] {
            if !items.is_empty() {
                subset[field] = Value::Array(items);
            }
        }
        subset
    };
    subsets.into_iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_addresses_are_kept_first_and_each_subset_gets_its_share() {
        for (sizes, expected) in [
            (vec![(600, 400)], vec![(600, 400)]),
            (vec![(600, 300), (300, 100)], vec![(600, 75), (300, 25)]),
            (vec![(1500, 5), (500, 5), (0, 5)], vec![(750, 0), (250, 0)]),
        ] {
            let subset = |&(ready, unready): &(usize, usize)| Subset {
                ports: Vec::new(),
                ready: vec![Value::Null; ready],
                unready: vec![Value::Null; unready],
            };
            let mut subsets: Vec<Subset> = sizes.iter().map(subset).collect();
            assert_eq!(truncate(&mut subsets), sizes != expected);
            let left: Vec<_> =
                subsets.iter().map(|subset| (subset.ready.len(), subset.unready.len())).collect();
            assert_eq!(left, expected);
        }
    }
}
