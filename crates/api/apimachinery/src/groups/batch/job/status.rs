//! The status of a Job. Source: upstream `pkg/apis/batch/validation`, `ValidateJobStatusUpdate`.

use std::collections::BTreeSet;

use super::indexes;
use crate::time;
use crate::views::View;
use crate::views::batchv1::{Job, JobAt};

const COMPLETE: &str = "Complete";
const FAILED: &str = "Failed";
const FAILURE_TARGET: &str = "FailureTarget";
const SUCCESS: &str = "SuccessCriteriaMet";

pub(super) fn has(job: Job<'_>, type_: &str, status: &str) -> bool {
    job.status()
        .conditions()
        .iter()
        .any(|condition| condition.type_() == type_ && condition.status() == status)
}

pub(super) fn validate(job: JobAt<'_>, old: Job<'_>) {
    let status = job.status();
    status.active().not_negative();
    status.succeeded().not_negative();
    status.failed().not_negative();
    status.ready().not_negative();
    status.terminating().not_negative();
    let (uncounted, mut seen) = (status.uncounted_terminated_pods(), BTreeSet::new());
    for list in [uncounted.succeeded(), uncounted.failed()] {
        for uid in list {
            if uid.is_empty() {
                uid.invalid("must not be empty");
            } else if !seen.insert(uid.text()) {
                uid.duplicate();
            }
        }
    }
    outcome(job);
    index_lists(job);
    if status.ready().number().is_some_and(|ready| ready > status.active().int()) {
        status.ready().invalid("cannot set more ready pods than active");
    }
    transition(job, old);
}

/// The conditions must agree with each other, with the times and with the counts.
fn outcome(job: JobAt<'_>) {
    let (spec, status) = (job.spec(), job.status());
    let [complete, failed, target, success] =
        [COMPLETE, FAILED, FAILURE_TARGET, SUCCESS].map(|type_| has(job.view(), type_, "True"));
    let refuse = |is_wrong: bool, what: &str| {
        if is_wrong {
            status.conditions().invalid_without_value(&format!("cannot set {what}"));
        }
    };
    refuse(complete && failed, "Complete=True and Failed=true conditions");
    refuse(complete && target, "Complete=True and FailureTarget=true conditions");
    let (start, end) = (status.start_time(), status.completion_time());
    if end.is_set() && !complete {
        end.invalid("cannot set completionTime when there is no Complete=True condition");
    }
    if complete {
        end.require("completionTime is required for Complete jobs");
    }
    if time::parse_s(start.text()).zip(time::parse_s(end.text())).is_some_and(|(start, end)| end < start) {
        end.invalid("must be equal to or after `startTime`");
    }
    refuse(failed && !target, "Failed=True condition without the FailureTarget=true condition");
    refuse(complete && !success, "Complete=True condition without the SuccessCriteriaMet=true condition");
    if complete || failed {
        if status.active().int() > 0 {
            status.active().invalid("active>0 is invalid for finished job");
        }
        if !(spec.suspend().is_true() && spec.completions().number() == Some(0)) {
            start.require("startTime is required for finished job");
        }
        let uncounted = status.uncounted_terminated_pods();
        if uncounted.succeeded().len() + uncounted.failed().len() > 0 {
            uncounted.invalid("must be empty for finished job");
        }
        if status.terminating().int() > 0 {
            status.terminating().invalid("terminating>0 is invalid for finished job");
        }
    }
    refuse(success && failed, "SuccessCriteriaMet=True and Failed=true conditions");
    refuse(success && target, "SuccessCriteriaMet=True and FailureTarget=true conditions");
    let has_policy = spec.success_policy().is_set();
    refuse(
        has_policy && complete && !success,
        "Complete=True for Job with SuccessPolicy unless SuccessCriteriaMet=True",
    );
}

fn index_lists(job: JobAt<'_>) {
    let (spec, status) = (job.spec(), job.status());
    let (completed, failed) = (status.completed_indexes(), status.failed_indexes());
    let (completions, counts_failed) = (spec.completions().number(), spec.backoff_limit_per_index().is_set());
    for (list, field, is_used) in
        [(*completed, "completedIndexes", true), (*failed, "failedIndexes", counts_failed)]
    {
        if let Some(Err(why)) = completions.filter(|_| is_used).map(|all| indexes::count(list.text(), all)) {
            list.invalid(format!("error parsing {field}: {why}"));
        }
    }
    if !completed.is_empty() && spec.completion_mode().text() != "Indexed" {
        completed.invalid("cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if failed.is_set() && !counts_failed {
        failed.invalid("cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }
    if let Some(index) =
        completions.and_then(|all| indexes::first_in_both(completed.text(), failed.text(), all))
    {
        failed.invalid(format!("failedIndexes and completedIndexes overlap at index: {index}"));
    }
}

/// What is final stays, and counters do not fall.
fn transition(job: JobAt<'_>, old: Job<'_>) {
    let (spec, status, before) = (job.spec(), job.status(), old.status());
    let conditions = status.conditions();
    let (was, is) = (|type_| has(old, type_, "True"), |type_| has(job.view(), type_, "True"));
    for type_ in [FAILED, COMPLETE, FAILURE_TARGET].into_iter().filter(|type_| was(*type_) && !is(*type_)) {
        conditions.invalid_without_value(&format!("cannot disable the terminal {type_}=True condition"));
    }
    // An elastic Job loses its highest indexes when it is scaled down.
    let is_elastic = spec.completion_mode().text() == "Indexed"
        && spec.completions().number() == spec.parallelism().number();
    for (counter, known, field, may_fall) in [
        (status.failed(), before.failed(), "failed", false),
        (status.succeeded(), before.succeeded(), "succeeded", is_elastic),
    ] {
        if !may_fall && counter.view() < known {
            counter.invalid_as(counter.int(), format!("cannot decrease the {field} counter"));
        }
    }
    let (start, end) = (status.start_time(), status.completion_time());
    if end.is_set() && before.completion_time().is_set() {
        end.require_unchanged(before.completion_time());
    }
    let resumes = was("Suspended") && has(job.view(), "Suspended", "False");
    let is_restarted = before.start_time().is_set() && start.differs_from(before.start_time());
    if is_restarted && !resumes && !spec.suspend().is_true() {
        start.invalid("field is immutable for unsuspended job once set");
    }
    if was(SUCCESS) && !is(SUCCESS) {
        conditions.invalid_without_value("cannot disable the SuccessCriteriaMet=True condition");
    }
    if was(COMPLETE) && !was(SUCCESS) && is(SUCCESS) {
        conditions.invalid_without_value(
            "cannot set SuccessCriteriaMet=True for Job already has Complete=true conditions",
        );
    }
}
