//! etcd's v3 discovery: members register with another cluster, and wait until enough of them have done so.
//!
//! ```text
//! /_etcd/registry/TOKEN/_config/size    the number of members; the operator writes it
//! /_etcd/registry/TOKEN/members/ID      name=URL,name=URL: the peer URLs of one member
//! ```
//!
//! Invariants: the cluster consists of the members whose keys were created first. A member that is too late does not
//! register. Only a refusal ends the attempts, not an outage of the service. Source: etcd server/etcdserver/api/
//! v3discovery.

use std::{path::PathBuf, time::Duration};

use futures_util::{StreamExt as _, stream};
use tonic::{Code, Request, Response, Status, metadata::AsciiMetadataValue};
use wire::{Client, ClientTls, Transport, etcdserverpb as pb, prefix_end};

use super::{Cluster, DiscoveryError};
use crate::{
    config::{Config, DiscoveryLogin, DiscoveryService},
    status::{self, Refusal},
};

const REGISTRY: &str = "/_etcd/registry";
/// The pause after a failed attempt doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Registers this member and returns the whole cluster.
pub(super) async fn join(config: &Config, settings: &DiscoveryService) -> Result<Cluster, DiscoveryError> {
    let transport = Transport::connect(&settings.endpoints, tls(settings)?, settings.dial_timeout)?
        .use_environment_proxy();
    let client = Client::new(transport.keep_alive(settings.keepalive_time, settings.keepalive_timeout));
    let mut urls: Vec<String> = config.initial_advertise_peer_urls.iter().map(ToString::to_string).collect();
    urls.sort();
    let id = replica::member_id(&urls, &settings.token, None);
    let entry = urls.iter().map(|url| format!("{}={url}", config.name)).collect::<Vec<_>>().join(",");
    let mut registry = Registry { client, settings, prefix: prefix(&settings.token), auth_token: None };
    let mut pause = PAUSE_MIN;
    loop {
        match registry.register_and_wait(id, &entry).await {
            Ok(entries) => return parse(&entries),
            Err(Failure::Final(error)) => return Err(error),
            Err(Failure::Call(status)) if is_refusal(&status, &settings.login) => {
                return Err(DiscoveryError::Refused(status.message().to_owned()));
            }
            Err(Failure::Call(status)) => {
                tracing::warn!(error = status.message(), ?pause, "retry connecting to discovery service");
            }
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(PAUSE_MAX);
    }
}

/// Why an attempt ended.
enum Failure {
    Call(Status),
    Final(DiscoveryError),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::Call(status)
    }
}

/// The keys of one token at the service.
struct Registry<'a> {
    client: Client,
    settings: &'a DiscoveryService,
    prefix: String,
    auth_token: Option<AsciiMetadataValue>,
}

impl Registry<'_> {
    /// Returns the entries of all members.
    async fn register_and_wait(&mut self, id: u64, entry: &str) -> Result<Vec<String>, Failure> {
        self.log_in().await?;
        let members = format!("{}/members", self.prefix);
        let own_key = format!("{members}/{id:x}");
        loop {
            let size = self.size().await?;
            let (key, range_end) = (members.clone().into(), prefix_end(members.as_bytes()));
            let mut listed = self.range(pb::RangeRequest { key, range_end, ..Default::default() }).await?;
            listed.kvs.retain(|kv| kv.value.contains(&b'='));
            listed.kvs.sort_by_key(|kv| kv.create_revision);
            listed.kvs.truncate(size);
            let own = listed.kvs.iter().find(|kv| kv.key == own_key);
            if own.is_none() && listed.kvs.len() == size {
                return Err(Failure::Final(DiscoveryError::Full));
            }
            if own.is_none_or(|kv| kv.value != entry) {
                let (key, value) = (own_key.clone().into(), entry.to_owned().into());
                let put = self.request(pb::PutRequest { key, value, ..Default::default() });
                self.call(self.client.kv.clone().put(put)).await?;
            } else if listed.kvs.len() == size {
                return Ok(listed
                    .kvs
                    .iter()
                    .map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
                    .collect());
            } else {
                tracing::info!(size, found = listed.kvs.len(), "waiting for peers from discovery service");
                self.wait_for_change(&members, listed.header.unwrap_or_default().revision).await?;
            }
        }
    }

    async fn log_in(&mut self) -> Result<(), Status> {
        let token = match self.settings.login.clone() {
            DiscoveryLogin::Anonymous => return Ok(()),
            DiscoveryLogin::Token(token) => token,
            DiscoveryLogin::Password { name, password } => {
                let request = pb::AuthenticateRequest { name, password };
                match self.call(self.client.auth.clone().authenticate(request)).await {
                    Ok(answer) => answer.token,
                    Err(status) if is(&status, Refusal::AuthNotEnabled) => return Ok(()),
                    Err(status) => return Err(status),
                }
            }
        };
        self.auth_token = Some(token.parse().map_err(|_| Refusal::InvalidToken)?);
        Ok(())
    }

    async fn size(&self) -> Result<usize, Failure> {
        let key = format!("{}/_config/size", self.prefix);
        let answer = self.range(pb::RangeRequest { key: key.clone().into(), ..Default::default() }).await?;
        let Some(kv) = answer.kvs.first() else { return Err(Failure::Final(DiscoveryError::NoSize(key))) };
        let size = String::from_utf8_lossy(&kv.value).parse().ok().filter(|size| *size > 0);
        size.ok_or(Failure::Final(DiscoveryError::BadSize(key)))
    }

    /// Waits until a key with this prefix changes after `revision`.
    async fn wait_for_change(&self, prefix: &str, revision: i64) -> Result<(), Status> {
        let create = pb::WatchCreateRequest {
            key: prefix.to_owned().into(),
            range_end: prefix_end(prefix.as_bytes()),
            start_revision: revision + 1,
            ..Default::default()
        };
        let create =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut request = self.request(stream::iter([create]).chain(stream::pending()));
        // A member of the service that is cut off from the others ends the watch, instead of staying silent.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        let mut answers = self.call(self.client.watch.clone().watch(request)).await?;
        while let Some(answer) = answers.message().await? {
            if answer.canceled {
                return Err(Status::aborted(format!("the watch was cancelled: {}", answer.cancel_reason)));
            }
            if !answer.events.is_empty() {
                return Ok(());
            }
        }
        Err(Status::aborted("the watch has ended"))
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.call(self.client.kv.clone().range(self.request(request))).await
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.auth_token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    async fn call<T>(&self, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        // The call may have to try every endpoint first.
        let endpoints = u32::try_from(self.settings.endpoints.len()).unwrap_or(u32::MAX);
        let dialing = self.settings.dial_timeout.saturating_mul(endpoints);
        match tokio::time::timeout(self.settings.request_timeout.saturating_add(dialing), call).await {
            Ok(answer) => answer.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
        }
    }
}

/// Whether another attempt with the same credentials would get the same answer.
fn is_refusal(status: &Status, login: &DiscoveryLogin) -> bool {
    match status.code() {
        Code::PermissionDenied => true,
        Code::InvalidArgument => !is(status, status::auth(mvcc::AuthError::OldRevision)),
        Code::Unauthenticated => !matches!(login, DiscoveryLogin::Password { .. }),
        _ => false,
    }
}

fn is(status: &Status, other: impl Into<Status>) -> bool {
    status.message() == other.into().message()
}

/// etcd joins the token to the path with Go's `path.Join`, which cleans it.
fn prefix(token: &str) -> String {
    let mut parts = Vec::new();
    for part in REGISTRY.split('/').chain(token.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    parts.iter().flat_map(|part| ["/", part]).collect()
}

fn parse(entries: &[String]) -> Result<Cluster, DiscoveryError> {
    let mut cluster = Cluster::new();
    for entry in entries {
        let earlier = cluster.len();
        for part in entry.trim().split(',') {
            let parsed =
                part.split_once('=').and_then(|(name, url)| Some((name.to_owned(), url.parse().ok()?)));
            let (name, url) = parsed.ok_or_else(|| DiscoveryError::InvalidUrl(part.to_owned()))?;
            if cluster[..earlier].iter().any(|(other, _)| *other == name) {
                return Err(DiscoveryError::Duplicate { what: "name", value: name });
            }
            cluster.push((name, url));
        }
    }
    Ok(cluster)
}

/// `None` if no setting and no endpoint asks for TLS. Source: etcd client/v3/config.go `newTLSConfig`.
fn tls(settings: &DiscoveryService) -> Result<Option<ClientTls>, DiscoveryError> {
    let read = |path: Option<&PathBuf>| {
        let read = |path: &PathBuf| {
            std::fs::read(path).map_err(|source| DiscoveryError::File { path: path.clone(), source })
        };
        path.map(read).transpose()
    };
    let mut tls = ClientTls {
        ca_pem: read(settings.ca_file.as_ref())?,
        ca_is_systems: settings.ca_file.is_none(),
        cert_pem: read(settings.client_files.as_ref().map(|(cert, _)| cert))?,
        key_pem: read(settings.client_files.as_ref().map(|(_, key)| key))?,
        server_name: settings.server_name.clone(),
        skip_verify: settings.skip_verify,
    };
    let is_secure =
        |endpoint: &String| wire::Endpoint::parse(endpoint, false).is_ok_and(|parsed| parsed.is_tls());
    let is_given =
        tls.ca_pem.is_some() || tls.cert_pem.is_some() || tls.server_name.is_some() || tls.skip_verify;
    if !is_given && settings.insecure_transport && !settings.endpoints.iter().any(is_secure) {
        return Ok(None);
    }
    tls.ca_pem = tls.ca_pem.or_else(wire::system_authorities);
    Ok(Some(tls))
}
