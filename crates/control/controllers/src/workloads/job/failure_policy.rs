//! `podFailurePolicy`: the effect of a pod's failure on its job.

use apimachinery::views::batchv1::{
    Job, PodFailurePolicyOnExitCodesOperator, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule,
};
use apimachinery::views::corev1::Pod;
use reconciler::prelude::*;

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Count,
    /// The pod is not counted.
    Ignore,
    FailIndex,
    /// With the message for the job.
    FailJob(String),
}

/// The first matching rule decides; without one the failure is counted.
pub(super) fn apply(job: Job<'_>, pod: Pod<'_>) -> Outcome {
    for (index, rule) in job.spec().pod_failure_policy().rules().iter().enumerate() {
        let action = rule.action();
        let subject = format!("{}/{}", pod.meta().namespace(), pod.meta().name());
        let why = match rule.on_exit_codes().is_set() {
            true => exit_code(rule.on_exit_codes(), pod).map(|(container, code)| {
                format!("Container {container} for pod {subject} failed with exit code {code}")
            }),
            false => condition(rule, pod).map(|kind| format!("Pod {subject} has condition {kind}")),
        };
        let Some(why) = why else { continue };
        return match action {
            "Ignore" => Outcome::Ignore,
            "FailIndex" => Outcome::FailIndex,
            "FailJob" => Outcome::FailJob(format!("{why} matching {action} rule at index {index}")),
            _ => Outcome::Count,
        };
    }
    Outcome::Count
}

/// The container whose exit code matches.
fn exit_code<'a>(rule: PodFailurePolicyOnExitCodesRequirement<'_>, pod: Pod<'a>) -> Option<(&'a str, i64)> {
    let statuses = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
    let mut codes = statuses
        .filter_map(|status| Some((status.name(), status.state().terminated().option()?.exit_code())));
    let wanted = rule.container_name().unwrap_or_default();
    codes.find(|(container, code)| {
        let listed = rule.values().iter().any(|value| value == *code);
        *code != 0
            && (wanted.is_empty() || wanted == *container)
            && listed == (rule.operator_enum() == PodFailurePolicyOnExitCodesOperator::In)
    })
}

fn condition<'a>(rule: PodFailurePolicyRule<'a>, pod: Pod<'_>) -> Option<&'a str> {
    let mut found = pod.conditions().iter().filter_map(|condition| {
        let mut patterns = rule.on_pod_conditions().iter();
        patterns
            .find(|pattern| (pattern.type_(), pattern.status()) == (condition.type_(), condition.status()))
    });
    found.next().map(|pattern| pattern.type_())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_first_matching_rule_decides() {
        let job = json!({"spec": {"podFailurePolicy": {"rules": [
            {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
            {"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}},
            {"action": "Count", "onExitCodes": {"operator": "NotIn", "values": [42]}}]}}});
        let pod = |code: i64, disrupted: &str| {
            json!({"metadata": {"namespace": "d", "name": "p"}, "status": {
            "phase": "Failed", "conditions": [{"type": "DisruptionTarget", "status": disrupted}],
            "containerStatuses": [{"name": "c", "state": {"terminated": {"exitCode": code}}}]}})
        };
        assert_eq!(apply(Job::of(&job), Pod::of(&pod(42, "True"))), Outcome::Ignore);
        assert_eq!(apply(Job::of(&job), Pod::of(&pod(1, "False"))), Outcome::Count);
        let message = "Container c for pod d/p failed with exit code 42 matching FailJob rule at index 1";
        assert_eq!(apply(Job::of(&job), Pod::of(&pod(42, "False"))), Outcome::FailJob(message.to_owned()));
    }
}
