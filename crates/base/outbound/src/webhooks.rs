//! Caches the endpoints of webhooks by their configuration, so that calls share connections.

use std::collections::HashMap;
use std::net::SocketAddr;

use parking_lot::Mutex;
use serde_json::Value;

use crate::{ConfigError, Endpoint, Proxy, Resolver, Trust, resolve_to};

/// Above this number, the least recently used endpoint is removed.
const KEPT_MAX: usize = 256;

pub struct Webhooks {
    resolver: Resolver,
    service_proxy: Option<Proxy>,
    url_proxy: Option<Proxy>,
    kept: Mutex<Kept>,
}

#[derive(Default)]
struct Kept {
    uses: u64,
    /// By the configuration as text, with the number of the last use.
    endpoints: HashMap<String, (u64, Endpoint)>,
}

impl Webhooks {
    pub fn new(resolver: Resolver) -> Webhooks {
        Webhooks { resolver, service_proxy: None, url_proxy: None, kept: Mutex::default() }
    }

    /// Reaches the webhooks that name a Service through one proxy, and those that name a URL through another.
    pub fn through(self, service_proxy: Option<Proxy>, url_proxy: Option<Proxy>) -> Webhooks {
        Webhooks { service_proxy, url_proxy, ..self }
    }

    pub fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    /// The server of a `clientConfig`, as `Endpoint::from_client_config` reads it.
    pub fn endpoint(&self, client_config: &Value) -> Result<Endpoint, ConfigError> {
        let proxy = if client_config["service"].is_object() { &self.service_proxy } else { &self.url_proxy };
        self.keep(client_config.to_string(), || {
            Ok(Endpoint::from_client_config(client_config, &self.resolver)?.through(proxy.as_ref()))
        })
    }

    /// Like `endpoint`, but the Service is at `address`, and is reached without a proxy. Unless it `verifies`, any
    /// certificate is accepted.
    pub fn endpoint_at(
        &self,
        client_config: &Value,
        address: SocketAddr,
        verifies: bool,
    ) -> Result<Endpoint, ConfigError> {
        self.keep(format!("{address} {verifies} {client_config}"), || {
            let trust = if verifies { Trust::of_bundle(&client_config["caBundle"])? } else { Trust::Anyone };
            Endpoint::trusting(client_config, trust, &resolve_to(address))
        })
    }

    fn keep(
        &self,
        key: String,
        make: impl FnOnce() -> Result<Endpoint, ConfigError>,
    ) -> Result<Endpoint, ConfigError> {
        let mut kept = self.kept.lock();
        kept.uses += 1;
        let now = kept.uses;
        if let Some((used, endpoint)) = kept.endpoints.get_mut(&key) {
            *used = now;
            return Ok(endpoint.clone());
        }
        let endpoint = make()?;
        if kept.endpoints.len() >= KEPT_MAX {
            let oldest = kept.endpoints.iter().min_by_key(|(_, (used, _))| *used).map(|(key, _)| key.clone());
            oldest.and_then(|key| kept.endpoints.remove(&key));
        }
        kept.endpoints.insert(key, (now, endpoint.clone()));
        Ok(endpoint)
    }
}
