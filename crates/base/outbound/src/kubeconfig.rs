//! Reads the server and credentials of a kubeconfig's current context.

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::{Authorization, ConfigError, Identity, Options, Trust, tls};

/// An entry of `clusters`, `users` or `contexts`.
struct Entry<'a> {
    fields: &'a Value,
    directory: &'a Path,
}

pub(crate) fn options(config: &Value, directory: &Path) -> Result<Options, ConfigError> {
    let entry = |list: &str, field: &str, name: &str| {
        let found = config[list].as_array().into_iter().flatten().find(|entry| entry["name"] == name);
        found.map(|entry| Entry { fields: &entry[field], directory })
    };
    let missing = |text: String| ConfigError::Kubeconfig(text);
    let current = config["current-context"].as_str().unwrap_or_default();
    let context = entry("contexts", "context", current)
        .ok_or_else(|| missing(format!("has no context named {current:?}, its current-context")))?;
    let named = context.text("cluster");
    let cluster = entry("clusters", "cluster", named)
        .ok_or_else(|| missing(format!("has no cluster named {named:?}")))?;
    let nobody = Value::Null;
    let user = match context.text("user") {
        "" => Entry { fields: &nobody, directory },
        named => {
            entry("users", "user", named).ok_or_else(|| missing(format!("has no user named {named:?}")))?
        }
    };
    for (entry, field) in [(&user, "exec"), (&user, "auth-provider"), (&cluster, "proxy-url")] {
        if !matches!(&entry.fields[field], Value::Null) && entry.fields[field] != "" {
            return Err(missing(format!("has {field}, which this server does not support")));
        }
    }
    let trust = if cluster.fields["insecure-skip-tls-verify"] == true {
        Trust::Anyone
    } else {
        cluster.bytes("certificate-authority")?.map_or(Trust::System, Trust::Authorities)
    };
    let server_name = cluster.text("tls-server-name");
    Ok(Options {
        url: cluster.text("server").to_owned(),
        trust,
        identity: user.identity()?,
        authorization: user.authorization(),
        server_name: (!server_name.is_empty()).then(|| server_name.to_owned()),
        service: None,
    })
}

impl Entry<'_> {
    fn text(&self, field: &str) -> &str {
        self.fields[field].as_str().unwrap_or_default()
    }

    fn path(&self, field: &str) -> Option<PathBuf> {
        let path = self.text(field);
        (!path.is_empty()).then(|| self.directory.join(path))
    }

    /// `FIELD-data` in base64, which takes precedence, or the content of the file that `FIELD` names.
    fn bytes(&self, field: &'static str) -> Result<Option<Vec<u8>>, ConfigError> {
        match self.text(&format!("{field}-data")) {
            "" => self.path(field).map(|path| tls::read(&path)).transpose(),
            data => STANDARD.decode(data).map(Some).map_err(|_| ConfigError::Base64 { what: field }),
        }
    }

    fn identity(&self) -> Result<Identity, ConfigError> {
        let embedded =
            !self.text("client-certificate-data").is_empty() || !self.text("client-key-data").is_empty();
        if !embedded
            && let (Some(chain), Some(key)) = (self.path("client-certificate"), self.path("client-key"))
        {
            return Ok(Identity::Files { chain, key });
        }
        match (self.bytes("client-certificate")?, self.bytes("client-key")?) {
            (Some(chain), Some(key)) => Ok(Identity::Pem { chain, key }),
            (None, None) => Ok(Identity::None),
            _ => Err(ConfigError::Kubeconfig("has only one of client-certificate and client-key".to_owned())),
        }
    }

    fn authorization(&self) -> Authorization {
        if let Some(path) = self.path("tokenFile") {
            return Authorization::BearerFile(path);
        }
        match (self.text("token"), self.text("username")) {
            ("", "") => Authorization::None,
            ("", user) => {
                Authorization::Basic { user: user.to_owned(), password: self.text("password").to_owned() }
            }
            (token, _) => Authorization::Bearer(token.to_owned()),
        }
    }
}
