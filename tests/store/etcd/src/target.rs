//! The cluster under test and connections to its members.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use harness::etcd::{EtcdCluster, EtcdTls};
use tonic::{IntoRequest, Request};
use wire::{Client, ClientTls, Transport, etcdserverpb as pb};

const READY_TIME_MAX: Duration = Duration::from_secs(60);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// A running cluster. Calls go to the last member unless a script selects another.
pub struct Target {
    pub cluster: EtcdCluster,
    pub transport: Transport,
    pub client: Client,
    pub url: String,
    /// Major and minor version: 3.5 is (3, 5).
    pub version: (u32, u32),
    /// True for this project's server, false for a real etcd.
    pub is_ours: bool,
    pub tls: Option<ClientTls>,
    /// Token of the calls by default: root's after `secure` was called.
    token: Mutex<Option<String>>,
}

/// The real etcd to test instead, from `ETCD_BIN`.
pub fn foreign_program() -> Option<PathBuf> {
    std::env::var_os("ETCD_BIN").map(PathBuf::from)
}

impl Target {
    /// Starts `size` members and waits until a linearizable read succeeds. Calls go to the last member, which is
    /// rarely the leader in a cluster of three.
    pub async fn start(size: usize, flags: &[&str]) -> Result<Target> {
        Target::start_with_tls(size, None, None, flags).await
    }

    pub async fn start_with_tls(
        size: usize,
        tls: Option<&EtcdTls<'_>>,
        client_tls: Option<ClientTls>,
        flags: &[&str],
    ) -> Result<Target> {
        Target::start_program(foreign_program().as_deref(), size, tls, client_tls, flags).await
    }

    /// `program` is a real etcd; `None` means this project's server.
    pub async fn start_program(
        program: Option<&Path>,
        size: usize,
        tls: Option<&EtcdTls<'_>>,
        client_tls: Option<ClientTls>,
        flags: &[&str],
    ) -> Result<Target> {
        let cluster = EtcdCluster::start(size, program, tls, flags)?;
        let url = cluster.client_urls.last().context("a cluster needs a member")?.clone();
        let transport = Transport::connect(std::slice::from_ref(&url), client_tls.clone(), CONNECT_TIME_MAX)?;
        let client = Client::new(transport.clone());
        let begin = Instant::now();
        let get = pb::RangeRequest { key: "ready".into(), ..Default::default() };
        while let Err(status) = client.kv.clone().range(get.clone()).await {
            if begin.elapsed() > READY_TIME_MAX {
                bail!("not ready: {status}\n{}", cluster.log_ends());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let status = client.maintenance.clone().status(pb::StatusRequest {}).await?.into_inner();
        let mut numbers = status.version.split('.').map_while(|number| number.parse().ok());
        let version = numbers.next().zip(numbers.next()).context("the version is no version")?;
        Ok(Target {
            cluster,
            transport,
            client,
            url,
            version,
            is_ours: program.is_none(),
            tls: client_tls,
            token: Mutex::new(None),
        })
    }

    /// A connection to one member, counted from 1.
    pub fn member(&self, number: usize) -> Result<Transport> {
        let url = self.cluster.client_urls.get(number.wrapping_sub(1)).context("no such member")?;
        Ok(Transport::connect(std::slice::from_ref(url), self.tls.clone(), CONNECT_TIME_MAX)?)
    }

    /// The peer URLs of all members in order.
    pub fn peer_urls(&self) -> Vec<String> {
        (0..self.cluster.size()).map(|number| self.cluster.peer_url(number).to_owned()).collect()
    }

    /// Waits for a leader and returns its number.
    pub async fn leader(&self) -> Result<usize> {
        let begin = Instant::now();
        while begin.elapsed() < READY_TIME_MAX {
            for number in 1..=self.cluster.client_urls.len() {
                let mut maintenance = Client::new(self.member(number)?).maintenance;
                let Ok(status) = maintenance.status(self.request(pb::StatusRequest {})).await else {
                    continue;
                };
                let status = status.into_inner();
                if status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(number);
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bail!("no leader:\n{}", self.cluster.log_ends())
    }

    /// Enables authentication. Later scripts run as root.
    pub async fn secure(&self) -> Result<()> {
        let mut auth = self.client.auth.clone();
        let (name, password) = ("root".to_owned(), "root".to_owned());
        auth.user_add(pb::AuthUserAddRequest { name, password, ..Default::default() }).await?;
        auth.role_add(pb::AuthRoleAddRequest { name: "root".to_owned() }).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
        auth.user_grant_role(grant).await?;
        auth.auth_enable(pb::AuthEnableRequest {}).await?;
        self.log_in().await
    }

    /// Logs in as root again, for a new token.
    pub async fn log_in(&self) -> Result<()> {
        let request = pb::AuthenticateRequest { name: "root".to_owned(), password: "root".to_owned() };
        let token = self.client.auth.clone().authenticate(request).await?.into_inner().token;
        *self.token.lock().map_err(|_| anyhow::anyhow!("poisoned"))? = Some(token);
        Ok(())
    }

    /// The default metadata of a call.
    pub fn metadata(&self) -> Vec<(&'static str, String)> {
        let token = self.token.lock().map(|token| token.clone()).unwrap_or_default();
        token.map(|token| ("token", token)).into_iter().collect()
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = message.into_request();
        for (name, value) in self.metadata() {
            if let Ok(value) = value.parse() {
                request.metadata_mut().insert(name, value);
            }
        }
        request
    }

    pub async fn revision(&self) -> Result<i64> {
        let status = self.client.maintenance.clone().status(self.request(pb::StatusRequest {})).await?;
        Ok(status.into_inner().header.context("no header")?.revision)
    }

    /// Deletes all keys and leases, and waits until every member has applied that. Returns the revision.
    pub async fn clear(&self) -> Result<i64> {
        let mut lease = self.client.lease.clone();
        let leases = lease.lease_leases(self.request(pb::LeaseLeasesRequest {})).await?;
        for found in leases.into_inner().leases {
            // The lease may expire meanwhile.
            drop(lease.lease_revoke(self.request(pb::LeaseRevokeRequest { id: found.id })).await);
        }
        let all =
            pb::DeleteRangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
        let deleted = self.client.kv.clone().delete_range(self.request(all)).await?.into_inner();
        let revision = deleted.header.context("no header")?.revision;
        for (at, _) in self.cluster.client_urls.iter().enumerate().filter(|(_, url)| **url != self.url) {
            self.catch_up(at + 1, revision).await?;
        }
        Ok(revision)
    }

    /// Waits until a member has applied all acknowledged writes. A learner refuses linearizable reads, so for it
    /// only the revision counts.
    async fn catch_up(&self, number: usize, revision: i64) -> Result<()> {
        let mut kv = Client::new(self.member(number)?).kv;
        let mut read = pb::RangeRequest { key: "ready".into(), ..Default::default() };
        let begin = Instant::now();
        loop {
            let answer = kv.range(self.request(read.clone())).await.map(|answer| answer.into_inner().header);
            match &answer {
                Ok(Some(header)) if header.revision >= revision => return Ok(()),
                Err(status) if status.message().ends_with("for learner") => read.serializable = true,
                _ => {}
            }
            ensure!(begin.elapsed() < READY_TIME_MAX, "member {number} does not catch up: {answer:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
