//! Reads the file that configures the encryption of values: `EncryptionConfiguration`.
//!
//! Rules and texts are upstream's (apiserver pkg/apis/apiserver/validation/validation_encryption.go). Invariant: no
//! error contains a secret.

use std::path::{Path, PathBuf};
use std::time::Duration;

use apiconfig::config_file;
use apimachinery::status::{FieldError, Path as Field, aggregate};
use apimachinery::url::Url;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::json;

use super::ciphers::{Cipher, Key, Keys};
use super::{Kms, Provider, Rule};

const KMS_TIMEOUT: Duration = Duration::from_secs(3);
const EXPECTED: &str =
    "provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity";

#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("error reading encryption provider configuration file \"{path}\": {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("encryption provider configuration file \"{path}\" is empty")]
    Empty { path: PathBuf },
    #[error("encryption provider configuration file \"{path}\": {source}")]
    Parse { path: PathBuf, source: ParseError },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseError {
    #[error(transparent)]
    Decode(#[from] config_file::DecodeError),
    #[error("{}", aggregate(.0))]
    Invalid(Vec<FieldError>),
    #[error("resource \"{resource}\" is masked by earlier rule \"{mask}\"")]
    Masked { resource: String, mask: String },
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct File {
    resources: Vec<Entry>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Entry {
    resources: Vec<String>,
    providers: Vec<ProviderFields>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct ProviderFields {
    aesgcm: Option<KeyList>,
    aescbc: Option<KeyList>,
    secretbox: Option<KeyList>,
    identity: Option<Identity>,
    kms: Option<KmsFields>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Identity {}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct KeyList {
    keys: Vec<KeyFields>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct KeyFields {
    name: String,
    secret: String,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct KmsFields {
    api_version: String,
    name: String,
    cachesize: Option<i32>,
    endpoint: String,
    timeout: Option<String>,
}

pub(super) fn read(file: &Path) -> Result<Vec<Rule>, LoadError> {
    let path = || file.to_owned();
    let text = std::fs::read(file).map_err(|source| LoadError::Read { path: path(), source })?;
    if text.is_empty() {
        return Err(LoadError::Empty { path: path() });
    }
    parse(&text).map_err(|source| LoadError::Parse { path: path(), source })
}

pub(super) fn parse(text: &[u8]) -> Result<Vec<Rule>, ParseError> {
    let file: File = config_file::read(text, "EncryptionConfiguration", &["v1"])?;
    let root = Field::new("resources");
    if file.resources.is_empty() {
        return Err(ParseError::Invalid(vec![at_least_one(&root, "resources")]));
    }
    let (mut rules, mut errors, mut kms_names) = (Vec::new(), Vec::new(), Vec::new());
    for (index, entry) in file.resources.iter().enumerate() {
        let item = root.index(index);
        let (resources, providers) = (item.child("resources"), item.child("providers"));
        errors.extend(check_resources(&entry.resources, &resources));
        if entry.providers.is_empty() {
            errors.push(at_least_one(&providers, &providers.to_string()));
        }
        let mut built = Vec::new();
        for (index, provider) in entry.providers.iter().enumerate() {
            match provider.build(&providers.index(index), &mut kms_names) {
                Ok(provider) => built.push(provider),
                Err(found) => errors.extend(found),
            }
        }
        rules.push(Rule {
            resources: entry.resources.iter().map(|text| split(text)).collect(),
            providers: built,
        });
    }
    if !errors.is_empty() {
        return Err(ParseError::Invalid(errors));
    }
    check_order(&rules)?;
    Ok(rules)
}

fn at_least_one(field: &Field<'_>, what: &str) -> FieldError {
    FieldError::required(field, format!("at least one {what} is required"))
}

/// `deployments.apps`, `secrets`, `*.apps`, `*.` for the core group.
fn split(text: &str) -> (String, String) {
    let (resource, group) = text.split_once('.').unwrap_or((text, ""));
    (group.to_owned(), resource.to_owned())
}

/// Refuses a rule after one that covers it, because it would have no effect.
fn check_order(rules: &[Rule]) -> Result<(), ParseError> {
    let mut seen: Vec<&(String, String)> = Vec::new();
    for pair in rules.iter().flat_map(|rule| &rule.resources) {
        let (group, resource) = pair;
        for mask in [(group.as_str(), "*"), ("*", "*")] {
            if seen.iter().any(|(group, resource)| (group.as_str(), resource.as_str()) == mask) {
                let shown = |group: &str, resource: &str| match (group, resource) {
                    ("", "*") => "*.".to_owned(),
                    ("", resource) => resource.to_owned(),
                    (group, resource) => format!("{resource}.{group}"),
                };
                let (resource, mask) = (shown(group, resource), shown(mask.0, mask.1));
                return Err(ParseError::Masked { resource, mask });
            }
        }
        seen.push(pair);
    }
    Ok(())
}

fn check_resources(resources: &[String], field: &Field<'_>) -> Vec<FieldError> {
    if resources.is_empty() {
        return vec![at_least_one(field, &field.to_string())];
    }
    let mut errors = Vec::new();
    let pairs: Vec<(String, String)> = resources.iter().map(|text| split(text)).collect();
    let covers =
        |one: &(String, String), other: &(String, String)| one.1 == "*" && (one.0 == "*" || one.0 == other.0);
    let any = |test: &dyn Fn(usize, usize) -> bool| {
        (0..pairs.len()).any(|one| (0..pairs.len()).any(|other| one != other && test(one, other)))
    };
    if any(&|one, other| pairs[one] == pairs[other]) {
        let why = "the same resource cannot be specified multiple times";
        errors.push(FieldError::invalid(field, json!(resources), why));
    }
    if any(&|one, other| pairs[one] != pairs[other] && covers(&pairs[one], &pairs[other])) {
        let why = "using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed \
                   as they will be masked";
        errors.push(FieldError::invalid(field, json!(resources), why));
    }
    for (index, (text, (group, resource))) in resources.iter().zip(&pairs).enumerate() {
        let why = match (text.as_str(), group.as_str()) {
            (text, _) if text.to_lowercase() != text => "resource name should not contain capital letters",
            ("*", _) => {
                "use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources"
            }
            ("apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations", _) => {
                "resources which do not have REST API/s cannot be encrypted"
            }
            (_, "events.k8s.io") => {
                "'*.events.k8s.io' objects are stored using the 'events' API group in etcd. Use 'events' instead in \
                 the config file"
            }
            (_, "extensions") => "'extensions' group has been removed and cannot be used for encryption",
            (_, "*") if resource != "*" => "encrypting the same resource across groups is not supported",
            _ => continue,
        };
        errors.push(FieldError::invalid(&field.index(index), text.as_str(), why));
    }
    errors
}

impl ProviderFields {
    /// `kms_names`: names of the previous KMS providers.
    fn build(&self, field: &Field<'_>, kms_names: &mut Vec<String>) -> Result<Provider, Vec<FieldError>> {
        let lists = [
            (Cipher::AesGcm, "aesgcm", &self.aesgcm),
            (Cipher::AesCbc, "aescbc", &self.aescbc),
            (Cipher::Secretbox, "secretbox", &self.secretbox),
        ];
        let given = lists.iter().filter(|(_, _, list)| list.is_some()).count()
            + usize::from(self.identity.is_some())
            + usize::from(self.kms.is_some());
        let refuse = |why: &str| Err(vec![FieldError::invalid(field, "<omitted>", why)]);
        match given {
            0 => return refuse(EXPECTED),
            1 => {}
            _ => {
                return refuse(
                    "more than one provider specified in a single element, should split into different list elements",
                );
            }
        }
        if let Some(kms) = &self.kms {
            return kms.build(&field.child("kms"), kms_names).map(|kms| Provider::Kms(Box::new(kms)));
        }
        for (cipher, name, list) in lists {
            if let Some(list) = list {
                return list.build(cipher, &field.child(name)).map(Provider::Keys);
            }
        }
        Ok(Provider::Identity)
    }
}

impl KeyList {
    fn build(&self, cipher: Cipher, field: &Field<'_>) -> Result<Keys, Vec<FieldError>> {
        let list = field.child("keys");
        if self.keys.is_empty() {
            return Err(vec![at_least_one(&list, "keys")]);
        }
        let sizes: &[usize] = match cipher {
            Cipher::AesCbc => &[16, 24, 32],
            // Upstream also accepts 24, which our cryptographic library does not support.
            Cipher::AesGcm => &[16, 32],
            Cipher::Secretbox => &[32],
        };
        let (mut keys, mut errors) = (Vec::new(), Vec::new());
        for (index, key) in self.keys.iter().enumerate() {
            let item = list.index(index);
            let (name, secret) = (item.child("name"), item.child("secret"));
            if key.name.is_empty() {
                errors.push(FieldError::required(&name, "name is a mandatory field for a key"));
            }
            let refuse = |why: String| FieldError::invalid(&secret, "REDACTED", why);
            match STANDARD.decode(&key.secret) {
                _ if key.secret.is_empty() => {
                    errors.push(FieldError::required(&secret, "secret is a mandatory field for a key"));
                }
                Err(_) => errors.push(refuse("secrets must be base64 encoded".to_owned())),
                Ok(bytes) if !sizes.contains(&bytes.len()) => {
                    let (size, sizes) =
                        (bytes.len(), sizes.iter().map(usize::to_string).collect::<Vec<_>>().join(" "));
                    errors.push(refuse(format!(
                        "secret is not of the expected length, got {size}, expected one of [{sizes}]"
                    )));
                }
                Ok(secret) => keys.push(Key { name: key.name.clone(), secret }),
            }
        }
        if errors.is_empty() { Ok(Keys { cipher, keys }) } else { Err(errors) }
    }
}

impl KmsFields {
    fn build(&self, field: &Field<'_>, kms_names: &mut Vec<String>) -> Result<Kms, Vec<FieldError>> {
        let mut errors = Vec::new();
        let mut refuse = |name: &str, value: &str, why: String| {
            errors.push(FieldError::invalid(&field.child(name), value, why))
        };
        match self.api_version.as_str() {
            "v2" => {}
            // Also the default for a missing version.
            "" | "v1" => refuse(
                "apiVersion",
                "v1",
                "KMSv1 is deprecated and not supported by this server. Use KMSv2 instead.".to_owned(),
            ),
            other => {
                let why =
                    format!("unsupported apiVersion {other} for KMS provider, only v1 and v2 are supported");
                refuse("apiVersion", other, why);
            }
        }
        let name = self.name.as_str();
        if name.is_empty() {
            refuse("name", "", "name is a mandatory field for a provider".to_owned());
        } else if name.contains(':') {
            refuse("name", name, format!("invalid KMS provider name {name}, must not contain ':'"));
        } else if kms_names.iter().any(|other| other == name) {
            refuse("name", name, format!("duplicate KMS provider name {name}, names must be unique"));
        }
        kms_names.push(name.to_owned());
        if self.cachesize.is_some() {
            refuse("cachesize", "", "cachesize is not supported in v2".to_owned());
        }
        let timeout = match &self.timeout {
            None => KMS_TIMEOUT,
            Some(text) => apiconfig::go_duration(text).unwrap_or_default(),
        };
        if timeout.is_zero() {
            let text = self.timeout.as_deref().unwrap_or_default();
            refuse("timeout", text, "timeout should be a positive value".to_owned());
        }
        match Url::parse(&self.endpoint) {
            _ if self.endpoint.is_empty() => {
                refuse("endpoint", "", "endpoint is a mandatory field for a kms".to_owned());
            }
            Err(error) => {
                refuse(
                    "endpoint",
                    &self.endpoint,
                    format!("invalid endpoint for kms provider, error: {error}"),
                );
            }
            Ok(url) if url.scheme != "unix" => {
                let why =
                    format!("unsupported scheme \"{}\" for KMS provider, only unix is supported", url.scheme);
                refuse("endpoint", &self.endpoint, why);
            }
            Ok(_) => {}
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        Kms::new(name, &self.endpoint, timeout).map_err(|why| {
            vec![FieldError::invalid(&field.child("endpoint"), self.endpoint.as_str(), why.to_string())]
        })
    }
}
