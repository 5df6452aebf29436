//! Cluster IP addresses of Services.
//!
//! Invariant: an address is reserved by its IPAddress object (upstream's layout since 1.33), which is created and
//! deleted in the same transaction as the Service. So no address is used by two Services, and none stays reserved
//! without a Service, even if a member crashes. Node ports are reserved in the same way (node_ports.rs).
//! Not here: which families a Service has (apimachinery), IPAddresses that clients have changed
//! (crates/apiserver/poststart).

mod pools;

use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::cidr::{Family, ServiceRanges};
use apimachinery::groups::core::service::{
    ALLOCATOR, MANAGED_BY, cluster_ips, complete_families, is_headless, needs_cluster_ip,
};
use apimachinery::kinds::{self, Resource};
use apimachinery::status::{FieldError, Path, Status};
use apimachinery::views::corev1::{Service, ServiceMut, ServiceSpec};
use apimachinery::views::networkingv1::IPAddress;
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta, time};
use apirequest::{User, now_s};
use futures_util::future::BoxFuture;
use serde_json::json;
use storage::etcd::{self, ExtraOp, Storage};
use storage::{Cacher, group_kind};

use super::holdings::Holdings;
pub use super::holdings::{held_addresses, spec_of};
use super::node_ports::{self, NodePorts};
use crate::Write;
pub use pools::HOST_BITS_MAX;
use pools::{Pools, Refusal};

pub const GROUP: &str = "networking.k8s.io";
/// Of the ServiceCIDR that is made of `--service-cluster-ip-range`
pub const DEFAULT_NAME: &str = "kubernetes";
pub const FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";

pub struct Addresses {
    ranges: ServiceRanges,
    node_port_range: (u16, u16),
    holdings: Holdings,
}

impl Addresses {
    pub(crate) fn new(ranges: ServiceRanges, node_port_range: (u16, u16)) -> Addresses {
        Addresses { ranges, node_port_range, holdings: Holdings::default() }
    }

    /// Those of the flag
    pub fn ranges(&self) -> &ServiceRanges {
        &self.ranges
    }

    /// `namespace/name` of each Service that has the address, according to the cache.
    pub fn services_with(&self, cacher: &Cacher, address: IpAddr) -> Vec<Arc<str>> {
        self.holdings.current(cacher).services_with(address)
    }

    /// Completes the families, addresses and node ports of a Service, before it is validated. The returned operations
    /// must be in its transaction. `old` is the Service before an update.
    pub(crate) fn allocate<'a>(
        &'a self,
        cacher: &'a Cacher,
        storage: &'a Storage,
        write: &'a Write<'_>,
        service: &'a mut Value,
        old: Option<&'a Value>,
    ) -> BoxFuture<'a, Result<Vec<ExtraOp>, Status>> {
        Box::pin(async move {
            let families: Vec<Family> = self.ranges.all().iter().map(|range| range.family()).collect();
            if let Err(errors) = complete_families(service, old, &families) {
                return Err(Status::invalid(group_kind(write.resource), meta::of(service).name(), &errors));
            }
            // A refusal counts only if the cache has seen what was released or added before this request.
            let mut extra = self.assign(cacher, write, service, old).await;
            if extra.is_err() && cacher.settle().await {
                extra = self.assign(cacher, write, service, old).await;
            }
            let mut extra = extra?;
            let node_ports = NodePorts { range: self.node_port_range, holdings: &self.holdings };
            let mut ports = node_ports.claim(cacher, storage, write, service, old).await;
            if ports.is_err() && cacher.settle().await {
                ports = node_ports.claim(cacher, storage, write, service, old).await;
            }
            extra.extend(ports?);
            if let Some(old) = old {
                extra.extend(release_addresses(cacher, old, Service::of(service).spec()).await?);
            }
            Ok(extra)
        })
    }

    /// Assigns missing addresses, unless it fails.
    async fn assign(
        &self,
        cacher: &Cacher,
        write: &Write<'_>,
        service: &mut Value,
        old: Option<&Value>,
    ) -> Result<Vec<ExtraOp>, Status> {
        let (name, spec) = (meta::of(service).name(), Service::of(service).spec());
        let Some(first_new) = first_new(spec, old.map(|old| Service::of(old).spec())) else {
            return Ok(Vec::new());
        };
        let mut sent: Vec<&str> = spec.cluster_ips().iter().collect();
        sent.resize(spec.ip_families().len(), "");
        let (mut assigned, mut extra) = (json!(sent), Vec::new());
        for (index, family) in spec.ip_families().iter().filter_map(Family::named).enumerate().skip(first_new)
        {
            let wanted = sent[index].parse().ok();
            let address = match self.choose(cacher, write, family, wanted) {
                Ok(address) if wanted.is_none() || write.options.dry_run => Ok(address),
                // The cache may lack the claim.
                Ok(address) => match cacher.fetch(resource()?, &address.to_string()).await?.0 {
                    Some(_) => Err(Refusal::Allocated),
                    None => Ok(address),
                },
                refused => refused,
            };
            let address = address.map_err(|why| refusal(write, name, &sent, index, &why))?;
            if wanted.is_none() {
                assigned[index] = address.to_string().into();
            }
            extra.push(claim_of(cacher, address, write.namespace, name)?);
        }
        let mut service = ServiceMut::of(service);
        service.spec().cluster_ip().set_json(assigned[0].clone());
        service.spec().cluster_ips().set_json(assigned);
        Ok(extra)
    }

    /// An address that is free according to the cache; the transaction checks it again.
    fn choose(
        &self,
        cacher: &Cacher,
        write: &Write<'_>,
        family: Family,
        wanted: Option<IpAddr>,
    ) -> Result<IpAddr, Refusal> {
        let pools = Pools::ready(cacher, &self.ranges, family);
        match wanted {
            _ if write.options.dry_run => pools.for_dry_run(wanted),
            None => pools.any(self.holdings.current(cacher).addresses(family)),
            Some(address) => match pools.named(address, self.holdings.current(cacher).addresses(family)) {
                // The Service `kubernetes` follows the flag, so that the server starts whatever the ServiceCIDRs say.
                Err(Refusal::NoRange) if write.is_own() => Ok(address),
                chosen => chosen,
            },
        }
    }
}

/// The index of the first family that needs an address. Validation refuses any other change of the addresses.
fn first_new(new: ServiceSpec<'_>, old: Option<ServiceSpec<'_>>) -> Option<usize> {
    match old.filter(|old| needs_cluster_ip(*old)) {
        _ if !needs_cluster_ip(new) => None,
        None => (!is_headless(new)).then_some(0),
        Some(old) => {
            let had = cluster_ips(old).len().max(old.ip_families().len());
            (!is_headless(old) && had < new.ip_families().len()).then_some(had)
        }
    }
}

/// `sent` has an empty text for each address that the server was to choose.
fn refusal(write: &Write<'_>, name: &str, sent: &[&str], index: usize, why: &Refusal) -> Status {
    let detail = match (why, sent[index]) {
        (Refusal::Full, _) => {
            return Status::internal(format!("failed to allocate a serviceIP for Service {name:?}: {why}"));
        }
        (_, "") => format!("failed to allocate IP: {why}"),
        (_, wanted) => format!("failed to allocate IP {wanted}: {why}"),
    };
    let error = FieldError::invalid(&Path::new("spec.clusterIPs"), json!(sent), detail);
    Status::invalid(group_kind(write.resource), name, &[error])
}

/// Releases the addresses and ports of a Service in the transaction that deletes it.
pub(crate) async fn release(
    cacher: &Cacher,
    storage: &Storage,
    service: &Value,
) -> Result<Vec<ExtraOp>, Status> {
    let mut extra = release_addresses(cacher, service, View::of(&Value::Null)).await?;
    extra.extend(node_ports::release(storage, service).await?);
    Ok(extra)
}

/// Those that `new` does not have.
async fn release_addresses(
    cacher: &Cacher,
    old: &Value,
    new: ServiceSpec<'_>,
) -> Result<Vec<ExtraOp>, Status> {
    let (kept, meta, mut extra) = (held_addresses(new), meta::of(old), Vec::new());
    for address in held_addresses(Service::of(old).spec()).iter().filter(|address| !kept.contains(address)) {
        let name = address.to_string();
        let Some(claim) = cacher.fetch(resource()?, &name).await?.0 else { continue };
        let parent = IPAddress::of(claim.value()).spec().parent_ref();
        if parent.name() == meta.name() && parent.namespace() == meta.namespace() {
            extra.push(ExtraOp::Delete { key: cacher.key(resource()?, &name), expected: claim.revision() });
        }
    }
    Ok(extra)
}

/// The IPAddress that reserves an address for a Service.
pub fn ip_address(address: IpAddr, namespace: &str, service: &str) -> Value {
    json!({
        "kind": "IPAddress", "apiVersion": format!("{GROUP}/v1"),
        "metadata": {
            "name": address.to_string(),
            "labels": {FAMILY_LABEL: Family::of(address).name(), MANAGED_BY: ALLOCATOR},
        },
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": service}},
    })
}

fn claim_of(cacher: &Cacher, address: IpAddr, namespace: &str, service: &str) -> Result<ExtraOp, Status> {
    let mut value = ip_address(address, namespace, service);
    Write::by_server(&User::server(), resource()?, "", "").record(&Value::Null, &mut value);
    let mut meta = meta::of_mut(&mut value);
    meta.set_uid(&uuid::Uuid::new_v4().to_string());
    meta.set_creation_timestamp(&time::format_s(now_s()));
    Ok(ExtraOp::Create { key: cacher.key(resource()?, &address.to_string()), value: etcd::encode(&value) })
}

/// Of IPAddresses
pub fn resource() -> Result<&'static Arc<Resource>, Status> {
    kinds::find(GROUP, "v1", "ipaddresses").ok_or_else(Status::no_such_resource)
}
