//! The options that follow from a kubeconfig's current context.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dialer::Route;
use kubeconfig::{Credentials, KubeConfig, Named};
use serde_json::Value;

use crate::{Authorization, ConfigError, Identity, Options, Trust, tls};

pub(crate) fn options(config: &Value, directory: &Path) -> Result<(Options, Route), ConfigError> {
    let config = KubeConfig::from_tree(config.clone(), directory)
        .map_err(|error| ConfigError::Kubeconfig(format!("is not valid: {error}")))?;

    let current = &config.current_context;
    let context = find(&config.contexts, "context", current).map_err(|_| {
        ConfigError::Kubeconfig(format!("has no context named {current:?}, its current-context"))
    })?;
    let cluster = find(&config.clusters, "cluster", &context.cluster)?;
    let nobody = Credentials::default();
    let user = if context.user.is_empty() { &nobody } else { find(&config.users, "user", &context.user)? };

    for (field, is_set) in [("exec", user.exec.is_some()), ("auth-provider", user.auth_provider.is_some())] {
        if is_set {
            return Err(ConfigError::Kubeconfig(format!("has {field}, which this server does not support")));
        }
    }

    let trust = if cluster.insecure_skip_tls_verify {
        Trust::Anyone
    } else {
        bytes("certificate-authority", &cluster.certificate_authority_data, &cluster.certificate_authority)?
            .map_or(Trust::System, Trust::Authorities)
    };
    let route = Route::Environment
        .override_with(cluster.proxy_url.as_deref())
        .map_err(|error| ConfigError::Kubeconfig(format!("is not valid: {error}")))?;
    let options = Options {
        url: cluster.server.clone(),
        trust,
        identity: identity(user)?,
        authorization: authorization(user),
        server_name: cluster.tls_server_name.clone(),
        service: None,
    };
    Ok((options, route))
}

fn find<'a, T>(list: &'a [Named<T>], what: &str, name: &str) -> Result<&'a T, ConfigError> {
    let found = list.iter().find(|entry| entry.name == name).map(|entry| &entry.content);
    found.ok_or_else(|| ConfigError::Kubeconfig(format!("has no {what} named {name:?}")))
}

/// Data in base64 takes precedence over a file.
fn bytes(
    what: &'static str,
    data: &Option<String>,
    file: &Option<String>,
) -> Result<Option<Vec<u8>>, ConfigError> {
    match data {
        Some(data) => STANDARD.decode(data).map(Some).map_err(|_| ConfigError::Base64 { what }),
        None => file.as_ref().map(|file| tls::read(&file.into())).transpose(),
    }
}

fn identity(user: &Credentials) -> Result<Identity, ConfigError> {
    let is_embedded = user.client_certificate_data.is_some() || user.client_key_data.is_some();
    if !is_embedded && let (Some(chain), Some(key)) = (&user.client_certificate, &user.client_key) {
        return Ok(Identity::Files { chain: chain.into(), key: key.into() });
    }

    let chain = bytes("client-certificate", &user.client_certificate_data, &user.client_certificate)?;
    let key = bytes("client-key", &user.client_key_data, &user.client_key)?;
    match (chain, key) {
        (Some(chain), Some(key)) => Ok(Identity::Pem { chain, key }),
        (None, None) => Ok(Identity::None),
        _ => Err(ConfigError::Kubeconfig("has only one of client-certificate and client-key".to_owned())),
    }
}

fn authorization(user: &Credentials) -> Authorization {
    match (&user.token_file, &user.token, &user.username) {
        (Some(path), ..) => Authorization::BearerFile(path.into()),
        (_, Some(token), _) => Authorization::Bearer(token.clone()),
        (.., Some(name)) => {
            Authorization::Basic { user: name.clone(), password: user.password.clone().unwrap_or_default() }
        }
        _ => Authorization::None,
    }
}
