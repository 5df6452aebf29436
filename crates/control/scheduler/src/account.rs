//! The full account of a decision, computed on request: each node with its scores, or with what would have to change.
//!
//! Reads the state of the cluster with the caller's rights and writes nothing. The account is a Decision that lists all
//! nodes; rejected ones have `remedies`. It uses the default configuration, not that of the running scheduler.

use std::sync::Arc;

use apimachinery::views::corev1::PodConditionType;
use apimachinery::views::{List, View, ViewMut, binnaclev1alpha1, corev1};
use apimachinery::{Value, meta};
use kubeclient::{Client, Error};
use serde_json::json;

use crate::cluster::Cluster;
use crate::cycle::{Attempt, Outcome, RejectedNode};
use crate::decision::{rejected, scored};
use crate::pod::Pod;
use crate::preemption::{Search, pick};
use crate::profile::Profile;
use crate::remedy::summarize;
use crate::snapshot::Snapshot;

pub use crate::remedy::{NodeGroup, Remedy};

/// Why a pod is, would or would not be on each node.
#[derive(Clone, Debug)]
pub struct Account {
    /// The status of a Decision, with all nodes.
    pub status: Value,
    /// Why the pod is not scheduled yet: gates, pods that come first, pods that have to end.
    pub held: Vec<String>,
    /// What preemption would do if no node can run the pod.
    pub preemption: Option<String>,
}

impl Account {
    /// What would have to change on the rejected nodes. Nodes that need the same share an entry.
    pub fn remedies(&self) -> Vec<Remedy> {
        let nodes = binnaclev1alpha1::DecisionStatus::of(&self.status).nodes().iter();
        summarize(nodes.map(|node| {
            // Only an account has this field.
            let remedies = List::<&str>::of(&node.json()["remedies"]).iter().map(str::to_owned);
            (node.name(), Vec::from_iter(node.reasons()).join(", "), remedies.collect())
        }))
    }
}

/// Places the pod again, as if it had no node yet. `revision` is the resource version of the state to use, if the API
/// server still has it; else, or if it is empty, the current state is used.
pub async fn account(client: &Client, pod: &Value, revision: &str) -> Result<Account, Error> {
    let mut state = match Snapshot::read(client, revision).await {
        Err(Error::Status(status)) if status.code != 403 && !revision.is_empty() => {
            Snapshot::read(client, "").await?
        }
        other => other?,
    };
    state.remove_pod(meta::of(pod).uid());
    let mut unplaced = pod.clone();
    corev1::PodMut::of(&mut unplaced).spec().node_name().remove();
    let placed_on = corev1::Pod::of(pod).spec().node_name();
    Ok(explain(&Pod::parse(Arc::new(unplaced), state.release), placed_on, &state))
}

fn explain(pod: &Pod, placed_on: &str, state: &Snapshot) -> Account {
    let cluster = state.cluster();
    let profile = Profile::new(&pod.scheduler_name);
    let mut attempt = Attempt::start_with_all(&profile, pod, &cluster);
    attempt.score();
    let mut nodes: Vec<Value> = attempt
        .scores
        .top(attempt.feasible.len(), usize::MAX)
        .into_iter()
        .map(|position| scored(&attempt.scores.node(position, &attempt.feasible[position].name)))
        .collect();
    let (feasible, evaluated) = (nodes.len(), nodes.len() + attempt.rejected.len());
    let mut others: Vec<_> = attempt.rejected.iter().collect();
    others.sort_by(|left, right| left.node.name.cmp(&right.node.name));
    nodes.extend(others.into_iter().map(|other| {
        let reasons = other.rejection.reasons.clone();
        let mut node =
            rejected(&RejectedNode { name: other.node.name.to_string(), plugin: other.plugin, reasons });
        node["remedies"] = json!(attempt.remedies(other.node));
        node
    }));
    let best =
        nodes.first().filter(|_| feasible > 0).map(|node| binnaclev1alpha1::NodeVerdict::of(node).name());
    let (mut message, mut preemption) = (String::new(), None);
    if feasible == 0 {
        let search = profile.preemption.map(|limits| attempt.find_candidates(limits, |_| 0));
        let search = match search {
            Some(Search::Candidates(candidates)) => {
                let candidate = pick(candidates.clone());
                preemption = candidate.map(|candidate| {
                    let names: Vec<String> = candidate.victims.iter().map(|pod| pod.full_name()).collect();
                    format!("preemption would make room on {} by ending {}", candidate.node, names.join(", "))
                });
                Some(Search::Candidates(candidates))
            }
            other => other,
        };
        message = match attempt.give_up(search) {
            Outcome::Unschedulable { message, .. } | Outcome::Error { message } => message,
            Outcome::Scheduled { .. } => String::new(),
        };
    }
    let node = if placed_on.is_empty() { best } else { Some(placed_on) };
    let status = json!({
        "result": if feasible > 0 || !placed_on.is_empty() { "Scheduled" } else { "Unschedulable" },
        "node": node,
        "message": message,
        "resourceVersion": state.revision,
        "evaluatedNodes": evaluated,
        "feasibleNodes": feasible,
        "truncated": false,
        "nodes": nodes,
    });
    let held = if placed_on.is_empty() { held(pod, state, &cluster) } else { Vec::new() };
    Account { status, held, preemption }
}

/// Reasons why the scheduler does not try the pod yet.
fn held(pod: &Pod, state: &Snapshot, cluster: &Cluster) -> Vec<String> {
    if !pod.scheduling_gates.is_empty() {
        return vec![format!("scheduling gates hold the pod: {}", pod.scheduling_gates.join(", "))];
    }
    if let Some(node) = cluster.node(&pod.nominated_node) {
        let leaving = node.pods().iter().filter(|other| other.preempted);
        let mut awaited: Vec<String> =
            leaving.map(|other| format!("the end of {}", other.full_name())).collect();
        awaited.extend(pod.claims.iter().map(|claim| format!("the volume of claim {}", claim.name)));
        let awaited = if awaited.is_empty() { "its turn".to_owned() } else { awaited.join(", ") };
        return vec![format!("room is kept for the pod on {}, it waits for {awaited}", node.name)];
    }
    let tried = |pod: &Pod| {
        pod.view()
            .status()
            .conditions()
            .iter()
            .any(|condition| condition.type_enum() == PodConditionType::PodScheduled)
    };
    let order = |pod: &Pod| (-pod.priority, meta::of(&pod.object).creation_timestamp().to_owned());
    let first = state.pending().filter(|other| {
        other.scheduler_name == pod.scheduler_name
            && !other.deleting
            && !tried(other)
            && order(other) < order(pod)
    });
    match first.count() {
        0 => Vec::new(),
        _ if tried(pod) => Vec::new(),
        1 => vec!["one pod of higher priority or age waits in the queue before it".to_owned()],
        count => vec![format!("{count} pods of higher priority or age wait in the queue before it")],
    }
}
