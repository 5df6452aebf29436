//! The options of a request: query parameters, and the DeleteOptions body.
//!
//! Parsed once, before other code uses them. Rules and texts are upstream's (apimachinery
//! `pkg/apis/meta/internalversion/validation`, `pkg/apis/meta/v1/validation`).
//! Not here: evaluating selectors (apimachinery), the effect of the options (crates/apiserver/apiserver,
//! crates/apiserver/registry).

use apimachinery::status::{FieldError, GroupKind, Path, Status, quote};
use apimachinery::views::{View, metav1};
use apimachinery::{Value, validate};

use crate::info::{parameters, query_value};

/// Longest timeout of a watch: a month. Longer ones are shortened, because a server may end a watch at any time.
const WATCH_S_MAX: u64 = 30 * 86_400;

/// Parameters that may be repeated.
const LISTS: &[&str] = &["dryRun"];

/// How to handle unknown and duplicate fields of a body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    pub dry_run: bool,
    pub field_validation: FieldValidation,
    pub field_manager: String,
    pub force: bool,
    /// The client does not read the created object (RFC 7240: `Prefer: return=minimal`).
    pub minimal: bool,
    /// For deletions
    pub delete: Option<DeleteOptions>,
}

/// How recent the data of a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// Includes everything that was written before the request.
    Consistent,
    /// Any cached state.
    Any,
    NotOlderThan(i64),
    Exact(i64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListOptions {
    pub label_selector: String,
    pub field_selector: String,
    pub freshness: Freshness,
    /// 0: no limit.
    pub limit: usize,
    pub continue_token: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchOptions {
    pub label_selector: String,
    pub field_selector: String,
    /// `Exact` never occurs. `NotOlderThan(n)` means "strictly after n" unless `initial_events` is set.
    pub freshness: Freshness,
    pub initial_events: bool,
    pub bookmarks: bool,
    pub timeout_s: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    pub grace_period_s: Option<i64>,
    pub precondition_uid: Option<String>,
    pub precondition_resource_version: Option<String>,
    pub orphan_dependents: Option<bool>,
    pub propagation: Option<Propagation>,
    pub dry_run: bool,
    /// `IGNORE_READ_ERROR`
    pub ignores_read_error: bool,
}

/// The option that deletes an object whose stored value is unreadable.
pub const IGNORE_READ_ERROR: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Propagation {
    Orphan,
    Background,
    Foreground,
}

/// The unparsed parameters of lists and watches.
#[derive(Default)]
struct Raw {
    label_selector: String,
    field_selector: String,
    resource_version: String,
    matching: String,
    continue_token: String,
    limit: i64,
    timeout_s: Option<u64>,
    bookmarks: bool,
    initial_events: Option<bool>,
}

impl WriteOptions {
    pub fn of_delete(options: &DeleteOptions) -> WriteOptions {
        WriteOptions { dry_run: options.dry_run, delete: Some(options.clone()), ..WriteOptions::default() }
    }

    /// `kind` is the kind of the options, for error texts.
    pub fn parse(query: &str, kind: &str) -> Result<WriteOptions, Status> {
        WriteOptions::checked(query, kind, Vec::new())
    }

    pub fn of_patch(query: &str, applies: bool) -> Result<WriteOptions, Status> {
        let error = match applies {
            true => query_value(query, "fieldManager")
                .is_none_or(|manager| manager.is_empty())
                .then(|| FieldError::required(&Path::new("fieldManager"), "is required for apply patch")),
            false => query_value(query, "force").map(|_| {
                FieldError::forbidden(&Path::new("force"), "may not be specified for non-apply patch")
            }),
        };
        WriteOptions::checked(query, "PatchOptions", error.into_iter().collect())
    }

    fn checked(query: &str, kind: &str, mut errors: Vec<FieldError>) -> Result<WriteOptions, Status> {
        let mut options = WriteOptions::default();
        let (mut dry_runs, mut validation) = (Vec::new(), String::new());
        for (name, value) in parameters(query, LISTS) {
            match name.as_str() {
                "dryRun" => dry_runs.push(value),
                "fieldManager" => options.field_manager = value,
                "force" => options.force = boolean(&value),
                "fieldValidation" => validation = value,
                _ => {}
            }
        }
        errors.extend(validate::field_manager(&Path::new("fieldManager"), &options.field_manager));
        options.dry_run = dry_run(dry_runs, &mut errors);
        match validation.as_str() {
            "Ignore" => options.field_validation = FieldValidation::Ignore,
            "" | "Warn" => {}
            "Strict" => options.field_validation = FieldValidation::Strict,
            _ => {
                let supported = &["", "Ignore", "Strict", "Warn"];
                errors.push(FieldError::not_supported(&Path::new("fieldValidation"), validation, supported));
            }
        }
        match errors.is_empty() {
            true => Ok(options),
            false => Err(Status::invalid(GroupKind::new("meta.k8s.io", kind), "", &errors)),
        }
    }
}

impl ListOptions {
    pub fn parse(query: &str) -> Result<ListOptions, Status> {
        let raw = Raw::parse(query)?;
        let mut errors = Vec::new();
        let matching = Path::new("resourceVersionMatch");
        if !raw.matching.is_empty() {
            if raw.resource_version.is_empty() {
                let why = "resourceVersionMatch is forbidden unless resourceVersion is provided";
                errors.push(FieldError::forbidden(&matching, why));
            }
            if !raw.continue_token.is_empty() {
                let why = "resourceVersionMatch is forbidden when continue is provided";
                errors.push(FieldError::forbidden(&matching, why));
            }
            if !matches!(raw.matching.as_str(), "Exact" | "NotOlderThan") {
                let supported = &["Exact", "NotOlderThan", ""];
                errors.push(FieldError::not_supported(&matching, raw.matching.as_str(), supported));
            }
            if raw.matching == "Exact" && raw.resource_version == "0" {
                let why = "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"";
                errors.push(FieldError::forbidden(&matching, why));
            }
        }
        if raw.initial_events.is_some() {
            let path = Path::new("sendInitialEvents");
            errors.push(FieldError::forbidden(&path, "sendInitialEvents is forbidden for list"));
        }
        refuse(&errors)?;
        let revision = parse_revision(&raw.resource_version)
            .map_err(|error| Status::bad_request(format!("invalid resource version: {error}")))?;
        if !raw.continue_token.is_empty() && revision.is_some_and(|revision| revision != 0) {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        let limit = usize::try_from(raw.limit).unwrap_or(0);
        let freshness = match revision {
            None => Freshness::Consistent,
            Some(0) => Freshness::Any,
            Some(revision) if raw.matching == "Exact" => Freshness::Exact(revision),
            // Before resourceVersionMatch was introduced, a limit made the revision exact, and it still does.
            Some(revision) if raw.matching.is_empty() && limit > 0 => Freshness::Exact(revision),
            Some(revision) => Freshness::NotOlderThan(revision),
        };
        Ok(ListOptions {
            label_selector: raw.label_selector,
            field_selector: raw.field_selector,
            freshness,
            // For cached data, a complete list costs less than pages.
            limit: if freshness == Freshness::Any { 0 } else { limit },
            continue_token: raw.continue_token,
        })
    }
}

impl WatchOptions {
    /// For a server without the gate WatchList.
    pub fn refuse_initial_events(query: &str) -> Result<(), Status> {
        if Raw::parse(query)?.initial_events.is_none() {
            return Ok(());
        }
        let why = "sendInitialEvents is forbidden for watch unless the WatchList feature gate is enabled";
        let error = FieldError::forbidden(&Path::new("sendInitialEvents"), why);
        Err(Status::invalid(GroupKind::new("meta.k8s.io", "ListOptions"), "", &[error]))
    }

    pub fn parse(query: &str) -> Result<WatchOptions, Status> {
        let raw = Raw::parse(query)?;
        let mut errors = Vec::new();
        let matching = Path::new("resourceVersionMatch");
        if raw.initial_events.is_some() && raw.matching != "NotOlderThan" {
            let why = "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan";
            errors.push(FieldError::forbidden(&matching, why));
        }
        if !raw.matching.is_empty() {
            if raw.initial_events.is_none() {
                let why = "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided";
                errors.push(FieldError::forbidden(&matching, why));
            }
            if raw.matching != "NotOlderThan" {
                errors.push(FieldError::not_supported(&matching, raw.matching.as_str(), &["NotOlderThan"]));
            }
            if !raw.continue_token.is_empty() {
                let why = "resourceVersionMatch is forbidden when continue is provided";
                errors.push(FieldError::forbidden(&matching, why));
            }
        }
        refuse(&errors)?;
        let revision =
            parse_revision(&raw.resource_version).map_err(|error| Status::unforeseen(error.to_string()))?;
        let freshness = match revision {
            None => Freshness::Consistent,
            Some(0) => Freshness::Any,
            Some(revision) => Freshness::NotOlderThan(revision),
        };
        Ok(WatchOptions {
            label_selector: raw.label_selector,
            field_selector: raw.field_selector,
            freshness,
            // Without the parameter, the versions "" and "0" start with the current state, and N starts after N.
            initial_events: raw
                .initial_events
                .unwrap_or(matches!(freshness, Freshness::Consistent | Freshness::Any)),
            bookmarks: raw.bookmarks,
            timeout_s: raw.timeout_s,
        })
    }

    /// Whether the client requested the bookmark that marks the end of the initial events.
    pub fn marks_end_of_initial_events(query: &str) -> bool {
        query_value(query, "sendInitialEvents").is_some_and(|value| boolean(&value))
    }
}

impl DeleteOptions {
    /// The body and the query have the same options; the body takes precedence.
    pub fn parse(query: &str, body: Option<&Value>) -> Result<DeleteOptions, Status> {
        let (mut options, policy, dry_runs) = match body {
            Some(body) => DeleteOptions::from_body(View::of(body)),
            None => DeleteOptions::from_query(query)?,
        };
        let mut errors = Vec::new();
        if let Some(policy) = policy {
            let path = Path::new("propagationPolicy");
            if options.orphan_dependents.is_some() {
                let why = "orphanDependents and deletionPropagation cannot be both set";
                errors.push(FieldError::invalid(&path, policy.as_str(), why));
            }
            options.propagation = propagation(&policy);
            if options.propagation.is_none() {
                errors.push(FieldError::not_supported(
                    &path,
                    policy,
                    &["Foreground", "Background", "Orphan", "nil"],
                ));
            }
        }
        options.dry_run = dry_run(dry_runs, &mut errors);
        let others = [
            ("dryRun", options.dry_run),
            ("propagationPolicy", options.propagation.is_some()),
            ("orphanDependents", options.orphan_dependents.is_some()),
            ("gracePeriodSeconds", options.grace_period_s.is_some()),
            (
                "preconditions",
                options.precondition_uid.is_some() || options.precondition_resource_version.is_some(),
            ),
        ];
        let conflicts = others.iter().filter(|(_, is_set)| *is_set && options.ignores_read_error);
        let error = |name| {
            FieldError::invalid(
                &Path::new(IGNORE_READ_ERROR),
                true,
                format!("cannot be set together with .{name}"),
            )
        };
        errors.extend(conflicts.map(|(name, _)| error(name)));
        if errors.is_empty() { Ok(options) } else { Err(invalid_delete(&errors)) }
    }

    fn from_query(query: &str) -> Result<Unchecked, Status> {
        let (mut options, mut policy, mut dry_runs) = Unchecked::default();
        for (name, value) in parameters(query, LISTS) {
            match name.as_str() {
                "gracePeriodSeconds" => options.grace_period_s = Some(integer(&value)?),
                "orphanDependents" => options.orphan_dependents = Some(boolean(&value)),
                IGNORE_READ_ERROR => options.ignores_read_error = boolean(&value),
                "propagationPolicy" => policy = Some(value),
                "dryRun" => dry_runs.push(value),
                "uid" if !value.is_empty() => options.precondition_uid = Some(value),
                "resourceVersion" if !value.is_empty() => options.precondition_resource_version = Some(value),
                _ => {}
            }
        }
        Ok((options, policy, dry_runs))
    }

    fn from_body(body: metav1::DeleteOptions<'_>) -> Unchecked {
        let options = DeleteOptions {
            grace_period_s: body.grace_period_seconds(),
            precondition_uid: body.preconditions().uid().map(str::to_owned),
            precondition_resource_version: body.preconditions().resource_version().map(str::to_owned),
            orphan_dependents: body.orphan_dependents(),
            ignores_read_error: body.ignore_store_read_error_with_cluster_breaking_potential() == Some(true),
            ..DeleteOptions::default()
        };
        let dry_runs = body.dry_run().iter().map(str::to_owned).collect();
        (options, body.propagation_policy().map(str::to_owned), dry_runs)
    }
}

/// With the texts of `propagationPolicy` and `dryRun`.
type Unchecked = (DeleteOptions, Option<String>, Vec<String>);

impl Raw {
    fn parse(query: &str) -> Result<Raw, Status> {
        let mut raw = Raw::default();
        for (name, value) in parameters(query, LISTS) {
            match name.as_str() {
                "labelSelector" => raw.label_selector = value,
                "fieldSelector" => raw.field_selector = value,
                "resourceVersion" => raw.resource_version = value,
                "resourceVersionMatch" => raw.matching = value,
                "continue" => raw.continue_token = value,
                "limit" => raw.limit = integer(&value)?,
                "timeoutSeconds" if !value.is_empty() => {
                    raw.timeout_s = u64::try_from(integer(&value)?).ok().filter(|timeout_s| *timeout_s > 0);
                    raw.timeout_s = raw.timeout_s.map(|timeout_s| timeout_s.min(WATCH_S_MAX));
                }
                "allowWatchBookmarks" => raw.bookmarks = boolean(&value),
                "sendInitialEvents" => raw.initial_events = Some(boolean(&value)),
                _ => {}
            }
        }
        Ok(raw)
    }
}

/// Parses a resource version: a decimal revision, or "" for `None`.
pub fn revision(text: &str) -> Result<Option<i64>, Status> {
    parse_revision(text).map_err(|error| Status::unforeseen(error.to_string()))
}

/// The `resourceVersion` of an object that a client sends; 0 if it has none.
pub fn object_version(text: &str) -> Result<u64, Status> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse().map_err(|_| {
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
        let why = if is_number { "value out of range" } else { "invalid syntax" };
        Status::unforeseen(format!("strconv.ParseUint: parsing {}: {why}", quote(text)))
    })
}

fn parse_revision(text: &str) -> Result<Option<i64>, Box<FieldError>> {
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = text.parse::<u64>().ok().and_then(|revision| i64::try_from(revision).ok());
    parsed.map(Some).ok_or_else(|| {
        let why = format!("strconv.ParseUint: parsing \"{text}\": invalid syntax");
        Box::new(FieldError::invalid(&Path::new("resourceVersion"), text, why))
    })
}

fn refuse(errors: &[FieldError]) -> Result<(), Status> {
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(GroupKind::new("meta.k8s.io", "ListOptions"), "", errors)),
    }
}

pub fn invalid_delete(errors: &[FieldError]) -> Status {
    Status::invalid(GroupKind::new("meta.k8s.io", "DeleteOptions"), "", errors)
}

fn dry_run(values: Vec<String>, errors: &mut Vec<FieldError>) -> bool {
    let is_asked = !values.is_empty();
    if values.iter().any(|value| value != "All") {
        errors.push(FieldError::not_supported(&Path::new("dryRun"), values, &["All"]));
    }
    is_asked
}

fn propagation(value: &str) -> Option<Propagation> {
    match value {
        "Orphan" => Some(Propagation::Orphan),
        "Background" => Some(Propagation::Background),
        "Foreground" => Some(Propagation::Foreground),
        _ => None,
    }
}

/// As upstream, an empty value means true.
pub fn boolean(value: &str) -> bool {
    !matches!(value.to_ascii_lowercase().as_str(), "false" | "0")
}

fn integer(value: &str) -> Result<i64, Status> {
    value
        .parse()
        .map_err(|_| Status::bad_request(format!("strconv.ParseInt: parsing \"{value}\": invalid syntax")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_versions_of_a_list_mean_what_upstream_says() {
        for (query, freshness, limit) in [
            ("", Freshness::Consistent, 0),
            ("limit=5", Freshness::Consistent, 5),
            ("resourceVersion=0&limit=5", Freshness::Any, 0),
            ("resourceVersion=7", Freshness::NotOlderThan(7), 0),
            ("resourceVersion=7&limit=5", Freshness::Exact(7), 5),
            ("resourceVersion=7&limit=5&resourceVersionMatch=NotOlderThan", Freshness::NotOlderThan(7), 5),
            ("resourceVersion=7&resourceVersionMatch=Exact", Freshness::Exact(7), 0),
        ] {
            let options = ListOptions::parse(query).unwrap();
            assert_eq!((options.freshness, options.limit), (freshness, limit), "{query}");
        }
    }

    #[test]
    fn combinations_that_make_no_sense_are_refused_with_upstreams_text() {
        for (query, message) in [
            (
                "resourceVersionMatch=Exact",
                "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided",
            ),
            (
                "resourceVersion=0&resourceVersionMatch=Exact",
                "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
            ),
            (
                "resourceVersion=1&resourceVersionMatch=Foo",
                "ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Unsupported value: \"Foo\": supported values: \"Exact\", \"NotOlderThan\", \"\"",
            ),
            (
                "sendInitialEvents=true",
                "ListOptions.meta.k8s.io \"\" is invalid: sendInitialEvents: Forbidden: sendInitialEvents is forbidden for list",
            ),
        ] {
            let status = ListOptions::parse(query).unwrap_err();
            assert_eq!((status.code, status.message.as_str()), (422, message), "{query}");
        }
        let twice = ListOptions::parse("fieldSelector=a%3Db&fieldSelector=&limit=1&limit=2").unwrap();
        assert_eq!((twice.field_selector.as_str(), twice.limit), ("a=b", 1), "the first one counts");
        assert_eq!(ListOptions::parse("continue=x&resourceVersion=5").unwrap_err().code, 400);
        assert_eq!(ListOptions::parse("resourceVersion=five").unwrap_err().code, 400);
        assert_eq!(ListOptions::parse("limit=five").unwrap_err().code, 400);
    }

    #[test]
    fn a_watch_begins_with_the_state_unless_it_names_a_revision() {
        for (query, initial) in [
            ("watch=1", true),
            ("resourceVersion=0", true),
            ("resourceVersion=5", false),
            ("sendInitialEvents=true&resourceVersionMatch=NotOlderThan&resourceVersion=5", true),
            ("sendInitialEvents=false&resourceVersionMatch=NotOlderThan", false),
        ] {
            assert_eq!(WatchOptions::parse(query).unwrap().initial_events, initial, "{query}");
        }
        assert_eq!(WatchOptions::parse("sendInitialEvents=true").unwrap_err().code, 422);
        assert_eq!(WatchOptions::parse("resourceVersionMatch=NotOlderThan").unwrap_err().code, 422);
    }

    #[test]
    fn delete_options_come_from_the_body_or_the_query() {
        let body = serde_json::json!({"gracePeriodSeconds": 0, "propagationPolicy": "Foreground", "preconditions": {"uid": "u"}});
        let options = DeleteOptions::parse("gracePeriodSeconds=9", Some(&body)).unwrap();
        assert_eq!(options.grace_period_s, Some(0));
        assert_eq!(options.propagation, Some(Propagation::Foreground));
        assert_eq!(options.precondition_uid.as_deref(), Some("u"));
        assert_eq!(
            DeleteOptions::parse("gracePeriodSeconds=9&dryRun=All", None).unwrap().grace_period_s,
            Some(9)
        );
        assert_eq!(DeleteOptions::parse("propagationPolicy=Sometimes", None).unwrap_err().code, 422);
    }
}
