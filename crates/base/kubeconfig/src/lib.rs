//! Reads and writes kubeconfig files and turns a context into an `Endpoint`.
//!
//! Invariants: a file means the same as to kubectl. Empty strings and nulls count as absent. Certificates and keys
//! are embedded (base64) or file names relative to the kubeconfig. Of the `auth-provider` plugins only `oidc` works,
//! as in kubectl (oidc.rs). Not here: which files are read (find.rs).

// Programs use it through `kubeclient`.

mod authorities;
mod endpoint;
mod find;
mod oidc;

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

pub use self::endpoint::{Endpoint, ExecPlugin, ExecVariable};

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", default)]
pub struct KubeConfig {
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    pub kind: String,
    pub clusters: Vec<Named<Cluster>>,
    pub contexts: Vec<Named<Context>>,
    pub current_context: String,
    pub users: Vec<Named<Credentials>>,
}

/// An entry of `clusters`, `contexts` or `users`. Each list has its own field name for `content`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Named<T> {
    pub name: String,
    #[serde(alias = "cluster", alias = "context", alias = "user")]
    pub content: T,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case", default)]
pub struct Cluster {
    pub server: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<String>,
    /// Base64 of PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority_data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_server_name: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_tls_verify: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_url: Option<String>,
    /// The one named `client.authentication.k8s.io/exec` is passed to exec plugins.
    #[serde(skip_serializing)]
    extensions: Vec<Extension>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(default)]
struct Extension {
    name: String,
    extension: serde_json::Value,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case", default)]
pub struct Context {
    pub cluster: String,
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

/// Credentials of a user. `Debug` prints no secrets.
#[derive(Clone, Default, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "kebab-case", default)]
pub struct Credentials {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate_data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_key_data: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    #[serde(rename = "tokenFile", skip_serializing_if = "Option::is_none")]
    pub token_file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exec: Option<ExecPlugin>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auth_provider: Option<serde_json::Value>,
}

#[derive(Debug, thiserror::Error)]
pub enum KubeConfigError {
    // Not `source`: the text contains the cause, which anyhow would print again.
    #[error("cannot read {path}: {cause}")]
    Read { path: PathBuf, cause: io::Error },
    #[error("cannot write {path}: {cause}")]
    Write { path: PathBuf, cause: io::Error },
    #[error("the kubeconfig {path} is not valid: {reason}")]
    Syntax { path: PathBuf, reason: String },
    #[error(
        "no kubeconfig: {looked_for} does not exist; start a cluster with `binnacle up`, or name a file with --kubeconfig or \
         KUBECONFIG"
    )]
    NotFound { looked_for: String },
    #[error("kubeconfig has no current context; name one with --context: {known}")]
    NoContext { known: String },
    #[error("kubeconfig has no contexts; is it the right file?")]
    Empty,
    #[error("kubeconfig has no {what} named {name:?}{}", choices(.known))]
    Missing { what: &'static str, name: String, known: Vec<String> },
    #[error("{field} of {name:?} is not base64")]
    Base64 { field: &'static str, name: String },
    #[error(
        "user {name:?} has an auth-provider without a valid id-token. For `oidc`, any command of kubectl renews it; \
         for others, write the kubeconfig again with the provider's current program"
    )]
    AuthProvider { name: String },
    #[error("cluster {name:?} has insecure-skip-tls-verify and a certificate-authority; remove one of them")]
    InsecureWithCa { name: String },
}

impl Default for KubeConfig {
    fn default() -> KubeConfig {
        KubeConfig {
            api_version: "v1".to_owned(),
            kind: "Config".to_owned(),
            clusters: Vec::new(),
            contexts: Vec::new(),
            current_context: String::new(),
            users: Vec::new(),
        }
    }
}

impl Cluster {
    pub fn embedded(server: &str, ca_pem: &[u8]) -> Cluster {
        let certificate_authority_data = Some(STANDARD.encode(ca_pem));
        Cluster { server: server.to_owned(), certificate_authority_data, ..Cluster::default() }
    }

    /// `spec.cluster` of the ExecCredential that is passed to exec plugins.
    fn for_plugins(&self, ca_pem: Option<&[u8]>) -> serde_json::Value {
        let mut info = serde_json::to_value(self).unwrap_or_default();
        if let Some(members) = info.as_object_mut() {
            members.remove("certificate-authority");
            if let Some(pem) = ca_pem {
                members.insert("certificate-authority-data".to_owned(), STANDARD.encode(pem).into());
            }
            let own = self.extensions.iter().find(|entry| entry.name == "client.authentication.k8s.io/exec");
            if let Some(own) = own {
                members.insert("config".to_owned(), own.extension.clone());
            }
        }
        info
    }
}

impl Credentials {
    pub fn certificate(chain_pem: &[u8], key_pem: &[u8]) -> Credentials {
        Credentials {
            client_certificate_data: Some(STANDARD.encode(chain_pem)),
            client_key_data: Some(STANDARD.encode(key_pem)),
            ..Credentials::default()
        }
    }

    pub fn bearer(token: &str) -> Credentials {
        Credentials { token: Some(token.to_owned()), ..Credentials::default() }
    }
}

/// Without a space after its colon, `token:SECRET` is a string instead of a mapping, and serde would quote it.
fn hide_misplaced_text(error: serde_json::Error) -> serde_json::Error {
    let text = error.to_string();
    match text.strip_prefix("invalid type: string ").and_then(|rest| rest.rsplit_once(", expected ")) {
        Some((_, expected)) => serde::de::Error::custom(format!("invalid type: string, expected {expected}")),
        None => error,
    }
}

impl KubeConfig {
    pub fn load(path: &Path) -> Result<KubeConfig, KubeConfigError> {
        let bytes = fs::read(path).map_err(|cause| KubeConfigError::Read { path: path.to_owned(), cause })?;
        KubeConfig::parse(&bytes, path)
    }

    /// Parses YAML or JSON. `path` is used in errors, and its folder resolves relative file names.
    pub fn parse(bytes: &[u8], path: &Path) -> Result<KubeConfig, KubeConfigError> {
        let wrong = |reason: String| KubeConfigError::Syntax { path: path.to_owned(), reason };
        let (tree, _) = yaml::decode(bytes).map_err(|error| wrong(error.to_string()))?;
        let config =
            KubeConfig::from_tree(tree, path.parent().unwrap_or(Path::new(""))).map_err(|error| {
                let quotes =
                    if error.to_string().ends_with("expected a string") { "; put it in quotes" } else { "" };
                wrong(format!("{error}{quotes}"))
            })?;
        if config.kind != "Config" {
            return Err(wrong(format!("kind is {:?}, expected \"Config\"", config.kind)));
        }
        Ok(config)
    }

    /// Relative file names start at `folder`.
    #[doc(hidden)]
    pub fn from_tree(mut tree: serde_json::Value, folder: &Path) -> serde_json::Result<KubeConfig> {
        remove_empty(&mut tree);
        if tree.is_null() {
            return Ok(KubeConfig::default()); // `kubectl config` creates such files
        }

        let mut config: KubeConfig = serde_json::from_value(tree).map_err(hide_misplaced_text)?;
        config.resolve_paths(folder);
        Ok(config)
    }

    /// Adds or replaces a context with its cluster and user, all called `name`. The first context added becomes
    /// current.
    pub fn add_context(&mut self, name: &str, cluster: Cluster, user: Credentials) {
        self.add_context_for(name, cluster, name, user);
    }

    /// Like `add_context`, with a user that several contexts can share.
    pub fn add_context_for(&mut self, name: &str, cluster: Cluster, user_name: &str, user: Credentials) {
        put(&mut self.clusters, name, cluster);
        put(&mut self.users, user_name, user);
        let context = Context { cluster: name.to_owned(), user: user_name.to_owned(), namespace: None };
        put(&mut self.contexts, name, context);
        if self.current_context.is_empty() {
            name.clone_into(&mut self.current_context);
        }
    }

    pub fn to_yaml(&self) -> String {
        let mut out = format!("apiVersion: {}\nkind: {}\n", self.api_version, self.kind);
        section(&mut out, "clusters", "cluster", &self.clusters);
        section(&mut out, "contexts", "context", &self.contexts);
        out.push_str(&format!("current-context: {}\n", scalar(&self.current_context)));
        section(&mut out, "users", "user", &self.users);
        out
    }

    /// Writes the file atomically. Only its owner can read it.
    pub fn save(&self, path: &Path) -> Result<(), KubeConfigError> {
        let failed = |cause| KubeConfigError::Write { path: path.to_owned(), cause };
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(".new");
        let temporary = PathBuf::from(temporary);
        write_private(&temporary, self.to_yaml().as_bytes()).map_err(failed)?;
        fs::rename(&temporary, path).map_err(failed)
    }

    pub fn context(&self, name: Option<&str>) -> Result<&Context, KubeConfigError> {
        let name = name.unwrap_or(&self.current_context);
        if name.is_empty() && self.contexts.is_empty() {
            return Err(KubeConfigError::Empty);
        }
        if name.is_empty() {
            let known: Vec<&str> = self.contexts.iter().map(|context| context.name.as_str()).collect();
            return Err(KubeConfigError::NoContext { known: known.join(", ") });
        }
        find(&self.contexts, "context", name)
    }

    /// Endpoint for a context; `None` is the current one.
    pub fn endpoint(&self, context: Option<&str>) -> Result<Endpoint, KubeConfigError> {
        let context = self.context(context)?;
        let cluster = find(&self.clusters, "cluster", &context.cluster)?;
        let empty = Credentials::default();
        let user = if context.user.is_empty() { &empty } else { find(&self.users, "user", &context.user)? };
        let id_token = user.auth_provider.as_ref().map(|provider| {
            oidc::id_token(provider)
                .ok_or_else(|| KubeConfigError::AuthProvider { name: context.user.clone() })
        });
        let id_token = id_token.transpose()?;
        let ca_pem = KubeConfig::pem(
            "certificate-authority-data",
            &context.cluster,
            cluster.certificate_authority_data.as_deref(),
            cluster.certificate_authority.as_deref(),
        )?;
        if ca_pem.is_some() && cluster.insecure_skip_tls_verify {
            return Err(KubeConfigError::InsecureWithCa { name: context.cluster.clone() });
        }
        let chain = KubeConfig::pem(
            "client-certificate-data",
            &context.user,
            user.client_certificate_data.as_deref(),
            user.client_certificate.as_deref(),
        )?;
        let key = KubeConfig::pem(
            "client-key-data",
            &context.user,
            user.client_key_data.as_deref(),
            user.client_key.as_deref(),
        )?;
        let has_tls = ca_pem.is_some() || chain.is_some() || cluster.insecure_skip_tls_verify;
        let server = match cluster.server.contains("://") {
            true => cluster.server.clone(),
            false => format!("{}://{}", if has_tls { "https" } else { "http" }, cluster.server),
        };
        let needs_ca = server.starts_with("https:") && !cluster.insecure_skip_tls_verify;
        let ca_pem = if needs_ca { ca_pem.or_else(authorities::system_ca_pem) } else { ca_pem };
        let exec = user
            .exec
            .clone()
            .map(|plugin| ExecPlugin { cluster: cluster.for_plugins(ca_pem.as_deref()), ..plugin });
        Ok(Endpoint {
            servers: vec![server],
            ca_pem,
            client_identity_pem: chain.zip(key),
            bearer_token: user.token.clone().or(id_token),
            token_file: user.token_file.as_ref().map(PathBuf::from),
            exec,
            basic: user.username.clone().map(|name| (name, user.password.clone().unwrap_or_default())),
            tls_server_name: cluster.tls_server_name.clone(),
            insecure_skip_tls_verify: cluster.insecure_skip_tls_verify,
            proxy_url: cluster.proxy_url.clone(),
        })
    }

    /// Endpoint for the current context. Contexts with the same user and CA add their servers, because they are
    /// members of one cluster.
    pub fn endpoint_all(&self) -> Result<Endpoint, KubeConfigError> {
        let mut endpoint = self.endpoint(None)?;
        let user = &self.context(None)?.user;
        for other in self.contexts.iter().filter(|other| other.content.user == *user) {
            let other = self.endpoint(Some(&other.name))?;
            if other.ca_pem == endpoint.ca_pem {
                endpoint.servers.extend(other.servers);
            }
        }
        let mut known = std::collections::BTreeSet::new();
        endpoint.servers.retain(|server| known.insert(server.clone()));
        Ok(endpoint)
    }

    /// Embedded data takes precedence over a file, as in client-go.
    fn pem(
        field: &'static str,
        name: &str,
        data: Option<&str>,
        file: Option<&str>,
    ) -> Result<Option<Vec<u8>>, KubeConfigError> {
        match (data, file) {
            (Some(data), _) => {
                let compact: String = data.split_ascii_whitespace().collect();
                let decoded = STANDARD.decode(compact);
                decoded.map(Some).map_err(|_| KubeConfigError::Base64 { field, name: name.to_owned() })
            }
            (_, Some(file)) => fs::read(file)
                .map(Some)
                .map_err(|cause| KubeConfigError::Read { path: PathBuf::from(file), cause }),
            _ => Ok(None),
        }
    }
}

/// Go treats null and empty strings as unset fields.
fn remove_empty(tree: &mut serde_json::Value) {
    match tree {
        serde_json::Value::Object(members) => {
            members.retain(|_, value| !value.is_null() && value.as_str() != Some(""));
            members.values_mut().for_each(remove_empty);
        }
        serde_json::Value::Array(items) => items.iter_mut().for_each(remove_empty),
        _ => {}
    }
}

fn find<'a, T>(list: &'a [Named<T>], what: &'static str, name: &str) -> Result<&'a T, KubeConfigError> {
    let found = list.iter().find(|entry| entry.name == name);
    found.map(|entry| &entry.content).ok_or_else(|| {
        let known = list.iter().map(|entry| entry.name.clone()).collect();
        KubeConfigError::Missing { what, name: name.to_owned(), known }
    })
}

/// Lists the entries that exist, for the end of an error.
fn choices(names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!("; it has {}", names.join(", ")) }
}

fn put<T>(list: &mut Vec<Named<T>>, name: &str, content: T) {
    match list.iter_mut().find(|entry| entry.name == name) {
        Some(entry) => entry.content = content,
        None => list.push(Named { name: name.to_owned(), content }),
    }
}

/// Writes one of the three lists. The entries have no nested fields, so no general YAML writer is needed.
fn section<T: Serialize>(out: &mut String, list: &str, key: &str, entries: &[Named<T>]) {
    out.push_str(list);
    out.push_str(if entries.is_empty() { ": []\n" } else { ":\n" });
    for entry in entries {
        out.push_str(&format!("- name: {}\n  {key}:", scalar(&entry.name)));
        let content = serde_json::to_value(&entry.content).unwrap_or_default();
        let fields = content.as_object().filter(|fields| !fields.is_empty());
        out.push_str(if fields.is_some() { "\n" } else { " {}\n" });
        for (field, value) in fields.into_iter().flatten() {
            let value = value.as_str().map_or_else(|| value.to_string(), scalar);
            out.push_str(&format!("    {field}: {value}\n"));
        }
    }
}

/// Writes a plain scalar if it is certainly a string, otherwise a JSON string (which is valid YAML).
fn scalar(text: &str) -> String {
    let plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./@+=".contains(c))
        && !matches!(
            text.to_ascii_lowercase().as_str(),
            "true" | "false" | "yes" | "no" | "on" | "off" | "null" | "y" | "n"
        );
    if plain { text.to_owned() } else { serde_json::Value::from(text).to_string() }
}

fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
