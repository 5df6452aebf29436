//! A cluster for one situation, and the calls that must be answered in it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use harness::etcd::{EtcdCluster, Placement};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use wire::{Client, etcdserverpb as pb};

use super::relay::{self, Passage};
use crate::cluster;
use crate::disk::Disks;
use crate::network::{self, HARNESS_ADDRESS, Network};

/// etcd's timeout of a request with default flags: five seconds and two election timeouts.
pub(super) const ANSWER_BOUND: Duration = Duration::from_secs(7);
const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(super) struct System<'a> {
    pub network: &'a Network,
    /// A real etcd, or `None` for ours.
    pub program: Option<&'a Path>,
}

impl System<'_> {
    pub(super) fn is_ours(&self) -> bool {
        self.program.is_none()
    }
}

pub(super) struct Layout<'a> {
    /// Members that start at once.
    pub members: usize,
    /// Members that may join later.
    pub spares: usize,
    pub relay: Option<Passage>,
    /// A file system for each member.
    pub has_disks: bool,
    pub flags: &'a [&'a str],
}

impl Layout<'_> {
    pub(super) fn new(members: usize) -> Self {
        Layout { members, spares: 0, relay: None, has_disks: false, flags: &[] }
    }
}

pub(super) struct Rig {
    pub disks: Option<Disks>,
    pub cluster: EtcdCluster,
    pub clients: Vec<Client>,
    /// The members of the cluster at present.
    pub members: Vec<usize>,
    _relays: JoinSet<()>,
}

/// Repeats the attempt until it succeeds, for at most `bound`.
pub(super) async fn within<T>(bound: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < bound => sleep(POLL).await,
            result => return result.with_context(|| format!("still after {bound:?}")),
        }
    }
}

async fn timed<T>(bound: Duration, call: impl Future<Output = Result<T, tonic::Status>>) -> Result<Duration> {
    let began = Instant::now();
    timeout(bound, call).await??;
    Ok(began.elapsed())
}

impl Rig {
    /// Returns when every member answers.
    pub(super) async fn start(system: System<'_>, layout: Layout<'_>) -> Result<Rig> {
        let (dir, mut relays, mut places) = (tempfile::tempdir()?, JoinSet::new(), Vec::new());
        let disks = layout.has_disks.then(|| Disks::build(dir.path(), layout.members, false)).transpose()?;
        let peer_port = |member| format!("{}:2380", network::address(member));
        for member in 0..layout.members + layout.spares {
            let mut peer = peer_port(member);
            if let Some(passage) = layout.relay {
                let listener = TcpListener::bind((HARNESS_ADDRESS, 0)).await?;
                let target = std::mem::replace(&mut peer, listener.local_addr()?.to_string());
                relays.spawn(relay::serve(listener, target, passage));
            }
            let (client_url, launcher) =
                (format!("http://{}:2379", network::address(member)), system.network.launcher(member));
            places.push(Placement { client_url, peer_url: format!("http://{peer}"), launcher });
        }
        let mut cluster = EtcdCluster::prepare(dir, &places, system.program, None, layout.flags)?;
        for member in 0..places.len() {
            cluster.set_flag(member, format!("--listen-peer-urls=http://{}", peer_port(member)));
        }
        let clients = cluster.client_urls.iter().map(|url| cluster::client(url)).collect::<Result<_>>()?;
        let members: Vec<usize> = (0..layout.members).collect();
        let mut rig = Rig { disks, cluster, clients, members: members.clone(), _relays: relays };
        members.iter().try_for_each(|member| rig.launch(*member))?;
        rig.all_answer(3 * ANSWER_BOUND, None).await?;
        Ok(rig)
    }

    /// Starts a member for the first time, with the present members as its initial cluster.
    pub(super) fn launch(&mut self, member: usize) -> Result<()> {
        let named = |member: &usize| format!("m{}={}", member + 1, self.cluster.peer_url(*member));
        let initial: Vec<String> = self.members.iter().map(named).collect();
        self.cluster.set_flag(member, format!("--initial-cluster={}", initial.join(",")));
        self.cluster.restart(member)
    }

    pub(super) async fn put(
        &self,
        member: usize,
        key: &str,
        size_bytes: usize,
        bound: Duration,
    ) -> Result<Duration> {
        let (key, value) = (key.to_owned().into(), vec![b'v'; size_bytes].into());
        let mut kv = self.clients[member].kv.clone();
        let put = kv.put(pb::PutRequest { key, value, ..Default::default() });
        timed(bound, put).await.with_context(|| format!("a put at m{}", member + 1))
    }

    pub(super) async fn get(&self, member: usize, bound: Duration) -> Result<Duration> {
        let mut kv = self.clients[member].kv.clone();
        let get = kv.range(pb::RangeRequest { key: "key".into(), ..Default::default() });
        timed(bound, get).await.with_context(|| format!("a read at m{}", member + 1))
    }

    pub(super) async fn status(&self, member: usize) -> Result<pb::StatusResponse> {
        let mut maintenance = self.clients[member].maintenance.clone();
        Ok(timeout(ANSWER_BOUND, maintenance.status(pb::StatusRequest {})).await??.into_inner())
    }

    pub(super) async fn id(&self, member: usize) -> Result<u64> {
        Ok(self.status(member).await?.header.context("a status without a header")?.member_id)
    }

    pub(super) async fn leader(&self) -> Result<usize> {
        within(ANSWER_BOUND, async || cluster::leader(&self.cluster).await.context("no leader")).await
    }

    /// Every member but one answers a write and a linearizable read.
    pub(super) async fn all_answer(&self, bound: Duration, except: Option<usize>) -> Result<()> {
        for member in self.members.iter().copied().filter(|member| Some(*member) != except) {
            // A write that a lost leader has taken gets no answer.
            within(bound, async || self.put(member, "key", 256, ANSWER_BOUND / 2).await).await?;
            within(bound, async || self.get(member, ANSWER_BOUND).await).await?;
        }
        Ok(())
    }

    /// Any one of three or more members can be stopped, which a joint configuration may not allow.
    pub(super) async fn stop_each(&mut self) -> Result<()> {
        for member in self.members.clone() {
            self.cluster.kill(member)?;
            self.all_answer(ANSWER_BOUND, Some(member))
                .await
                .with_context(|| format!("without m{}", member + 1))?;
            self.cluster.restart(member)?;
            self.all_answer(ANSWER_BOUND, None).await?;
        }
        Ok(())
    }

    /// The other member follows a leader that is not `old`.
    pub(super) async fn loses_leadership(&self, old: usize, other: usize) -> Result<()> {
        let others = self.members.iter().filter(|member| **member != old);
        within(ANSWER_BOUND, async || {
            let leader = self.status(other).await?.leader;
            for member in others.clone() {
                if self.id(*member).await? == leader {
                    return Ok(());
                }
            }
            bail!("m{} still leads", old + 1)
        })
        .await
    }

    pub(super) async fn fails_livez(&self, member: usize) -> Result<()> {
        within(2 * ANSWER_BOUND, async || {
            let mut socket = TcpStream::connect((network::address(member), 2379)).await?;
            socket.write_all(b"GET /livez HTTP/1.1\r\nhost: member\r\nconnection: close\r\n\r\n").await?;
            let mut answer = String::new();
            timeout(ANSWER_BOUND, socket.read_to_string(&mut answer)).await??;
            anyhow::ensure!(answer.starts_with("HTTP/1.1 503"), "/livez answers {answer:?}");
            Ok(())
        })
        .await
    }
}
