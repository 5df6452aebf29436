//! Flags of external token issuers and of the token webhook.
//!
//! Texts are upstream's (kubeapiserver options/authentication.go). Not here: verifying tokens (crates/apiserver/auth).

use std::path::PathBuf;
use std::time::Duration;

use apiconfig::config::{OidcConfig, TokenWebhookConfig};
use apiconfig::{ConfigError, go_duration};

#[derive(Debug, Clone, clap::Args)]
pub(super) struct TokenFlags {
    /// File that names issuers of tokens, and paths that need no authentication
    #[arg(long)]
    pub(super) authentication_config: Option<PathBuf>,
    /// URL of the OpenID provider whose tokens are accepted
    #[arg(long, default_value = "")]
    oidc_issuer_url: String,
    /// Whom its tokens must be for
    #[arg(long, default_value = "")]
    oidc_client_id: String,
    /// Authority of the provider's certificate
    #[arg(long)]
    oidc_ca_file: Option<PathBuf>,
    /// Claim with the user's name
    #[arg(long, default_value = "sub")]
    oidc_username_claim: String,
    /// Put before the user's name; - is nothing [default: the issuer's URL and #]
    #[arg(long, default_value = "")]
    oidc_username_prefix: String,
    /// Claim with the user's groups
    #[arg(long, default_value = "")]
    oidc_groups_claim: String,
    /// Put before the names of groups
    #[arg(long, default_value = "")]
    oidc_groups_prefix: String,
    /// Algorithms with which tokens may be signed
    #[arg(long, value_delimiter = ',', default_value = "RS256")]
    oidc_signing_algs: Vec<String>,
    /// key=value: a claim that tokens must have
    #[arg(long, value_delimiter = ',')]
    oidc_required_claim: Vec<String>,
    /// Kubeconfig of the server that is asked whose a token is
    #[arg(long)]
    authentication_token_webhook_config_file: Option<PathBuf>,
    /// Version of the TokenReviews that are sent to it
    #[arg(long, default_value = "v1beta1")]
    authentication_token_webhook_version: String,
    /// How long its answers are kept
    #[arg(long, default_value = "2m0s", value_parser = go_duration)]
    authentication_token_webhook_cache_ttl: Duration,
}

impl TokenFlags {
    pub(super) fn oidc(&self) -> Result<Option<OidcConfig>, ConfigError> {
        let refuse = |why: &str| Err(ConfigError::Usage(why.to_owned()));
        let is_given = !self.oidc_issuer_url.is_empty() || !self.oidc_client_id.is_empty();
        if is_given && self.authentication_config.is_some() {
            return refuse("authentication-config file and oidc-* flags are mutually exclusive");
        }
        if is_given && (self.oidc_issuer_url.is_empty() || self.oidc_client_id.is_empty()) {
            return refuse(
                "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set",
            );
        }
        let mut required_claims = Vec::new();
        for claim in &self.oidc_required_claim {
            let Some((name, value)) = claim.split_once('=') else {
                return refuse(&format!("--oidc-required-claim: {claim} must be formatted as key=value"));
            };
            required_claims.push((name.trim().to_owned(), value.trim().to_owned()));
        }
        Ok(is_given.then(|| OidcConfig {
            issuer_url: self.oidc_issuer_url.clone(),
            client_id: self.oidc_client_id.clone(),
            ca_file: self.oidc_ca_file.clone(),
            username_claim: self.oidc_username_claim.clone(),
            username_prefix: self.oidc_username_prefix.clone(),
            groups_claim: self.oidc_groups_claim.clone(),
            groups_prefix: self.oidc_groups_prefix.clone(),
            signing_algorithms: self.oidc_signing_algs.clone(),
            required_claims,
        }))
    }

    pub(super) fn webhook(&self) -> Option<TokenWebhookConfig> {
        Some(TokenWebhookConfig {
            kubeconfig: self.authentication_token_webhook_config_file.clone()?,
            version: self.authentication_token_webhook_version.clone(),
            cache_ttl: self.authentication_token_webhook_cache_ttl,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;

    #[test]
    fn flags_of_a_provider_belong_together() {
        let (config, _) =
            parse("--oidc-issuer-url=https://idp --oidc-client-id=k --oidc-required-claim=a=b").unwrap();
        let oidc = config.oidc.unwrap();
        assert_eq!((oidc.username_claim.as_str(), oidc.required_claims.len()), ("sub", 1));
        for (line, expected) in [
            ("--oidc-issuer-url=https://idp", "must be specified together"),
            (
                "--oidc-client-id=k --oidc-issuer-url=https://idp --authentication-config=/a",
                "mutually exclusive",
            ),
        ] {
            let why = parse(line).unwrap_err();
            assert!(why.contains(expected), "{line}: {why}");
        }
    }
}
