//! A TCP proxy on the node's loopback address, because a kubelet knows only one server.
//!
//! It uses one member at a time, and asks only that one for `/readyz`, so the load grows with the nodes and not with
//! the members too. Invariant: it leaves a member only for a healthier one, and then closes all its connections.
//! It never returns to a cluster that a restore or a recovery has superseded.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubeclient::{Client, Endpoint, Transport};
use listener::{Acceptor, KeepAlive, SocketPurpose};
use machines::ancestry::Ancestry;
use supervise::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// Not 6443, so that a machine can be a member and a node.
pub const ADDRESS: &str = "127.0.0.1:6442";
/// With two probes that get no answer, a member is left after 12 s. A node counts as lost after 50 s.
const PROBE_PERIOD: Duration = Duration::from_secs(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Otherwise all nodes would choose the member that answers fastest.
const SPREAD_MS: u64 = 100;
/// How long a client waits for a member that accepts its connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Proxy {
    listener: TcpListener,
    /// The members, and the credentials for probes.
    members: watch::Sender<Endpoint>,
    /// The lineages that the cluster in use has superseded.
    superseded: watch::Sender<Vec<String>>,
    shared: Arc<Shared>,
}

struct Shared {
    chosen: watch::Sender<Option<Chosen>>,
    /// Tells that the chosen member has refused a connection.
    refused: Notify,
}

#[derive(Clone)]
struct Chosen {
    url: String,
    health: Health,
    /// Closes the connections.
    left: CancellationToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// It belongs to a superseded cluster, or may do so, and gets no connection.
    Superseded,
    Silent,
    NotReady,
    /// It has refused the credentials of the probe.
    Unknown,
    Ready,
}

/// A member, with the connection of its probes.
struct Probe {
    url: String,
    client: Option<Client>,
    /// From its last response.
    ancestry: Option<Ancestry>,
}

impl Proxy {
    pub async fn bind(address: &str, members: Endpoint) -> Result<Proxy> {
        let listener =
            TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        let shared = Shared { chosen: watch::Sender::new(None), refused: Notify::new() };
        Ok(Proxy {
            listener,
            members: watch::Sender::new(members),
            superseded: watch::Sender::default(),
            shared: Arc::new(shared),
        })
    }

    /// Never ends.
    pub async fn serve(&self) {
        tokio::join!(self.accept(), self.follow());
    }

    pub(crate) fn set_members(&self, members: Endpoint) {
        self.members.send_replace(members);
    }

    pub(crate) fn set_superseded(&self, lineages: &[String]) {
        self.superseded.send_replace(lineages.to_vec());
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.shared.chosen.borrow().as_ref().is_some_and(|chosen| chosen.health == Health::Ready)
    }

    /// Makes the clients connect again, as they must to show a new certificate.
    pub(crate) fn close_connections(&self) {
        self.shared.chosen.send_modify(|chosen| {
            if let Some(chosen) = chosen {
                std::mem::take(&mut chosen.left).cancel();
            }
        });
    }

    async fn accept(&self) {
        let tasks = Tasks::new("proxy");
        let acceptor = Acceptor { purpose: SocketPurpose::Support, keepalive: KeepAlive::GO };
        loop {
            let (client, _) = acceptor.accept(&self.listener).await;
            tasks.spawn_isolated("connection", self.shared.clone().forward(client));
        }
    }

    async fn follow(&self) {
        let mut changes = self.members.subscribe();
        let mut current: Option<Probe> = None;
        loop {
            let members = changes.borrow_and_update().clone();
            let listed = current.take().filter(|probe| members.servers.contains(&probe.url));
            let superseded = self.superseded.borrow().clone();
            let best = best_member(listed, &members, &superseded).await;

            let is_ready = best.as_ref().is_some_and(|(_, health)| *health >= Health::Unknown);
            if let Some((probe, health)) = best {
                if let Some(ancestry) = probe.ancestry.as_ref().filter(|_| health == Health::Ready) {
                    self.set_superseded(&ancestry.ancestors);
                }
                self.shared.choose(&probe.url, health);
                current = Some(probe);
            }

            sleep(RETRY_PAUSE).await;
            tokio::select! {
                () = sleep(if is_ready { PROBE_PERIOD } else { RETRY_PAUSE }) => {}
                () = self.shared.refused.notified() => {}
                _ = changes.changed() => current.iter_mut().for_each(|probe| probe.client = None),
            }
        }
    }
}

impl Shared {
    fn choose(&self, url: &str, health: Health) {
        self.chosen.send_if_modified(|chosen| match chosen {
            _ if health == Health::Superseded => {
                let Some(former) = chosen.take() else { return false };
                warn!(from = former.url, "waiting for a member of the restored or recovered cluster");
                former.left.cancel();
                true
            }
            Some(chosen) if chosen.url == url => std::mem::replace(&mut chosen.health, health) != health,
            _ => {
                let new = Chosen { url: url.to_owned(), health, left: CancellationToken::new() };
                if let Some(former) = chosen.replace(new) {
                    warn!(from = former.url, to = url, "changed to another member");
                    former.left.cancel();
                }
                true
            }
        });
    }

    async fn forward(self: Arc<Self>, mut client: TcpStream) {
        let Ok((mut member, left)) = timeout(CONNECT_TIMEOUT, self.connect()).await else { return };
        // An error closes both connections, which tells the client.
        drop(left.run_until_cancelled(tokio::io::copy_bidirectional(&mut client, &mut member)).await);
    }

    async fn connect(&self) -> (TcpStream, CancellationToken) {
        let mut changes = self.chosen.subscribe();
        loop {
            let chosen = changes.borrow_and_update().clone();
            if let Some(Chosen { url, left, .. }) = chosen {
                let address = url.trim_start_matches("https://");
                match left.run_until_cancelled(dialer::dial(address)).await {
                    Some(Ok(stream)) => return (stream, left),
                    Some(Err(_)) => self.refused.notify_one(),
                    None => continue,
                }
            }
            drop(timeout(RETRY_PAUSE * 2, changes.changed()).await);
        }
    }
}

impl Probe {
    async fn health(&mut self, members: &Endpoint, superseded: &[String]) -> Health {
        let health = self.ask(members).await.unwrap_or(Health::Silent);
        let is_superseded = match &self.ancestry {
            Some(ancestry) => superseded.contains(&ancestry.lineage),
            // A member that is down or starting may come up with the old data.
            None => !superseded.is_empty() && health < Health::Unknown,
        };
        if is_superseded { Health::Superseded } else { health }
    }

    async fn ask(&mut self, members: &Endpoint) -> Result<Health> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let transport =
                    Transport::connect(Endpoint { servers: vec![self.url.clone()], ..members.clone() })?;
                Client::new(transport, "binnacle-node").with_timeout(PROBE_TIMEOUT)
            }
        };

        let (status, headers) = client.probe("/readyz").await?;
        self.client = Some(client);
        self.ancestry = Ancestry::from_headers(&headers);
        Ok(match status.as_u16() {
            200..300 => Health::Ready,
            401 | 403 => Health::Unknown,
            _ => Health::NotReady,
        })
    }
}

/// The current one, unless it fails twice and another is healthier.
async fn best_member(
    current: Option<Probe>,
    members: &Endpoint,
    superseded: &[String],
) -> Option<(Probe, Health)> {
    let mut best = None;
    if let Some(mut probe) = current {
        let mut health = probe.health(members, superseded).await;
        if health < Health::Unknown {
            sleep(RETRY_PAUSE).await;
            health = probe.health(members, superseded).await;
        }
        if health >= Health::Unknown {
            return Some((probe, health));
        }
        best = Some((probe, health));
    }

    let own = best.as_ref().map(|(probe, _)| probe.url.clone());
    let others = members.servers.iter().filter(|url| Some(*url) != own.as_ref());
    let mut answers: FuturesUnordered<_> = others
        .map(|url| async {
            sleep(Duration::from_millis(rand::random_range(0..SPREAD_MS))).await;
            let mut probe = Probe { url: url.clone(), client: None, ancestry: None };
            let health = probe.health(members, superseded).await;
            (probe, health)
        })
        .collect();

    while let Some((probe, health)) = answers.next().await {
        if health == Health::Ready {
            return Some((probe, health));
        }
        if best.as_ref().is_none_or(|(_, known)| health > *known) {
            best = Some((probe, health));
        }
    }
    best
}
