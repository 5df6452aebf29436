//! One scheduling cycle: finds the nodes that can run a pod, scores them, and says why the others cannot.
//!
//! Invariants: pure; the caller supplies the random choice between equal nodes. The steps run in this order: `prepare`,
//! `search`, perhaps extenders, `prepare_scores`, `score_prepared`, perhaps extenders, `choose`. Not here: making room
//! for a pod (preemption.rs), binding, the queue.

mod outcome;
mod sampling;
mod scores;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Cluster;
use crate::node::Node;
use crate::plugins::{CycleState, PostFilterResult};
use crate::pod::Pod;
use crate::profile::Profile;
use crate::rejection::{EXTENDER, Rejection, RejectionKind};

pub(crate) use outcome::{Cycle, Nomination, Outcome, ReasonCount, RejectedNode};
pub(crate) use scores::{ScoredNode, Scores};

/// Smaller clusters are evaluated completely.
const NODES_MIN: usize = 100;

pub(crate) struct Attempt<'a> {
    pub(crate) profile: &'a Profile,
    pub(crate) pod: &'a Pod,
    pub(crate) cluster: &'a Cluster,
    pub(crate) plugins: Vec<PreparedPlugin<'a>>,
    pub(crate) feasible: Vec<&'a Node>,
    pub(crate) rejected: Vec<Rejected<'a>>,
    /// The plugin that rejected all nodes in PreFilter, and why.
    pub(crate) pre_filter_rejection: Option<(&'static str, Rejection)>,
    /// The only possible nodes, if plugins have named them.
    named: Option<BTreeSet<&'a str>>,
    /// Those plugins. The other nodes are not looked at.
    narrowing_plugins: BTreeSet<&'static str>,
    pub(crate) scores: Scores,
    next_start: usize,
}

pub(crate) struct PreparedPlugin<'a> {
    pub(crate) name: &'static str,
    filters: bool,
    weight: i64,
    /// The plugin scores this pod.
    scores: bool,
    pub(crate) state: Box<dyn CycleState<'a> + 'a>,
}

pub(crate) struct Rejected<'a> {
    pub(crate) node: &'a Node,
    pub(crate) plugin: &'static str,
    pub(crate) rejection: Rejection,
}

impl<'a> PreparedPlugin<'a> {
    /// The changes after which the plugin would accept the node.
    fn remedies(&self, node: &Node) -> Vec<String> {
        let rejects = self.filters && self.state.filter(node).is_err();
        if rejects { self.state.remedies(node) } else { Vec::new() }
    }

    pub(crate) fn copy(&self) -> PreparedPlugin<'a> {
        PreparedPlugin { state: self.state.copy(), ..*self }
    }
}

impl<'a> Attempt<'a> {
    /// Prepares the plugins and filters the nodes.
    #[cfg(test)]
    pub(crate) fn start(
        profile: &'a Profile,
        pod: &'a Pod,
        cluster: &'a Cluster,
        start: usize,
    ) -> Attempt<'a> {
        let mut attempt = Attempt::prepare(profile, pod, cluster, start);
        attempt.search();
        attempt
    }

    /// Filters the nodes until enough can run the pod.
    pub(crate) fn search(&mut self) {
        let (cluster, start) = (self.cluster, self.next_start);
        let total = cluster.node_count();
        if total == 0 || self.pre_filter_rejection.is_some() || self.try_nominated_node() {
            return;
        }
        match self.named.take() {
            Some(mut names) => {
                // The nominated node is evaluated in any case.
                names.insert(&self.pod.nominated_node);
                self.filter(names.into_iter().filter_map(|name| cluster.node(name)), usize::MAX);
            }
            None => {
                let wanted = feasible_nodes_wanted(total, self.profile.percentage_of_nodes_to_score);
                self.filter((0..total).map(|offset| cluster.node_at((start + offset) % total)), wanted);
            }
        }
        let looked_at = self.feasible.len() + self.rejected.len();
        self.next_start = (start + looked_at) % total;
    }

    /// Like `start`, but finds all feasible nodes.
    pub(crate) fn start_with_all(profile: &'a Profile, pod: &'a Pod, cluster: &'a Cluster) -> Attempt<'a> {
        let mut attempt = Attempt::prepare(profile, pod, cluster, 0);
        attempt.narrowing_plugins.clear();
        if attempt.pre_filter_rejection.is_none() {
            attempt.filter(cluster.nodes(), usize::MAX);
        }
        attempt
    }

    /// Prepares the plugins. `next_start` is that of the previous cycle.
    pub(crate) fn prepare(
        profile: &'a Profile,
        pod: &'a Pod,
        cluster: &'a Cluster,
        next_start: usize,
    ) -> Attempt<'a> {
        let mut attempt = Attempt {
            profile,
            pod,
            cluster,
            plugins: Vec::with_capacity(profile.plugins.len()),
            feasible: Vec::new(),
            rejected: Vec::new(),
            pre_filter_rejection: None,
            named: None,
            narrowing_plugins: BTreeSet::new(),
            scores: Scores::default(),
            next_start,
        };
        for enabled in &profile.plugins {
            let name = enabled.plugin.name();
            match enabled.plugin.prepare(pod, cluster) {
                Ok(prepared) => {
                    if let Some(nodes) = prepared.nodes.filter(|_| enabled.filters) {
                        attempt.narrowing_plugins.insert(name);
                        attempt.named = Some(match attempt.named.take() {
                            None => nodes,
                            Some(known) => &known & &nodes,
                        });
                    }
                    let filters = enabled.filters && prepared.filters;
                    attempt.plugins.push(PreparedPlugin {
                        name,
                        filters,
                        weight: enabled.weight,
                        scores: false,
                        state: prepared.state,
                    });
                }
                Err(rejection) if enabled.filters && attempt.pre_filter_rejection.is_none() => {
                    attempt.pre_filter_rejection = Some((name, rejection));
                    return attempt;
                }
                Err(_) => {}
            }
        }
        attempt
    }

    /// The node on which room was made for the pod is taken if it can run the pod now.
    fn try_nominated_node(&mut self) -> bool {
        let nominated = self.cluster.node(&self.pod.nominated_node);
        let fitting = nominated.filter(|node| self.check(node).is_ok());
        self.feasible.extend(fitting);
        fitting.is_some()
    }

    /// Ends once `wanted` nodes are feasible.
    fn filter(&mut self, nodes: impl Iterator<Item = &'a Node>, wanted: usize) {
        for node in nodes {
            if self.feasible.len() == wanted {
                break;
            }
            match self.check(node) {
                Ok(()) => self.feasible.push(node),
                Err((plugin, rejection)) => self.rejected.push(Rejected { node, plugin, rejection }),
            }
        }
    }

    fn check(&self, node: &Node) -> Result<(), (&'static str, Rejection)> {
        passes(&self.plugins, self.pod, node, self.cluster)
    }

    /// Removes nodes that an extender has rejected. `rejected` is by node name.
    pub(crate) fn reject(&mut self, mut rejected: BTreeMap<String, Rejection>) {
        let feasible = std::mem::take(&mut self.feasible);
        for node in feasible {
            match rejected.remove(&*node.name) {
                None => self.feasible.push(node),
                Some(rejection) => self.rejected.push(Rejected { node, plugin: EXTENDER, rejection }),
            }
        }
    }

    /// Scores the feasible nodes. A single one is scored, too, for the record.
    pub(crate) fn score(&mut self) {
        self.prepare_scores();
        self.score_prepared();
    }

    pub(crate) fn prepare_scores(&mut self) {
        for plugin in self.plugins.iter_mut().filter(|plugin| plugin.weight > 0) {
            plugin.scores = plugin.state.prepare_scores(&self.feasible);
        }
    }

    pub(crate) fn score_prepared(&mut self) {
        let mut scores = Scores::for_nodes(self.feasible.len());
        for plugin in self.plugins.iter().filter(|plugin| plugin.scores) {
            let raw: Vec<i64> = self.feasible.iter().map(|node| plugin.state.score(node)).collect();
            let mut normalized = raw.clone();
            plugin.state.normalize(&mut normalized);
            scores.add(plugin.name, plugin.weight, raw, normalized);
        }
        self.scores = scores;
    }

    /// The first error of a plugin. It ends the cycle, because the result would be unreliable.
    pub(crate) fn error(&self) -> Option<String> {
        let is_error = |rejection: &Rejection| rejection.kind == RejectionKind::Error;
        if let Some((plugin, error)) =
            self.pre_filter_rejection.as_ref().filter(|(_, rejection)| is_error(rejection))
        {
            return Some(format!("running PreFilter plugin \"{plugin}\": {}", error.message()));
        }
        let error = self.rejected.iter().find(|rejected| is_error(&rejected.rejection))?;
        Some(format!("running \"{}\" filter plugin: {}", error.plugin, error.rejection.message()))
    }

    /// How often each reason occurs, by plugin.
    pub(crate) fn reason_counts(&self) -> Vec<ReasonCount> {
        let mut counts: BTreeMap<(&'static str, &Cow<'static, str>), usize> = BTreeMap::new();
        for rejected in &self.rejected {
            for reason in &rejected.rejection.reasons {
                *counts.entry((rejected.plugin, reason)).or_default() += 1;
            }
        }
        let mut counts: Vec<ReasonCount> = counts
            .into_iter()
            .map(|((plugin, reason), nodes)| ReasonCount { plugin, reason: reason.clone(), nodes })
            .collect();
        if let Some(reason) = self.narrowed_reason() {
            let nodes = self.cluster.node_count() - self.rejected.len() - self.feasible.len();
            let plugin = self.narrowing_plugins.first().copied().unwrap_or_default();
            counts.extend((nodes > 0).then(|| ReasonCount { plugin, reason: reason.into(), nodes }));
        }
        counts
    }

    /// Why nodes that no plugin named were not evaluated.
    fn narrowed_reason(&self) -> Option<String> {
        let names: Vec<&str> = self.narrowing_plugins.iter().copied().collect();
        (!names.is_empty()).then(|| format!("node(s) didn't satisfy plugin(s) [{}]", names.join(" ")))
    }

    /// For example `0/3 nodes are available: 1 Insufficient cpu, 2 node(s) had untolerated taint(s).` The counted
    /// reasons are sorted as strings, as kube-scheduler does.
    pub(crate) fn failure_message(&self) -> String {
        let total = self.cluster.node_count();
        if total == 0 {
            return "no nodes available to schedule pods".to_owned();
        }
        let reasons = match &self.pre_filter_rejection {
            Some((_, rejection)) => rejection.message(),
            None => {
                let mut by_reason: BTreeMap<Cow<'static, str>, usize> = BTreeMap::new();
                for count in self.reason_counts() {
                    *by_reason.entry(count.reason).or_default() += count.nodes;
                }
                join_counts(by_reason.iter().map(|(reason, count)| (&**reason, *count)))
            }
        };
        format!("0/{total} nodes are available: {reasons}.")
    }

    /// The changes after which a node could run the pod, from all plugins that reject it.
    pub(crate) fn remedies(&self, node: &Node) -> Vec<String> {
        self.plugins.iter().flat_map(|plugin| plugin.remedies(node)).collect()
    }

    /// A plugin's change that may help the pod after no node was feasible.
    pub(crate) fn post_filter(&self, name: &str) -> Option<PostFilterResult> {
        let plugin = self.plugins.iter().find(|plugin| plugin.filters && plugin.name == name)?;
        let rejected = self.rejected.iter().filter(|rejected| rejected.plugin == name);
        plugin.state.post_filter(&mut rejected.map(|rejected| rejected.node))
    }

    /// The plugins whose events can make the pod schedulable.
    pub(crate) fn unschedulable_plugins(&self) -> Vec<&'static str> {
        let whole = self.pre_filter_rejection.iter().map(|(plugin, _)| *plugin);
        let all = whole
            .chain(self.rejected.iter().map(|rejected| rejected.plugin))
            .chain(self.narrowing_plugins.iter().copied());
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }
}

/// `1 Too many pods, 2 Insufficient cpu`: sorted as strings, so that 10 comes before 2.
pub(crate) fn join_counts<'r>(counts: impl Iterator<Item = (&'r str, usize)>) -> String {
    let mut parts: Vec<String> = counts.map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    parts.join(", ")
}

/// Number of feasible nodes after which the search ends: all in clusters below 100 nodes, else a percentage that
/// falls with the size of the cluster.
fn feasible_nodes_wanted(nodes: usize, percentage: usize) -> usize {
    if nodes < NODES_MIN {
        return nodes;
    }
    let percentage = match percentage {
        0 => 50_usize.saturating_sub(nodes / 125).max(5),
        given => given.min(100),
    };
    (nodes * percentage / 100).max(NODES_MIN)
}

/// Whether a node can run the pod, also after the arrival of pods with at least its priority for which room is reserved
/// there.
pub(crate) fn passes<'a>(
    plugins: &[PreparedPlugin<'a>],
    pod: &Pod,
    node: &Node,
    cluster: &Cluster,
) -> Result<(), (&'static str, Rejection)> {
    let expected = cluster.nominated(node.id).iter();
    let mut expected =
        expected.filter(|other| other.priority >= pod.priority && other.uid != pod.uid).peekable();
    if expected.peek().is_some() {
        let mut later = node.clone();
        let mut plugins: Vec<PreparedPlugin<'a>> = plugins.iter().map(PreparedPlugin::copy).collect();
        for other in expected {
            later.add_pod(other.clone());
            plugins.iter_mut().for_each(|plugin| plugin.state.add_pod(other, &later));
        }
        first_rejection(&plugins, &later)?;
    }
    first_rejection(plugins, node)
}

fn first_rejection(plugins: &[PreparedPlugin<'_>], node: &Node) -> Result<(), (&'static str, Rejection)> {
    for plugin in plugins.iter().filter(|plugin| plugin.filters) {
        plugin.state.filter(node).map_err(|rejection| (plugin.name, rejection))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
