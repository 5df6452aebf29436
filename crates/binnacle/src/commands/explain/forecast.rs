//! A forecast as text: one sentence, the pods by fate and owner, then budgets, remedies and missing nodes.
//!
//! Not here: what would happen (scheduler::forecast).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::Result;
use kubeclient::Client;
use scheduler::account::NodeGroup;
use scheduler::forecast::{BudgetOutcome, Change, Fate, Forecast, MissingNodes, PodOutcome, forecast};
use terminal::{printable, table};

use super::section;
use crate::cli::Explain;

/// Rows for each fate, unless all pods are listed.
const ROWS_MAX: usize = 20;
/// Owners of pending pods whose remedies are shown, unless all pods are listed.
const ADVICE_MAX: usize = 5;
/// Nodes that a row names.
const NODES_MAX: usize = 4;

pub(super) async fn answer(client: &Client, options: &Explain, change: Change) -> Result<String> {
    let verb = match change {
        Change::Drain(_) => "draining",
        _ => "losing",
    };
    let forecast = forecast(client, change).await?;
    if options.json {
        return Ok(serde_json::to_string_pretty(&forecast)? + "\n");
    }
    let nodes: NodeGroup = forecast.nodes.iter().map(String::as_str).collect();
    let subject = if nodes.count == 0 { String::new() } else { format!("{verb} {nodes}: ") };
    let mut out = format!("{}{}\n", printable(&subject), summary(&forecast));
    out += &format!(
        "computed on the state of resourceVersion {}; nothing was written\n",
        forecast.resource_version
    );
    if !forecast.pods.is_empty() {
        out += "\n";
        out += &if options.all { each_pod(&forecast.pods) } else { by_owner(&forecast.pods) };
    }
    out += &section("Disruption budgets", forecast.budgets.iter().map(budget));
    let owners = if options.all { usize::MAX } else { ADVICE_MAX };
    let advice = forecast.advice.iter().take(owners).flat_map(|advice| {
        let remedies = advice.remedies.iter().map(|remedy| format!("  {}: {}", remedy.nodes, remedy.change));
        [format!("for {} in {}", advice.owner, advice.namespace)].into_iter().chain(remedies)
    });
    out += &section("What would have to change", advice);
    let mut missing: Vec<String> = forecast.missing.iter().enumerate().map(missing).collect();
    if missing.is_empty() && forecast.pods.iter().any(|pod| pod.fate == Fate::Pending) {
        missing.push("more nodes like those of the cluster would not help".to_owned());
    }
    Ok(out + &section("Missing nodes", missing) + &section("Notes", forecast.notes))
}

/// The name of a fate in the table, and what it means in a sentence.
fn words(fate: Fate) -> (&'static str, &'static str) {
    match fate {
        Fate::Refused => ("refused", "would be refused"),
        Fate::Pending => ("pending", "would stay pending"),
        Fate::Blocked => ("blocked", "could not be evicted"),
        Fate::Lost => ("lost", "would not be replaced"),
        Fate::Moves => ("moves", "would move"),
        Fate::Starts => ("starts", "would start"),
        Fate::Ends => ("ends", "would end"),
        _ => ("stays", "would stay in place"),
    }
}

fn counted(count: usize, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

fn summary(forecast: &Forecast) -> String {
    let mut counts: BTreeMap<Fate, usize> = BTreeMap::new();
    forecast.pods.iter().for_each(|pod| *counts.entry(pod.fate).or_default() += 1);
    let part = |(position, (fate, count)): (usize, (Fate, usize))| match position {
        0 => format!("{} {}", counted(count, "pod"), words(fate).1),
        _ => format!("{count} {}", words(fate).1),
    };
    let parts: Vec<String> = counts.into_iter().enumerate().map(part).collect();
    if parts.is_empty() { "no pod is concerned".to_owned() } else { parts.join(", ") }
}

fn each_pod(pods: &[PodOutcome]) -> String {
    let mut pods: Vec<&PodOutcome> = pods.iter().collect();
    pods.sort_by_key(|pod| (pod.fate, &pod.namespace, &pod.owner));
    let node = |node: &Option<String>| node.clone().unwrap_or_else(|| "-".to_owned());
    let row = |pod: &PodOutcome| {
        let (fate, why) = (words(pod.fate).0.to_owned(), pod.reason.clone().unwrap_or_default());
        [fate, pod.namespace.clone(), pod.name.clone(), node(&pod.from), node(&pod.to), why]
    };
    table(["FATE", "NAMESPACE", "POD", "FROM", "TO", "WHY"], pods.into_iter().map(row))
}

/// Pods of one owner with the same fate and reason share a row.
fn by_owner(pods: &[PodOutcome]) -> String {
    let mut fates: BTreeMap<Fate, BTreeMap<_, Vec<&PodOutcome>>> = BTreeMap::new();
    for pod in pods {
        fates
            .entry(pod.fate)
            .or_default()
            .entry((&pod.namespace, &pod.owner, &pod.reason))
            .or_default()
            .push(pod);
    }
    let mut rows = Vec::new();
    for (fate, groups) in fates {
        let (fate, mut groups) = (words(fate).0.to_owned(), Vec::from_iter(groups));
        groups.sort_by_key(|(_, pods)| Reverse(pods.len()));
        let rest = groups.split_off(groups.len().min(ROWS_MAX));
        for ((namespace, owner, reason), pods) in groups {
            let why: Vec<String> = places(&pods).into_iter().chain(reason.clone()).collect();
            rows.push([
                pods.len().to_string(),
                fate.clone(),
                namespace.clone(),
                owner.clone(),
                why.join("; "),
            ]);
        }
        if !rest.is_empty() {
            let count: usize = rest.iter().map(|(_, pods)| pods.len()).sum();
            let others = counted(rest.len(), "other");
            rows.push([count.to_string(), fate, "...".to_owned(), others, "--all lists each pod".to_owned()]);
        }
    }
    table(["PODS", "FATE", "NAMESPACE", "OWNER", "WHERE, WHY"], rows.into_iter())
}

/// Such as `on node-3 (4), node-1 (2)`. `None` if the pods have no node in the end.
fn places(pods: &[&PodOutcome]) -> Option<String> {
    let mut counts: BTreeMap<(usize, &str), usize> = BTreeMap::new();
    for node in pods.iter().filter_map(|pod| pod.to.as_deref()) {
        *counts.entry((node.len(), node)).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let named = counts.iter().take(NODES_MAX).map(|((_, node), count)| match count {
        1 => (*node).to_owned(),
        count => format!("{node} ({count})"),
    });
    let more = match counts.len().saturating_sub(NODES_MAX) {
        0 => String::new(),
        more => format!(" and {}", counted(more, "more node")),
    };
    let word = if pods.first()?.fate == Fate::Moves { "to" } else { "on" };
    (!counts.is_empty()).then(|| format!("{word} {}{more}", Vec::from_iter(named).join(", ")))
}

fn budget(budget: &BudgetOutcome) -> String {
    let BudgetOutcome { namespace, name, desired_healthy: desired, before, lowest, after, blocked, .. } =
        budget;
    let what = match (*blocked, after >= desired) {
        (1.., _) => format!("would stop the drain at {}: {after} would be healthy", counted(*blocked, "pod")),
        (0, true) => format!("would break for a while: from {before} healthy pods to {lowest}, then {after}"),
        (0, false) => format!("would break and stay broken: from {before} healthy pods to {after}"),
    };
    format!("{namespace}/{name} {what}, and it needs {desired}")
}

fn missing((position, missing): (usize, &MissingNodes)) -> String {
    let mut line =
        format!("{}{} ", if position > 0 { "or " } else { "" }, counted(missing.nodes, "more node"));
    line += &missing
        .pool
        .as_ref()
        .map_or_else(|| format!("like {}", missing.like), |pool| format!("of the pool {pool}"));
    let zones: Vec<String> = missing.zones.iter().map(|(zone, count)| format!("{count} in {zone}")).collect();
    if !zones.is_empty() {
        line += &format!(" ({})", zones.join(", "));
    }
    if missing.still_pending > 0 {
        line += &format!("; {} would still be pending", counted(missing.still_pending, "pod"));
    }
    line
}
