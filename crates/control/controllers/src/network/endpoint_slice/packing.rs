//! Distributes endpoints over slices so that a change affects few of them.
//!
//! Invariant: an endpoint stays in its slice as long as its ports are the same.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use apimachinery::Value;
use apimachinery::views::discoveryv1::{Endpoint, EndpointMut, EndpointPort, EndpointPortMut, EndpointSlice};
use reconciler::prelude::*;

/// By [`ports_key`].
pub(super) type Groups = BTreeMap<String, Group>;

/// Endpoints of one IP family with the same ports.
pub(super) struct Group {
    pub(super) ports: Vec<Value>,
    /// By a name that does not depend on their state.
    pub(super) endpoints: BTreeMap<String, Value>,
}

/// What a slice is to contain.
pub(super) struct Draft<'a> {
    pub(super) old: Option<EndpointSlice<'a>>,
    pub(super) ports: Vec<Value>,
    pub(super) endpoints: Vec<Value>,
    /// The slice is written whatever its hints are.
    pub(super) is_changed: bool,
}

/// The same for any order of the ports.
pub(super) fn ports_key(ports: &[Value]) -> String {
    let fields = |port| {
        let port = EndpointPort::of(port);
        (port.name().unwrap_or_default(), port.port(), port.protocol(), port.app_protocol())
    };
    let mut ports: Vec<_> = ports.iter().map(fields).collect();
    ports.sort_unstable();
    format!("{ports:?}")
}

/// The group with these ports, which is added if it is new.
pub(super) fn group(groups: &mut Groups, mut ports: Vec<Value>) -> &mut Group {
    groups.entry(ports_key(&ports)).or_insert_with(|| {
        // In a slice, a port without a name has an empty one.
        for port in ports.iter_mut().filter(|port| EndpointPort::of(port).name().is_none()) {
            EndpointPortMut::of(port).name().set("");
        }
        Group { ports, endpoints: BTreeMap::new() }
    })
}

fn name(endpoint: Endpoint<'_>) -> String {
    let (target, host) = (endpoint.target_ref(), endpoint.hostname().unwrap_or_default());
    format!("{} {host} {}/{}", endpoint.addresses().json(), target.namespace(), target.name())
}

impl Group {
    pub(super) fn insert(&mut self, endpoint: Value) {
        self.endpoints.insert(name(Endpoint::of(&endpoint)), endpoint);
    }

    /// Whether the slice has exactly these endpoints, in any order.
    pub(super) fn is_in(&self, slice: EndpointSlice<'_>) -> bool {
        let is_wanted = |known: Endpoint<'_>| {
            self.endpoints.get(&name(known)).is_some_and(|wanted| is_current(known, wanted))
        };
        slice.endpoints().len() == self.endpoints.len() && slice.endpoints().iter().all(is_wanted)
    }

    /// Takes the endpoints that are in the slice already. `None` if it loses its last one.
    fn take<'a>(&mut self, slice: EndpointSlice<'a>, labels: &Value) -> Option<Draft<'a>> {
        let known = slice.endpoints();
        let kept: Vec<Value> =
            known.iter().filter_map(|endpoint| self.endpoints.remove(&name(endpoint))).collect();
        if kept.is_empty() && !known.is_empty() {
            return None;
        }
        let is_same = kept.len() == known.len()
            && known.iter().zip(&kept).all(|(known, wanted)| is_current(known, wanted));
        let endpoints = if is_same { known.as_slice().to_vec() } else { kept };
        let is_changed = !is_same || !slice.object_meta().labels().is_same(labels);
        Some(Draft { old: Some(slice), ports: self.ports.clone(), endpoints, is_changed })
    }

    /// Puts the other endpoints into slices that change anyway, then into one that has room for all, or into new ones.
    fn distribute(self, drafts: &mut Vec<Draft<'_>>, size_max: usize) {
        let mut left = self.endpoints.into_values();
        drafts.sort_by_key(|draft| Reverse(draft.endpoints.len()));
        for draft in drafts.iter_mut().filter(|draft| draft.is_changed) {
            let room = size_max.saturating_sub(draft.endpoints.len());
            draft.endpoints.extend(left.by_ref().take(room));
        }
        while left.len() > 0 {
            let endpoints: Vec<Value> = left.by_ref().take(size_max).collect();
            match drafts.iter_mut().find(|draft| draft.endpoints.len() + endpoints.len() <= size_max) {
                Some(draft) => {
                    draft.endpoints.extend(endpoints);
                    draft.is_changed = true;
                }
                None => {
                    drafts.push(Draft { old: None, ports: self.ports.clone(), endpoints, is_changed: true })
                }
            }
        }
    }
}

/// Hints are set later, and do not count.
fn is_current(known: Endpoint<'_>, wanted: &Value) -> bool {
    if !known.hints().is_set() {
        return known.is_same(wanted);
    }
    let mut known = known.json().clone();
    EndpointMut::of(&mut known).hints().remove();
    Endpoint::of(&known).is_same(wanted)
}

/// Returns the slices that one IP family needs, at least an empty one, and those of `known` that it does not need.
pub(super) fn pack<'a>(
    known: Vec<EndpointSlice<'a>>,
    mut groups: Groups,
    labels: &Value,
    size_max: usize,
) -> (Vec<Draft<'a>>, Vec<EndpointSlice<'a>>) {
    let mut by_ports: BTreeMap<String, Vec<Draft<'a>>> = BTreeMap::new();
    let mut obsolete = Vec::new();
    for slice in known {
        let key = ports_key(slice.ports().as_slice());
        match groups.get_mut(&key).and_then(|group| group.take(slice, labels)) {
            Some(draft) => by_ports.entry(key).or_default().push(draft),
            None => obsolete.push(slice),
        }
    }
    for (key, group) in groups {
        group.distribute(by_ports.entry(key).or_default(), size_max);
    }
    let mut drafts: Vec<Draft<'a>> = by_ports.into_values().flatten().collect();
    if drafts.is_empty() {
        drafts.push(Draft { old: None, ports: Vec::new(), endpoints: Vec::new(), is_changed: true });
    }
    (drafts, obsolete)
}
