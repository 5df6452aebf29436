//! A whole control plane in this process: what `binnacle up` runs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::version::Release;

use crate::cli::Up;
use crate::commands::up;
use crate::host::{ANY_PORT, Context, Error, Host};
use crate::member;

/// A client on the thread that drops the control plane cannot close its connection meanwhile.
const DRAIN_TIME_MAX: Duration = Duration::from_millis(100);

/// A store, an API server, a scheduler and all controllers, the garbage collector among them.
///
/// Dropping it stops them and blocks until they have ended.
pub struct ControlPlane {
    host: Host,
    places: Places,
}

struct Places {
    kubeconfig: PathBuf,
    api_url: String,
    store_url: String,
}

/// The settings of a [`ControlPlane`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ControlPlaneBuilder {
    dir: Option<PathBuf>,
    nodes: Option<u16>,
    controllers: Option<String>,
    emulated_version: Option<String>,
}

impl ControlPlaneBuilder {
    /// Keeps the data in this folder, which `binnacle up --dir` can open, too. Without it, the data is in a temporary
    /// folder and is not synced.
    pub fn dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { dir: Some(dir.into()), ..self }
    }

    /// Simulated nodes, on which pods become Running. The default is the folder's last number, at first none.
    pub fn nodes(self, count: u16) -> Self {
        Self { nodes: Some(count), ..self }
    }

    /// Which controllers run, as kube-controller-manager's `--controllers` says it: `*,-garbagecollector`.
    pub fn controllers(self, selection: impl Into<String>) -> Self {
        Self { controllers: Some(selection.into()), ..self }
    }

    /// The release of Kubernetes whose API is served, as kube-apiserver's `--emulated-version` says it: `1.34`.
    pub fn emulated_version(self, release: impl Into<String>) -> Self {
        Self { emulated_version: Some(release.into()), ..self }
    }

    /// Returns when pods can be created, and the simulated nodes take them.
    pub async fn start(self) -> Result<ControlPlane, Error> {
        let controllers = self.controllers.as_deref().map(str::parse::<controllers::Selection>).transpose();
        let controllers = controllers.map_err(|error| Error::Start(error.to_string()))?;
        let release = self.emulated_version.as_deref().map(Release::emulated).transpose();
        let release = release.map_err(|error| Error::Start(format!("invalid emulated version: {error}")))?;
        let work = move |context| run(self.nodes.map(u32::from), controllers, release, context);
        let (host, places) = Host::start(self.dir, member::runtime, work).await?;
        Ok(ControlPlane { host, places })
    }
}

async fn run(
    nodes: Option<u32>,
    controllers: Option<controllers::Selection>,
    emulated_version: Option<Release>,
    context: Context<Places>,
) -> anyhow::Result<()> {
    let Context { dir, is_temporary, stop, started } = context;
    let any = Some(ANY_PORT);
    let options =
        Up { dir, nodes, controllers, emulated_version, api: any, store: any, peer: any, ..Up::default() };
    let up::Started { folder: _folder, kubeconfig, plan, member, .. } =
        up::start(&options, !is_temporary, stop).await?;
    member.live.service.changes.refuse();
    let (api_url, store_url) = (plan.api_url(), plan.own_store_url());
    // Fails only if the start was given up, which also stops the member.
    drop(started.send(Places { kubeconfig, api_url, store_url }));
    member.ended.cancelled().await;
    member.stop_draining_until(async { tokio::time::sleep(DRAIN_TIME_MAX).await }).await
}

impl ControlPlane {
    pub fn builder() -> ControlPlaneBuilder {
        ControlPlaneBuilder::default()
    }

    /// An empty control plane without nodes, in a temporary folder.
    pub async fn start() -> Result<ControlPlane, Error> {
        ControlPlane::builder().start().await
    }

    /// A kubeconfig file with the rights of `system:masters`.
    pub fn kubeconfig(&self) -> &Path {
        &self.places.kubeconfig
    }

    /// `https://127.0.0.1:PORT`
    pub fn api_url(&self) -> &str {
        &self.places.api_url
    }

    /// `http://127.0.0.1:PORT`, for etcd's clients. The store trusts every account of the machine.
    pub fn store_url(&self) -> &str {
        &self.places.store_url
    }

    /// Like dropping it, without blocking. Returns the failure of a part that has ended by itself.
    pub async fn stop(self) -> Result<(), Error> {
        self.host.stop().await
    }
}
