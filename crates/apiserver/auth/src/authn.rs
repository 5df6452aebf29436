//! Authentication. The methods, in this order: front proxy headers, client certificate, bearer token (token file,
//! bootstrap token, service account, OpenID issuer, webhook), anonymous.
//!
//! Invariants: the first valid credential decides. An invalid credential is refused and never counts as anonymous.
//! Every authenticated user is in the group `system:authenticated`. Credentials are removed from the request after
//! authentication.
//! Not here: permissions.

mod bootstrap_tokens;
mod configuration;
mod csv;
mod external_signer;
mod front_proxy;
pub mod last_uses;
mod oidc;
mod origin;
pub mod service_accounts;
mod signing_keys;
mod subprotocol;
mod token_file;
mod token_webhook;
pub mod x509;

use std::path::PathBuf;
use std::sync::Arc;

use apiconfig::Config;
use apiconfig::reloading_file::ReloadingFile;
use apirequest::user::{ANONYMOUS, GROUP_AUTHENTICATED};
use apirequest::{User, now_s};
use http::header::{AUTHORIZATION, HeaderMap};
use http::request::Parts;

use configuration::{Anonymous, Configuration};
use front_proxy::FrontProxy;
pub use origin::Origin;
use service_accounts::{Lookup, ServiceAccountTokens, Validation};
use token_file::TokenFile;
use token_webhook::TokenWebhook;
use x509::ClientAuthority;

/// Headers of front proxies, which are removed after authentication.
const REMOTE_PREFIX: &str = "x-remote-";

#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("{flag}: {why}")]
    Authority { flag: &'static str, why: String },
    #[error("{0}")]
    FrontProxy(&'static str),
    #[error("--token-auth-file: cannot read {path}: {source}")]
    TokenFile {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("--token-auth-file: {path}, line {line}: {why}")]
    TokenLine { path: PathBuf, line: usize, why: String },
    #[error("{0}")]
    Tokens(String),
    #[error("key of service accounts {path}: {why}")]
    ServiceAccountKey { path: PathBuf, why: String },
}

/// Why authentication failed; for logs and the audit record, never for the client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Refusal {
    /// The credentials in the request: `x509`, `bearer`, ...
    pub attempted: Vec<&'static str>,
    pub why: String,
    /// The token names an object that this server does not know. Another member may have created it a moment ago.
    pub may_be_early: bool,
}

/// Result of checking a bearer token.
pub enum Bearer {
    /// The user, and those of the requested audiences for which the token is valid.
    User(User, Vec<String>),
    Refused {
        why: String,
        may_be_early: bool,
    },
}

pub struct Authenticator {
    front_proxy: Option<FrontProxy>,
    authority: Option<ReloadingFile<ClientAuthority>>,
    tokens: Option<ReloadingFile<TokenFile>>,
    service_accounts: ServiceAccountTokens,
    bootstrap_tokens: bool,
    /// Whether the subject of a client certificate may name a uid.
    uid_of_certificate: bool,
    configuration: ReloadingFile<Configuration>,
    webhook: Option<TokenWebhook>,
    anonymous: Anonymous,
}

impl Authenticator {
    pub fn new(config: &Config) -> Result<Authenticator, CredentialsError> {
        let service_accounts = ServiceAccountTokens::new(config).map_err(|error| {
            CredentialsError::ServiceAccountKey { path: error.path, why: error.source.to_string() }
        })?;
        let authority = match &config.client_ca_file {
            Some(path) => Some(x509::load("--client-ca-file", path.clone())?),
            None => None,
        };
        let front_proxy = match &config.front_proxy.client_ca_file {
            Some(path) => {
                let clients = authority.as_ref().map(ReloadingFile::get);
                Some(FrontProxy::new(path.clone(), config.front_proxy.clone(), clients.as_deref())?)
            }
            None => None,
        };
        let tokens = match config.token_auth_file.clone() {
            Some(path) => Some(ReloadingFile::new(vec![path.clone()], move || TokenFile::read(&path))?),
            None => None,
        };
        let own = config.service_account_issuers.clone();
        let (file, oidc) = (config.authentication_file.clone(), config.oidc.clone());
        let configuration =
            ReloadingFile::new(file.iter().cloned().collect(), move || match (&file, &oidc) {
                (Some(file), _) => configuration::read(file, &own),
                (None, Some(oidc)) => configuration::of_flags(oidc, &own),
                (None, None) => Ok(Configuration::default()),
            });
        let proxy = config.egress.control_plane.as_ref();
        let webhook =
            config.token_webhook.as_ref().map(|webhook| TokenWebhook::new(webhook, proxy)).transpose();
        Ok(Authenticator {
            configuration: configuration.map_err(|error| CredentialsError::Tokens(error.to_string()))?,
            webhook: webhook.map_err(|error| CredentialsError::Tokens(error.to_string()))?,
            front_proxy,
            authority,
            tokens,
            service_accounts,
            bootstrap_tokens: config.bootstrap_token_auth,
            uid_of_certificate: config.feature_gates.is_on("AllowParsingUserUIDFromCertAuth"),
            anonymous: Anonymous { enabled: config.anonymous_auth, paths: Vec::new() },
        })
    }

    /// `lookup` returns the objects to which service account tokens refer.
    pub async fn authenticate(
        &self,
        origin: &Origin,
        parts: &Parts,
        lookup: Lookup<'_>,
    ) -> Result<Arc<User>, Refusal> {
        let none;
        let certificates = match origin {
            // The controller manager sends the tokens of its controllers' service accounts.
            Origin::InProcess(user)
                if user.name == "system:kube-controller-manager"
                    && bearer_token(&parts.headers).is_some() =>
            {
                none = x509::PeerCertificates::new(Vec::new());
                &none
            }
            Origin::InProcess(user) => return Ok(user.clone()),
            Origin::Network { certificates, .. } => certificates,
        };
        let mut failures = Vec::new();
        let mut early = false;
        if let Some(proxy) = &self.front_proxy {
            match proxy.user(certificates, &parts.headers) {
                Ok(Some(user)) => return Ok(Arc::new(with_authenticated_group(user))),
                Ok(None) => {}
                Err(why) => failures.push(why.to_string()),
            }
        }
        if let Some(authority) = &self.authority {
            match authority.get().user(certificates) {
                Ok(Some(user)) if self.uid_of_certificate => return Ok(user),
                Ok(Some(user)) => return Ok(Arc::new(User { uid: String::new(), ..User::clone(&user) })),
                Ok(None) => {}
                Err(why) => failures.push(why.to_string()),
            }
        }
        let subprotocol = subprotocol::token(&parts.headers).unwrap_or_else(|why| {
            failures.push(why.to_owned());
            None
        });
        for token in bearer_token(&parts.headers).into_iter().chain(subprotocol.as_deref()) {
            match self.bearer(token, self.service_accounts.audiences(), lookup).await {
                Bearer::User(user, _) => return Ok(Arc::new(user)),
                Bearer::Refused { why, may_be_early } => {
                    failures.push(why);
                    early |= may_be_early;
                }
            }
        }
        if failures.is_empty() {
            let configuration = self.configuration.get();
            if configuration.anonymous.as_ref().unwrap_or(&self.anonymous).allows(parts.uri.path()) {
                return Ok(Arc::new(User::anonymous()));
            }
        }
        if failures.is_empty() {
            failures.push("no credentials provided".to_string());
        }
        Err(Refusal {
            attempted: attempted(certificates.is_empty(), &parts.headers),
            why: failures.join("; "),
            may_be_early: early,
        })
    }

    /// Removes the credentials of an authenticated caller from the request, because it may be forwarded.
    pub fn forget_credentials(&self, headers: &mut HeaderMap) {
        headers.remove(AUTHORIZATION);
        subprotocol::remove_token(headers);
        let is_identity_header = |name: &str| {
            name.starts_with(REMOTE_PREFIX)
                || self.front_proxy.as_ref().is_some_and(|proxy| proxy.is_identity_header(name))
        };
        let names: Vec<_> =
            headers.keys().filter(|name| is_identity_header(name.as_str())).cloned().collect();
        for name in names {
            headers.remove(name);
        }
    }

    /// The CAs with which this server verifies clients, for the ConfigMap `extension-apiserver-authentication`.
    pub fn published(&self) -> Vec<(&'static str, String)> {
        let authority = self.authority.as_ref().map(|authority| authority.get().pem().to_owned());
        let mut data: Vec<_> = authority.map(|pem| ("client-ca-file", pem)).into_iter().collect();
        data.extend(self.front_proxy.iter().flat_map(FrontProxy::published));
        data
    }

    pub fn service_accounts(&self) -> &ServiceAccountTokens {
        &self.service_accounts
    }

    /// The user of a token, if it is valid for one of `audiences`. Static tokens are valid for this server.
    pub async fn bearer(&self, token: &str, audiences: &[String], lookup: Lookup<'_>) -> Bearer {
        let own = self.service_accounts.audiences();
        let common: Vec<String> = own.iter().filter(|own| audiences.contains(own)).cloned().collect();
        if !common.is_empty() || own.is_empty() {
            let by_file = self.tokens.as_ref().and_then(|tokens| tokens.get().user(token));
            let of_node = || bootstrap_tokens::user(token, now_s(), lookup);
            if let Some(user) = by_file.or_else(|| self.bootstrap_tokens.then(of_node).flatten()) {
                return Bearer::User(with_authenticated_group(user), common);
            }
        }
        let refused = |why: &str| Bearer::Refused { why: why.to_owned(), may_be_early: false };
        self.service_accounts.refresh_keys(Some(token)).await;
        match self.service_accounts.validate(token, audiences, now_s(), lookup) {
            Validation::Valid(user, audiences) => Bearer::User(with_authenticated_group(user), audiences),
            Validation::OtherIssuer => Box::pin(self.external_token(token, audiences, common)).await,
            Validation::Invalid(why) => refused(why),
            Validation::ObjectMissing => {
                let why = "service account token has been invalidated".to_owned();
                Bearer::Refused { why, may_be_early: true }
            }
        }
    }

    /// Checks a token that this server has not issued. `common` contains those of `wanted` that mean this server.
    async fn external_token(&self, token: &str, wanted: &[String], common: Vec<String>) -> Bearer {
        let own = self.service_accounts.audiences();
        let mut why = Vec::new();
        if !common.is_empty() || own.is_empty() {
            for issuer in &self.configuration.get().issuers {
                match issuer.user(token, now_s()).await {
                    None => {}
                    Some(Ok(user)) => return Bearer::User(with_authenticated_group(user), common),
                    Some(Err(error)) => why.push(error.to_string()),
                }
            }
        }
        if let Some(webhook) = &self.webhook {
            match webhook.user(token, wanted, own).await {
                Ok(None) => {}
                Ok(Some((user, audiences))) => {
                    return Bearer::User(with_authenticated_group(user), audiences);
                }
                Err(error) => why.push(error.to_string()),
            }
        }
        let why = if why.is_empty() { "invalid bearer token".to_owned() } else { apiconfig::aggregate(&why) };
        // As with service accounts, the Secret of a bootstrap token may have been created a moment ago.
        let may_be_early = self.bootstrap_tokens && bootstrap_tokens::parts(token).is_some();
        Bearer::Refused { why, may_be_early }
    }
}

fn with_authenticated_group(mut user: User) -> User {
    if user.name != ANONYMOUS && !user.is_in(GROUP_AUTHENTICATED) {
        user.groups.push(GROUP_AUTHENTICATED.to_string());
    }
    user
}

/// The token of `Authorization: Bearer <token>`.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let mut words = headers.get(AUTHORIZATION)?.to_str().ok()?.trim().splitn(3, ' ');
    let is_bearer = words.next()?.eq_ignore_ascii_case("bearer");
    words.next().filter(|token| is_bearer && !token.is_empty())
}

/// The credentials in the request, as upstream's audit message lists them.
fn attempted(without_certificate: bool, headers: &HeaderMap) -> Vec<&'static str> {
    let mut attempted = Vec::new();
    let scheme = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or("");
    match scheme.split_once(' ').map(|(scheme, _)| scheme.to_ascii_lowercase()).as_deref() {
        Some("basic") => attempted.push("basic"),
        Some("bearer") => attempted.push("bearer"),
        _ => {}
    }
    if !without_certificate {
        attempted.push("x509");
    }
    attempted
}

#[cfg(test)]
mod tests;
