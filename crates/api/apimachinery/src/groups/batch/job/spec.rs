//! Validation of a job's spec, in a job and in the template of a cron job.

use std::collections::BTreeSet;

use super::indexes;
use crate::groups::core::pod_template;
use crate::views::Cursor;
use crate::views::batchv1::{JobSpecAt, PodFailurePolicyOnExitCodesRequirementAt, SuccessPolicyAt};
use crate::{checks, names};

/// Beyond these numbers of pods, the lists of indexes in the status may get too long.
const MANY: i64 = 100_000;
const MANY_AT_ONCE: i64 = 10_000;

pub(crate) fn warnings(spec: JobSpecAt<'_>) {
    let is_large = spec.completions().int() > MANY && spec.parallelism().int() > MANY_AT_ONCE;
    if is_large && spec.completion_mode().text() == "Indexed" {
        spec.warn(
            "In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail",
        );
    }
    pod_template::warnings(spec.template());
}

pub(crate) fn validate(spec: JobSpecAt<'_>) {
    spec.parallelism().not_negative();
    spec.completions().not_negative();
    spec.active_deadline_seconds().not_negative();
    spec.backoff_limit().not_negative();
    spec.ttl_seconds_after_finished().not_negative();
    spec.backoff_limit_per_index().not_negative();
    spec.max_failed_indexes().not_negative();
    let [completions, parallelism, per_index, failed] =
        [spec.completions(), spec.parallelism(), spec.backoff_limit_per_index(), spec.max_failed_indexes()];
    if failed.is_set() && !per_index.is_set() {
        per_index.required("when maxFailedIndexes is specified");
    }
    let manager = spec.managed_by();
    if manager.is_set() {
        checks::domain_prefixed_path(&manager);
        manager.max_bytes(63);
    }
    let mode = spec.completion_mode();
    mode.one_of_if_set(&["NonIndexed", "Indexed"]);
    let indexed = mode.text() == "Indexed";
    if indexed {
        if !completions.is_set() {
            completions.required("when completion mode is Indexed");
        }
        let at_most = |at: &Cursor<'_>, most: i64, why: &str| {
            if at.int() > most {
                at.invalid(format!("must be less than or equal to {most}{why}"));
            }
        };
        at_most(&parallelism, MANY, " when completion mode is Indexed");
        if completions.is_set() && failed.int() > completions.int() {
            failed.invalid("must be less than or equal to completions");
        }
        at_most(&failed, MANY, "");
        if completions.int() > MANY && per_index.is_set() {
            if !failed.is_set() {
                failed.required(&format!("must be specified when completions is above {MANY}"));
            }
            let why = format!(" when completions are above {MANY} and used with backoff limit per index");
            at_most(&parallelism, MANY_AT_ONCE, &why);
            at_most(&failed, MANY_AT_ONCE, &why);
        }
    } else if matches!(mode.view(), None | Some("NonIndexed")) {
        for at in [&per_index, &failed] {
            if at.is_set() {
                at.invalid("requires indexed completion mode");
            }
        }
    }
    failure_policy(spec);
    let success = spec.success_policy();
    if success.is_set() && indexed {
        success_policy(success, completions.int());
    } else if success.is_set() {
        success.invalid("requires indexed completion mode");
    }
    let with_failure_policy = spec.pod_failure_policy().is_set();
    let replacement: &[&str] =
        if with_failure_policy { &["Failed"] } else { &["Failed", "TerminatingOrFailed"] };
    spec.pod_replacement_policy().one_of_if_set(replacement);
    let template = spec.template();
    pod_template::validate(template);
    let pod = template.spec();
    let restart = pod.restart_policy();
    match restart.text() {
        "" | "Always" => restart.required("valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if with_failure_policy => {
            restart.invalid("only \"Never\" is supported when podFailurePolicy is specified");
        }
        "OnFailure" | "Never" => {}
        _ => restart.unsupported(&["OnFailure", "Never"]),
    }
}

fn failure_policy(spec: JobSpecAt<'_>) {
    const ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
    let policy = spec.pod_failure_policy();
    let rules = policy.rules();
    rules.max_items(20);
    let pod = spec.template().spec().view();
    let names: BTreeSet<&str> =
        pod.containers().iter().chain(pod.init_containers()).map(|container| container.name()).collect();
    for rule in rules {
        let action = rule.action();
        if action.text() == "FailIndex" {
            if !spec.backoff_limit_per_index().is_set() {
                action.invalid("requires the backoffLimitPerIndex to be set");
            }
        } else if action.require("valid values: [\"Count\" \"FailIndex\" \"FailJob\" \"Ignore\"]") {
            action.one_of(ACTIONS);
        }
        let (codes, conditions) = (rule.on_exit_codes(), rule.on_pod_conditions());
        if codes.is_set() {
            exit_codes(codes, &names);
        }
        conditions.max_items(20);
        for condition in conditions {
            condition.type_().format_even_empty(names::qualified_name);
            if condition.status().require("valid values: [\"False\" \"True\" \"Unknown\"]") {
                condition.status().one_of(&["False", "True", "Unknown"]);
            }
        }
        match (codes.is_set(), !conditions.is_empty()) {
            (true, true) => {
                rule.invalid_without_value("specifying both OnExitCodes and OnPodConditions is not supported")
            }
            (false, false) => {
                rule.invalid_without_value("specifying one of OnExitCodes and OnPodConditions is required")
            }
            _ => {}
        }
    }
}

fn exit_codes(codes: PodFailurePolicyOnExitCodesRequirementAt<'_>, containers: &BTreeSet<&str>) {
    let (operator, container, values) = (codes.operator(), codes.container_name(), codes.values());
    if operator.require("valid values: [\"In\" \"NotIn\"]") {
        operator.one_of(&["In", "NotIn"]);
    }
    if container.is_set() && !containers.contains(container.text()) {
        container.invalid("must be one of the container or initContainer names in the pod template");
    }
    if values.is_empty() {
        values.invalid("at least one value is required");
    }
    values.max_items(255);
    let mut seen = BTreeSet::new();
    for value in values {
        if operator.text() == "In" && value.int() == 0 {
            value.invalid("must not be 0 for the In operator");
        }
        if !seen.insert(value.int()) {
            value.duplicate();
        }
    }
    if !values.iter().map(|value| value.int()).is_sorted() {
        values.invalid("must be ordered");
    }
}

fn success_policy(policy: SuccessPolicyAt<'_>, completions: i64) {
    const INDEXES_LENGTH_MAX: usize = 64 * 1024;
    let rules = policy.rules();
    rules.require("at least one rules must be specified when the successPolicy is specified");
    rules.max_items(20);
    for rule in rules {
        let (count, indexes) = (rule.succeeded_count(), rule.succeeded_indexes());
        if !count.is_set() && !indexes.is_set() {
            rule.required("at least one of succeededCount or succeededIndexes must be specified");
        }
        if indexes.len() > INDEXES_LENGTH_MAX {
            indexes.too_long(INDEXES_LENGTH_MAX);
        }
        let total = indexes::count(indexes.text(), completions);
        if let Err(why) = &total {
            indexes.invalid(format!("error parsing succeededIndexes: {why}"));
        }
        count.not_negative();
        if count.int() > completions {
            count.invalid(format!(
                "must be less than or equal to {completions} (the number of specified completions)"
            ));
        }
        let total = total.unwrap_or_default();
        if indexes.is_set() && count.int() > total {
            count.invalid(format!(
                "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
            ));
        }
    }
}
