//! A running node: it follows the cluster, and keeps its certificate, programs, images and network as they must be.
//!
//! Invariant: the folder is read at each pass, so a command that renews the certificate needs no restart.
//! A failure is reported and tried again; only `stop` ends the node.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use apimachinery::cidr::Family;
use machines::nodes::{self, Description};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::drop_ins::DropIns;
use crate::folder::{self, Containerd, Joined, Lock};
use crate::identity::{self, Identity, Sponsor};
use crate::images::Importer;
use crate::problems::Problems;
use crate::programs::{self, Launch};
use crate::proxy::{self, Proxy};
use crate::runtime::{self, Runtime};
use crate::settings::{self, Inputs, Standing};
use crate::{addresses, network, registration};

/// `rotate ca --now` signs with the new CA for 10 s before it drops the old one.
const PERIOD: Duration = Duration::from_secs(3);
/// A kubelet that restarts may report its pods as not ready for a moment, so nodes must not all do it at once.
const RESTART_SPREAD_S: u64 = 60;

pub struct Agent {
    node: Joined,
    sponsor: Option<Sponsor>,
    drop_ins: DropIns,
    proxy: Proxy,
    problems: Problems,
    _lock: Lock,
}

/// What the programs are to run with. `None`: not at all, or not yet.
#[derive(Default)]
struct Launches {
    containerd: watch::Sender<Option<Launch>>,
    kubelet: watch::Sender<Option<Launch>>,
    kube_proxy: watch::Sender<Option<Launch>>,
}

/// The kubelet and kube-proxy read the CAs of the API server only at their start.
#[derive(Default)]
struct Authorities {
    known_pem: String,
    dropped: u32,
    restart_at: Option<Instant>,
}

impl Agent {
    pub(crate) async fn new(node: Joined, sponsor: Option<Sponsor>, lock: Lock) -> Result<Agent> {
        let drop_ins = DropIns::read(Path::new(folder::DIR))?;
        let cluster = folder::read_cluster()?;
        let members = Identity::read()?.endpoint(&cluster, cluster.members.clone());
        let proxy = Proxy::bind(proxy::ADDRESS, members).await?;
        proxy.set_superseded(&cluster.ancestors);
        Ok(Agent { node, sponsor, drop_ins, proxy, problems: Problems::new(), _lock: lock })
    }

    pub fn name(&self) -> &str {
        &self.node.name
    }

    /// Calls `on_ready` once the kubelet that it has started reports a Ready node. Pods go on after the end.
    pub async fn run(&self, stop: &CancellationToken, on_ready: impl FnOnce()) {
        programs::stop_leftovers().await;

        let launches = Launches::default();
        let standing = watch::Sender::new(None);
        let images_imported = CancellationToken::new();
        let began = jiff::Timestamp::now();

        let keeping = async {
            tokio::join!(
                self.proxy.serve(),
                self.follow_cluster(),
                self.keep_settings(&launches, &standing),
                self.keep_images(&images_imported),
                registration::keep(&self.node.name, standing.subscribe(), &self.problems),
                async {
                    registration::wait_until_ready(&self.node.name, standing.subscribe(), began).await;
                    on_ready();
                },
            )
        };

        let supervise = |name, launch: &watch::Sender<_>| {
            programs::supervise(name, launch.subscribe(), &self.problems, stop)
        };
        let kubelet = async {
            // Else it would try to pull the images, and then wait before it looks again.
            stop.run_until_cancelled(images_imported.cancelled()).await;
            supervise(programs::KUBELET, &launches.kubelet).await;
        };
        tokio::join!(
            stop.run_until_cancelled(keeping),
            supervise(programs::CONTAINERD, &launches.containerd),
            supervise(programs::KUBE_PROXY, &launches.kube_proxy),
            kubelet,
        );
    }

    async fn follow_cluster(&self) {
        let mut connection = None;
        loop {
            self.problems.report("cluster", self.ask_cluster(&mut connection).await);
            sleep(PERIOD).await;
        }
    }

    /// Writes a new description, and a new certificate when one is due.
    async fn ask_cluster(&self, connection: &mut Option<(Identity, kubeclient::Client)>) -> Result<()> {
        let (known, identity) = (folder::read_cluster()?, Identity::read()?);
        let client = match connection.take() {
            Some((of, client)) if of == identity => client,
            _ => identity.client(&known, vec![format!("https://{}", proxy::ADDRESS)])?,
        };

        let cluster = match nodes::describe(&client).await {
            Ok(cluster) => cluster,
            Err(error) => {
                return self
                    .ask_sponsor(&known, &error)
                    .await
                    .map_err(|_| identity::explain(error, &identity));
            }
        };
        *connection = Some((identity.clone(), client.clone()));
        ensure!(
            cluster.id == known.id,
            "the members belong to another cluster now; `binnacle node reset`, and join it"
        );

        // A member without a leader may not know of the newest members.
        if self.proxy.is_ready() {
            folder::write_cluster(&cluster)?;
        }
        if identity.is_due(&cluster, jiff::Timestamp::now().as_second()) {
            let renewed = Identity::request(&client, &self.node.name).await;
            renewed.map_err(|error| error.context("cannot renew the node's certificate"))?.write()?;
        }
        Ok(())
    }

    /// After the node's own request has failed with `error`.
    async fn ask_sponsor(&self, known: &Description, error: &anyhow::Error) -> Result<()> {
        let Sponsor(client) = self.sponsor.as_ref().ok_or_else(|| anyhow!("there is no token"))?;
        ensure!(identity::is_refusal(error), "the certificate is not the cause");

        let cluster = nodes::describe(client).await?;
        ensure!(cluster.id == known.id, "the token is for another cluster");
        folder::write_cluster(&cluster)?;
        Identity::request(client, &self.node.name).await?.write()
    }

    async fn keep_settings(&self, launches: &Launches, standing: &watch::Sender<Option<Standing>>) {
        let mut authorities = Authorities::default();
        loop {
            self.problems
                .report("settings", self.update_settings(launches, standing, &mut authorities).await);
            sleep(PERIOD / 3).await;
        }
    }

    async fn update_settings(
        &self,
        launches: &Launches,
        standing: &watch::Sender<Option<Standing>>,
        authorities: &mut Authorities,
    ) -> Result<()> {
        let (cluster, identity) = (folder::read_cluster()?, Identity::read()?);
        let before = standing.borrow().clone();
        let dropped_authorities = authorities.follow(&cluster.trusted_pem);
        let is_same = before.as_ref().is_some_and(|before| {
            before.cluster == cluster
                && before.identity == identity
                && before.dropped_authorities == dropped_authorities
                && has_all(&before.addresses)
        });
        if is_same {
            return Ok(());
        }

        self.proxy.set_superseded(&cluster.ancestors);
        self.proxy.set_members(identity.endpoint(&cluster, cluster.members.clone()));
        let runtime = Runtime::of(&self.node.containerd, cluster.features.network).await?;
        if self.node.containerd == Containerd::Own {
            set(&launches.containerd, Some(settings::containerd(&runtime, &self.drop_ins)?));
        }

        let keeps_addresses = |before: &&Standing| {
            has_all(&before.addresses) && before.cluster.pod_ranges == cluster.pod_ranges
        };
        let addresses = match before.as_ref().filter(keeps_addresses) {
            Some(before) => before.addresses.clone(),
            None => addresses::choose(&self.node.addresses, &cluster).await?,
        };
        let now = Standing { cluster, identity, addresses, runtime, dropped_authorities };
        let inputs = Inputs { name: &self.node.name, standing: &now, drop_ins: &self.drop_ins };
        let kube_proxy =
            now.cluster.features.kube_proxy.then(|| settings::kube_proxy(&inputs)).transpose()?;
        set(&launches.kubelet, Some(settings::kubelet(&inputs)?));
        set(&launches.kube_proxy, kube_proxy);

        if !now.cluster.features.network {
            network::set_kernel(&Vec::from_iter(now.addresses.iter().copied().map(Family::of))).await?;
            network::remove(&now.runtime.cni_settings).await?;
        }
        if before.is_some_and(|before| before.identity != now.identity) {
            self.proxy.close_connections();
        }
        standing.send_replace(Some(now));
        Ok(())
    }

    async fn keep_images(&self, imported: &CancellationToken) {
        let socket = runtime::socket_of(&self.node.containerd);
        runtime::wait_for(&socket).await;

        let mut importer = Importer::new(&socket);
        loop {
            self.problems.report("images", importer.import_new().await);
            imported.cancel();
            sleep(PERIOD).await;
        }
    }
}

impl Authorities {
    /// Returns a number that grows when the programs are to restart, because the cluster has dropped a CA.
    fn follow(&mut self, trusted_pem: &str) -> u32 {
        if self.known_pem != trusted_pem {
            let of = |pem: &str| certificates::certificates(pem.as_bytes()).unwrap_or_default();
            if of(&self.known_pem).iter().any(|known| !of(trusted_pem).contains(known)) {
                let delay = Duration::from_secs(rand::random_range(0..RESTART_SPREAD_S));
                self.restart_at = Some(Instant::now() + delay);
            }
            trusted_pem.clone_into(&mut self.known_pem);
        }

        if self.restart_at.take_if(|time| *time <= Instant::now()).is_some() {
            self.dropped += 1;
        }
        self.dropped
    }
}

fn has_all(own: &[IpAddr]) -> bool {
    own.iter().all(|address| machines::network::is_own(*address))
}

fn set(current: &watch::Sender<Option<Launch>>, launch: Option<Launch>) {
    current.send_if_modified(|current| std::mem::replace(current, launch.clone()) != launch);
}
