//! ABAC policies from a file with one JSON object per line (`--authorization-policy-file`).
//!
//! A policy names a user or a group and its permissions: `abac.authorization.kubernetes.io/v1beta1`, or the older form
//! without a version. Source: pkg/auth/authorizer/abac.
//! Invariant: an invalid line prevents the start; later, the previous policies stay in use.
//! Not here: reloading the file (`crates/apiserver/apiconfig`).

use std::path::{Path, PathBuf};

use apimachinery::Value;
use apirequest::User;
use apirequest::user::GROUP_AUTHENTICATED;

use super::rules::Rule;
use super::{Attributes, Decision};

const API_VERSION: &str = "abac.authorization.kubernetes.io/v1beta1";
const ALL: &str = "*";

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("cannot read policy file {}: {source}", .path.display())]
    Open { path: PathBuf, source: std::io::Error },
    #[error("error reading policy file {}, line {line}: {source}", .path.display())]
    Line { path: PathBuf, line: usize, source: LineError },
}

/// Values are in JSON.
#[derive(Debug, thiserror::Error)]
pub(super) enum LineError {
    #[error(transparent)]
    Json(serde_json::Error),
    #[error("no kind {kind} is registered for version {version}")]
    UnknownKind { kind: String, version: String },
    #[error("{field} must be {expected}, not {found}")]
    Type { field: &'static str, expected: &'static str, found: String },
}

#[derive(Debug, Default)]
pub(super) struct Policies(Vec<Policy>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Policy {
    user: String,
    group: String,
    readonly: bool,
    namespace: String,
    resource: String,
    api_group: String,
    path: String,
}

impl Policies {
    pub(super) fn read(path: &Path) -> Result<Policies, ReadError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ReadError::Open { path: path.to_owned(), source })?;
        Policies::parse(&text).map_err(|(line, source)| ReadError::Line {
            path: path.to_owned(),
            line,
            source,
        })
    }

    /// The error is the line's number and what is wrong with it.
    fn parse(text: &str) -> Result<Policies, (usize, LineError)> {
        let mut policies = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let value: Value =
                serde_json::from_str(line).map_err(|error| (index + 1, LineError::Json(error)))?;
            policies.push(Policy::of(&value).map_err(|why| (index + 1, why))?);
        }
        Ok(Policies(policies))
    }

    pub(super) fn decide(&self, attributes: &Attributes<'_>) -> Decision {
        match self.0.iter().any(|policy| policy.allows(attributes)) {
            true => Decision::Allow(String::new()),
            false => Decision::NoOpinion("No policy matched.".to_owned()),
        }
    }

    /// A user's permissions in a namespace, as rules.
    pub(super) fn rules_for(&self, user: &User, namespace: &str) -> Vec<Rule> {
        let one = |text: &str| vec![text.to_owned()];
        let mut rules = Vec::new();
        let about = |policy: &&Policy| {
            policy.is_for(user) && (policy.namespace == ALL || policy.namespace == namespace)
        };
        for policy in self.0.iter().filter(about) {
            let verbs: &[&str] = if policy.readonly { &["get", "list", "watch"] } else { &[ALL] };
            let verbs: Vec<String> = verbs.iter().map(|verb| (*verb).to_owned()).collect();
            if !policy.resource.is_empty() {
                let (api_groups, resources) = (one(&policy.api_group), one(&policy.resource));
                rules.push(Rule { verbs: verbs.clone(), api_groups, resources, ..Rule::default() });
            }
            if !policy.path.is_empty() {
                rules.push(Rule { verbs, non_resource_urls: one(&policy.path), ..Rule::default() });
            }
        }
        rules
    }
}

impl Policy {
    fn of(value: &Value) -> Result<Policy, LineError> {
        let is_old = value.get("apiVersion").is_none() && value.get("kind").is_none();
        if !is_old && (value["apiVersion"] != API_VERSION || value["kind"] != "Policy") {
            let (version, kind) = (value["apiVersion"].to_string(), value["kind"].to_string());
            return Err(LineError::UnknownKind { kind, version });
        }
        let spec = if is_old { value } else { &value["spec"] };
        let text = |field: &'static str| match &spec[field] {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text.clone()),
            other => Err(LineError::Type { field, expected: "a string", found: other.to_string() }),
        };
        let readonly = match &spec["readonly"] {
            Value::Null => false,
            Value::Bool(readonly) => *readonly,
            other => {
                return Err(LineError::Type {
                    field: "readonly",
                    expected: "true or false",
                    found: other.to_string(),
                });
            }
        };
        let mut policy = Policy {
            user: text("user")?,
            group: text("group")?,
            readonly,
            namespace: text("namespace")?,
            resource: text("resource")?,
            api_group: text("apiGroup")?,
            path: text("nonResourcePath")?,
        };
        let nobody = policy.user.is_empty() && policy.group.is_empty();
        if policy.user == ALL || policy.group == ALL || is_old && nobody {
            policy.group = GROUP_AUTHENTICATED.to_owned();
            policy.user = String::new();
        }
        if is_old {
            let everything = policy.namespace.is_empty() && policy.resource.is_empty();
            policy.path = if everything { ALL.to_owned() } else { String::new() };
            policy.api_group = ALL.to_owned();
            for field in [&mut policy.namespace, &mut policy.resource] {
                if field.is_empty() {
                    *field = ALL.to_owned();
                }
            }
        }
        Ok(policy)
    }

    fn is_for(&self, user: &User) -> bool {
        let names_one = !self.user.is_empty() || !self.group.is_empty();
        names_one
            && (self.user.is_empty() || self.user == user.name)
            && (self.group.is_empty() || user.is_in(&self.group))
    }

    fn allows(&self, attributes: &Attributes<'_>) -> bool {
        let is = |own: &str, asked: &str| own == ALL || own == asked;
        let reads = matches!(attributes.verb, "get" | "list" | "watch");
        if !self.is_for(attributes.user) || self.readonly && !reads {
            return false;
        }
        if attributes.is_resource {
            return is(&self.namespace, attributes.namespace)
                && is(&self.resource, attributes.resource)
                && is(&self.api_group, attributes.api_group);
        }
        let prefix = self.path.strip_suffix('*').map(|prefix| prefix.trim_end_matches('*'));
        is(&self.path, attributes.path) || prefix.is_some_and(|prefix| attributes.path.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"
# the manager reads pods everywhere
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "bob", "namespace": "*", "resource": "pods", "readonly": true}}
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"group": "dev", "namespace": "projects", "resource": "*", "apiGroup": "*"}}
{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {"user": "*", "nonResourcePath": "/version*", "readonly": true}}
{"user": "old"}
"#;

    #[test]
    fn a_policy_allows_what_it_names_and_silence_allows_nothing() {
        let policies = Policies::parse(FILE).unwrap();
        for (user, groups, verb, api_group, resource, namespace, path, expected) in [
            ("bob", &[][..], "list", "", "pods", "any", "", true),
            ("bob", &[], "create", "", "pods", "any", "", false),
            ("bob", &[], "list", "", "secrets", "any", "", false),
            ("bob", &[], "list", "apps", "pods", "any", "", false),
            ("ann", &["dev"], "delete", "apps", "deployments", "projects", "", true),
            ("ann", &["dev"], "delete", "apps", "deployments", "other", "", false),
            ("ann", &["system:authenticated"], "get", "", "", "", "/version/x", true),
            ("ann", &["system:authenticated"], "post", "", "", "", "/version", false),
            ("system:anonymous", &["system:unauthenticated"], "get", "", "", "", "/version", false),
            ("old", &[], "delete", "x", "anything", "any", "", true),
            ("old", &[], "get", "", "", "", "/metrics", true),
        ] {
            let user = User::new(user, groups);
            let is_resource = path.is_empty();
            let attributes = Attributes {
                verb,
                api_group,
                resource,
                namespace,
                path,
                is_resource,
                ..Attributes::of_user(&user)
            };
            let allowed = matches!(policies.decide(&attributes), Decision::Allow(_));
            assert_eq!(allowed, expected, "{} {verb} {resource}{path}", user.name);
        }
        let rules = policies.rules_for(&User::new("bob", &[]), "any");
        assert_eq!((rules.len(), rules[0].verbs.len()), (1, 3));
    }

    #[test]
    fn a_line_that_cannot_be_read_is_named() {
        for line in
            ["{", r#"{"kind":"Policy","apiVersion":"v9"}"#, r#"{"user": 5}"#, r#"{"readonly": "yes"}"#]
        {
            assert_eq!(Policies::parse(&format!("\n{line}")).unwrap_err().0, 2, "{line}");
        }
    }
}
