//! Hints that make kube-proxy prefer near endpoints: for `trafficDistribution`, and for the topology mode `Auto`.
//!
//! Source of rules and texts: upstream's `trafficdist` and `topologycache` in `k8s.io/endpointslice`.

use std::collections::BTreeMap;

use apimachinery::Value;
use apimachinery::views::corev1::{Node, Service};
use apimachinery::views::discoveryv1::{Endpoint, EndpointMut};
use reconciler::prelude::*;
use serde_json::json;

use super::packing::Draft;
use super::zone;

/// The first that is set counts.
const MODE_ANNOTATIONS: [&str; 2] =
    ["service.kubernetes.io/topology-aware-hints", "service.kubernetes.io/topology-mode"];
const CONTROL_PLANE_LABELS: [&str; 2] =
    ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];
/// The traffic of an endpoint may exceed the average by this factor.
const LOAD_MAX: f64 = 1.2;

#[derive(Debug, thiserror::Error)]
pub(super) enum BalanceError {
    #[error("Insufficient Node information: allocatable CPU or zone not specified on one or more nodes")]
    Nodes,
    #[error("Insufficient number of endpoints ({0} endpoints, {1} zones)")]
    FewEndpoints(usize, usize),
    #[error(
        "Unable to allocate minimum required endpoints to each zone without exceeding overload threshold \
         ({0} endpoints, {1} zones)"
    )]
    Overload(usize, usize),
    #[error("One or more endpoints do not have a zone specified")]
    NoZone,
}

/// How many endpoints a zone should get, and may keep.
struct Allocation {
    desired: f64,
    maximum: f64,
}

/// A number of endpoints for each zone.
type Counts = BTreeMap<String, f64>;

pub(super) fn asks_for_balance(service: Service<'_>) -> bool {
    matches!(MODE_ANNOTATIONS.iter().find_map(|key| service.meta().annotation(key)), Some("Auto" | "auto"))
}

fn is_ready(endpoint: &Value) -> bool {
    Endpoint::of(endpoint).conditions().ready() == Some(true)
}

fn set_zone(endpoint: &mut Value, zone: &str) {
    EndpointMut::of(endpoint).hints().set_json(json!({"forZones": [{"name": zone}]}));
}

/// Gives each ready endpoint to its own zone or node. Without a distribution it removes all hints.
pub(super) fn prefer_near(drafts: &mut [Draft<'_>], distribution: Option<&str>) {
    let prefers_near = matches!(distribution, Some("PreferClose" | "PreferSameZone" | "PreferSameNode"));
    for endpoint in drafts.iter_mut().flat_map(|draft| &mut draft.endpoints) {
        EndpointMut::of(endpoint).hints().remove();
        if !prefers_near || !is_ready(endpoint) {
            continue;
        }
        let named = |name: Option<&str>| name.map_or(Value::Null, |name| json!([{"name": name}]));
        let zones = named(Endpoint::of(endpoint).zone());
        let nodes =
            named(Endpoint::of(endpoint).node_name().filter(|_| distribution == Some("PreferSameNode")));
        EndpointMut::of(endpoint).hints().for_zones().set_json(zones);
        EndpointMut::of(endpoint).hints().for_nodes().set_json(nodes);
    }
}

/// Gives each zone ready endpoints in proportion to its CPUs, its own first. A slice that does not change otherwise
/// keeps its hints while they are within the limits.
pub(super) fn balance(cache: &Cache, drafts: &mut [Draft<'_>]) -> Result<(), BalanceError> {
    let total =
        drafts.iter().flat_map(|draft| &draft.endpoints).filter(|endpoint| is_ready(endpoint)).count();
    let allocations = allocations(cache, total)?;
    let mut counts = Counts::new();
    for draft in drafts.iter_mut().filter(|draft| !draft.is_changed) {
        match with_hints_of(draft, counts.clone(), &allocations) {
            Some(more) => counts = more,
            None => draft.is_changed = true,
        }
    }
    let changed = drafts.iter_mut().filter(|draft| draft.is_changed).flat_map(|draft| &mut draft.endpoints);
    let mut open = Vec::new();
    for endpoint in changed.filter(|endpoint| is_ready(endpoint)) {
        let zone = Endpoint::of(endpoint).zone().ok_or(BalanceError::NoZone)?.to_owned();
        *counts.entry(zone.clone()).or_default() += 1.0;
        open.push((zone, endpoint));
    }
    let mut moves = moves(&allocations, &counts);
    for (zone, endpoint) in open {
        set_zone(endpoint, moves.get_mut(zone.as_str()).and_then(Vec::pop).unwrap_or(&zone));
    }
    Ok(())
}

fn allocations(cache: &Cache, endpoints: usize) -> Result<BTreeMap<&str, Allocation>, BalanceError> {
    let is_worker =
        |node: &Node<'_>| CONTROL_PLANE_LABELS.iter().all(|label| node.meta().label(label).is_none());
    let mut cpus: BTreeMap<&str, f64> = BTreeMap::new();
    for node in cache.all::<Node>().filter(|node| is_worker(node) && node.is_true("Ready")) {
        let cpu =
            node.status().allocatable().get("cpu").and_then(|cpu| cpu.amount()).filter(|cpu| !cpu.is_zero());
        let (zone, cpu) = zone(node).zip(cpu).ok_or(BalanceError::Nodes)?;
        *cpus.entry(zone).or_default() += cpu.to_millis() as f64;
    }
    match cpus.len() {
        0 | 1 => return Err(BalanceError::Nodes),
        zones if zones > endpoints => return Err(BalanceError::FewEndpoints(endpoints, zones)),
        _ => {}
    }
    let all_cpus: f64 = cpus.values().sum();
    let share = |cpu: f64| cpu / all_cpus * endpoints as f64;
    let minimum = |cpu: f64| (share(cpu) * (1.0 / LOAD_MAX)).ceil();
    let spare = endpoints as f64 - cpus.values().map(|cpu| minimum(*cpu)).sum::<f64>();
    if spare < 0.0 {
        return Err(BalanceError::Overload(endpoints, cpus.len()));
    }
    let allocation =
        |cpu: f64| Allocation { desired: share(cpu).max(minimum(cpu)), maximum: minimum(cpu) + spare };
    Ok(cpus.into_iter().map(|(zone, cpu)| (zone, allocation(cpu))).collect())
}

/// Adds the hints of a slice to `counts`. `None` if one is missing, or gives a zone too much.
fn with_hints_of(
    draft: &Draft<'_>,
    mut counts: Counts,
    allocations: &BTreeMap<&str, Allocation>,
) -> Option<Counts> {
    for endpoint in draft.endpoints.iter().filter(|endpoint| is_ready(endpoint)) {
        let zone = Endpoint::of(endpoint).hints().for_zones().first()?.name();
        let count = counts.entry(zone.to_owned()).or_default();
        *count += 1.0;
        if *count > allocations.get(zone)?.maximum {
            return None;
        }
    }
    Some(counts)
}

/// For each zone that has too many endpoints, the zones that get one of them each.
fn moves<'a>(
    allocations: &BTreeMap<&'a str, Allocation>,
    counts: &Counts,
) -> BTreeMap<&'a str, Vec<&'a str>> {
    let count = |zone: &str| counts.get(zone).copied().unwrap_or_default();
    let mut surpluses: Vec<(&str, f64)> =
        allocations.iter().map(|(zone, allocation)| (*zone, count(zone) - allocation.desired)).collect();
    let mut moves: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    loop {
        surpluses.sort_by(|a, b| a.1.total_cmp(&b.1));
        let [(poorest, lack), .., (richest, surplus)] = &mut surpluses[..] else { return moves };
        if surplus.min(-*lack) < 0.5 || surplus.max(-*lack) < 1.0 {
            return moves;
        }
        moves.entry(*richest).or_default().push(*poorest);
        *surplus -= 1.0;
        *lack += 1.0;
    }
}
