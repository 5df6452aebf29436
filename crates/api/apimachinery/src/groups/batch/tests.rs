//! Objects of this group with their validation errors, one per line, in upstream's words.

use serde_json::{Value, json};

use crate::validate::tests::{created, lines, object, resource};
use crate::validate::update_status;

#[test]
fn new_objects_get_upstreams_errors() {
    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let (path, value, expected) = (
        "batch/v1/jobs",
        json!({"spec": {"template": template}}),
        "spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \"Never\"\nspec.selector: Required value\nspec.template.metadata.labels: Invalid value: {\"a\":\"b\"}: `selector` does not match template `labels`",
    );
    assert_eq!(created(path, value), expected, "{path}");
}

#[test]
fn the_status_of_a_job_is_consistent_and_never_goes_back() {
    let condition = |type_: &str| json!({"type": type_, "status": "True"});
    let job = |status: Value| {
        let spec = json!({"completions": 9, "completionMode": "Indexed", "backoffLimitPerIndex": 1});
        object("batch/v1/jobs", json!({"spec": spec, "status": status}))
    };
    let (start, end) = ("2026-01-01T00:00:00Z", "2026-01-01T00:00:05Z");
    let complete = [condition("SuccessCriteriaMet"), condition("Complete")];
    let done = json!({"conditions": complete, "startTime": start, "completionTime": end});
    for (old, new, expected) in [
        (json!({"startTime": start}), done.clone(), ""),
        (done, json!({"startTime": start}), "cannot disable the terminal Complete=True condition"),
        (json!({}), json!({"conditions": [condition("Failed")]}), "without the FailureTarget=true condition"),
        (json!({}), json!({"completionTime": end}), "when there is no Complete=True condition"),
        (json!({"failed": 2}), json!({"failed": 1}), "cannot decrease the failed counter"),
        (json!({"startTime": start}), json!({"startTime": end}), "immutable for unsuspended job"),
        (json!({}), json!({"completedIndexes": "0,3-5", "failedIndexes": "1,5"}), "overlap at index: 5"),
        (json!({}), json!({"completedIndexes": "9"}), "too large index"),
        // What an earlier release has stored does not block other changes.
        (
            json!({"conditions": [condition("Failed")]}),
            json!({"conditions": [condition("Failed")], "failed": 1}),
            "",
        ),
    ] {
        let found = lines(update_status(resource("batch/v1/jobs"), &job(new.clone()), &job(old)));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{new}: {found}");
    }
}
