//! Service account tokens: signed for an account and bound to objects.
//!
//! Claims are upstream's (`pkg/serviceaccount/claims.go`, and `legacy.go` for tokens in Secrets, which do not expire).
//! Invariants: a token is valid only while the account and the bound pod, secret or node exist with the uids in the
//! token. Issuer and audience must be ours. The signature is checked once, the objects at each use.
//! Not here: signatures (signing_keys.rs), requests for a token (crates/apiserver/apiserver), Secrets
//! (crates/apiserver/poststart).

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use apiconfig::Config;
use apiconfig::reloading_file::ReloadingFile;
use apimachinery::views::View;
use apimachinery::views::corev1::Secret;
use apimachinery::{Value, meta, time};
use apirequest::User;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use storage::object::Object;
use storage::resources::{NODES, PODS, SECRETS, SERVICE_ACCOUNTS};

use super::CredentialsError;
use super::bootstrap_tokens::constant_time_eq;
use super::external_signer::{ExternalSigner, SignerError};
use super::last_uses::{LastUses, is_marked_invalid};
use super::signing_keys::{KeyError, KeySet, SigningPair, read_verifying};

/// Tolerance for clock differences; an object that is being deleted is accepted for the same time. Source: go-jose
/// `DefaultLeeway`.
const LEEWAY_S: i64 = 60;
/// Issuer of tokens in Secrets.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";
const LEGACY_CLAIM: &str = "kubernetes.io/serviceaccount";

/// Returns the object `namespace/name` of a core resource from the cache.
pub type Lookup<'a> = &'a (dyn Fn(&str, &str) -> Option<Arc<Object>> + Sync);

pub struct ServiceAccountTokens {
    keys: ReloadingFile<Keys>,
    issuers: Vec<String>,
    audiences: Vec<String>,
    last_uses: LastUses,
    /// Replaces `keys`.
    external: OnceLock<ExternalSigner>,
    checks_secrets: bool,
}

struct Keys {
    signing: Option<SigningPair>,
    verifying: Arc<KeySet>,
}

impl Keys {
    fn read(signing: Option<&PathBuf>, others: &[PathBuf]) -> Result<Keys, KeyFileError> {
        let named = |path: &PathBuf| {
            let path = path.clone();
            move |source| KeyFileError { path, source }
        };
        let mut verifying = Vec::new();
        for path in others {
            verifying.extend(read_verifying(path).map_err(named(path))?);
        }
        let signing = match signing {
            Some(path) => Some(SigningPair::read(path).map_err(named(path))?),
            None => None,
        };
        verifying.extend(signing.iter().map(|pair| pair.public.clone()));
        Ok(Keys { signing, verifying: Arc::new(KeySet::new(verifying)) })
    }
}

/// A key file and the reason why it cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("key of service accounts {}: {source}", .path.display())]
pub(super) struct KeyFileError {
    pub(super) path: PathBuf,
    pub(super) source: KeyError,
}

#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error(transparent)]
    Sign(jwt::SignError),
    #[error(transparent)]
    External(SignerError),
}

/// An object that a token names.
#[derive(Debug, Clone)]
pub struct Bound {
    /// `pod`, `secret` or `node`
    pub claim: &'static str,
    pub name: String,
    pub uid: String,
}

/// Content of a new token.
pub struct Grant<'a> {
    pub namespace: &'a str,
    pub account: &'a str,
    pub account_uid: &'a str,
    pub bound: &'a [Bound],
    pub audiences: &'a [String],
    pub now_s: i64,
    pub valid_s: i64,
    /// Later use of the token is reported as outdated, although it is still valid.
    pub warn_after_s: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Validation {
    /// Not signed by this server; another authenticator may accept it.
    OtherIssuer,
    Invalid(&'static str),
    /// It names an object that this server does not know, perhaps not yet.
    ObjectMissing,
    /// The user, and those of the token's audiences that were requested.
    Valid(User, Vec<String>),
}

impl ServiceAccountTokens {
    pub(super) fn new(config: &Config) -> Result<ServiceAccountTokens, KeyFileError> {
        let signing = config.service_account_signing_key_file.clone();
        let others = config.service_account_key_files.clone();
        let files = signing.iter().chain(&others).cloned().collect();
        let keys = ReloadingFile::new(files, move || Keys::read(signing.as_ref(), &others))?;
        let issuers = config.service_account_issuers.clone();
        let audiences = if config.api_audiences.is_empty() { &issuers } else { &config.api_audiences };
        Ok(ServiceAccountTokens {
            keys,
            audiences: audiences.clone(),
            issuers,
            last_uses: LastUses::default(),
            external: OnceLock::new(),
            checks_secrets: config.service_account_lookup,
        })
    }

    /// Gets the keys of the external signer, if there is one.
    pub async fn connect(&self, config: &Config) -> Result<(), CredentialsError> {
        let Some(socket) = &config.service_account_signing_endpoint else { return Ok(()) };
        let signer = ExternalSigner::connect(socket, config.service_account_max_token_expiration).await;
        let signer = signer
            .map_err(|why| CredentialsError::Tokens(format!("--service-account-signing-endpoint: {why}")))?;
        self.external.get_or_init(|| signer);
        Ok(())
    }

    /// Asks the external signer for its keys if they are old, or lack the one that `token` names.
    pub async fn refresh_keys(&self, token: Option<&str>) {
        if let Some(signer) = self.external.get() {
            Box::pin(signer.refresh(token)).await;
        }
    }

    /// The longest validity that the signer supports.
    pub fn valid_s_max(&self) -> i64 {
        self.external.get().map_or(i64::MAX, ExternalSigner::valid_s_max)
    }

    fn verifying(&self) -> Arc<KeySet> {
        self.external.get().map_or_else(|| self.keys.get().verifying.clone(), ExternalSigner::keys)
    }

    pub fn last_uses(&self) -> &LastUses {
        &self.last_uses
    }

    /// The audiences of a token without a request for specific ones.
    pub fn audiences(&self) -> &[String] {
        &self.audiences
    }

    pub fn issuer(&self) -> Option<&str> {
        self.issuers.first().map(String::as_str)
    }

    /// For `/openid/v1/jwks`, without duplicates.
    pub fn jwks(&self) -> Value {
        self.verifying().jwks()
    }

    /// `None`: this server has no signing key or no issuer.
    pub async fn issue(&self, grant: &Grant<'_>) -> Option<Result<String, IssueError>> {
        let issuer = self.issuer()?;
        let mut named = json!({
            "namespace": grant.namespace,
            "serviceaccount": {"name": grant.account, "uid": grant.account_uid},
        });
        for bound in grant.bound {
            named[bound.claim] = json!({"name": bound.name, "uid": bound.uid});
        }
        if let Some(warn_after_s) = grant.warn_after_s {
            named["warnafter"] = json!(grant.now_s + warn_after_s);
        }
        let claims = json!({
            "aud": grant.audiences,
            "exp": grant.now_s.saturating_add(grant.valid_s),
            "iat": grant.now_s,
            "iss": issuer,
            "jti": uuid::Uuid::new_v4().to_string(),
            "kubernetes.io": named,
            "nbf": grant.now_s,
            "sub": format!("system:serviceaccount:{}:{}", grant.namespace, grant.account),
        });
        match self.external.get() {
            Some(signer) => Some(Box::pin(signer.token(&claims)).await.map_err(IssueError::External)),
            None => Some(self.keys.get().signing.as_ref()?.token(&claims).map_err(IssueError::Sign)),
        }
    }

    /// The token for a Secret, without an expiry time. `None`: there is no signing key.
    pub fn issue_for_secret(
        &self,
        namespace: &str,
        account: &str,
        account_uid: &str,
        secret: &str,
    ) -> Option<Result<String, IssueError>> {
        let keys = self.keys.get();
        let mut claims = json!({
            "iss": LEGACY_ISSUER,
            "sub": format!("system:serviceaccount:{namespace}:{account}"),
        });
        for (name, value) in [
            ("namespace", namespace),
            ("secret.name", secret),
            ("service-account.name", account),
            ("service-account.uid", account_uid),
        ] {
            claims[format!("{LEGACY_CLAIM}/{name}")] = json!(value);
        }
        Some(keys.signing.as_ref()?.token(&claims).map_err(IssueError::Sign))
    }

    /// `wanted`: the token must name one of these audiences.
    pub(super) fn validate(
        &self,
        token: &str,
        wanted: &[String],
        now_s: i64,
        lookup: Lookup<'_>,
    ) -> Validation {
        let Some(claims) = self.verifying().claims(token) else { return Validation::OtherIssuer };
        if claims["iss"] == LEGACY_ISSUER {
            // Tokens in Secrets name no audience; they are valid for this server.
            let common: Vec<String> =
                self.audiences.iter().filter(|own| wanted.contains(own)).cloned().collect();
            if common.is_empty() && !self.audiences.is_empty() {
                return Validation::Invalid("token audiences are invalid for the target audiences");
            }
            if !self.checks_secrets {
                let claim = |name| legacy_claim(&claims, name);
                let user = account_user(
                    claim("namespace"),
                    claim("service-account.name"),
                    claim("service-account.uid"),
                );
                return Validation::Valid(user, common);
            }
            let Some((user, item, secret)) = user_of_secret(&claims, token, now_s, lookup) else {
                return Validation::ObjectMissing;
            };
            self.last_uses.record(&item, secret.value(), now_s);
            return match is_marked_invalid(secret.value()) {
                true => Validation::Invalid("the Secret of the token has been marked invalid"),
                false => Validation::Valid(user, common),
            };
        }
        if !self.issuers.iter().any(|issuer| claims["iss"] == **issuer) {
            return Validation::OtherIssuer;
        }
        let second = |name: &str| claims[name].as_f64().map_or(0, |second| second as i64);
        if second("exp") < now_s - LEEWAY_S {
            return Validation::Invalid("service account token has expired");
        }
        if second("nbf") > now_s + LEEWAY_S {
            return Validation::Invalid("service account token is not valid yet");
        }
        let audiences = match &claims["aud"] {
            Value::String(one) => vec![one.clone()],
            many => {
                many.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
            }
        };
        let audiences: Vec<String> =
            audiences.into_iter().filter(|audience| wanted.contains(audience)).collect();
        if audiences.is_empty() {
            return Validation::Invalid("token audiences are invalid for the target audiences");
        }
        match user(&claims, now_s, lookup) {
            Some(user) => Validation::Valid(user, audiences),
            None => Validation::ObjectMissing,
        }
    }
}

fn is_past_deletion(object: &Value, now_s: i64) -> bool {
    let ends_s = meta::of(object).deletion_timestamp().and_then(time::parse_s);
    ends_s.is_some_and(|ends_s| ends_s < now_s - LEEWAY_S)
}

fn account_user(namespace: &str, name: &str, uid: &str) -> User {
    User {
        name: format!("system:serviceaccount:{namespace}:{name}"),
        uid: uid.to_owned(),
        groups: vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{namespace}")],
        ..User::default()
    }
}

fn legacy_claim<'a>(claims: &'a Value, name: &str) -> &'a str {
    claims[format!("{LEGACY_CLAIM}/{name}")].as_str().unwrap_or_default()
}

/// The user, and the Secret with its name. `None`: the Secret does not contain this token any more, or the account was
/// deleted.
fn user_of_secret(
    claims: &Value,
    token: &str,
    now_s: i64,
    lookup: Lookup<'_>,
) -> Option<(User, String, Arc<Object>)> {
    let claim = |name| legacy_claim(claims, name);
    let (namespace, name) = (claim("namespace"), claim("service-account.name"));
    let uid = claim("service-account.uid");
    let item = format!("{namespace}/{}", claim("secret.name"));
    let secret = lookup(SECRETS.plural, &item)?;
    let held = Secret::of(secret.value()).data().get("token").and_then(|text| STANDARD.decode(text).ok())?;
    let account = lookup(SERVICE_ACCOUNTS.plural, &format!("{namespace}/{name}"))?;
    let holds = constant_time_eq(std::str::from_utf8(&held).unwrap_or_default(), token)
        && !uid.is_empty()
        && meta::of(account.value()).uid() == uid
        && !is_past_deletion(secret.value(), now_s)
        && !is_past_deletion(account.value(), now_s);
    holds.then(|| (account_user(namespace, name, uid), item, secret))
}

/// `None`: an object in the token does not exist any more, or was replaced by another one with the same name.
fn user(claims: &Value, now_s: i64, lookup: Lookup<'_>) -> Option<User> {
    let named = &claims["kubernetes.io"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let namespace = text(&named["namespace"]);
    let exists = |plural: &str, namespace: &str, reference: &Value| {
        let name = text(&reference["name"]);
        let item = if namespace.is_empty() { name } else { format!("{namespace}/{name}") };
        lookup(plural, &item).is_some_and(|object| {
            reference["uid"] == meta::of(object.value()).uid() && !is_past_deletion(object.value(), now_s)
        })
    };
    let is_present = |claim: &str| named[claim].is_object();
    let holds = exists(SERVICE_ACCOUNTS.plural, &namespace, &named["serviceaccount"])
        && (!is_present("secret") || exists(SECRETS.plural, &namespace, &named["secret"]))
        && (!is_present("pod") || exists(PODS.plural, &namespace, &named["pod"]))
        // If the token is bound to a pod, its node is only information.
        && (!is_present("node") || is_present("pod") || exists(NODES.plural, "", &named["node"]));
    if !holds {
        return None;
    }
    let account = &named["serviceaccount"];
    let mut user = account_user(&namespace, &text(&account["name"]), &text(&account["uid"]));
    for (key, value) in [
        ("credential-id", format!("JTI={}", text(&claims["jti"]))),
        ("pod-name", text(&named["pod"]["name"])),
        ("pod-uid", text(&named["pod"]["uid"])),
        ("node-name", text(&named["node"]["name"])),
        ("node-uid", text(&named["node"]["uid"])),
    ] {
        if !value.is_empty() {
            user.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value]);
        }
    }
    Some(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: i64 = 1_800_000_000;

    fn tokens() -> ServiceAccountTokens {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sa.key");
        std::fs::write(&path, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
        let config = Config {
            service_account_signing_key_file: Some(path),
            service_account_issuers: vec!["https://issuer".to_owned()],
            ..Config::default()
        };
        ServiceAccountTokens::new(&config).unwrap()
    }

    fn validation(
        bound: &[Bound],
        audience: &str,
        later_s: i64,
        objects: &[(&str, &str, &str)],
    ) -> Validation {
        let tokens = tokens();
        let grant = Grant {
            namespace: "d",
            account: "a",
            account_uid: "u",
            bound,
            audiences: &[audience.to_owned()],
            now_s: NOW_S,
            valid_s: 600,
            warn_after_s: None,
        };
        let token = futures_util::FutureExt::now_or_never(tokens.issue(&grant)).unwrap().unwrap().unwrap();
        let lookup = |plural: &str, item: &str| {
            let found = objects.iter().find(|(known, name, _)| (*known, *name) == (plural, item));
            found.map(|(_, _, uid)| Arc::new(Object::new(json!({"metadata": {"uid": uid}}), 1, 1)))
        };
        tokens.validate(&token, tokens.audiences(), NOW_S + later_s, &lookup)
    }

    #[test]
    fn a_token_holds_while_all_that_it_names_exists() {
        let account = ("serviceaccounts", "d/a", "u");
        let pod = Bound { claim: "pod", name: "p".to_owned(), uid: "pu".to_owned() };
        let Validation::Valid(user, audiences) = validation(&[], "https://issuer", 0, &[account]) else {
            panic!()
        };
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("system:serviceaccount:d:a", "u"));
        assert_eq!(user.groups, ["system:serviceaccounts", "system:serviceaccounts:d"]);
        assert_eq!(audiences, ["https://issuer"]);
        assert_eq!(validation(&[], "https://issuer", 0, &[]), Validation::ObjectMissing);
        assert_eq!(
            validation(&[], "https://issuer", 0, &[("serviceaccounts", "d/a", "new")]),
            Validation::ObjectMissing
        );
        assert!(matches!(validation(&[], "vault", 0, &[account]), Validation::Invalid(_)));
        assert!(matches!(validation(&[], "https://issuer", 700, &[account]), Validation::Invalid(_)));
        assert_eq!(
            validation(std::slice::from_ref(&pod), "https://issuer", 0, &[account]),
            Validation::ObjectMissing
        );
        let objects = [account, ("pods", "d/p", "pu")];
        let Validation::Valid(user, _) = validation(&[pod], "https://issuer", 0, &objects) else { panic!() };
        assert_eq!(user.extra["authentication.kubernetes.io/pod-name"], ["p"]);
    }

    #[test]
    fn without_lookup_a_token_outlives_its_secret() {
        let tokens = ServiceAccountTokens { checks_secrets: false, ..tokens() };
        let token = tokens.issue_for_secret("d", "a", "u", "s").unwrap().unwrap();
        let Validation::Valid(user, _) = tokens.validate(&token, tokens.audiences(), NOW_S, &|_, _| None)
        else {
            panic!()
        };
        assert_eq!((user.name.as_str(), user.uid.as_str()), ("system:serviceaccount:d:a", "u"));
    }

    #[test]
    fn a_token_of_a_secret_ends_with_the_secret_its_content_or_the_account() {
        let tokens = tokens();
        let token = tokens.issue_for_secret("d", "a", "u", "s").unwrap().unwrap();
        let marked = std::cell::Cell::new("");
        let validate = |secret: Option<&str>, uid: &str| {
            let labels = json!({"kubernetes.io/legacy-token-invalid-since": marked.get()});
            let lookup = |plural: &str, item: &str| {
                let value = match (plural, item) {
                    ("secrets", "d/s") => {
                        json!({"metadata": {"labels": labels}, "data": {"token": STANDARD.encode(secret?)}})
                    }
                    ("serviceaccounts", "d/a") => json!({"metadata": {"uid": uid}}),
                    _ => return None,
                };
                Some(Arc::new(Object::new(value, 1, 1)))
            };
            tokens.validate(&token, tokens.audiences(), NOW_S, &lookup)
        };
        let Validation::Valid(user, _) = validate(Some(&token), "u") else { panic!() };
        assert_eq!(user.name, "system:serviceaccount:d:a");
        for (secret, uid) in [(None, "u"), (Some("another"), "u"), (Some(token.as_str()), "new")] {
            assert_eq!(validate(secret, uid), Validation::ObjectMissing, "{uid}");
        }
        marked.set("2026-01-01");
        assert!(matches!(validate(Some(&token), "u"), Validation::Invalid(_)));
    }
}
