//! The history of a key, and the return of deleted keys, by a connection to the store.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use backup::{Answer, Change, Fingerprint, Query};
use futures_util::{StreamExt as _, stream};
use terminal::{printable, say};
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status};
use wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use wire::etcdserverpb::{
    AuthenticateRequest, Compare, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    request_op,
};
use wire::mvccpb::KeyValue;
use wire::{Client, ClientTls, Transport};

use super::{Action, Options, Step, conclude, say_limits};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const PAGE_KEYS: i64 = 500;
const WRITES_AT_ONCE: usize = 32;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "For keys")]
pub struct StoreAccess {
    /// Client URLs of the store's members
    #[arg(long, env = "ETCDCTL_ENDPOINTS", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// The CA of the members' certificates
    #[arg(long, env = "ETCDCTL_CACERT", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The client's certificate
    #[arg(long, env = "ETCDCTL_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, env = "ETCDCTL_KEY", value_name = "FILE")]
    pub key: Option<PathBuf>,
    /// NAME or NAME:PASSWORD of a user with the role root
    #[arg(long, env = "ETCDCTL_USER", hide_env_values = true)]
    pub user: Option<String>,
    /// That user's password
    #[arg(long, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
}

pub struct Store {
    transport: Transport,
    client: Client,
    token: Option<AsciiMetadataValue>,
}

/// Newest first, and what the store could not see.
pub(super) async fn steps(access: &StoreAccess, key: &str, limit: u32) -> Result<(Vec<Step>, Vec<String>)> {
    let query = Query { key: key.to_owned().into(), limit, ..Query::default() };
    let Answer { changes, limits, .. } = Store::open(access).await?.read(query).await?;
    let step = |change: &Change| Step {
        moment: change.moment(),
        action: match change.version {
            0 => Action::Deleted,
            1 => Action::Added,
            _ => Action::Modified,
        },
        manager: None,
        text: (!change.is_deletion()).then(|| format!("{}\n", text(&change.value).trim_end_matches('\n'))),
        error: None,
    };
    Ok((changes.iter().map(step).collect(), limits))
}

pub(super) async fn undelete(access: &StoreAccess, key: &str, options: Options) -> Result<()> {
    let store = Store::open(access).await?;
    let (key, is_prefix) = (key.to_owned().into(), options.prefix);
    let mut next = Some(Query {
        key,
        is_prefix,
        limit: 2,
        only_deleted: true,
        since: options.since,
        ..Query::default()
    });
    let (mut changes, mut limits) = (Vec::new(), BTreeSet::new());
    while let Some(query) = next {
        let answer = store.read(query).await?;
        changes.extend(answer.changes);
        limits.extend(answer.limits);
        next = answer.rest;
    }
    say_limits(&Vec::from_iter(limits));
    let revive = async |changes: &[Change]| {
        let outcome = match changes {
            [deletion, last] if !last.is_deletion() => store.revive(deletion, last, options).await,
            _ => Err(anyhow!("its last value is older than the history")),
        };
        (text(&changes[0].key), outcome)
    };
    let keys = changes.chunk_by(|one, next| one.key == next.key);
    let (mut outcomes, mut done, mut failed) =
        (stream::iter(keys.map(revive)).buffered(WRITES_AT_ONCE), 0, 0);
    while let Some((key, outcome)) = outcomes.next().await {
        done += usize::from(matches!(outcome, Ok((true, _))));
        failed += usize::from(outcome.is_err());
        let what = outcome.map_or_else(|error| format!("FAILED: {error:#}"), |(_, what)| what);
        say(&printable(&format!("{key}: {what}")));
    }
    conclude(done, failed, options.dry_run)
}

fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes)
        .map_or_else(|_| bytes.escape_ascii().to_string().replace("\\n", "\\n\n"), str::to_owned)
}

async fn answered<T>(call: impl Future<Output = Result<tonic::Response<T>, Status>>) -> Result<T> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await.context("the store does not answer")? {
        Ok(answer) => Ok(answer.into_inner()),
        Err(status) if status.code() == Code::Unimplemented => {
            bail!("this store keeps no history: it is an etcd, or of an earlier release")
        }
        Err(status) => bail!("{}", status.message()),
    }
}

impl Store {
    pub async fn open(access: &StoreAccess) -> Result<Store> {
        let read = |path: &Option<PathBuf>| {
            let read = |path: &PathBuf| {
                std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
            };
            path.as_ref().map(read).transpose()
        };
        let (ca_pem, cert_pem, key_pem) = (read(&access.cacert)?, read(&access.cert)?, read(&access.key)?);
        let uses_tls = ca_pem.is_some()
            || cert_pem.is_some()
            || access.endpoints.iter().any(|url| url.starts_with("https://"));
        let tls = uses_tls.then(|| ClientTls {
            ca_is_systems: ca_pem.is_none(),
            ca_pem: ca_pem.or_else(wire::system_authorities),
            cert_pem,
            key_pem,
            ..ClientTls::default()
        });
        let transport = Transport::connect(&access.endpoints, tls, CONNECT_TIMEOUT)?.use_environment_proxy();
        let mut store = Store { client: Client::new(transport.clone()), transport, token: None };
        if let Some(user) = &access.user {
            let login =
                access.password.as_deref().map(|password| (user.as_str(), password)).or(user.split_once(':'));
            let (name, password) = login.context("--user needs a password: NAME:PASSWORD, or --password")?;
            let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
            store.token =
                Some(answered(store.client.auth.clone().authenticate(request)).await?.token.parse()?);
        }
        Ok(store)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// The present revision, and the keys at it.
    pub async fn fingerprint(&self) -> Result<(i64, Fingerprint)> {
        let mut page = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        };
        let mut fingerprint = Fingerprint::default();
        loop {
            let answer = answered(self.client.kv.clone().range(self.request(page.clone()))).await?;
            if page.revision == 0 {
                page.revision = answer.header.map_or(0, |header| header.revision);
            }

            for kv in answer.kvs {
                page.key = [&kv.key[..], b"\0"].concat().into();
                let KeyValue { key, value, mod_revision: revision, create_revision, version, lease } = kv;
                fingerprint.add(&Change {
                    key,
                    value,
                    revision,
                    create_revision,
                    version,
                    lease,
                    ..Change::default()
                });
            }
            if !answer.more {
                return Ok((page.revision, fingerprint));
            }
        }
    }

    async fn read(&self, query: Query) -> Result<Answer> {
        answered(store::past::read(self.transport.clone(), self.request(query))).await
    }

    /// Whether the key comes back, and what to say about it.
    async fn revive(&self, deletion: &Change, last: &Change, options: Options) -> Result<(bool, String)> {
        let asked = self.request(LeaseTimeToLiveRequest { id: last.lease, keys: false });
        let has_ended =
            last.lease != 0 && answered(self.client.lease.clone().lease_time_to_live(asked)).await?.ttl < 0;
        // It would be a lock or a registration that nobody holds, for ever.
        if has_ended && options.prefix {
            return Ok((false, "left out, because its lease has ended".to_owned()));
        }
        let lease = if has_ended { 0 } else { last.lease };
        let put =
            PutRequest { key: last.key.clone(), value: last.value.clone(), lease, ..PutRequest::default() };
        let is_absent = Compare {
            key: last.key.clone(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        };
        let put =
            (!options.dry_run).then_some(RequestOp { request: Some(request_op::Request::RequestPut(put)) });
        let txn =
            TxnRequest { compare: vec![is_absent], success: put.into_iter().collect(), failure: Vec::new() };
        if !answered(self.client.kv.clone().txn(self.request(txn))).await?.succeeded {
            return Ok((false, "left as it is, because it exists".to_owned()));
        }
        let without = if has_ended { ", without its lease, which has ended" } else { "" };
        Ok((true, format!("as before {}{without}", deletion.moment())))
    }
}
