//! NodeResourcesFit: rejects nodes without enough free resources, and scores the others by how full they would be.

use std::borrow::Cow;

use crate::cluster::Cluster;
use crate::devices::Devices;
use crate::events::Event;
use crate::node::Node;
use crate::plugins::resource_weights::{Usage, WeightedResource};
use crate::plugins::{CycleState, Plugin, Prepared, SCORE_MAX};
use crate::pod::Pod;
use crate::rejection::{Rejection, RejectionKind};

#[derive(Debug)]
pub(crate) struct ResourcesFit {
    pub(crate) resources: Vec<WeightedResource>,
    pub(crate) strategy: Strategy,
    /// Extended resources that are not looked at, by name.
    pub(crate) ignored: Vec<String>,
    /// The same by the part of the name before the slash.
    pub(crate) ignored_groups: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// More free resources give a higher score.
    LeastAllocated,
    MostAllocated,
    /// Points of a line: utilization in percent, score up to 100.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

impl Default for ResourcesFit {
    fn default() -> ResourcesFit {
        ResourcesFit {
            resources: WeightedResource::default_list(),
            strategy: Strategy::LeastAllocated,
            ignored: Vec::new(),
            ignored_groups: Vec::new(),
        }
    }
}

#[derive(Clone)]
struct State<'a> {
    plugin: &'a ResourcesFit,
    pod: &'a Pod,
    /// Extended resources that devices provide where nodes do not offer them (DynamicResources).
    by_devices: Vec<&'a str>,
    devices: &'a Devices,
}

impl Plugin for ResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn prepare<'a>(&'a self, pod: &'a Pod, cluster: &'a Cluster) -> Result<Prepared<'a>, Rejection> {
        let names = pod.requests.needed.scalar.keys().map(String::as_str);
        let by_devices = names.filter(|name| cluster.devices.provides(name).is_some()).collect();
        Ok(Prepared::new(State { plugin: self, pod, by_devices, devices: &cluster.devices }))
    }

    fn should_requeue(&self, pod: &Pod, event: &Event<'_>) -> bool {
        let node = match event {
            Event::PodRemoved { node, .. } => Some(*node),
            // A class may provide what nodes do not offer.
            Event::Devices => return !pod.requests.needed.scalar.is_empty(),
            other => other.node(|change| change.allocatable),
        };
        let state = State { plugin: self, pod, by_devices: Vec::new(), devices: &Devices::default() };
        node.is_some_and(|node| match state.filter(node) {
            Ok(()) => true,
            Err(rejection) => rejection.kind == RejectionKind::Resolvable && node.has_victims_for(pod),
        })
    }
}

impl ResourcesFit {
    fn ignores(&self, resource: &str) -> bool {
        let group = resource.split_once('/').map(|(group, _)| group);
        let extended = group.is_some_and(|group| !group.ends_with("kubernetes.io"));
        extended
            && (self.ignored.iter().any(|known| known == resource)
                || self.ignored_groups.iter().any(|known| Some(known.as_str()) == group))
    }
}

impl State<'_> {
    /// Calls `short` for each resource of which the node has too little, with the wanted, offered and used amounts.
    fn each_shortage(&self, node: &Node, mut short: impl FnMut(&str, i64, i64, i64)) {
        let (wanted, offered, used) = (&self.pod.requests.needed, &node.allocatable, &node.requested);
        let mut check = |name: &str, wanted: i64, offered: i64, used: i64| {
            if wanted > 0 && wanted > offered.saturating_sub(used) {
                short(name, wanted, offered, used);
            }
        };
        check("cpu", wanted.milli_cpu, offered.milli_cpu, used.milli_cpu);
        check("memory", wanted.memory_bytes, offered.memory_bytes, used.memory_bytes);
        let storage = wanted.ephemeral_storage_bytes;
        check("ephemeral-storage", storage, offered.ephemeral_storage_bytes, used.ephemeral_storage_bytes);
        for (name, amount) in wanted.scalar.iter().filter(|(name, _)| !self.plugin.ignores(name)) {
            if offered.get(name) != 0 || !self.by_devices.contains(&name.as_str()) {
                check(name, *amount, offered.get(name), used.get(name));
            }
        }
    }
}

impl<'a> CycleState<'a> for State<'a> {
    fn copy(&self) -> Box<dyn CycleState<'a> + 'a> {
        Box::new(self.clone())
    }

    /// Reports every insufficient resource, not only the first.
    fn filter(&self, node: &Node) -> Result<(), Rejection> {
        let mut reasons: Vec<Cow<'static, str>> = Vec::new();
        let mut kind = RejectionKind::Resolvable;
        if node.pod_count() + 1 > node.allocatable.pods {
            reasons.push("Too many pods".into());
        }
        self.each_shortage(node, |name, wanted, offered, _used| {
            reasons.push(match name {
                "cpu" => "Insufficient cpu".into(),
                "memory" => "Insufficient memory".into(),
                other => format!("Insufficient {other}").into(),
            });
            if wanted > offered {
                kind = RejectionKind::Unresolvable;
            }
        });
        if reasons.is_empty() { Ok(()) } else { Err(Rejection { reasons, kind }) }
    }

    fn prepare_scores(&mut self, _feasible: &[&Node]) -> bool {
        true
    }

    fn score(&self, node: &Node) -> i64 {
        let used = &node.requested_for_scoring;
        let resources = self.plugin.resources.iter();
        let usages = resources
            .filter_map(|resource| resource.usage(&self.pod.requests.scored, node, used, self.devices));
        let (mut sum, mut weights) = (0, 0);
        for usage in usages {
            let score = self.plugin.strategy.score(&usage);
            if score > 0 || !matches!(self.plugin.strategy, Strategy::RequestedToCapacityRatio(_)) {
                sum += score * usage.weight;
                weights += usage.weight;
            }
        }
        match (weights, &self.plugin.strategy) {
            (0, _) => 0,
            (_, Strategy::RequestedToCapacityRatio(_)) => (sum as f64 / weights as f64).round() as i64,
            _ => sum / weights,
        }
    }

    fn remedies(&self, node: &Node) -> Vec<String> {
        let mut remedies = Vec::new();
        if node.pod_count() + 1 > node.allocatable.pods {
            remedies.push(format!("the node has all the {} pods that it takes", node.allocatable.pods));
        }
        self.each_shortage(node, |name, wanted, offered, used| {
            let free = amount(name, offered.saturating_sub(used).max(0));
            let (wanted_text, offered_text) = (amount(name, wanted), amount(name, offered));
            remedies.push(match wanted > offered {
                true => format!("the pod wants {wanted_text} {name}, the whole node has {offered_text}"),
                false => format!("the pod wants {wanted_text} {name}, {free} of {offered_text} are free"),
            });
        });
        remedies
    }
}

/// For example `1500m` cpu, `4Gi` memory.
fn amount(resource: &str, number: i64) -> String {
    let units = [("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];
    match resource {
        "cpu" if number % 1000 == 0 => (number / 1000).to_string(),
        "cpu" => format!("{number}m"),
        "memory" | "ephemeral-storage" => {
            let fitting = units.iter().find(|(_, size)| number != 0 && number % size == 0);
            fitting.map_or_else(|| number.to_string(), |(unit, size)| format!("{}{unit}", number / size))
        }
        _ => number.to_string(),
    }
}

impl Strategy {
    fn score(&self, usage: &Usage) -> i64 {
        let percent = |part: i64| match part.checked_mul(SCORE_MAX) {
            Some(scaled) => scaled / usage.offered.max(1),
            None => {
                let share = i128::from(part) * i128::from(SCORE_MAX) / i128::from(usage.offered.max(1));
                i64::try_from(share).unwrap_or(0)
            }
        };
        let used = usage.used_with_pod;
        match self {
            Strategy::LeastAllocated if used > usage.offered => 0,
            Strategy::LeastAllocated => percent(usage.offered - used),
            // Pods without requests count with default ones, so the sum can exceed what the node offers.
            Strategy::MostAllocated => percent(used.min(usage.offered)),
            Strategy::RequestedToCapacityRatio(line) if used > usage.offered => on_line(line, 100),
            Strategy::RequestedToCapacityRatio(line) => on_line(line, percent(used)),
        }
    }
}

/// The value of a line that goes through the points and is level beyond them.
pub(super) fn on_line(points: &[(i64, i64)], at: i64) -> i64 {
    let Some(next) = points.iter().position(|(x, _)| at <= *x) else {
        return points.last().map_or(0, |(_, y)| *y);
    };
    let (x, y) = points[next];
    match next.checked_sub(1).map(|before| points[before]) {
        None => y,
        Some((x_before, y_before)) => y_before + (y - y_before) * (at - x_before) / (x - x_before),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_strategy_scores_utilization_its_way() {
        let line = vec![(0, 0), (50, 100), (100, 20)];
        let ratio = || Strategy::RequestedToCapacityRatio(line.clone());
        for (strategy, used, expected) in [
            (Strategy::LeastAllocated, 30, 70),
            (Strategy::LeastAllocated, 101, 0),
            (Strategy::MostAllocated, 30, 30),
            (Strategy::MostAllocated, 101, 100),
            (ratio(), 25, 50),
            (ratio(), 75, 60),
            (ratio(), 101, 20),
        ] {
            let usage = Usage { weight: 1, offered: 100, used: 0, used_with_pod: used };
            assert_eq!(strategy.score(&usage), expected, "{strategy:?} {used}");
        }
    }

    #[test]
    fn amounts_are_written_as_in_manifests() {
        for (resource, number, expected) in
            [("cpu", 1500, "1500m"), ("cpu", 2000, "2"), ("memory", 4 << 30, "4Gi"), ("memory", 5, "5")]
        {
            assert_eq!(amount(resource, number), expected);
        }
    }
}
