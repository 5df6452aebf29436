//! Flags of authentication, encryption and flow control.
//!
//! Not here: rules that involve several settings (`crates/apiserver/apiconfig`).

use std::path::PathBuf;

use apiconfig::config::FrontProxyConfig;

use super::GoBool;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct IdentityFlags {
    /// Authorities whose certificates let a proxy name the user in headers, in PEM
    #[arg(long)]
    requestheader_client_ca_file: Option<PathBuf>,
    /// Common names of such proxies; none is all
    #[arg(long, value_delimiter = ',')]
    requestheader_allowed_names: Vec<String>,
    /// Headers with the name of the user; X-Remote-User is usual
    #[arg(long, value_delimiter = ',')]
    requestheader_username_headers: Vec<String>,
    /// Headers with the uid of the user; X-Remote-Uid is usual
    #[arg(long, value_delimiter = ',')]
    requestheader_uid_headers: Vec<String>,
    /// Headers with the groups of the user; X-Remote-Group is usual
    #[arg(long, value_delimiter = ',')]
    requestheader_group_headers: Vec<String>,
    /// Prefixes of headers with more about the user; X-Remote-Extra- is usual
    #[arg(long, value_delimiter = ',')]
    requestheader_extra_headers_prefix: Vec<String>,
    /// Accept tokens in Secrets of type bootstrap.kubernetes.io/token, with which new nodes begin
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    pub(super) enable_bootstrap_token_auth: GoBool,
    /// File that says how objects are encrypted in the store
    #[arg(long)]
    pub(super) encryption_provider_config: Option<PathBuf>,
    /// Read that file again when it changes
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    pub(super) encryption_provider_config_automatic_reload: GoBool,
    /// Let requests wait for their turn, as FlowSchemas and PriorityLevelConfigurations say
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    pub(super) enable_priority_and_fairness: GoBool,
}

fn trimmed(texts: &[String]) -> Vec<String> {
    texts.iter().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()).collect()
}

impl IdentityFlags {
    pub(super) fn front_proxy(&self) -> FrontProxyConfig {
        FrontProxyConfig {
            client_ca_file: self.requestheader_client_ca_file.clone(),
            allowed_names: trimmed(&self.requestheader_allowed_names),
            username_headers: trimmed(&self.requestheader_username_headers),
            uid_headers: trimmed(&self.requestheader_uid_headers),
            group_headers: trimmed(&self.requestheader_group_headers),
            extra_header_prefixes: trimmed(&self.requestheader_extra_headers_prefix),
        }
    }
}
