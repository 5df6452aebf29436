//! Finds the pods behind a Service in the cache, so that no cluster network is needed to reach them.
//!
//! Source of the rules and texts: apiserver pkg/util/proxy.
//! Not here: whether a client may connect to them.

use std::sync::Arc;

use apimachinery::views::corev1::ServiceType;
use apimachinery::views::discoveryv1::{Endpoint, EndpointSlice};
use apimachinery::views::{View, corev1};
use apimachinery::{Value, kinds, meta};
use outbound::{Resolver, Service};
use rand::Rng as _;

use crate::item;
use crate::object::Object;
use crate::watch_cache::WatchCache;

const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// An address that serves a port of a Service.
#[derive(Debug, PartialEq, Eq)]
pub struct Backend {
    pub address: String,
    pub port: u16,
    /// The pod behind it, if the endpoint names one.
    pub pod: Option<String>,
    node: Option<String>,
}

/// What is behind a Service, whether it is ready or not.
#[derive(Debug, PartialEq, Eq)]
pub enum Backing {
    NoService,
    NoEndpoints,
    /// Only simulated pods, one of them on this node.
    Simulated(String),
    Real,
}

#[derive(Debug, thiserror::Error)]
enum ResolveError<'a> {
    #[error("service {name:?} not found")]
    NotFound { name: &'a str },
    #[error("no service port {port} found for service {name:?}")]
    NoPort { name: &'a str, port: u16 },
    #[error("no endpoints available for service {name:?}")]
    NoEndpoints { name: &'a str },
    #[error(
        "the pods of service {name:?} are simulated, as is their node {node}. Send the calls to a program on this \
         machine with `binnacle route service {namespace}/{name} ADDRESS`, or skip them with `binnacle route service \
         {namespace}/{name} skip` or `binnacle up --simulated-webhooks skip`"
    )]
    Simulated { namespace: &'a str, name: &'a str, node: String },
}

/// For webhooks and aggregated APIs.
pub(crate) fn resolver(cache: Arc<WatchCache>) -> Resolver {
    Arc::new(move |service| resolve(&cache, service).map_err(|error| error.to_string()))
}

fn resolve<'a>(cache: &WatchCache, service: &'a Service) -> Result<(String, u16), ResolveError<'a>> {
    let (namespace, name, port) = (service.namespace.as_str(), service.name.as_str(), service.port);
    let object = find(cache, namespace, name).ok_or(ResolveError::NotFound { name })?;
    let spec = corev1::Service::of(object.value()).spec();
    if spec.type_enum() == ServiceType::ExternalName {
        return Ok((spec.external_name().to_owned(), port));
    }
    let port_name = port_name(&object, port).ok_or(ResolveError::NoPort { name, port })?;
    let mut backends = backends(cache, namespace, name, &port_name);
    let mut simulated = None;
    while !backends.is_empty() {
        let chosen = backends.swap_remove(rand::rng().random_range(0..backends.len()));
        match simulated_node_of(cache, namespace, chosen.pod.as_deref(), chosen.node.as_deref()) {
            None => return Ok((chosen.address, chosen.port)),
            node => simulated = node,
        }
    }
    Err(simulated.map_or(ResolveError::NoEndpoints { name }, |node| ResolveError::Simulated {
        namespace,
        name,
        node,
    }))
}

pub fn backing(cache: &WatchCache, Service { namespace, name, .. }: &Service) -> Backing {
    let Some(service) = find(cache, namespace, name) else { return Backing::NoService };
    if corev1::Service::of(service.value()).spec().type_enum() == ServiceType::ExternalName {
        return Backing::Real;
    }
    let mut backing = Backing::NoEndpoints;
    for slice in slices(cache, namespace, name) {
        for endpoint in EndpointSlice::of(slice.value()).endpoints() {
            match simulated_node_of(cache, namespace, pod_of(endpoint), endpoint.node_name()) {
                Some(node) => backing = Backing::Simulated(node),
                None => return Backing::Real,
            }
        }
    }
    backing
}

fn pod_of(endpoint: Endpoint<'_>) -> Option<&str> {
    let target = endpoint.target_ref();
    (target.kind() == "Pod").then(|| target.name())
}

/// The node of an endpoint's pod if it is simulated. The endpoint still names the node when the pod is gone.
fn simulated_node_of(
    cache: &WatchCache,
    namespace: &str,
    pod: Option<&str>,
    node: Option<&str>,
) -> Option<String> {
    match core(cache, "pods", &item(namespace, pod?)) {
        Some(pod) => simulated_node(cache, &pod),
        None => if_simulated(cache, node?),
    }
}

fn core(cache: &WatchCache, plural: &str, item: &str) -> Option<Arc<Object>> {
    cache.kind(kinds::find("", "v1", plural)?)?.get(item)
}

pub fn find(cache: &WatchCache, namespace: &str, name: &str) -> Option<Arc<Object>> {
    core(cache, "services", &item(namespace, name))
}

/// The name of a Service's port, by its number. It is empty if the only port has none.
pub fn port_name(service: &Object, port: u16) -> Option<String> {
    let ports = corev1::Service::of(service.value()).spec().ports();
    ports.iter().find(|known| known.port() == i64::from(port)).map(|found| found.name().to_owned())
}

/// EndpointSlices of a Service.
pub fn slices(cache: &WatchCache, namespace: &str, name: &str) -> Vec<Arc<Object>> {
    let kind =
        kinds::find("discovery.k8s.io", "v1", "endpointslices").and_then(|resource| cache.kind(resource));
    let Some(kind) = kind else { return Vec::new() };
    let all = cache.snapshot(&kind);
    let of_service = all
        .scan(namespace, None)
        .filter(|(_, slice)| meta::of(slice.value()).label(SERVICE_NAME) == Some(name));
    of_service.map(|(_, slice)| slice.clone()).collect()
}

/// All addresses that are ready.
pub fn backends(cache: &WatchCache, namespace: &str, name: &str, port_name: &str) -> Vec<Backend> {
    slices(cache, namespace, name).iter().flat_map(|slice| of_slice(slice.value(), port_name)).collect()
}

fn of_slice(slice: &Value, port_name: &str) -> Vec<Backend> {
    let slice = EndpointSlice::of(slice);
    let port = slice.ports().iter().find(|port| port.name().unwrap_or("") == port_name);
    let Some(port) = port.and_then(|port| u16::try_from(port.port()?).ok()) else { return Vec::new() };
    let ready = slice.endpoints().iter().filter(|endpoint| endpoint.conditions().ready() != Some(false));
    let backend = |endpoint: Endpoint<'_>| {
        let (pod, node) = (pod_of(endpoint).map(str::to_owned), endpoint.node_name().map(str::to_owned));
        Some(Backend { address: endpoint.addresses().first()?.to_owned(), port, pod, node })
    };
    ready.filter_map(backend).collect()
}

/// The node of a pod if it is simulated. Then the pod's address is unused, or belongs to another machine.
pub fn simulated_node(cache: &WatchCache, pod: &Object) -> Option<String> {
    if_simulated(cache, corev1::Pod::of(pod.value()).spec().node_name())
}

fn if_simulated(cache: &WatchCache, name: &str) -> Option<String> {
    let node = core(cache, "nodes", name)?;
    is_simulated(node.value()).then(|| name.to_owned())
}

pub fn is_simulated(node: &Value) -> bool {
    rehearsal::nodes::is_simulated(View::of(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_ready_addresses_with_the_port_serve() {
        let slice = json!({
            "ports": [{"name": "web", "port": 8080}, {"port": 1}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "targetRef": {"kind": "Pod", "name": "a"}},
                {"addresses": ["10.0.0.2"], "conditions": {"ready": false}},
                {"addresses": ["10.0.0.3"], "conditions": {"ready": true}},
            ],
        });
        let backend = |address: &str, port, pod: Option<&str>| Backend {
            address: address.to_owned(),
            port,
            pod: pod.map(str::to_owned),
            node: None,
        };
        assert_eq!(
            of_slice(&slice, "web"),
            [backend("10.0.0.1", 8080, Some("a")), backend("10.0.0.3", 8080, None)]
        );
        assert_eq!(of_slice(&slice, "").len(), 2);
        assert_eq!(of_slice(&slice, "other"), []);
    }
}
