//! Pools of devices: slices that belong together, and the counters that their devices share.
//!
//! Invariants: only slices of the newest generation count. Pools are in the order of driver and name, their slices in
//! that of their names, so that the search finds the same devices every time. Source:
//! k8s.io/dynamic-resource-allocation `structured/internal/incubating/pools_incubating.go`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use apimachinery::version::Release;

use super::capacity::Amounts;
use super::slices::{Device, NodeSelection, Slice};
use super::usage::Usage;
use crate::node::Node;

#[derive(Debug)]
pub(super) struct Pool {
    /// `driver/pool`
    pub(super) name: String,
    slices: Vec<Arc<Slice>>,
    /// All its slices are known. Before that, nothing is allocated from it.
    is_complete: bool,
    /// Shared amounts by set; `None` if devices take from sets that do not exist, or sets are there twice.
    counters: Option<BTreeMap<String, Amounts>>,
}

/// All pools, and where to look for the slices of a node.
#[derive(Debug, Default)]
pub(super) struct Pools {
    pub(super) all: Vec<Pool>,
    /// Positions of pool and slice, by the only node that can use it.
    of_node: HashMap<String, Vec<(usize, usize)>>,
    of_several: Vec<(usize, usize)>,
}

/// The devices of a pool for one node.
pub(super) struct Offer<'a> {
    pub(super) pool: &'a Pool,
    /// Position of the pool.
    pub(super) position: usize,
    pub(super) state: OfferState,
    pub(super) devices: Vec<(&'a Slice, &'a Device)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OfferState {
    Usable,
    Incomplete,
    /// The driver's data is inconsistent.
    Invalid,
}

impl Pools {
    pub(super) fn new<'s>(slices: impl Iterator<Item = &'s Arc<Slice>>) -> Pools {
        let mut pools: BTreeMap<(&str, &str), Vec<&Arc<Slice>>> = BTreeMap::new();
        for slice in slices {
            let pool = pools.entry((slice.driver.as_str(), slice.pool.as_str())).or_default();
            let newest = pool.first().map_or(slice.generation, |known| known.generation);
            if slice.generation > newest {
                pool.clear();
            }
            if slice.generation >= newest {
                pool.push(slice);
            }
        }
        let mut found = Pools::default();
        for ((driver, name), mut slices) in pools {
            slices.sort_by(|left, right| left.name.cmp(&right.name));
            let position = found.all.len();
            for (index, slice) in slices.iter().enumerate() {
                match &slice.node_selection {
                    NodeSelection::Node(node) if slice.counters.is_empty() => {
                        found.of_node.entry(node.clone()).or_default().push((position, index));
                    }
                    _ => found.of_several.push((position, index)),
                }
            }
            found.all.push(Pool {
                name: format!("{driver}/{name}"),
                is_complete: slices.first().is_some_and(|first| first.count == slices.len()),
                counters: counters(&slices),
                slices: slices.into_iter().cloned().collect(),
            });
        }
        found
    }

    /// Pools with devices for the node. Those with devices that take long to prepare come last.
    pub(super) fn offers(&self, node: &Node, release: Release) -> Vec<Offer<'_>> {
        let own = self.of_node.get(&*node.name).into_iter().flatten();
        let mut of_pools: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (pool, slice) in own.chain(&self.of_several) {
            let known = &self.all[*pool].slices[*slice];
            let reaches = match known.node_selection {
                NodeSelection::ByDevice => {
                    known.devices.iter().any(|device| device.node_selection.includes(node))
                }
                _ => known.node_selection.includes(node),
            };
            // kube-scheduler 1.36 checks a pool with counters for every node, also one that cannot use its devices.
            if reaches || (!known.counters.is_empty() && release < Release(37)) {
                of_pools.entry(*pool).or_default().push(*slice);
            }
        }
        let offers = of_pools.into_iter().map(|(position, mut slices)| {
            slices.sort_unstable();
            let pool = &self.all[position];
            let slices = slices.into_iter().map(|slice| &*pool.slices[slice]);
            let devices = slices.flat_map(|slice| slice.devices.iter().map(move |device| (slice, device)));
            let mut devices: Vec<(&Slice, &Device)> = devices.collect();
            let mut names = BTreeSet::new();
            let are_unique = devices.iter().all(|(_, device)| names.insert(device.name.as_str()));
            devices.retain(|(slice, device)| slice.offers(device, node));
            let state = match (pool.is_complete, are_unique && pool.counters.is_some()) {
                (false, _) => OfferState::Incomplete,
                (true, false) => OfferState::Invalid,
                (true, true) => OfferState::Usable,
            };
            Offer { pool, position, state, devices }
        });
        let waits = |offer: &Offer<'_>| offer.devices.iter().any(|(_, device)| device.waits_for_conditions());
        let (last, mut first): (Vec<_>, Vec<_>) = offers.partition(waits);
        first.extend(last);
        first
    }
}

impl Pool {
    /// The remaining amounts of the counters after subtracting allocated devices. They can be negative.
    pub(super) fn counters_left(&self, usage: &Usage) -> BTreeMap<String, Amounts> {
        let mut left = self.counters.clone().unwrap_or_default();
        let devices = self.slices.iter().flat_map(|slice| &slice.devices);
        let used = devices.filter(|device| {
            !device.consumes.is_empty() && (usage.is_exclusive(&device.id) || usage.is_shared(&device.id))
        });
        for (set, amounts) in used.flat_map(|device| &device.consumes) {
            let Some(left) = left.get_mut(set) else { continue };
            for (name, amount) in amounts {
                if let Some(left) = left.get_mut(name) {
                    *left -= *amount;
                }
            }
        }
        left
    }
}

fn counters(slices: &[&Arc<Slice>]) -> Option<BTreeMap<String, Amounts>> {
    let mut counters: BTreeMap<String, Amounts> = BTreeMap::new();
    for (set, amounts) in slices.iter().flat_map(|slice| &slice.counters) {
        if counters.insert(set.clone(), amounts.clone()).is_some() {
            return None;
        }
    }
    let mut taken = slices.iter().flat_map(|slice| &slice.devices).flat_map(|device| &device.consumes);
    let exist = taken.all(|(set, amounts)| {
        counters.get(set).is_some_and(|known| amounts.keys().all(|name| known.contains_key(name)))
    });
    exist.then_some(counters)
}
