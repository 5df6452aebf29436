//! Compares decisions with recorded ones of kube-scheduler 1.36.2: feasible nodes, each plugin's weighted score,
//! messages and victims.
//!
//! The field `about` of the data describes how it was recorded. All pods are placed on the same state, one at a time.

use std::collections::BTreeMap;

use apimachinery::Value;

use crate::cycle::{Attempt, Outcome};
use crate::profile::Profile;
use crate::queue::Queue;
use crate::testing::{admitted, cluster, items, parsed};

const RECORDED: &str = include_str!("../testdata/decisions.json");
/// The API server writes it to a pod with gates.
const GATED: &str = "Scheduling is blocked due to non-empty scheduling gates";

/// Weighted scores by node and plugin.
type Scores = BTreeMap<String, BTreeMap<String, i64>>;

fn scores_of(attempt: &Attempt<'_>) -> Scores {
    let node = |(position, node): (usize, &&crate::node::Node)| {
        let scored = attempt.scores.node(position, &node.name);
        let lines = scored.lines.into_iter().map(|line| (line.plugin, line.normalized * line.weight));
        (scored.name, lines.collect())
    };
    attempt.feasible.iter().enumerate().map(node).collect()
}

/// What differs from the recorded answer.
fn differences(case: &Value, others: &[Value], cluster: &crate::cluster::Cluster) -> Vec<String> {
    let answer = &case["answer"];
    let pod = parsed(&admitted(&case["pod"], others));
    let profile = Profile::new("default-scheduler");
    let mut differences = Vec::new();
    let mut compare = |what: &str, ours: String, theirs: String| {
        if ours != theirs {
            differences.push(format!("{}: {what}\n  ours   {ours}\n  theirs {theirs}", pod.name));
        }
    };
    if !pod.scheduling_gates.is_empty() {
        compare("message", GATED.to_owned(), answer["message"].as_str().unwrap_or_default().to_owned());
        let mut queue = Queue::default();
        queue.update(pod.into(), true, 0);
        assert!(queue.pop().is_none(), "a gated pod is not tried");
        return differences;
    }
    let mut attempt = Attempt::start(&profile, &pod, cluster, 0);
    attempt.score();
    let ours = scores_of(&attempt);
    match answer["scores"].as_object() {
        Some(_) => {
            let theirs: Scores = serde_json::from_value(answer["scores"].clone()).unwrap();
            compare("scores", format!("{ours:?}"), format!("{theirs:?}"));
        }
        None => {
            // A single feasible node is not scored there.
            let theirs: Vec<&str> =
                answer["node"].as_str().filter(|_| answer["nominated"].is_null()).into_iter().collect();
            compare(
                "feasible nodes",
                format!("{:?}", ours.keys().collect::<Vec<_>>()),
                format!("{theirs:?}"),
            );
        }
    }
    if !attempt.feasible.is_empty() {
        return differences;
    }
    let search = profile.preemption.map(|limits| attempt.find_candidates(limits, |_| 0));
    let Outcome::Unschedulable { message, nomination, .. } = attempt.give_up(search) else {
        panic!("{}: not unschedulable", pod.name)
    };
    let mut events = items(&answer["events"]).filter(|event| event[1] == "FailedScheduling");
    compare(
        "message",
        message,
        events.next().and_then(|event| event[2].as_str()).unwrap_or_default().to_owned(),
    );
    let nominated = nomination.as_ref().map(|nomination| nomination.node.as_str());
    compare("nominated node", format!("{nominated:?}"), format!("{:?}", answer["nominated"].as_str()));
    let victims = nomination.is_some_and(|nomination| !nomination.victims.is_empty());
    compare("victims", victims.to_string(), (answer["victim_deleted"] == true).to_string());
    differences
}

#[test]
fn every_recorded_decision_is_the_same_here() {
    let recorded: Value = serde_json::from_str(RECORDED).unwrap();
    let state = &recorded["state"];
    let others: Vec<Value> = items(&state["others"]).cloned().collect();
    let pods: Vec<Value> = items(&state["pods"]).map(|pod| admitted(pod, &others)).collect();
    let cluster = cluster(others.iter().chain(items(&state["nodes"])).chain(&pods));
    let cases: Vec<&Value> = items(&recorded["cases"]).collect();
    assert_eq!(cases.len(), 42);
    let differences: Vec<String> =
        cases.into_iter().flat_map(|case| differences(case, &others, &cluster)).collect();
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
}
