//! What a member answers below `/binnacle/v1/`.
//!
//! | request | |
//! |---|---|
//! | `GET members` | each member and its state |
//! | `DELETE members/NAME` | removes one |
//! | `GET health` | this member's lineage, settings, clock, disk and certificates, and its way to webhooks |
//! | `GET data` | compares the checksums of all members |
//! | `GET node` | what a node must know of the cluster |
//! | `POST join` | adds a learner, and returns the cluster's keys |
//! | `POST advertise` | lets other machines reach the only member |
//! | `POST rotate/KEY` | one step of a rotation, on this member |
//!
//! Invariant: keys are returned only to `system:masters`, or after a use of the token has been recorded for a learner.

pub mod health;
pub mod holdings;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use apimachinery::cidr::{Range, ServiceRanges};
use apimachinery::status::Status;
use apimachinery::version::Release;
use apiserver::{ApiServer, MountedRequest, User};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use kubeclient::{Client, Transport};
use pki::{KeyPairFiles, Pki};
use replica::MembershipError;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use statuspage::Members;
use tokio::sync::{OnceCell, watch};
use tracing::warn;

use super::agreed::Agreed;
use super::changes::{Change, Changes};
use super::join::{Application, Joined, Welcome};
use super::nodes::{Description, Features};
use super::record::Shared;
use super::roster::{Entry, Freshness, Roster};
use super::{PREFIX, token};
use crate::network::Host;

pub struct Service {
    pub setup: Setup,
    /// The member's folder.
    pub dir: PathBuf,
    pub roster: Roster,
    pub pki: Arc<Pki>,
    pub store: watch::Sender<OwnStore>,
    pub changes: Changes,
    /// Why objects of the folder `manifests` are not in the cluster.
    pub manifest_errors: watch::Sender<Vec<String>>,
    /// See `Description::id`.
    pub cluster_id: OnceCell<String>,
}

/// What the member was started with.
pub struct Setup {
    pub name: String,
    pub data_dir: PathBuf,
    pub config_file: Option<PathBuf>,
    /// Of `encryption-provider-config`.
    pub encryption_file: Option<PathBuf>,
    pub release: Release,
    pub service_ranges: ServiceRanges,
    pub pod_ranges: Vec<Range>,
    pub node_features: Features,
    pub simulated_nodes: u32,
    pub settings_in_use: Agreed,
    pub given_settings: Agreed,
}

#[derive(Clone)]
pub struct OwnStore {
    pub url: String,
    /// `None` if other machines cannot reach it.
    pub certificate: Option<KeyPairFiles>,
}

impl Service {
    pub fn mount(self, server: &ApiServer) -> Arc<Service> {
        server.set_own_member(Box::new(self.roster.clone()));
        let service = Arc::new(self);
        let mounted = service.clone();
        server.mount(PREFIX, Box::new(move |request| mounted.clone().answer(request)));
        service
    }

    /// An error that is no `Status` may pass, such as that of a store without a leader.
    fn answer(self: Arc<Self>, request: MountedRequest) -> BoxFuture<'static, Result<Value, Status>> {
        Box::pin(async move {
            let user = User::new("binnacle:member", &["system:masters", "system:authenticated"]);
            let client = Client::new(Transport::local(request.server.local(user)), "binnacle-member");
            let answer = match (request.method.as_str(), &request.path.split('/').collect::<Vec<_>>()[..]) {
                ("GET", ["members"]) => self.members().await,
                ("DELETE", ["members", name]) => self.remove(name).await,
                ("GET", ["health"]) => health::report(&self, &client, &request.server).await,
                ("GET", ["data"]) => holdings::compare_data(&self.roster).await,
                ("GET", ["node"]) => self.describe(&client).await,
                ("POST", ["join"]) => self.admit(&client, &request.user, request.body).await,
                // A role with `*` for all URLs is not meant to give away the cluster's keys.
                ("POST", ["advertise"] | ["rotate", _])
                    if !request.groups.iter().any(|group| group == "system:masters") =>
                {
                    Err(refusal(
                        403,
                        "only the group system:masters may do that; use admin.kubeconfig".to_owned(),
                    ))
                }
                ("POST", ["advertise"]) => self.advertise(request.body).await,
                ("POST", ["rotate", key]) => self.rotate(&request.server, key, request.body).await,
                _ => Err(Status::no_such_resource().into()),
            };
            answer.map_err(|error| {
                error.downcast().unwrap_or_else(|error| Status::service_unavailable(format!("{error:#}")))
            })
        })
    }

    async fn members(&self) -> Result<Value> {
        let store = self.store.borrow().clone();
        let tls = match &store.certificate {
            Some(files) => Some(wire::ClientTls {
                ca_pem: Some(std::fs::read(self.pki.store()?.trusted()?)?),
                cert_pem: Some(std::fs::read(&files.certificate)?),
                key_pem: Some(std::fs::read(&files.key)?),
                ..wire::ClientTls::default()
            }),
            None => None,
        };
        let mut described = Members::new(vec![store.url]).with_tls(tls).describe().await;
        if let Some(Value::Array(rows)) = described.get_mut("members") {
            let current = self.roster.current().await?;
            let folders = Shared::read(&self.roster, Freshness::Local).await?.0.folders;
            let place =
                |row: &Value| current.iter().position(|(member, _)| row["id"] == format!("{:x}", member.id));
            rows.sort_by_key(place);
            for row in rows {
                let Some((member, entry)) = place(row).and_then(|place| current.get(place)) else { continue };
                row["name"] = entry.name.as_str().into();
                row["api"] = entry.api.as_str().into();
                row["dir"] = json!(folders.get(&entry.name));
                row["peer"] = member.peer_urls.join(",").into();
                if member.client_urls.is_empty() {
                    row["error"] = "has never started".into();
                }
            }
        }
        described["self"] = self.setup.name.as_str().into();
        Ok(described)
    }

    /// Needs no leader after the first time.
    async fn describe(&self, client: &Client) -> Result<Value> {
        let id = self.cluster_id.get_or_try_init(async || {
            let namespace = client.api("", "v1", "namespaces").get("kube-system").await?;
            anyhow::Ok(apimachinery::meta::of(&namespace).uid().to_owned())
        });

        let texts = |ranges: &[Range]| ranges.iter().map(Range::to_string).collect();
        let description = Description {
            id: id.await?.clone(),
            members: self.roster.api_servers().await?.into_iter().map(|(_, url)| url).collect(),
            ancestors: self.roster.ancestors(),
            trusted_pem: std::fs::read_to_string(self.pki.trusted()?)?,
            signing_pem: self.pki.authority()?.certificate,
            release: self.setup.release.0,
            service_ranges: texts(self.setup.service_ranges.all()),
            pod_ranges: texts(&self.setup.pod_ranges),
            features: self.setup.node_features,
        };
        Ok(serde_json::to_value(description)?)
    }

    async fn remove(&self, name: &str) -> Result<Value> {
        let current = self.roster.current().await?;
        let found =
            current.iter().find(|(member, entry)| entry.name == name || format!("{:x}", member.id) == name);
        let Some((member, _)) = found else { return Err(refusal(404, format!("there is no member {name}"))) };
        if !member.is_learner && current.iter().filter(|(member, _)| !member.is_learner).count() == 1 {
            return Err(refusal(409, format!("{name} is the last member")));
        }
        self.roster.handle.remove_member(member.id).await?;
        Ok(json!({"removed": name}))
    }

    async fn advertise(&self, body: Value) -> Result<Value> {
        let address: Host = parse(body)?;
        self.changes.make(|reply| Change::Advertise(address.clone(), reply)).await.map_err(conflict)?;
        Ok(json!({"advertised": address}))
    }

    async fn rotate(&self, server: &ApiServer, key: &str, body: Value) -> Result<Value> {
        let (key, step) = (parse(key.into())?, parse(body)?);
        // The answer counts the members, also one that has just joined through another.
        self.roster.handle.read_barrier().await?;
        let made = self.changes.make(|reply| Change::Rotate(key, step, reply)).await;
        let mut progress = made.map_err(conflict)?;
        progress.users_of_old_ca = self.pki.users_of_old_ca(&server.client_certificates())?;
        Ok(serde_json::to_value(progress)?)
    }

    async fn admit(&self, client: &Client, user: &str, body: Value) -> Result<Value> {
        let application: Application = parse(body)?;
        let (token_id, uses) = check_token(client, user, &application.key).await?;
        if self.store.borrow().certificate.is_none() {
            return Err(refusal(
                409,
                "other machines cannot reach this member; on its machine: binnacle member advertise IP"
                    .to_owned(),
            ));
        }
        let setup = &self.setup;
        if setup.encryption_file.is_some() && application.has_encryption_config == Some(false) {
            let why = "the cluster has an encryption-provider-config, without which this machine would store Secrets \
                       in the clear; copy that file, and name it in a --config";
            return Err(refusal(409, why.to_owned()));
        }

        let peer = Host::split_port(&application.peer);
        let (host, port) = peer.ok_or_else(|| refusal(400, "peer must be HOST:PORT".to_owned()))?;
        let name = self.add(token_id, uses, &host.with_port(port)).await?;

        let members = self.roster.peer_urls().await?;
        let settings = Shared::read(&self.roster, Freshness::Local).await?.0.settings;
        let welcome = Welcome {
            joined: Joined { name, members, settings },
            files: self.pki.shared_files()?,
            service_ranges: setup.service_ranges.to_string(),
            simulated_nodes: setup.simulated_nodes,
            emulated_version: (setup.release != Release::DEFAULT).then(|| setup.release.to_string()),
        };
        Ok(serde_json::to_value(welcome)?)
    }

    /// Returns the name of the new member. It can be repeated until that member has started.
    async fn add(&self, token_id: &str, uses: usize, peer: &str) -> Result<String> {
        let (handle, peer_url) = (&self.roster.handle, format!("https://{peer}"));
        let spent = || {
            refusal(
                403,
                format!(
                    "the token is spent: it was for {uses} of the members; `binnacle member token` prints a new one"
                ),
            )
        };
        loop {
            let entries = self.roster.entries(Freshness::Latest).await?;
            let is_spent = entries.iter().filter(|entry| entry.token == token_id).count() >= uses;
            let member = handle.members().into_iter().find(|member| member.peer_urls.contains(&peer_url));
            let Some(member) = member else {
                if is_spent {
                    return Err(spent());
                }
                match handle.add_member(vec![peer_url.clone()], true).await {
                    Ok(_) | Err(MembershipError::PeerUrlExists) => continue,
                    Err(error) => return Err(error.into()),
                }
            };
            let has_started = !member.is_learner || !member.client_urls.is_empty();
            let entry = entries.iter().find(|entry| entry.id == member.id);
            match entry {
                Some(entry) if entry.token == token_id && !has_started => return Ok(entry.name.clone()),
                None if !has_started && is_spent => {
                    // Another machine has taken the last use meanwhile.
                    if let Err(error) = handle.remove_member(member.id).await {
                        warn!(%error, %peer_url, "failed to remove a learner that was refused");
                    }
                    return Err(spent());
                }
                None if !has_started => {
                    let name = format!("m{}", entries.len().max(1) + 1);
                    let entry = Entry { name, id: member.id, token: token_id.to_owned(), ..Entry::default() };
                    self.roster.write(&entry).await?;
                }
                _ => {
                    let name = entry.map_or(&member.name, |entry| &entry.name);
                    let why = format!(
                        "{name} has the address {peer}; if it is lost, first: binnacle member remove {name}"
                    );
                    return Err(refusal(409, why));
                }
            }
        }
    }
}

/// Returns the token's id and how many machines can join with it. Authentication has checked its time.
async fn check_token<'a>(client: &Client, user: &'a str, key: &str) -> Result<(&'a str, usize)> {
    let wrong = || refusal(403, "this is no token for members".to_owned());
    let id = user.strip_prefix("system:bootstrap:").ok_or_else(wrong)?;
    let secret =
        token::secrets(client).get_opt(&token::secret_name(id)).await?.ok_or_else(Status::unauthorized)?;
    let text = |name: &str| String::from_utf8(STANDARD.decode(secret["data"][name].as_str()?).ok()?).ok();
    let uses = text(token::USES).and_then(|uses| uses.parse().ok());
    Ok((id, uses.filter(|_| text("token-secret") == Some(token::secret_of(key))).ok_or_else(wrong)?))
}

fn parse<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_json::from_value(value).map_err(|error| refusal(400, error.to_string()))
}

fn conflict(error: anyhow::Error) -> anyhow::Error {
    refusal(409, format!("{error:#}"))
}

fn refusal(code: u16, message: String) -> anyhow::Error {
    Status { message, ..Status::refused_early(code, "") }.into()
}
