//! The ports of a running member, and their move to other addresses.
//!
//! Invariant: clients in this process use no port, so they notice nothing of a move. Not here: connections (serve.rs).

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use mvcc::{Caller, Command, MemberAttributes};
use parking_lot::Mutex;
use rustls::ServerConfig;
use supervise::Tasks;
use tokio_util::sync::CancellationToken;

use super::{DRAIN_TIME_MAX, StartError, listen, peer_tls};
use crate::{
    config::Config,
    context::Internals,
    serve::{self, Listener},
    services::Services,
    tls::{self, Reloading},
    url::Url,
};

/// Pause between attempts to publish this member's name and client URLs.
const PUBLISH_PAUSE: Duration = Duration::from_millis(200);

/// Where a member listens for clients and peers. Clones refer to the same member.
#[derive(Clone)]
pub struct Ports {
    internals: Internals,
    services: Services,
    runtime: tokio::runtime::Handle,
    /// Listeners and connections.
    pub(super) serving: Tasks,
    pub(super) stop: CancellationToken,
    current: Arc<Mutex<Current>>,
}

#[derive(Default)]
struct Current {
    /// A child of `stop`.
    close: CancellationToken,
    advertised: Vec<String>,
}

impl Ports {
    pub(super) fn new(internals: &Internals, services: &Services) -> Ports {
        let current = Current { advertised: advertised(&internals.context.config), ..Current::default() };
        Ports {
            internals: internals.clone(),
            services: services.clone(),
            runtime: tokio::runtime::Handle::current(),
            serving: internals.context.tasks.group(),
            stop: CancellationToken::new(),
            current: Arc::new(Mutex::new(current)),
        }
    }

    /// Closes all ports, and opens and publishes those of `config`, with its certificates. Its other settings are
    /// ignored. For a member without peers; the caller then changes its peer URLs with `Handle::update_member`.
    ///
    /// It can be called on any runtime. `None`: the member has stopped.
    pub fn reopen(&self, config: Config) -> BoxFuture<'static, Option<Result<(), StartError>>> {
        let (ports, _entered) = (self.clone(), self.runtime.enter());
        let work = async move { ports.reopen_here(&config).await };
        let reopened = self.internals.context.tasks.spawn_with_result("new ports", work);
        Box::pin(async move { reopened.await.ok() })
    }

    async fn reopen_here(&self, config: &Config) -> Result<(), StartError> {
        config.check()?;
        let (client_tls, peer_tls) = (client_tls(config)?, peer_tls(config)?);
        let mut peer_addresses = Vec::new();
        for url in &config.listen_peer_urls {
            peer_addresses.push(serve::resolve(url).await?);
        }
        self.current.lock().close.cancel();
        // Streams do not end by themselves.
        if tokio::time::timeout(DRAIN_TIME_MAX, self.serving.wait()).await.is_err() {
            self.serving.abort();
            self.serving.wait().await;
        }
        self.serve(config, listen(config).await?, client_tls);
        replica::reopen_peer_ports(&self.internals.handle, &peer_addresses, peer_tls).await?;
        self.publish().await;
        Ok(())
    }

    pub(super) fn serve(
        &self,
        config: &Config,
        listeners: Vec<Listener>,
        tls: Option<Arc<Reloading<ServerConfig>>>,
    ) {
        let close = self.stop.child_token();
        *self.current.lock() = Current { close: close.clone(), advertised: advertised(config) };
        let certificate_users = config.client_tls.as_ref().is_some_and(|files| files.client_cert_auth);
        let (internals, services) = (self.internals.clone(), self.services.clone());
        serve::serve(internals, services, listeners, tls, certificate_users, self.serving.clone(), close);
    }

    /// Returns when the cluster knows this member's name and client URLs.
    pub(super) async fn publish(&self) {
        let Internals { context, handle } = &self.internals;
        loop {
            let client_urls = self.current.lock().advertised.clone();
            let (member, name) = (context.identity.member_id, context.config.name.clone());
            let attributes = MemberAttributes { member, name, client_urls };
            if handle.read(|store, _| store.member_attributes(member) == Some(&attributes)) {
                return;
            }
            match handle.propose(Caller::System, Command::MemberAttributes(attributes)).await {
                Ok(_) => return,
                Err(error) => tracing::debug!(%error, "failed to publish the member attributes, retrying"),
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
    }
}

pub(super) fn client_tls(config: &Config) -> Result<Option<Arc<Reloading<ServerConfig>>>, StartError> {
    Ok(config.client_tls.as_ref().map(|files| tls::server(files, &config.tls_rules, true)).transpose()?)
}

fn advertised(config: &Config) -> Vec<String> {
    config.advertise_client_urls.iter().map(Url::to_string).collect()
}
