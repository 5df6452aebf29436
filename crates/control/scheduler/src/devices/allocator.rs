//! Data about devices and claims during one decision, and the devices found for each node.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use apimachinery::Value;
use apimachinery::version::Release;

use super::capacity::Amounts;
use super::pools::Pools;
use super::requests::Class;
use super::search::{AllocationFailure, Chosen, STEPS_MAX, choose};
use super::usage::Usage;
use super::{DeviceClaim, DevicePlan, Devices, allocation};
use crate::node::{Node, NodeId};
use crate::pod::Pod;
use crate::rejection::Rejection;

type Found<'a> = Result<Arc<[Chosen<'a>]>, AllocationFailure>;

pub(crate) struct Allocator<'a> {
    pub(super) release: Release,
    pub(super) classes: &'a BTreeMap<String, Class>,
    pub(super) pools: &'a Pools,
    pub(super) usage: &'a Usage,
    pub(super) taint_rules: &'a BTreeMap<String, Arc<Value>>,
    /// The claims that have no devices yet.
    pub(super) claims: Vec<&'a DeviceClaim>,
    /// Cached, because the result does not depend on other pods of the node.
    found: Mutex<HashMap<NodeId, Found<'a>>>,
    /// By pool.
    counters: Mutex<HashMap<usize, Arc<BTreeMap<String, Amounts>>>>,
    steps: AtomicUsize,
}

impl<'a> Allocator<'a> {
    pub(super) fn new(devices: &'a Devices, claims: Vec<&'a DeviceClaim>) -> Allocator<'a> {
        Allocator {
            release: devices.release,
            classes: &devices.classes,
            pools: devices.pools(),
            usage: &devices.usage,
            taint_rules: &devices.taint_rules,
            claims,
            found: Mutex::default(),
            counters: Mutex::default(),
            steps: AtomicUsize::new(0),
        }
    }

    /// Counts a step; false after too many.
    pub(super) fn count_step(&self) -> bool {
        self.steps.fetch_add(1, Ordering::Relaxed) < STEPS_MAX
    }

    pub(super) fn counters_left(&self, pool: usize) -> Arc<BTreeMap<String, Amounts>> {
        let mut counters = self.counters.lock().unwrap_or_else(PoisonError::into_inner);
        let left =
            counters.entry(pool).or_insert_with(|| self.pools.all[pool].counters_left(self.usage).into());
        left.clone()
    }

    fn find(&self, node: &Node) -> Found<'a> {
        let known = self.found.lock().unwrap_or_else(PoisonError::into_inner).get(&node.id).cloned();
        known.unwrap_or_else(|| {
            let found: Found<'a> = choose(self, node).map(Into::into);
            self.found.lock().unwrap_or_else(PoisonError::into_inner).insert(node.id, found.clone());
            found
        })
    }

    /// Whether the node has devices for all claims.
    pub(crate) fn check(&self, node: &Node) -> Result<(), Rejection> {
        match self.find(node) {
            Ok(_) => Ok(()),
            Err(AllocationFailure::TooFew) => Err(Rejection::unresolvable("cannot allocate all claims")),
            Err(AllocationFailure::InvalidPools) => {
                Err(Rejection::unresolvable("invalid resource pools were encountered"))
            }
            Err(AllocationFailure::Error(error)) if self.steps.load(Ordering::Relaxed) >= STEPS_MAX => {
                Err(Rejection::error(format!("node {}: {error}", node.name)))
            }
            Err(AllocationFailure::Error(error)) => Err(Rejection::error(error.to_string())),
        }
    }

    /// Prefers nodes that satisfy requests with earlier alternatives.
    pub(crate) fn score(&self, node: &Node) -> i64 {
        let Ok(chosen) = self.find(node) else { return 0 };
        let of_claim = |(position, claim): (usize, &&DeviceClaim)| {
            claim.score(|name| {
                chosen.iter().any(|chosen| chosen.claim == position && chosen.alternative.full_name == name)
            })
        };
        self.claims.iter().enumerate().map(of_claim).sum()
    }

    /// Adds the claims with their devices on the node to the plan.
    pub(crate) fn reserve(&self, node: &Node, pod: &Pod, plan: &mut DevicePlan) {
        let Ok(chosen) = self.find(node) else { return };
        for (position, claim) in self.claims.iter().enumerate() {
            let of_claim: Vec<&Chosen<'_>> =
                chosen.iter().filter(|chosen| chosen.claim == position).collect();
            plan.add(claim, pod, Some(allocation::allocation(claim, &of_claim, &node.name, self.release)));
        }
    }
}
