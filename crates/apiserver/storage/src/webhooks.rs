//! Decides where a call to a webhook goes: to its server, by a route to a program on this machine, or nowhere.
//!
//! Invariant: a webhook is skipped only if a route says so, or if the cluster is a copy and no route says otherwise.
//! Not here: the format of routes (crates/api/rehearsal), the call (crates/base/outbound).

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use apiconfig::Egress;
use apimachinery::{Value, meta};
use monitoring::ClientRequests;
use outbound::{ConfigError, Endpoint, Proxy, Resolver, Service};
use rehearsal::routes::{self, Route};
use tokio::sync::watch;

use crate::feed::{Change, Reader};
use crate::resources::{NODES, ResourceId, VALIDATING_WEBHOOKS};
use crate::services::{self, Backing};
use crate::watch_cache::WatchCache;

pub struct Webhooks {
    endpoints: outbound::Webhooks,
    requests: ClientRequests,
    cache: Arc<WatchCache>,
    simulated_nodes: Arc<SimulatedNodes>,
    is_copy: bool,
}

/// Why a webhook is not called.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum Skipped {
    #[error("the route of its Service says so")]
    ByRoute,
    #[error("its Service has no pods but simulated ones")]
    Simulated,
    #[error("this cluster is a copy, and calls no address outside of it")]
    InCopy,
}

/// The names of the simulated nodes. Receivers are notified of the first one, and when the last one is gone.
#[derive(Default)]
pub struct SimulatedNodes(watch::Sender<HashSet<String>>);

impl Reader for SimulatedNodes {
    fn observe(&self, change: &Change) {
        if change.resource.as_deref().map(ResourceId::of) != Some(NODES) {
            return;
        }
        let is_simulated =
            change.new.as_ref().is_some_and(|new| services::is_simulated(&new.record().decode_shown()));
        self.0.send_if_modified(|names| match is_simulated {
            true => names.insert(change.name.clone()) && names.len() == 1,
            false => names.remove(&change.name) && names.is_empty(),
        });
    }
}

impl SimulatedNodes {
    pub fn exist(&self) -> bool {
        !self.0.borrow().is_empty()
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.borrow().contains(name)
    }

    pub fn changes(&self) -> watch::Receiver<HashSet<String>> {
        self.0.subscribe()
    }
}

impl Webhooks {
    pub(crate) fn new(
        cache: Arc<WatchCache>,
        egress: &Egress,
        simulated_nodes: Arc<SimulatedNodes>,
    ) -> Webhooks {
        let endpoints = outbound::Webhooks::new(services::resolver(cache.clone()))
            .through(egress.cluster.clone(), egress.control_plane.clone());
        Webhooks {
            endpoints,
            requests: ClientRequests::default(),
            cache,
            simulated_nodes,
            is_copy: egress.cluster.as_ref().is_some_and(Proxy::is_closed),
        }
    }

    pub fn resolver(&self) -> &Resolver {
        self.endpoints.resolver()
    }

    pub fn simulated_nodes(&self) -> &SimulatedNodes {
        &self.simulated_nodes
    }

    /// Whether the cluster is a copy, in which only routes lead anywhere.
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    pub fn route(&self, service: &Service) -> Option<Route> {
        self.route_at(&routes::key(&service.namespace, &service.name))
    }

    /// The local program to which the webhook with this `clientConfig` is routed.
    #[doc(hidden)]
    pub fn find_routed_address(&self, client_config: &Value) -> Option<SocketAddr> {
        match self.route(&Service::of_client_config(client_config)?)? {
            Route::To { address, .. } => Some(address),
            _ => None,
        }
    }

    fn route_at(&self, key: &str) -> Option<Route> {
        let holder = self.cache.kind(VALIDATING_WEBHOOKS.v1())?.get(routes::HOLDER)?;
        routes::get(meta::of(holder.value()), key)
    }

    /// Why the webhook with this `clientConfig` is not to be called.
    pub fn skips(&self, client_config: &Value) -> Option<Skipped> {
        let service = Service::of_client_config(client_config);
        if let Some(route) = service.as_ref().and_then(|service| self.route(service)) {
            return (route == Route::Skip).then_some(Skipped::ByRoute);
        }
        match self.route_at(routes::DEFAULT) {
            Some(Route::Skip) | None if self.is_copy => Some(Skipped::InCopy),
            // Also without endpoints, or the outcome of an installation would depend on how soon its pods start.
            Some(Route::Skip) if self.simulated_nodes.exist() => {
                let backing = services::backing(&self.cache, &service?);
                matches!(backing, Backing::NoEndpoints | Backing::Simulated(_)).then_some(Skipped::Simulated)
            }
            _ => None,
        }
    }

    /// The server of a `clientConfig`.
    pub fn endpoint(&self, client_config: &Value) -> Result<Endpoint, ConfigError> {
        let endpoint = match Service::of_client_config(client_config).and_then(|service| self.route(&service))
        {
            Some(Route::To { address, verifies }) => {
                self.endpoints.endpoint_at(client_config, address, verifies)
            }
            _ => self.endpoints.endpoint(client_config),
        };
        Ok(endpoint?.counted(&self.requests))
    }

    /// The calls of all endpoints.
    #[doc(hidden)]
    pub fn requests(&self) -> &ClientRequests {
        &self.requests
    }
}
