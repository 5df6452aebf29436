//! Creates the service `kubernetes` in namespace `default`, through which pods reach this API, and its ServiceCIDR.
//!
//! Invariant: it can run repeatedly, and on several members at once, without changing correct objects. Each member adds
//! its own address, and removes those of members that have stopped.
//! Not here: namespaces and roles (crates/apiserver/apiserver).

mod leases;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::cidr::{Family, Range, ServiceRanges};
use apimachinery::kinds::{self, Resource};
use apimachinery::status::Status;
use apimachinery::views::corev1::{
    EndpointSubset, EndpointSubsetMut, Endpoints, EndpointsMut, Service, ServiceMut, ServiceType,
};
use apimachinery::views::discoveryv1::{Endpoint, EndpointSlice, EndpointSliceMut};
use apimachinery::views::networkingv1::{ServiceCIDR, ServiceCIDRMut};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta};
use apirequest::User;
use registry::strategy::addresses::{DEFAULT_NAME, GROUP};
use registry::{Part, Registry, Source, Updated, Write};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

const NAMESPACE: &str = "default";
const NAME: &str = "kubernetes";
const PORT: u16 = 443;
/// Attempts when other members write at the same time.
const ATTEMPTS: usize = 5;
/// Source: upstream `DefaultEndpointReconcilerInterval`.
const PERIOD: Duration = Duration::from_secs(10);

/// Creates again what a client has deleted. Runs until the server stops. `given` is `--advertise-address`.
pub async fn run(registry: Arc<Registry>, given: Option<IpAddr>, shutdown: CancellationToken) {
    let config = registry.config();
    let advertised = given.unwrap_or_else(|| config.advertised());
    let own = registry.addresses().ranges().first_address();
    if config.publishes_endpoints && Family::of(advertised) != Family::of(own) && !advertised.is_loopback() {
        warn!(%advertised, service = %own, "pods cannot reach the Service kubernetes: the advertised address has another IP family");
    }
    let lacks = |group: &str, plural: &str, item: &str| {
        find(group, plural).is_ok_and(|resource| registry.cacher().cached(resource, item).is_none())
    };
    let item = format!("{NAMESPACE}/{NAME}");
    // Without --advertise-address, several API servers may have the same default address.
    let holds_lease = config.publishes_endpoints && given.is_some() && !advertised.is_loopback();
    loop {
        if holds_lease
            && let Some(Err(error)) = shutdown.run_until_cancelled(follow_leases(&registry, advertised)).await
        {
            warn!(%error, "failed to update the endpoints of the Service kubernetes, retrying");
        }
        if shutdown.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_none() {
            return;
        }
        if lacks(GROUP, "servicecidrs", DEFAULT_NAME)
            && let Err(error) = ensure_range(&registry).await
        {
            warn!(%error, "failed to create the default ServiceCIDR, retrying");
        }
        let lacks_endpoints =
            lacks("", "endpoints", &item) || lacks("discovery.k8s.io", "endpointslices", &item);
        if (lacks("", "services", &item) || config.publishes_endpoints && lacks_endpoints)
            && let Err(error) = ensure(&registry, advertised).await
        {
            warn!(%error, "failed to create the Service kubernetes, retrying");
        }
    }
}

async fn follow_leases(registry: &Registry, own: IpAddr) -> Result<(), Status> {
    let living = leases::renew(registry.storage(), own).await?;
    let is_gone = |address: &str| !address.parse().is_ok_and(|address| living.contains(&address));
    ensure_without(registry, own, &is_gone).await
}

pub(crate) fn service_cidr(ranges: &ServiceRanges) -> Value {
    let ranges: Vec<String> = ranges.all().iter().map(Range::to_string).collect();
    json!({"metadata": {"name": DEFAULT_NAME}, "spec": {"cidrs": ranges}})
}

/// Creates the default ServiceCIDR, or adds the second family to it. Its ranges never change in another way.
pub async fn ensure_range(registry: &Registry) -> Result<(), Status> {
    let flag = registry.addresses().ranges();
    let complete = |current: &Value| {
        let texts = ServiceCIDR::of(current).spec().cidrs();
        let stored: Vec<Range> = texts.iter().filter_map(Range::parse).collect();
        let missing: Vec<Range> =
            flag.all().iter().copied().filter(|range| !stored.contains(range)).collect();
        let is_inside = |range: &Range| {
            stored.iter().any(|known| known.overlaps(*range) && known.host_bits() >= range.host_bits())
        };
        match missing[..] {
            [] => {}
            [second] if flag.all().len() == 2 && stored.len() == 1 => {
                let mut new = current.clone();
                ServiceCIDRMut::of(&mut new).spec().cidrs().push(second.to_string());
                return Some(new);
            }
            _ if missing.iter().all(is_inside) => {
                info!(stored = %texts.json(), %flag, "the ServiceCIDR kubernetes is larger than --service-cluster-ip-range");
            }
            _ => warn!(
                stored = %texts.json(), %flag,
                "--service-cluster-ip-range does not change the ServiceCIDR kubernetes: add a ServiceCIDR for more addresses"
            ),
        }
        None
    };
    create_or_update(registry, find(GROUP, "servicecidrs")?, service_cidr(flag), &complete).await
}

pub async fn ensure(registry: &Registry, own: IpAddr) -> Result<(), Status> {
    // A loopback address is usable only while all members run on one machine.
    let is_loopback = |text: &str| text.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    ensure_without(registry, own, &|address| is_loopback(address) && !own.is_loopback()).await
}

/// Tells which addresses of other servers must go.
type IsGone<'a> = &'a (dyn Fn(&str) -> bool + Sync);

async fn ensure_without(registry: &Registry, own: IpAddr, is_gone: IsGone<'_>) -> Result<(), Status> {
    let config = registry.config();
    let address = own.to_string();
    let port = config.secure_port;
    let node_port = config.kubernetes_service_node_port;
    let service = json!({
        "metadata": {"name": NAME, "labels": {"component": "apiserver", "provider": "kubernetes"}},
        "spec": {
            "type": "ClusterIP", "clusterIP": registry.addresses().ranges().first_address().to_string(),
            "ipFamilyPolicy": "SingleStack", "sessionAffinity": "None",
            "ports": [{"name": "https", "protocol": "TCP", "port": PORT, "targetPort": port}],
        },
    });
    let set_type = |service: &Value| with_node_port(service, node_port);
    let services = find("", "services")?;
    let service = async {
        match create_or_update(
            registry,
            services,
            set_type(&service).unwrap_or_else(|| service.clone()),
            &set_type,
        )
        .await
        {
            // Another service has the port. The server must start, so that an operator can change that.
            Err(status) if status.code == 422 && node_port.is_some() => {
                warn!(%status, "--kubernetes-service-node-port is not honoured: the Service keeps its type");
                create_or_update(registry, services, service, &|_| None).await
            }
            ensured => ensured,
        }
    };
    if !config.publishes_endpoints {
        return service.await;
    }
    let subset = json!({
        "addresses": [{"ip": address}], "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    });
    let endpoints = json!({
        "metadata": {"name": NAME, "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
        "subsets": [subset],
    });
    let complete = |current: &Value| {
        let stored = Endpoints::of(current).subsets();
        // kube-apiserver puts all addresses into one subset.
        let living = |subset: EndpointSubset<'_>| {
            let addresses = subset.addresses().iter().filter(|known| !is_gone(known.ip()));
            let addresses: Vec<Value> = addresses.map(|known| known.json().clone()).collect();
            let mut subset = Some(subset.json().clone()).filter(|_| !addresses.is_empty())?;
            EndpointSubsetMut::of(&mut subset).addresses().set_json(addresses.into());
            Some(subset)
        };
        let mut subsets: Vec<Value> = stored.iter().filter_map(living).collect();
        let has_own = |known: EndpointSubset<'_>| {
            known.addresses().iter().any(|known| known.ip() == address)
                && known.ports().iter().any(|known| known.port() == i64::from(port))
        };
        subsets.extend((!stored.iter().any(has_own)).then(|| subset.clone()));
        if subsets == stored.as_slice() {
            return None;
        }
        let mut new = current.clone();
        EndpointsMut::of(&mut new).subsets().set_json(subsets.into());
        Some(new)
    };
    let endpoints = create_or_update(registry, find("", "endpoints")?, endpoints, &complete);
    tokio::try_join!(service, endpoints, ensure_slice(registry, own, port, is_gone)).map(|_| ())
}

/// The service of type NodePort with this port, or without one of type ClusterIP; `None` if it is so already.
fn with_node_port(service: &Value, node_port: Option<u16>) -> Option<Value> {
    let spec = Service::of(service).spec();
    let current = spec
        .ports()
        .first()
        .filter(|_| spec.type_enum() == ServiceType::NodePort)
        .map_or(0, |port| port.node_port());
    let wanted = node_port.map_or(0, i64::from);
    if current == wanted {
        return None;
    }
    let mut service = service.clone();
    ServiceMut::of(&mut service).spec().ports().items().next()?.node_port().set(wanted);
    ServiceMut::of(&mut service).spec().type_().set(if node_port.is_some() {
        "NodePort"
    } else {
        "ClusterIP"
    });
    Some(service)
}

/// A slice has one family and one list of ports, so a member that differs from the first one needs its own slice.
async fn ensure_slice(
    registry: &Registry,
    own: IpAddr,
    port: u16,
    is_gone: IsGone<'_>,
) -> Result<(), Status> {
    let address: &str = &own.to_string();
    let slices = find("discovery.k8s.io", "endpointslices")?;
    let slice = |name: &str| {
        json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": NAME}},
            "addressType": Family::of(own).name(),
            "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
            "endpoints": [{"addresses": [address], "conditions": {"ready": true}}],
        })
    };
    let fits = |other: &Value| {
        let ours = slice(NAME);
        let [ours, other] = [&ours, other].map(EndpointSlice::of);
        // The last kube-apiserver that stops leaves the slice without ports and endpoints.
        let can_share = other.endpoints().is_empty() || ours.ports().json() == other.ports().json();
        can_share && ours.address_type() == other.address_type()
    };
    let mut name = NAME.to_owned();
    let item = format!("{NAMESPACE}/{NAME}");
    let first = registry.cacher().fetch(slices, &item).await?.0;
    if first.is_some_and(|first| !fits(first.value())) {
        name = format!("{NAME}-{}-{port}", address.replace(['.', ':'], "-"));
    }
    create_or_update(registry, slices, slice(&name), &|current| {
        let mut endpoints = EndpointSlice::of(current).endpoints().as_slice().to_vec();
        let before = endpoints.len();
        endpoints.retain(|endpoint| !Endpoint::of(endpoint).addresses().first().is_some_and(is_gone));
        let known = endpoints.iter().any(|endpoint| Endpoint::of(endpoint).addresses().iter().eq([address]));
        if known && endpoints.len() == before || !fits(current) {
            return None;
        }
        endpoints.extend((!known).then(|| json!({"addresses": [address], "conditions": {"ready": true}})));
        let mut new = current.clone();
        EndpointSliceMut::of(&mut new).ports().set_json(slice(NAME)["ports"].take());
        EndpointSliceMut::of(&mut new).endpoints().set_json(endpoints.into());
        Some(new)
    })
    .await
}

fn find(group: &str, plural: &str) -> Result<&'static Arc<Resource>, Status> {
    kinds::find(group, "v1", plural).ok_or_else(Status::no_such_resource)
}

/// Creates `wanted`, or completes the existing object. `complete` returns `None` if it is correct.
async fn create_or_update(
    registry: &Registry,
    resource: &Arc<Resource>,
    mut wanted: Value,
    complete: &(dyn Fn(&Value) -> Option<Value> + Sync),
) -> Result<(), Status> {
    let caller = User::server();
    let write = Write::by_server(&caller, resource, if resource.namespaced { NAMESPACE } else { "" }, "");
    meta::of_mut(&mut wanted).set_type(&resource.api_version(), &resource.kind);
    if resource.namespaced {
        meta::of_mut(&mut wanted).set_namespace(NAMESPACE);
    }
    let name = meta::of(&wanted).name().to_owned();
    let mut last = Status::modified(storage::group_resource(resource), &name);
    let mut may_exist = registry.cacher().cached(resource, &write.item(&name)).is_some();
    for _ in 0..ATTEMPTS {
        let mut edit = |current: &Value| Ok(complete(current).unwrap_or_else(|| current.clone()));
        if may_exist
            && let Updated::Object(_) =
                registry.update(&write, &name, Part::Main, Source::Patch, &mut edit).await?
        {
            return Ok(());
        }
        may_exist = true;
        match registry.create(&write, wanted.clone()).await {
            Ok(_) => return Ok(()),
            // Another member has created the object or assigned its address first.
            Err(status) if matches!(status.code, 409 | 422) => last = status,
            Err(status) => return Err(status),
        }
    }
    Err(last)
}
