//! Flags about authorization.
//!
//! Texts are upstream's (kubeapiserver options/authorization.go). Not here: the modes themselves
//! (`crates/apiserver/auth`).

use std::path::PathBuf;
use std::time::Duration;

use apiconfig::config::{AuthorizationConfig, AuthorizationMode, WebhookAuthorizationConfig};
use apiconfig::{ConfigError, go_duration};

#[derive(Debug, Clone, clap::Args)]
pub(super) struct AuthorizationFlags {
    /// Ordered list of AlwaysAllow, AlwaysDeny, ABAC, Webhook, Node, RBAC
    #[arg(long, value_delimiter = ',')]
    authorization_mode: Vec<String>,
    /// File that lists the modes and their webhooks, instead of the other flags
    #[arg(long)]
    authorization_config: Option<PathBuf>,
    /// File of policies for the mode ABAC, one JSON object a line
    #[arg(long)]
    authorization_policy_file: Option<PathBuf>,
    /// Kubeconfig of the server that the mode Webhook asks
    #[arg(long)]
    authorization_webhook_config_file: Option<PathBuf>,
    /// Version of the SubjectAccessReviews that are sent to it
    #[arg(long, default_value = "v1beta1")]
    authorization_webhook_version: String,
    /// How long its permission is kept
    #[arg(long, default_value = "5m0s", value_parser = go_duration)]
    authorization_webhook_cache_authorized_ttl: Duration,
    /// How long its refusal is kept
    #[arg(long, default_value = "30s", value_parser = go_duration)]
    authorization_webhook_cache_unauthorized_ttl: Duration,
}

impl AuthorizationFlags {
    pub(super) fn into_config(self, warnings: &mut Vec<String>) -> Result<AuthorizationConfig, ConfigError> {
        let refuse = |why: String| Err(ConfigError::Usage(why));
        if let Some(file) = self.authorization_config {
            if !self.authorization_mode.is_empty() || self.authorization_webhook_config_file.is_some() {
                let why = "--authorization-config can not be specified when --authorization-mode or \
                           --authorization-webhook-* flags are defined";
                return refuse(why.to_owned());
            }
            let policy_file = self.authorization_policy_file;
            return Ok(AuthorizationConfig {
                modes: Vec::new(),
                file: Some(file),
                policy_file,
                webhook: None,
            });
        }
        let mut modes = Vec::new();
        for name in &self.authorization_mode {
            let Some(mode) = AuthorizationMode::named(name) else {
                return refuse(format!("authorization-mode {name:?} is not a valid mode"));
            };
            if modes.contains(&mode) {
                let given = &self.authorization_mode;
                return refuse(format!("authorization-mode {given:?} has mode specified more than once"));
            }
            modes.push(mode);
        }
        if modes.is_empty() {
            let why =
                "no --authorization-mode given, Node,RBAC is used (kube-apiserver would allow everything)";
            warnings.push(why.to_owned());
            modes.extend([AuthorizationMode::Node, AuthorizationMode::Rbac]);
        }
        for (mode, name, what, flag, is_given) in [
            (
                AuthorizationMode::Abac,
                "ABAC",
                "policy",
                "policy-file",
                self.authorization_policy_file.is_some(),
            ),
            (
                AuthorizationMode::Webhook,
                "Webhook",
                "config",
                "webhook-config-file",
                self.authorization_webhook_config_file.is_some(),
            ),
        ] {
            match (modes.contains(&mode), is_given) {
                (true, false) => {
                    return refuse(format!(
                        "authorization-mode {name}'s authorization {what} file not passed"
                    ));
                }
                (false, true) => {
                    return refuse(format!("cannot specify --authorization-{flag} without mode {name}"));
                }
                _ => {}
            }
        }
        if !matches!(self.authorization_webhook_version.as_str(), "v1" | "v1beta1") {
            return Err(ConfigError::Value {
                flag: "authorization-webhook-version",
                value: self.authorization_webhook_version,
                why: "must be v1 or v1beta1".to_owned(),
            });
        }
        let webhook = self.authorization_webhook_config_file.map(|kubeconfig| WebhookAuthorizationConfig {
            kubeconfig,
            version: self.authorization_webhook_version,
            authorized_ttl: self.authorization_webhook_cache_authorized_ttl,
            unauthorized_ttl: self.authorization_webhook_cache_unauthorized_ttl,
        });
        Ok(AuthorizationConfig { modes, file: None, policy_file: self.authorization_policy_file, webhook })
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;

    #[test]
    fn always_allow_turns_anonymous_requests_off() {
        for (line, is_on) in [
            ("--authorization-mode=AlwaysAllow", false),
            ("--authorization-mode=RBAC,AlwaysAllow --anonymous-auth=true", false),
            ("--authorization-mode=RBAC", true),
            // As upstream, which looks at the flag only.
            ("--authorization-config=/c", true),
        ] {
            let (config, warnings) = parse(line).unwrap();
            assert_eq!(config.anonymous_auth, is_on, "{line}");
            assert_eq!(warnings.iter().any(|line| line.contains("--anonymous-auth")), !is_on, "{line}");
        }
    }

    #[test]
    fn modes_and_their_files_belong_together() {
        for (line, expected) in [
            ("--authorization-mode=XBAC", "authorization-mode \"XBAC\" is not a valid mode"),
            ("--authorization-mode=RBAC,RBAC", "has mode specified more than once"),
            ("--authorization-mode=ABAC", "authorization-mode ABAC's authorization policy file not passed"),
            (
                "--authorization-mode=Webhook",
                "authorization-mode Webhook's authorization config file not passed",
            ),
            (
                "--authorization-policy-file=/p",
                "cannot specify --authorization-policy-file without mode ABAC",
            ),
            (
                "--authorization-config=/c --authorization-mode=RBAC",
                "can not be specified when --authorization-mode",
            ),
        ] {
            let why = parse(line).unwrap_err();
            assert!(why.contains(expected), "{line}: {why}");
        }
        let (config, _) =
            parse("--authorization-mode=Webhook,RBAC --authorization-webhook-config-file=/w").unwrap();
        assert_eq!(config.authorization.webhook.unwrap().version, "v1beta1");
    }
}
