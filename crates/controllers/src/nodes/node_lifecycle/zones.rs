//! The state of the nodes of each zone, which decides when the pods of a lost node are evicted.

use std::collections::BTreeMap;

use apimachinery::views::corev1::Node;
use reconciler::Versions;
use reconciler::prelude::*;

use super::{eviction_taint, is_counted, is_lost};

/// Pauses between nodes whose pods are evicted, normally and if most nodes of a large zone are lost. Source: upstream's
/// defaults of `--node-eviction-rate`, `--secondary-node-eviction-rate`, `--unhealthy-zone-threshold`,
/// `--large-cluster-size-threshold`.
const EVICTION_PAUSE_S: i64 = 10;
const SLOW_EVICTION_PAUSE_S: i64 = 100;
const DISRUPTED_PERCENT: usize = 55;
const LARGE: usize = 50;
/// Region and zone, each with the deprecated label that comes first.
const ZONE_LABELS: [(&str, &str); 2] = [
    ("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region"),
    ("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"),
];

/// By region and zone, then by the name of the node.
#[derive(Default)]
pub(super) struct Zones(BTreeMap<[String; 2], BTreeMap<String, State>>);

struct State {
    is_counted: bool,
    is_ready: bool,
    eviction: Eviction,
}

enum Eviction {
    None,
    /// The node was lost at this time.
    Waits(String),
    /// When the taint was added.
    Began(Option<i64>),
}

impl Zones {
    pub(super) fn observe(&mut self, node: Versions<Node<'_>>) {
        let name = node.latest.meta().name();
        for zone in node.versions().map(zone) {
            if self.0.get_mut(&zone).is_some_and(|nodes| nodes.remove(name).is_some() && nodes.is_empty()) {
                self.0.remove(&zone);
            }
        }
        let Some(node) = node.new else { return };
        let eviction = match eviction_taint(node) {
            _ if !is_lost(node) => Eviction::None,
            Some(taint) => Eviction::Began(taint.time_added().unix_s()),
            None => Eviction::Waits(lost_since(node).to_owned()),
        };
        let state = State { is_counted: is_counted(node), is_ready: node.is_true("Ready"), eviction };
        self.0.entry(zone(node)).or_default().insert(name.to_owned(), state);
    }

    /// Whether any node is not excluded from the state of its zone.
    pub(super) fn counts_a_node(&self) -> bool {
        self.0.values().flat_map(BTreeMap::values).any(|state| state.is_counted)
    }

    /// Seconds until the pods of a lost node may be evicted. The nodes of a zone are evicted one after the other.
    /// `None` if so many are lost that the cause is probably elsewhere.
    pub(super) fn eviction_in_s(&self, node: Node<'_>, now: Now) -> Option<i64> {
        let own = (lost_since(node), node.meta().name());
        let (mut size, mut unready, mut before, mut last_s) = (0, 0, 0, None);
        for (name, state) in self.0.get(&zone(node))? {
            size += usize::from(state.is_counted);
            unready += usize::from(state.is_counted && !state.is_ready);
            match &state.eviction {
                Eviction::None => {}
                Eviction::Waits(since) => before += i64::from((since.as_str(), name.as_str()) < own),
                Eviction::Began(at_s) => last_s = last_s.max(*at_s),
            }
        }
        let is_disrupted = unready > 2 && unready < size && unready * 100 >= size * DISRUPTED_PERCENT;
        let pause_s = match is_disrupted {
            false => EVICTION_PAUSE_S,
            true if size > LARGE => SLOW_EVICTION_PAUSE_S,
            true => return None,
        };
        Some(last_s.map_or(0, |last_s| (last_s + pause_s - now.wall_s).max(0)) + before * pause_s)
    }
}

fn zone(node: Node<'_>) -> [String; 2] {
    ZONE_LABELS.map(|(label, deprecated)| {
        node.meta().label(deprecated).or(node.meta().label(label)).unwrap_or_default().to_owned()
    })
}

fn lost_since(node: Node<'_>) -> &str {
    node.condition("Ready").map_or("", |ready| ready.last_transition_time().text())
}
