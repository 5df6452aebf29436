//! Repairs the IPAddresses of Services: creates those that are missing, and deletes those that no Service has.
//!
//! The registry writes both in one transaction, so this has work only after a client or another kind of server has
//! written them. Invariant: the cache only raises a suspicion; what is changed was read from the store first.
//! Source: upstream's `pkg/registry/core/service/ipallocator/controller`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::cidr::Family;
use apimachinery::groups::core::service::{ALLOCATOR, MANAGED_BY};
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::Service;
use apimachinery::views::networkingv1::IPAddress;
use apimachinery::{Value, kinds, meta, time};
use apirequest::options::DeleteOptions;
use apirequest::{User, now_s};
use registry::strategy::addresses::{self, FAMILY_LABEL, held_addresses, ip_address, spec_of};
use registry::{Registry, Write};
use storage::watch_cache::Objects;
use tokio_util::sync::CancellationToken;
use tracing::warn;

/// kube-apiserver creates an IPAddress before its Service, so a younger one has not leaked.
const GRACE_S: i64 = 60;
/// The changes of this time are looked at together.
const PAUSE: Duration = Duration::from_millis(200);
/// For changes of Services alone, and for what could not be decided
const PERIOD: Duration = Duration::from_secs(10);

enum Verdict<'a> {
    Right,
    TooYoung,
    Leaked,
    /// With the `namespace/name` of the Service that needs it
    Missing(&'a str),
}

/// Runs until the server stops.
pub async fn run(registry: Arc<Registry>, shutdown: CancellationToken) {
    let cacher = registry.cacher();
    let kind = |group, plural| kinds::find(group, "v1", plural).and_then(|each| cacher.cache().kind(each));
    let (Some(services), Some(claims)) = (kind("", "services"), kind(addresses::GROUP, "ipaddresses")) else {
        return;
    };
    let (mut seen_services, mut seen_claims) = (Objects::new(), Objects::new());
    let mut doubtful = BTreeSet::<IpAddr>::new();
    while shutdown.run_until_cancelled(tokio::time::sleep(PAUSE)).await.is_some() {
        let (snapshot, mut cursor) = cacher.cache().snapshot_and_watch(&claims);
        let (now_services, now_claims) = (services.objects(), snapshot.objects);
        for change in seen_services.changes(&now_services) {
            for record in change.old.into_iter().chain(change.new) {
                doubtful.extend(held_addresses(View::of(&spec_of(record))));
            }
        }
        doubtful
            .extend(seen_claims.changes(&now_claims).filter_map(|change| change.item.parse::<IpAddr>().ok()));
        (seen_services, seen_claims) = (now_services, now_claims);
        for address in std::mem::take(&mut doubtful) {
            match repair(&registry, address).await {
                Ok(true) => continue,
                Ok(false) => {}
                // Another server was faster.
                Err(status) if matches!(status.code, 404 | 409) => {}
                Err(error) => warn!(%address, %error, "failed to repair an IPAddress, retrying"),
            }
            doubtful.insert(address);
        }
        shutdown.run_until_cancelled(tokio::time::timeout(PERIOD, cursor.changed())).await;
    }
}

/// Returns whether nothing is left to do.
async fn repair(registry: &Registry, address: IpAddr) -> Result<bool, Status> {
    // At a start all addresses are looked at.
    tokio::task::coop::consume_budget().await;
    let (cacher, resource, name) = (registry.cacher(), addresses::resource()?, address.to_string());
    let mut holders = registry.addresses().services_with(cacher, address);
    let cached = cacher.kind(resource)?.record(&name).map(|record| record.decode_shown());
    match verdict(address, cached.as_ref(), &holders) {
        Verdict::Right => return Ok(true),
        Verdict::TooYoung => return Ok(false),
        Verdict::Leaked | Verdict::Missing(_) => {}
    }
    let found = cacher.fetch(resource, &name).await?.0;
    let claim: Option<&Value> = found.as_ref().map(|found| &**found.value());
    let services = kinds::find("", "v1", "services").ok_or_else(Status::no_such_resource)?;
    for item in std::mem::take(&mut holders).into_iter().chain(claim.and_then(parent).map(Arc::from)) {
        let service = cacher.fetch(services, &item).await?.0;
        if service
            .is_some_and(|service| held_addresses(Service::of(service.value()).spec()).contains(&address))
        {
            holders.push(item);
        }
    }
    let needed_by = match verdict(address, claim, &holders) {
        Verdict::Right => return Ok(true),
        Verdict::TooYoung => return Ok(false),
        Verdict::Leaked => None,
        Verdict::Missing(item) => item.split_once('/'),
    };
    let caller = User::server();
    let write = Write::by_server(&caller, resource, "", "");
    if let Some(claim) = claim {
        warn!(%address, "deleting an IPAddress that does not match its Service");
        let precondition_uid = Some(meta::of(claim).uid().to_owned());
        registry.delete(&write, &name, &DeleteOptions { precondition_uid, ..Default::default() }).await?;
    }
    if let Some((namespace, service)) = needed_by {
        warn!(%address, namespace, service, "creating the missing IPAddress of a Service");
        registry.create(&write, ip_address(address, namespace, service)).await?;
    }
    Ok(true)
}

/// `holders` are the Services that have the address.
fn verdict<'a>(address: IpAddr, claim: Option<&Value>, holders: &'a [Arc<str>]) -> Verdict<'a> {
    let unclaimed = holders.first().map_or(Verdict::Right, |item| Verdict::Missing(item));
    let Some(claim) = claim.filter(|claim| meta::of(claim).label(MANAGED_BY) == Some(ALLOCATOR)) else {
        return unclaimed;
    };
    let (meta, parent) = (meta::of(claim), parent(claim));
    let created_s = meta.field("creationTimestamp").and_then(Value::as_str).and_then(time::parse_s);
    match holders.iter().find(|item| Some(&***item) == parent.as_deref()) {
        Some(_) if meta.label(FAMILY_LABEL) == Some(Family::of(address).name()) => Verdict::Right,
        Some(item) => Verdict::Missing(item),
        None if !holders.is_empty() => unclaimed,
        None if parent.is_some() && created_s.is_some_and(|at| now_s() - at <= GRACE_S) => Verdict::TooYoung,
        None => Verdict::Leaked,
    }
}

/// `namespace/name`, if the IPAddress belongs to a Service.
fn parent(claim: &Value) -> Option<String> {
    let parent = IPAddress::of(claim).spec().parent_ref();
    (parent.group().is_empty() && parent.resource() == "services")
        .then(|| storage::item(parent.namespace(), parent.name()))
}
