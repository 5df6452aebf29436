//! What can change while a member runs: the address that it advertises, its keys, and whether it is the only one.
//!
//! Invariant: store and API server go on, with their connections and watches. Scheduler and controllers hand over
//! their Leases and begin again. Not here: who asks for a change, and the folder's part in it (up/changes.rs).

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use apiserver::ApiServer;
use machines::service::Service;
use pki::Pki;
use pki::rotation::Key;
use supervise::Tasks;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{Plan, certificates, own_store};

/// After this time, every part uses the keys and certificates that are in the files.
pub(crate) const RELOAD_TIME: Duration = Duration::from_secs(10);

pub(crate) struct Live {
    pub(crate) plan: watch::Sender<Arc<Plan>>,
    pub(crate) service: Arc<Service>,
    pub(super) controllers: watch::Sender<controllers::Config>,
    /// Those that the API server has got after its start.
    pub(super) listeners: Tasks,
    pub(super) api: ApiServer,
    serving: CancellationToken,
}

impl Live {
    pub(super) fn new(
        plan: Arc<Plan>,
        controllers: controllers::Config,
        service: Arc<Service>,
        api: &ApiServer,
        serving: &CancellationToken,
    ) -> Live {
        Live {
            plan: watch::Sender::new(plan),
            service,
            controllers: watch::Sender::new(controllers),
            listeners: Tasks::new("member"),
            api: api.clone(),
            serving: serving.clone(),
        }
    }

    pub(crate) fn plan(&self) -> Arc<Plan> {
        self.plan.borrow().clone()
    }

    /// Call it when the number of members may have changed.
    pub(crate) fn count_members(&self) -> Result<()> {
        let plan = self.plan();
        let is_only_member = plan.advertised.is_some() && self.service.roster.count() == 1;
        if is_only_member != plan.is_only_member {
            let plan = Plan { is_only_member, ..Plan::clone(&plan) };
            self.controllers.send_replace(controllers(&plan, &self.service.pki)?);
            self.plan.send_replace(Arc::new(plan));
        }
        Ok(())
    }

    /// Call it after a step of a rotation.
    pub(crate) fn use_keys(&self, key: Key) -> Result<()> {
        let (plan, pki) = (self.plan(), &self.service.pki);
        certificates::issue_all(&plan, pki)?;
        if key == Key::Ca {
            self.controllers.send_replace(controllers(&plan, pki)?);
        }
        Ok(())
    }

    /// Makes the only member one that has started with `plan`, which advertises `address`. The API server keeps its
    /// listener, and gets `another` if that one is not reached there. It can be repeated after an error.
    pub(crate) async fn advertise(
        &self,
        plan: Plan,
        address: IpAddr,
        another: Option<TcpListener>,
    ) -> Result<()> {
        let Service { pki, roster, .. } = &*self.service;
        let (certificates, controllers) = (certificates::issue_all(&plan, pki)?, controllers(&plan, pki)?);
        let tls = apiserver::server_config(&plan.apiserver_config(pki, &certificates, &plan.data_dir)?)?;
        roster.move_to(plan.store_config(&certificates)?).await?;
        self.service.store.send_replace(own_store(&plan, certificates));
        roster.register(&plan.name, &plan.api_url()).await?;
        match another {
            Some(listener) => {
                let (api, serving) = (self.api.clone(), self.serving.clone());
                self.listeners.spawn("advertised port", async move {
                    if let Err(error) = api.serve(listener, tls, serving).await {
                        warn!(%error, "the API server has stopped serving on the advertised address");
                    }
                });
            }
            // The certificate of the first listener has lacked the address.
            None if !address.is_loopback() => tokio::time::sleep(RELOAD_TIME).await,
            None => {}
        }
        self.api.advertise(address);
        self.controllers.send_replace(controllers);
        self.plan.send_replace(Arc::new(plan));
        Ok(())
    }
}

pub(super) fn controllers(plan: &Plan, pki: &Pki) -> Result<controllers::Config> {
    Ok(controllers::Config {
        identity: plan.name.clone(),
        alone: plan.has_no_rivals(),
        root_ca_pem: Some(std::fs::read_to_string(pki.trusted()?).context("cannot read the CA certificate")?),
        signer: Some(signer(pki)?.with_validity_max(plan.parts.controllers.signing_duration).into()),
        controllers: plan.controllers.clone(),
        pod_ranges: plan.pod_ranges(),
        tuning: plan.parts.controllers.tuning,
        ..controllers::Config::default()
    })
}

/// Runs a part until `stop` or its own end. When its settings change, it is stopped and started with the new ones.
pub(super) async fn follow<T: Clone, F: Future<Output = ()>>(
    mut settings: watch::Receiver<T>,
    stop: CancellationToken,
    run: impl Fn(T, CancellationToken) -> F,
) {
    while !stop.is_cancelled() {
        let (current, turn) = (settings.borrow_and_update().clone(), stop.child_token());
        let mut part = pin!(run(current, turn.clone()));
        tokio::select! {
            () = &mut part => return,
            Ok(()) = settings.changed() => turn.cancel(),
        }
        part.await;
    }
}

fn signer(pki: &Pki) -> Result<controllers::Signer> {
    let authority = pki.authority()?;
    let signer =
        controllers::Signer::new(&authority.certificate, &authority.key).map_err(anyhow::Error::msg)?;
    Ok(signer.with_chain(&authority.chain))
}
