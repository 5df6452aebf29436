//! Reads the file with the authorization modes and their webhooks: `AuthorizationConfiguration`.
//!
//! Rules and texts are upstream's (apiserver pkg/apis/apiserver/validation, kubeapiserver authorizer/reload.go).
//! Not here: the modes themselves.

use std::path::{Path, PathBuf};
use std::time::Duration;

use apiconfig::config::{AuthorizationMode, WebhookAuthorizationConfig};
use apiconfig::{config_file, webhook};
use apimachinery::names;
use apimachinery::status::{FieldError, Path as Field, aggregate};
use apirequest::BoxError;
use serde::Deserialize;

use super::webhook::{Conditions, ResponseCache, Webhook};

const TTL_AUTHORIZED: Duration = Duration::from_secs(5 * 60);
const TTL_UNAUTHORIZED: Duration = Duration::from_secs(30);
const VERSIONS: &[&str] = &["v1", "v1beta1", "v1alpha1"];
const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];

#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error("{}: {source}", .path.display())]
    Open { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Decode(#[from] config_file::DecodeError),
    #[error("{}", aggregate(.0))]
    Invalid(Vec<FieldError>),
    /// One text for each built-in authorizer that is not named after its type
    #[error("{}", apiconfig::aggregate(.0))]
    Misnamed(Vec<String>),
}

/// A mode in the file.
pub(super) enum Entry {
    Mode(AuthorizationMode),
    Webhook(Box<Webhook>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    authorizers: Vec<Authorizer>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
#[derive(Default)]
struct Authorizer {
    #[serde(rename = "type")]
    type_: String,
    name: String,
    webhook: Option<Settings>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Settings {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: String,
    cache_authorized_requests: Option<bool>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: String,
    cache_unauthorized_requests: Option<bool>,
    timeout: String,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: Connection,
    match_conditions: Vec<Condition>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Connection {
    #[serde(rename = "type")]
    type_: String,
    kube_config_file: Option<PathBuf>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Condition {
    expression: String,
}

pub(super) fn read(path: &Path) -> Result<Vec<Entry>, FileError> {
    parse(&std::fs::read(path).map_err(|source| FileError::Open { path: path.to_owned(), source })?)
}

fn parse(text: &[u8]) -> Result<Vec<Entry>, FileError> {
    let file: File = config_file::read(text, "AuthorizationConfiguration", VERSIONS)?;
    let (mut modes, mut errors, mut misnamed) = (Vec::new(), Vec::new(), Vec::new());
    let list = Field::new("authorizers");
    if file.authorizers.is_empty() {
        errors.push(FieldError::required(&list, "at least one authorization mode must be defined"));
    }
    for (index, authorizer) in file.authorizers.iter().enumerate() {
        let (field, before) = (list.index(index), &file.authorizers[..index]);
        let type_ = authorizer.type_.as_str();
        let type_field = field.child("type");
        let Some(mode) = AuthorizationMode::named(type_) else {
            errors.push(match type_ {
                "" => FieldError::required(&type_field, ""),
                other => FieldError::not_supported(&type_field, other, AuthorizationMode::NAMES),
            });
            continue;
        };
        if mode != AuthorizationMode::Webhook && before.iter().any(|other| other.type_ == type_) {
            errors.push(FieldError::duplicate(&type_field, type_));
            continue;
        }
        errors.extend(check_name(&authorizer.name, before, &field));
        let webhook = field.child("webhook");
        match (&authorizer.webhook, mode) {
            (None, AuthorizationMode::Webhook) => {
                errors.push(FieldError::required(&webhook, "required when type=Webhook"));
            }
            (Some(settings), AuthorizationMode::Webhook) => match settings.open(&field) {
                Ok(webhook) => modes.push(Entry::Webhook(Box::new(webhook))),
                Err(found) => errors.extend(found),
            },
            (other, mode) => {
                if other.is_some() {
                    let why = "may only be specified when type=Webhook";
                    errors.push(FieldError::invalid(&webhook, "non-null", why));
                }
                let expected = type_.to_ascii_lowercase();
                if expected != authorizer.name {
                    let name = &authorizer.name;
                    misnamed
                        .push(format!("expected name {expected} for authorizer {type_} instead of {name}"));
                }
                modes.push(Entry::Mode(mode));
            }
        }
    }
    match (errors.is_empty(), misnamed.is_empty()) {
        (false, _) => Err(FileError::Invalid(errors)),
        (true, false) => Err(FileError::Misnamed(misnamed)),
        (true, true) => Ok(modes),
    }
}

fn check_name(name: &str, before: &[Authorizer], field: &Field<'_>) -> Option<FieldError> {
    let field = field.child("name");
    if name.is_empty() {
        return Some(FieldError::required(&field, ""));
    }
    if before.iter().any(|other| other.name == name) {
        return Some(FieldError::duplicate(&field, name));
    }
    let errors = names::dns1123_subdomain(name);
    let why = || format!("authorizer name is invalid: {}", errors.join(", "));
    (!errors.is_empty()).then(|| FieldError::invalid(&field, name, why()))
}

impl Settings {
    /// `field`: the authorizer's; upstream leaves out `webhook`.
    fn open(&self, field: &Field<'_>) -> Result<Webhook, Vec<FieldError>> {
        let mut errors = Vec::new();
        let mut duration = |name: &str, text: &str, default: Option<Duration>, range: &str| {
            let field = field.child(name);
            match (text, default) {
                ("" | "0" | "0s", Some(default)) => default,
                ("" | "0" | "0s", None) => {
                    errors.push(FieldError::required(&field, ""));
                    Duration::ZERO
                }
                _ => apiconfig::go_duration(text).unwrap_or_else(|_| {
                    errors.push(FieldError::invalid(&field, text, range));
                    Duration::ZERO
                }),
            }
        };
        let timeout = duration("timeout", &self.timeout, None, "must be > 0s and <= 30s");
        let authorized_ttl =
            duration("authorizedTTL", &self.authorized_ttl, Some(TTL_AUTHORIZED), "must be > 0s");
        let unauthorized_ttl =
            duration("unauthorizedTTL", &self.unauthorized_ttl, Some(TTL_UNAUTHORIZED), "must be > 0s");
        if timeout > webhook::TIMEOUT {
            let why = "must be > 0s and <= 30s";
            errors.push(FieldError::invalid(&field.child("timeout"), self.timeout.as_str(), why));
        }
        let mut one_of = |name: &str, value: &str, known: &[&str], why_required: Option<&str>| {
            let field = field.child(name);
            match (value, why_required) {
                ("", Some(why)) => errors.push(FieldError::required(&field, why)),
                ("", None) => {}
                (value, _) if known.contains(&value) => {}
                (value, _) => errors.push(FieldError::not_supported(&field, value, known)),
            }
        };
        one_of("subjectAccessReviewVersion", &self.subject_access_review_version, REVIEW_VERSIONS, Some(""));
        let needs_version =
            (!self.match_conditions.is_empty()).then_some("required if match conditions are specified");
        let version = &self.match_condition_subject_access_review_version;
        one_of("matchConditionSubjectAccessReviewVersion", version, &["v1"], needs_version);
        one_of("failurePolicy", &self.failure_policy, &["NoOpinion", "Deny"], Some(""));
        let endpoint = self.connection_info.open(field).map_err(|error| errors.push(error)).ok();
        let conditions: Vec<String> =
            self.match_conditions.iter().map(|one| one.expression.clone()).collect();
        let conditions =
            Conditions::compile(&conditions, field).map_err(|found| errors.extend(found)).unwrap_or_default();
        let cached_for =
            |ttl: Duration, wanted: Option<bool>| if wanted == Some(false) { Duration::ZERO } else { ttl };
        match endpoint {
            Some(endpoint) if errors.is_empty() => Ok(Webhook {
                endpoint,
                version: review_version(&self.subject_access_review_version),
                timeout,
                authorized_ttl: cached_for(authorized_ttl, self.cache_authorized_requests),
                unauthorized_ttl: cached_for(unauthorized_ttl, self.cache_unauthorized_requests),
                denies_on_error: self.failure_policy == "Deny",
                conditions,
                cache: ResponseCache::default(),
            }),
            _ => Err(errors),
        }
    }
}

fn review_version(text: &str) -> &'static str {
    if text == "v1" { "v1" } else { "v1beta1" }
}

impl Connection {
    fn open(&self, field: &Field<'_>) -> Result<outbound::Endpoint, FieldError> {
        let info = field.child("connectionInfo");
        let (type_, file) = (info.child("type"), info.child("kubeConfigFile"));
        match (self.type_.as_str(), &self.kube_config_file) {
            ("", _) => Err(FieldError::required(&type_, "")),
            ("KubeConfigFile", None) => Err(FieldError::required(&file, "")),
            ("KubeConfigFile", Some(path)) if path.as_os_str().is_empty() => {
                Err(FieldError::required(&file, ""))
            }
            ("KubeConfigFile", Some(path)) => {
                let shown = path.display().to_string();
                if !path.is_absolute() {
                    return Err(FieldError::invalid(&file, shown, "must be an absolute path"));
                }
                webhook::endpoint(path)
                    .map_err(|why| FieldError::invalid(&file, shown, format!("error loading file: {why}")))
            }
            ("InClusterConfig", _) => {
                let why = "this server has no account in a cluster, use KubeConfigFile";
                Err(FieldError::invalid(&type_, "InClusterConfig", why))
            }
            (other, _) => {
                Err(FieldError::not_supported(&type_, other, &["InClusterConfig", "KubeConfigFile"]))
            }
        }
    }
}

/// The webhook configured by flags.
pub(super) fn of_flags(config: &WebhookAuthorizationConfig) -> Result<Webhook, BoxError> {
    Ok(Webhook {
        endpoint: webhook::endpoint(&config.kubeconfig)?,
        version: review_version(&config.version),
        timeout: webhook::TIMEOUT,
        authorized_ttl: config.authorized_ttl,
        unauthorized_ttl: config.unauthorized_ttl,
        denies_on_error: false,
        conditions: Conditions::default(),
        cache: ResponseCache::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn modes(authorizers: &str) -> Result<Vec<String>, FileError> {
        let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\nauthorizers: ";
        let named = |named: &Entry| match named {
            Entry::Mode(mode) => format!("{mode:?}"),
            Entry::Webhook(webhook) => format!("{} {:?}", webhook.version, webhook.authorized_ttl),
        };
        Ok(parse(format!("{head}{authorizers}").as_bytes())?.iter().map(named).collect())
    }

    #[test]
    fn modes_stand_in_the_order_of_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kubeconfig");
        let kubeconfig = "{current-context: a, contexts: [{name: a, context: {cluster: a}}], \
                          clusters: [{name: a, cluster: {server: 'http://127.0.0.1:1'}}]}";
        std::fs::write(&path, kubeconfig).unwrap();
        let webhook = format!(
            "{{type: Webhook, name: w, webhook: {{timeout: 3s, subjectAccessReviewVersion: v1, failurePolicy: Deny, \
             matchConditionSubjectAccessReviewVersion: v1, matchConditions: [{{expression: request.user != ''}}], \
             connectionInfo: {{type: KubeConfigFile, kubeConfigFile: {}}}}}}}",
            path.display()
        );
        let found =
            modes(&format!("[{webhook}, {{type: Node, name: node}}, {{type: RBAC, name: rbac}}]")).unwrap();
        assert_eq!(found, ["v1 300s", "Node", "Rbac"]);
    }

    #[test]
    fn mistakes_are_named_in_upstreams_words() {
        for (authorizers, expected) in [
            ("[]", "authorizers: Required value: at least one authorization mode must be defined"),
            ("[{name: a}]", "authorizers[0].type: Required value"),
            (
                "[{type: XBAC, name: a}]",
                "Unsupported value: \"XBAC\": supported values: \"ABAC\", \"AlwaysAllow\"",
            ),
            ("[{type: RBAC, name: other}]", "expected name rbac for authorizer RBAC instead of other"),
            (
                "[{type: RBAC, name: rbac}, {type: RBAC, name: b}]",
                "authorizers[1].type: Duplicate value: \"RBAC\"",
            ),
            ("[{type: RBAC, name: rbac, webhook: {}}]", "may only be specified when type=Webhook"),
            (
                "[{type: Webhook, name: w}]",
                "authorizers[0].webhook: Required value: required when type=Webhook",
            ),
            ("[{type: Webhook, name: w, webhook: {timeout: 1m}}]", "must be > 0s and <= 30s"),
            ("[{type: Webhook, name: w, webhook: {}}]", "authorizers[0].connectionInfo.type: Required value"),
            (
                "[{type: Webhook, name: w, webhook: {matchConditions: [{expression: request.nobody}]}}]",
                "compilation failed: ERROR: <input>:1:8: undefined field 'nobody'",
            ),
            (
                "[{type: Webhook, name: w, webhook: {matchConditions: [{expression: request.user}]}}]",
                "must evaluate to bool but got string",
            ),
            ("[{type: RBAC, name: rbac, extra: 1}]", "strict decoding error: unknown field `extra`"),
        ] {
            let why = modes(authorizers).unwrap_err().to_string();
            assert!(why.contains(expected), "{authorizers}: {why}");
        }
    }
}
