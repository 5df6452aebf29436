//! Converts a client's query to parameters for the pod's kubelet: the container, options of a log, streams of a
//! session.

use apimachinery::status::{FieldError, FieldErrorKind, GroupKind, Status, quote};
use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use apimachinery::{Value, meta};
use apirequest::info::{encode_query, query_value};

/// Parameters of an exec or attach, with the kubelet's names.
const STREAMS: &[(&str, &str)] =
    &[("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")];

/// The streams of a session, with the kubelet's names.
pub(super) fn streams(query: &str) -> impl Iterator<Item = &'static str> {
    STREAMS.iter().filter(move |(name, _)| is_true(query, name)).map(|(_, name)| *name)
}

/// The requested or default container. Source: pkg/registry/core/pod/strategy.go `validateContainer`.
pub(super) fn container(pod: &Value, asked: &str) -> Result<String, Status> {
    let spec = Pod::of(pod).spec();
    let regular = spec.init_containers().iter().chain(spec.containers()).map(|container| container.name());
    let names: Vec<&str> =
        regular.chain(spec.ephemeral_containers().iter().map(|container| container.name())).collect();
    let pod_name = meta::of(pod).name();
    if !asked.is_empty() {
        return match names.contains(&asked) {
            true => Ok(asked.to_owned()),
            false => Err(Status::bad_request(format!("container {asked} is not valid for pod {pod_name}"))),
        };
    }
    match spec.containers().first() {
        Some(only) if spec.containers().len() == 1 => Ok(only.name().to_owned()),
        _ => Err(Status::bad_request(format!(
            "a container name must be specified for pod {pod_name}, choose one of: [{}]",
            names.join(" ")
        ))),
    }
}

/// As in Go clients: the parameter exists and is not false.
pub(super) fn is_true(query: &str, name: &str) -> bool {
    query_value(query, name)
        .is_some_and(|value| !matches!(value.to_ascii_lowercase().as_str(), "false" | "0"))
}

pub(super) fn encode(parameters: &[(&str, String)]) -> String {
    let pairs: Vec<String> =
        parameters.iter().map(|(name, value)| format!("{name}={}", encode_query(value))).collect();
    pairs.join("&")
}

/// The query for the kubelet. Source: pkg/apis/core/validation `ValidatePodLogOptions`.
pub(super) fn log_options(query: &str, name: &str) -> Result<String, Status> {
    let mut parameters = Vec::new();
    for flag in ["follow", "previous", "timestamps"] {
        if is_true(query, flag) {
            parameters.push((flag, "true".to_owned()));
        }
    }
    let mut errors = Vec::new();
    let error = |kind, field: &str, bad_value: Option<Value>, detail: &str| FieldError {
        kind,
        field: field.to_owned(),
        bad_value,
        detail: detail.to_owned(),
    };
    for (field, least, why) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        let Some(text) = query_value(query, field) else { continue };
        let number: i64 = text.parse().map_err(|_| {
            Status::bad_request(format!("strconv.ParseInt: parsing {}: invalid syntax", quote(&text)))
        })?;
        if number < least {
            errors.push(error(FieldErrorKind::Invalid, field, Some(number.into()), why));
        }
        parameters.push((field, text));
    }
    let since_time = query_value(query, "sinceTime").filter(|time| !time.is_empty());
    if let Some(time) = since_time {
        if parameters.iter().any(|(name, _)| *name == "sinceSeconds") {
            let why = "at most one of `sinceTime` or `sinceSeconds` may be specified";
            errors.push(error(FieldErrorKind::Forbidden, "[]", None, why));
        }
        parameters.push(("sinceTime", time));
    }
    // Choosing a stream needs the gate PodLogsQuerySplitStreams.
    if query_value(query, "stream").is_some() {
        errors.push(error(FieldErrorKind::Forbidden, "stream", None, "may not be specified"));
    }
    if !errors.is_empty() {
        return Err(Status::invalid(GroupKind::new("", "PodLogOptions"), name, &errors));
    }
    Ok(encode(&parameters))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pod_with_several_containers_needs_a_name() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {
            "initContainers": [{"name": "i"}], "containers": [{"name": "a"}, {"name": "b"}]}});
        let chosen = |asked: &str| container(&pod, asked).map_err(|status| status.message);
        assert_eq!(chosen("i"), Ok("i".to_owned()));
        assert_eq!(chosen("x"), Err("container x is not valid for pod p".to_owned()));
        let expected = "a container name must be specified for pod p, choose one of: [i a b]";
        assert_eq!(chosen(""), Err(expected.to_owned()));
    }

    #[test]
    fn options_of_a_log_are_checked_and_passed_on() {
        let options = |query: &str| log_options(query, "p").map_err(|status| status.message);
        assert_eq!(
            options("follow=true&previous=false&tailLines=5&container=c&sinceTime=2026-01-01T00:00:00Z"),
            Ok("follow=true&tailLines=5&sinceTime=2026-01-01T00%3A00%3A00Z".to_owned())
        );
        for (query, expected) in [
            ("tailLines=-1", "tailLines: Invalid value: -1: must be greater than or equal to 0"),
            ("limitBytes=x", "strconv.ParseInt: parsing \"x\": invalid syntax"),
            ("sinceSeconds=1&sinceTime=2026-01-01T00:00:00Z", "at most one of"),
        ] {
            let error = options(query).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
