//! Reads the file of trusted token issuers and of paths without authentication: `AuthenticationConfiguration`. The
//! `--oidc-*` flags describe one such issuer.
//!
//! Rules and texts are upstream's (apiserver pkg/apis/apiserver/validation).
//! Not here: verifying tokens (`oidc.rs`).

mod mappings;

use std::io;
use std::path::{Path, PathBuf};

use apiconfig::config::OidcConfig;
use apiconfig::config_file;
use apimachinery::status::{FieldError, Path as Field, aggregate};
use apimachinery::url::Url;
use outbound::{Endpoint, Options, Trust};
use serde::Deserialize;

use super::oidc::{ALGORITHMS, Issuer};
use mappings::{ClaimMappings, ClaimRule, Prefixed, UserRule};

const VERSIONS: &[&str] = &["v1", "v1beta1", "v1alpha1"];
const ISSUERS_MAX: usize = 64;
const OVERLAP: &str = "URL must not overlap with disallowed issuers";

#[derive(Debug, thiserror::Error)]
pub(super) enum ConfigurationError {
    #[error("failed to load authentication configuration from file {}: {source}", .path.display())]
    InFile { path: PathBuf, source: Box<ConfigurationError> },
    #[error(transparent)]
    Open(io::Error),
    #[error(transparent)]
    Decode(#[from] config_file::DecodeError),
    #[error("{}", aggregate(.0))]
    Invalid(Vec<FieldError>),
    #[error("oidc: unsupported signing alg: {0:?}")]
    Algorithm(String),
    #[error("--oidc-ca-file: cannot read {}: {source}", .path.display())]
    CaFile { path: PathBuf, source: io::Error },
}

#[derive(Default)]
pub(super) struct Configuration {
    pub(super) issuers: Vec<Issuer>,
    /// The file's settings for requests without credentials.
    pub(super) anonymous: Option<Anonymous>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Anonymous {
    pub(super) enabled: bool,
    /// Empty: every path.
    pub(super) paths: Vec<String>,
}

impl Anonymous {
    pub(super) fn allows(&self, path: &str) -> bool {
        self.enabled && (self.paths.is_empty() || self.paths.iter().any(|open| open == path))
    }
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct File {
    jwt: Vec<Jwt>,
    anonymous: Option<AnonymousFields>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct AnonymousFields {
    enabled: bool,
    conditions: Vec<Condition>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default)]
struct Condition {
    path: String,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Jwt {
    issuer: IssuerFields,
    claim_validation_rules: Vec<ClaimRule>,
    claim_mappings: ClaimMappings,
    user_validation_rules: Vec<UserRule>,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct IssuerFields {
    url: String,
    #[serde(rename = "discoveryURL")]
    discovery_url: Option<String>,
    certificate_authority: String,
    audiences: Vec<String>,
    audience_match_policy: String,
    egress_selector_type: String,
}

/// `own`: issuers of tokens that this server signs itself.
pub(super) fn read(path: &Path, own: &[String]) -> Result<Configuration, ConfigurationError> {
    let parsed = std::fs::read(path).map_err(ConfigurationError::Open).and_then(|text| parse(&text, own));
    parsed.map_err(|error| ConfigurationError::InFile { path: path.to_owned(), source: Box::new(error) })
}

fn parse(text: &[u8], own: &[String]) -> Result<Configuration, ConfigurationError> {
    let file: File = config_file::read(text, "AuthenticationConfiguration", VERSIONS)?;
    let algorithms: Vec<String> = ALGORITHMS.iter().map(|&name| name.to_owned()).collect();
    let issuers = issuers(file.jwt, &algorithms, own).map_err(ConfigurationError::Invalid)?;
    let anonymous = file.anonymous.map(|fields| Anonymous {
        enabled: fields.enabled,
        paths: fields.conditions.into_iter().map(|condition| condition.path).collect(),
    });
    if let Some(Anonymous { enabled: false, paths }) = &anonymous
        && !paths.is_empty()
    {
        let anonymous = Field::new("anonymous");
        let why = "enabled should be set to true when conditions are defined";
        return Err(ConfigurationError::Invalid(vec![FieldError::invalid(
            &anonymous.child("conditions"),
            paths.clone(),
            why,
        )]));
    }
    Ok(Configuration { issuers, anonymous })
}

/// The issuer configured by flags.
pub(super) fn of_flags(config: &OidcConfig, own: &[String]) -> Result<Configuration, ConfigurationError> {
    if let Some(unknown) = config.signing_algorithms.iter().find(|name| !ALGORITHMS.contains(&name.as_str()))
    {
        return Err(ConfigurationError::Algorithm(unknown.clone()));
    }
    let certificate_authority = match &config.ca_file {
        Some(path) => std::fs::read_to_string(path)
            .map_err(|source| ConfigurationError::CaFile { path: path.clone(), source })?,
        None => String::new(),
    };
    let claim = |claim: &str, prefix: &str| Prefixed {
        claim: claim.to_owned(),
        prefix: Some(prefix.to_owned()),
        ..Prefixed::default()
    };
    let username_prefix = match (config.username_prefix.as_str(), config.username_claim.as_str()) {
        ("-", _) | ("", "email") => String::new(),
        ("", _) => format!("{}#", config.issuer_url),
        (prefix, _) => prefix.to_owned(),
    };
    let jwt = Jwt {
        issuer: IssuerFields {
            url: config.issuer_url.clone(),
            certificate_authority,
            audiences: vec![config.client_id.clone()],
            ..IssuerFields::default()
        },
        claim_validation_rules: config.required_claims.iter().map(ClaimRule::required).collect(),
        claim_mappings: ClaimMappings {
            username: claim(&config.username_claim, &username_prefix),
            groups: match config.groups_claim.as_str() {
                "" => Prefixed::default(),
                groups => claim(groups, &config.groups_prefix),
            },
            ..ClaimMappings::default()
        },
        user_validation_rules: Vec::new(),
    };
    let issuers = issuers(vec![jwt], &config.signing_algorithms, own).map_err(ConfigurationError::Invalid)?;
    Ok(Configuration { issuers, anonymous: None })
}

fn issuers(all: Vec<Jwt>, algorithms: &[String], own: &[String]) -> Result<Vec<Issuer>, Vec<FieldError>> {
    let list = Field::new("jwt");
    if all.len() > ISSUERS_MAX {
        return Err(vec![FieldError::too_many(&list, all.len(), ISSUERS_MAX)]);
    }
    let (mut issuers, mut errors) = (Vec::new(), Vec::new());
    for (index, jwt) in all.iter().enumerate() {
        let item = list.index(index);
        let field = item.child("issuer");
        let client = jwt.issuer.check(own, &field).map_err(|found| errors.extend(found)).ok();
        let mapping = mappings::compile(jwt, &item).map_err(|found| errors.extend(found)).ok();
        if all[..index].iter().any(|other| other.issuer.url == jwt.issuer.url) {
            errors.push(FieldError::duplicate(&field.child("url"), jwt.issuer.url.as_str()));
        }
        let discovery_url = jwt.issuer.discovery_url.as_deref().filter(|url| !url.is_empty());
        if discovery_url.is_some()
            && all[..index].iter().any(|other| other.issuer.discovery_url == jwt.issuer.discovery_url)
        {
            errors.push(FieldError::duplicate(&field.child("discoveryURL"), discovery_url));
        }
        if let (Some(client), Some(mapping)) = (client, mapping) {
            let audiences = jwt.issuer.audiences.clone();
            let url = &jwt.issuer.url;
            issuers.push(Issuer::new(url, discovery_url, audiences, algorithms.to_vec(), mapping, client));
        }
    }
    if errors.is_empty() { Ok(issuers) } else { Err(errors) }
}

impl IssuerFields {
    /// Creates the endpoint that fetches the issuer's keys.
    fn check(&self, own: &[String], field: &Field<'_>) -> Result<Endpoint, Vec<FieldError>> {
        let mut errors = Vec::new();
        let (url, discovery) = (field.child("url"), field.child("discoveryURL"));
        match self.url.as_str() {
            "" => errors.push(FieldError::required(&url, "")),
            text => errors.extend(check_url(text, own, &url)),
        }
        if let Some(text) = self.discovery_url.as_deref().filter(|text| !text.is_empty()) {
            if !self.url.is_empty() && self.url.trim_end_matches('/') == text.trim_end_matches('/') {
                errors.push(FieldError::invalid(&discovery, text, "discoveryURL must be different from URL"));
            }
            errors.extend(check_url(text, &[], &discovery));
        }
        errors.extend(self.check_audiences(field));
        if !self.egress_selector_type.is_empty() {
            let why = "this server has no egress selectors";
            let value = self.egress_selector_type.as_str();
            errors.push(FieldError::invalid(&field.child("egressSelectorType"), value, why));
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        let trust = match self.certificate_authority.as_str() {
            "" => Trust::System,
            pem => Trust::Authorities(pem.as_bytes().to_vec()),
        };
        let endpoint = Endpoint::new(Options { url: self.url.clone(), trust, ..Options::default() });
        endpoint.map(Endpoint::use_environment_proxy).map_err(|error| {
            vec![FieldError::invalid(&field.child("certificateAuthority"), "<omitted>", error.to_string())]
        })
    }

    fn check_audiences(&self, field: &Field<'_>) -> Vec<FieldError> {
        let (list, policy) = (field.child("audiences"), field.child("audienceMatchPolicy"));
        if self.audiences.is_empty() {
            return vec![FieldError::required(&list, format!("at least one {list} is required"))];
        }
        let mut errors = Vec::new();
        for (index, audience) in self.audiences.iter().enumerate() {
            if audience.is_empty() {
                errors.push(FieldError::required(&list.index(index), ""));
            }
            if self.audiences[..index].contains(audience) {
                errors.push(FieldError::duplicate(&list.index(index), audience.as_str()));
            }
        }
        let why = match (self.audiences.len(), self.audience_match_policy.as_str()) {
            (_, "MatchAny") | (1, "") => return errors,
            (1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
            _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
        };
        errors.push(FieldError::invalid(&policy, self.audience_match_policy.as_str(), why));
        errors
    }
}

fn check_url(text: &str, disallowed: &[String], field: &Field<'_>) -> Vec<FieldError> {
    let refuse = |why: String| FieldError::invalid(field, text, why);
    let mut errors = Vec::new();
    if disallowed.iter().any(|other| other == text) {
        errors.push(refuse(format!("{OVERLAP}: [{}]", disallowed.join(" "))));
    }
    let url = match Url::parse(text) {
        Ok(url) => url,
        Err(error) => {
            errors.push(refuse(error.to_string()));
            return errors;
        }
    };
    for (is_wrong, why) in [
        (url.scheme != "https", "URL scheme must be https"),
        (url.has_user, "URL must not contain a username or password"),
        (!url.query.is_empty(), "URL must not contain a query"),
        (!url.fragment.is_empty(), "URL must not contain a fragment"),
    ] {
        if is_wrong {
            errors.push(refuse(why.to_owned()));
        }
    }
    errors
}

#[cfg(test)]
mod tests;
