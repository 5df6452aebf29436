//! A member of a store in this process: what `binnacle store` runs.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use tokio::sync::watch;

use crate::host::{ANY_PORT, Context, Error, Host};
use crate::member;

/// One member of a store that speaks etcd's v3 protocol, alone or with members in other processes.
///
/// Dropping it hands its leadership over, stops it and blocks until it has ended.
pub struct Store {
    host: Host,
    started: Started,
}

struct Started {
    url: String,
    client: wire::Client,
    /// Closed when the member has ended.
    is_ready: watch::Receiver<bool>,
}

type Change = Arc<dyn Fn(&mut store::Config) + Send + Sync>;

/// The settings of a [`Store`].
#[derive(Clone, Default)]
#[must_use]
pub struct StoreBuilder {
    dir: Option<PathBuf>,
    listen: Option<SocketAddr>,
    cluster: Option<(String, Vec<(String, SocketAddr)>)>,
    changes: Vec<Change>,
}

impl StoreBuilder {
    /// Keeps the data in this folder, which `binnacle store --data-dir` can open, too. Without it, the data is in a
    /// temporary folder and is not synced.
    pub fn dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { dir: Some(dir.into()), ..self }
    }

    /// Where etcd's clients reach the member.
    pub fn listen(self, address: SocketAddr) -> Self {
        Self { listen: Some(address), ..self }
    }

    /// Makes it the member `name` of a cluster. `members` has the name of each member, this one too, and the address at
    /// which the others reach it. All members get the same list.
    pub fn member_of(
        self,
        name: &str,
        members: impl IntoIterator<Item = (impl Into<String>, SocketAddr)>,
    ) -> Self {
        let members = members.into_iter().map(|(name, address)| (name.into(), address)).collect();
        Self { cluster: Some((name.to_owned(), members)), ..self }
    }

    /// Changes any other setting, such as TLS or the quota, after those above are made.
    pub fn configure(mut self, change: impl Fn(&mut store::Config) + Send + Sync + 'static) -> Self {
        self.changes.push(Arc::new(change));
        self
    }

    /// Returns when the member listens. It answers once a majority runs: see [`Store::ready`].
    pub async fn start(self) -> Result<Store, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread;
        let (host, started) =
            Host::start(self.dir.clone(), runtime, move |context| self.run(context)).await?;
        Ok(Store { host, started })
    }

    fn config(&self, context: &Context<Started>) -> anyhow::Result<store::Config> {
        // Both stay bound until both are chosen.
        let bind =
            |address| TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"));
        let (client, peer) = (bind(self.listen.unwrap_or(ANY_PORT))?, bind(ANY_PORT)?);
        let alone = ("default".to_owned(), vec![("default".to_owned(), peer.local_addr()?)]);
        let (name, members) = self.cluster.as_ref().unwrap_or(&alone);
        let own = members.iter().find(|(member, _)| member == name);
        let (_, peer) = own.with_context(|| format!("the members have none with the name {name:?}"))?;
        let mut config = member::local_store(name, &context.dir, client.local_addr()?, *peer);
        let with_url = |(name, address): &(String, SocketAddr)| (name.clone(), store::Url::http(*address));
        config.initial_cluster = members.iter().map(with_url).collect();
        config.fsync = !context.is_temporary;
        self.changes.iter().for_each(|change| change(&mut config));
        Ok(config)
    }

    async fn run(self, context: Context<Started>) -> anyhow::Result<()> {
        let store = store::start(self.config(&context)?, context.stop.clone()).await?;
        let url = store.client_urls().first().map(ToString::to_string).unwrap_or_default();
        let (ready, is_ready) = watch::channel(false);
        // Fails only if the start was given up, which also stops the member.
        drop(context.started.send(Started { url, client: store.client(), is_ready }));
        tokio::select! {
            () = store.ready() => {
                ready.send_replace(!context.stop.is_cancelled());
            }
            _ = store.handle().fatal() => {}
        }
        Ok(store.stopped().await?)
    }
}

impl Store {
    pub fn builder() -> StoreBuilder {
        StoreBuilder::default()
    }

    /// An empty store of one member, in a temporary folder. Returns when it answers.
    pub async fn start() -> Result<Store, Error> {
        let store = Store::builder().start().await?;
        store.ready().await?;
        Ok(store)
    }

    /// Waits until the member has caught up with a leader for the first time.
    pub async fn ready(&self) -> Result<(), Error> {
        match self.started.is_ready.clone().wait_for(|is_ready| *is_ready).await {
            Ok(_) => Ok(()),
            Err(_) => Err(Error::Stopped("it ended before it was ready; `stop` tells why".to_owned())),
        }
    }

    /// `http://ADDRESS:PORT`, for etcd's clients.
    pub fn url(&self) -> &str {
        &self.started.url
    }

    /// A client that calls this member without a socket.
    pub fn client(&self) -> wire::Client {
        self.started.client.clone()
    }

    /// Like dropping it, without blocking. Returns the failure of a member that has ended by itself.
    pub async fn stop(self) -> Result<(), Error> {
        self.host.stop().await
    }
}
