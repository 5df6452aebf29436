//! Audit policies (`audit.k8s.io/v1` `Policy`), which select the requests and data to record.
//!
//! The first matching rule decides. Source: apiserver pkg/audit/policy, pkg/apis/audit/validation.
//! Not here: the content of an event (`event.rs`), its outputs (`sinks.rs`).

use std::path::{Path, PathBuf};

use apimachinery::status::{FieldError, Path as Field, aggregate};
use apimachinery::{Value, names, yaml};
use apirequest::{RequestInfo, User};
use serde_json::json;
use tracing::warn;

const LEVELS: &[&str] = &["None", "Metadata", "Request", "RequestResponse"];
const STAGES: &[&str] = &["RequestReceived", "ResponseStarted", "ResponseComplete", "Panic"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

impl Level {
    pub(crate) fn name(self) -> &'static str {
        LEVELS[self as usize]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

impl Stage {
    pub(crate) fn name(self) -> &'static str {
        STAGES[self as usize]
    }
}

/// The settings for one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) level: Level,
    /// One bit a stage.
    omitted: u8,
    pub(crate) omit_managed_fields: bool,
}

impl Decision {
    /// The level without a policy.
    pub(crate) const METADATA: Decision = Decision {
        level: Level::Metadata,
        omitted: 1 << Stage::RequestReceived as u8,
        omit_managed_fields: false,
    };

    pub(crate) fn records(self, stage: Stage) -> bool {
        self.level > Level::None && self.omitted & (1 << stage as u8) == 0
    }
}

#[derive(Debug)]
pub(crate) struct Policy {
    rules: Vec<Rule>,
    /// For requests that no rule matches.
    otherwise: Decision,
}

#[derive(Debug)]
struct Rule {
    decision: Decision,
    users: Vec<String>,
    groups: Vec<String>,
    verbs: Vec<String>,
    namespaces: Vec<String>,
    resources: Vec<Resources>,
    paths: Vec<String>,
}

#[derive(Debug)]
struct Resources {
    group: String,
    resources: Vec<String>,
    names: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("loading audit policy file: failed to read file path \"{path}\": {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("loading audit policy file: {source}: from file {path}")]
    Parse { path: PathBuf, source: ParseError },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseError {
    #[error("failed decoding: {0}")]
    Yaml(#[from] yaml::DecodeError),
    /// Both as JSON.
    #[error("unknown group version field {version}, Kind={kind} in policy")]
    UnknownKind { version: String, kind: String },
    #[error("{}", aggregate(.0))]
    Invalid(Vec<FieldError>),
    #[error("loaded illegal policy with 0 rules")]
    NoRules,
}

impl Policy {
    pub(crate) fn read(path: &Path) -> Result<Policy, LoadError> {
        let text = std::fs::read(path).map_err(|source| LoadError::Read { path: path.to_owned(), source })?;
        Policy::parse(&text).map_err(|source| LoadError::Parse { path: path.to_owned(), source })
    }

    fn parse(text: &[u8]) -> Result<Policy, ParseError> {
        let (policy, duplicates) = yaml::decode(text)?;
        for error in duplicates {
            warn!(error, "the audit policy contains errors");
        }
        if policy["apiVersion"] != "audit.k8s.io/v1" || policy["kind"] != "Policy" {
            let (version, kind) = (policy["apiVersion"].to_string(), policy["kind"].to_string());
            return Err(ParseError::UnknownKind { version, kind });
        }
        let errors = validate(&policy);
        if !errors.is_empty() {
            return Err(ParseError::Invalid(errors));
        }
        if list(&policy["rules"]).is_empty() {
            return Err(ParseError::NoRules);
        }
        let omitted = stages(&policy["omitStages"]);
        let omit_managed_fields = policy["omitManagedFields"] == true;
        let rule = |rule: &Value| Rule {
            decision: Decision {
                level: match rule["level"].as_str() {
                    Some("Metadata") => Level::Metadata,
                    Some("Request") => Level::Request,
                    Some("RequestResponse") => Level::RequestResponse,
                    _ => Level::None,
                },
                omitted: omitted | stages(&rule["omitStages"]),
                omit_managed_fields: rule["omitManagedFields"].as_bool().unwrap_or(omit_managed_fields),
            },
            users: texts(&rule["users"]),
            groups: texts(&rule["userGroups"]),
            verbs: texts(&rule["verbs"]),
            namespaces: texts(&rule["namespaces"]),
            resources: list(&rule["resources"])
                .iter()
                .map(|resources| Resources {
                    group: resources["group"].as_str().unwrap_or_default().to_owned(),
                    resources: texts(&resources["resources"]),
                    names: texts(&resources["resourceNames"]),
                })
                .collect(),
            paths: texts(&rule["nonResourceURLs"]),
        };
        let otherwise = Decision { level: Level::None, omitted, omit_managed_fields };
        Ok(Policy { rules: list(&policy["rules"]).iter().map(rule).collect(), otherwise })
    }

    /// `caller`: `None` if authentication failed.
    pub(crate) fn decide(&self, caller: Option<&User>, info: &RequestInfo) -> Decision {
        let rule = self.rules.iter().find(|rule| rule.matches(caller, info));
        rule.map_or(self.otherwise, |rule| rule.decision)
    }
}

fn texts(value: &Value) -> Vec<String> {
    list(value).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn stages(value: &Value) -> u8 {
    let bit = |stage: &Value| STAGES.iter().position(|known| stage == known).map_or(0, |at| 1 << at);
    list(value).iter().map(bit).fold(0, |all, one| all | one)
}

impl Rule {
    fn matches(&self, caller: Option<&User>, info: &RequestInfo) -> bool {
        let has = |own: &[String], wanted: &str| own.iter().any(|one| one == wanted);
        if !self.users.is_empty() && !caller.is_some_and(|caller| has(&self.users, &caller.name)) {
            return false;
        }
        let in_group = |caller: &User| caller.groups.iter().any(|group| has(&self.groups, group));
        if !self.groups.is_empty() && !caller.is_some_and(in_group) {
            return false;
        }
        if !self.verbs.is_empty() && !has(&self.verbs, &info.verb) {
            return false;
        }
        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return info.is_resource
                && (self.namespaces.is_empty() || has(&self.namespaces, &info.namespace))
                && (self.resources.is_empty() || self.resources.iter().any(|one| one.matches(info)));
        }
        self.paths.is_empty()
            || !info.is_resource && self.paths.iter().any(|own| path_matches(own, &info.path))
    }
}

impl Resources {
    fn matches(&self, info: &RequestInfo) -> bool {
        if self.group != info.api_group && self.group != "*" {
            return false;
        }
        if self.resources.is_empty() {
            return true;
        }
        let is_named = self.names.is_empty() || self.names.contains(&info.name);
        is_named
            && self.resources.iter().any(|own| match own.split_once('/') {
                None => own == "*" || own == &info.resource && info.subresource.is_empty(),
                Some(("*", subresource)) => subresource == info.subresource,
                Some((resource, "*")) => resource == info.resource,
                Some((resource, subresource)) => resource == info.resource && subresource == info.subresource,
            })
    }
}

fn path_matches(own: &str, path: &str) -> bool {
    own == path || own.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix.trim_end_matches('*')))
}

fn validate(policy: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let omitted = |value: &Value, field: &Field<'_>, errors: &mut Vec<FieldError>| {
        for (index, stage) in list(value).iter().enumerate() {
            if !STAGES.iter().any(|known| stage == known) {
                let why = format!("allowed stages are {}", STAGES.join(","));
                errors.push(FieldError::invalid(&field.index(index), stage.clone(), why));
            }
        }
    };
    omitted(&policy["omitStages"], &Field::new("omitStages"), &mut errors);
    let rules = Field::new("rules");
    for (index, rule) in list(&policy["rules"]).iter().enumerate() {
        let field = rules.index(index);
        let level = field.child("level");
        match rule["level"].as_str().unwrap_or_default() {
            "" => errors.push(FieldError::required(&level, "")),
            known if LEVELS.contains(&known) => {}
            other => errors.push(FieldError::not_supported(&level, other, LEVELS)),
        }
        let urls = field.child("nonResourceURLs");
        for (index, url) in texts(&rule["nonResourceURLs"]).iter().enumerate().filter(|(_, url)| *url != "*")
        {
            let mut refuse =
                |why: &str| errors.push(FieldError::invalid(&urls.index(index), url.as_str(), why));
            if !url.starts_with('/') {
                refuse("non-resource URL rules must begin with a '/' character");
            }
            if url.strip_suffix('*').unwrap_or(url).contains('*') {
                refuse("non-resource URL wildcards '*' must be the final character of the rule");
            }
        }
        let resources = field.child("resources");
        for one in list(&rule["resources"]) {
            let group = one["group"].as_str().unwrap_or_default();
            let problems =
                if matches!(group, "" | "*") { Vec::new() } else { names::dns1123_subdomain(group) };
            if !problems.is_empty() {
                errors.push(FieldError::invalid(&resources.child("group"), group, problems.join(",")));
            }
            if !list(&one["resourceNames"]).is_empty() && list(&one["resources"]).is_empty() {
                let why = "using resourceNames requires at least one resource";
                let names = one["resourceNames"].clone();
                errors.push(FieldError::invalid(&resources.child("resourceNames"), names, why));
            }
        }
        omitted(&rule["omitStages"], &field.child("omitStages"), &mut errors);
        let is_about_objects = !list(&rule["resources"]).is_empty() || !list(&rule["namespaces"]).is_empty();
        if is_about_objects && !list(&rule["nonResourceURLs"]).is_empty() {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.push(FieldError::invalid(&urls, json!(texts(&rule["nonResourceURLs"])), why));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::*;
    use apirequest::info;

    const POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: None
  users: [system:kube-proxy]
  verbs: [watch]
  resources: [{group: '', resources: [endpoints, services]}]
- level: None
  userGroups: [system:authenticated]
  nonResourceURLs: ['/api*', /version]
- level: Request
  resources: [{group: '', resources: [configmaps]}]
  namespaces: [kube-system]
- level: Metadata
  resources: [{group: '', resources: [secrets, 'pods/*']}]
  omitStages: [ResponseStarted]
- level: RequestResponse
  omitManagedFields: true
  resources: [{group: '*', resources: ['*/scale']}, {group: apps, resources: [deployments], resourceNames: [web]}]
";

    #[test]
    fn the_first_rule_that_matches_decides() {
        let policy = Policy::parse(POLICY.as_bytes()).unwrap();
        let authenticated = &["system:authenticated"][..];
        for (user, groups, uri, level) in [
            ("system:kube-proxy", authenticated, "/api/v1/services?watch=1", Level::None),
            ("system:kube-proxy", authenticated, "/api/v1/services", Level::None),
            ("jiang", authenticated, "/apis", Level::None),
            ("jiang", authenticated, "/api/v1/namespaces/kube-system/configmaps/x", Level::Request),
            ("jiang", authenticated, "/api/v1/namespaces/d/configmaps/x", Level::None),
            ("jiang", authenticated, "/api/v1/namespaces/d/secrets", Level::Metadata),
            ("jiang", authenticated, "/api/v1/namespaces/d/pods/x/exec", Level::Metadata),
            ("jiang", authenticated, "/api/v1/namespaces/d/pods/x", Level::Metadata),
            ("jiang", authenticated, "/apis/apps/v1/namespaces/d/deployments/web", Level::RequestResponse),
            ("jiang", authenticated, "/apis/apps/v1/namespaces/d/deployments/other", Level::None),
            (
                "jiang",
                authenticated,
                "/apis/apps/v1/namespaces/d/deployments/other/scale",
                Level::RequestResponse,
            ),
        ] {
            let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
            let info = info::parse(&Method::GET, path, query).unwrap();
            let decision = policy.decide(Some(&User::new(user, groups)), &info);
            assert_eq!(decision.level, level, "{user} {uri}");
            assert!(!decision.records(Stage::RequestReceived));
            let late = level != Level::None && !path.contains("secrets") && !path.contains("pods");
            assert_eq!(decision.records(Stage::ResponseStarted), late, "{uri}");
            assert_eq!(decision.omit_managed_fields, level == Level::RequestResponse, "{uri}");
        }
        let info = info::parse(&Method::GET, "/version", "").unwrap();
        assert_eq!(policy.decide(None, &info).level, Level::None);
    }

    #[test]
    fn a_policy_that_makes_no_sense_is_refused_in_upstreams_words() {
        let with = |rules: &str| format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: {rules}");
        for (text, expected) in [
            ("kind: Policy".to_owned(), "unknown group version field"),
            (with("[]"), "loaded illegal policy with 0 rules"),
            (with("[{}]"), "rules[0].level: Required value"),
            (
                with("[{level: All}]"),
                "rules[0].level: Unsupported value: \"All\": supported values: \"None\", \"Metadata\", \"Request\", \"RequestResponse\"",
            ),
            (with("[{level: None, nonResourceURLs: [x]}]"), "must begin with a '/' character"),
            (with("[{level: None, nonResourceURLs: ['/a*b']}]"), "must be the final character"),
            (with("[{level: None, nonResourceURLs: ['/a'], namespaces: [b]}]"), "cannot apply to both"),
            (
                with("[{level: None, omitStages: [Never]}]"),
                "allowed stages are RequestReceived,ResponseStarted,ResponseComplete,Panic",
            ),
            (with("[{level: None, resources: [{resourceNames: [a]}]}]"), "requires at least one resource"),
        ] {
            let why = Policy::parse(text.as_bytes()).unwrap_err().to_string();
            assert!(why.contains(expected), "{text}: {why}");
        }
    }
}
