//! Node ports of Services.
//!
//! Invariant: a port is reserved by a key, which is created and deleted in the same transaction as the Service, like
//! the addresses (addresses.rs). For Services from before these keys existed, the cache is checked (holdings.rs).
//! Source of the rules and texts: upstream's `pkg/registry/core/service/{storage/alloc.go,portallocator}`.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::groups::core::service::{is_on_nodes, needs_health_check_port, needs_node_ports};
use apimachinery::status::{FieldError, Path, Status};
use apimachinery::views::corev1::{Service, ServiceMut, ServiceSpec};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta};
use bytes::Bytes;
use serde_json::json;
use storage::etcd::{ExtraOp, NESTED_OPERATIONS_MAX, Storage, Stored};
use storage::resources::SERVICES;
use storage::{Cacher, group_kind, item};

use super::holdings::{Holdings, Taken, bands, held_ports, named_ports};
use crate::Write;

/// Where the ports of a dry run begin, which are only examples.
const AFTER_DEFAULT_RANGE: i64 = 32_768;

pub(super) struct NodePorts<'a> {
    pub(super) range: (u16, u16),
    pub(super) holdings: &'a Holdings,
}

impl NodePorts<'_> {
    /// Assigns missing ports, unless it fails. The returned operations must be in the transaction of the Service. `old`
    /// is the Service before an update.
    pub(super) async fn claim(
        &self,
        cacher: &Cacher,
        storage: &Storage,
        write: &Write<'_>,
        service: &mut Value,
        old: Option<&Value>,
    ) -> Result<Vec<ExtraOp>, Status> {
        let (name, sent) = (meta::of(service).name(), Service::of(service).spec());
        let old = old.map(|old| Service::of(old).spec());
        let had = old.map(held_ports).unwrap_or_default();
        let mut claimed = had.clone();
        // Repeated if the store has claims that the cache does not show.
        let (ports, health_check, extra) = loop {
            let (ports, health_check) = {
                let index = self.holdings.current(cacher);
                let (range, own) = (self.range, BTreeSet::new());
                Choice { write, name, range, taken: &index.ports, claimed: &claimed, own }.all(sent, old)?
            };
            let all = ports.iter().copied().chain([health_check]);
            let has: BTreeSet<i64> = all.filter(|number| *number != 0 && is_on_nodes(sent)).collect();
            let added = &has - &had;
            let removed = old.map(|old| &named_ports(old) - &has).unwrap_or_default();
            let claims = Claims::read(storage, owner(write.namespace, name), &(&added | &removed)).await?;
            // An earlier release has also reserved the ports that an ExternalName Service names.
            let is_taken = |(number, claim): &(&i64, &Stored)| {
                added.contains(number) && (old.is_none() || claim.value != claims.owner)
            };
            let known = claimed.len();
            let contested: Vec<_> = claims.found.iter().filter(is_taken).collect();
            for (number, claim) in contested {
                if is_in_use(cacher, *number, claim).await {
                    claimed.insert(*number);
                }
            }
            if claimed.len() == known {
                break (ports, health_check, claims.operations(&added, &removed));
            }
        };
        let mut service = ServiceMut::of(service);
        let mut spec = service.spec();
        spec.health_check_node_port().set(health_check);
        spec.ports().items().zip(ports).for_each(|(mut port, number)| port.node_port().set(number));
        Ok(extra)
    }
}

/// Whether the owner of a claim may still have the port. kube-apiserver leaves the claims of the Services that it
/// changes or deletes.
async fn is_in_use(cacher: &Cacher, number: i64, claim: &Stored) -> bool {
    let owner: Value = serde_json::from_slice(&claim.value).unwrap_or_default();
    let Some((namespace, name)) = owner["namespace"].as_str().zip(owner["name"].as_str()) else {
        return true;
    };
    let Ok((service, _)) = cacher.fetch(SERVICES.v1(), &item(namespace, name)).await else { return true };
    service.is_some_and(|service| named_ports(Service::of(service.value()).spec()).contains(&number))
}

/// Releases all ports of a Service in the transaction that deletes it.
pub(super) async fn release(storage: &Storage, service: &Value) -> Result<Vec<ExtraOp>, Status> {
    let (meta, numbers) = (meta::of(service), named_ports(Service::of(service).spec()));
    let claims = Claims::read(storage, owner(meta.namespace(), meta.name()), &numbers).await?;
    Ok(claims.operations(&BTreeSet::new(), &numbers))
}

/// The ports of one Service, while they are chosen.
struct Choice<'a> {
    write: &'a Write<'a>,
    name: &'a str,
    range: (u16, u16),
    taken: &'a Taken,
    /// Taken too, whatever the cache says
    claimed: &'a BTreeSet<i64>,
    /// Chosen so far
    own: BTreeSet<i64>,
}

impl Choice<'_> {
    /// The node port of each port, and that of the health check.
    fn all(mut self, sent: ServiceSpec<'_>, old: Option<ServiceSpec<'_>>) -> Result<(Vec<i64>, i64), Status> {
        let ports = match old {
            _ if !is_on_nodes(sent) => sent.ports().iter().map(|port| port.node_port()).collect(),
            None => self.of_new(sent)?,
            Some(old) => self.of_changed(sent, &held_ports_of_list(old))?,
        };
        let wanted = sent.health_check_node_port();
        let had = old.is_some_and(|old| needs_health_check_port(old) && old.health_check_node_port() != 0);
        let health_check = match wanted {
            _ if had || !needs_health_check_port(sent) => Ok(wanted),
            0 => self
                .any()
                .ok_or_else(|| "failed to allocate a HealthCheck NodePort 0: range is full".to_owned()),
            _ => self
                .named(wanted)
                .map_err(|why| format!("failed to allocate requested HealthCheck NodePort {wanted}: {why}")),
        };
        Ok((ports, health_check.map_err(Status::internal)?))
    }

    /// If several protocols use one port, they also share the node port, unless they name different ones.
    fn of_new(&mut self, sent: ServiceSpec<'_>) -> Result<Vec<i64>, Status> {
        let mut first_named = BTreeMap::new();
        for port in sent.ports().iter().filter(|port| port.node_port() != 0) {
            first_named.entry(port.port()).or_insert(port.node_port());
        }
        let (mut shared, mut numbers) = (BTreeMap::new(), Vec::new());
        for (index, port) in sent.ports().iter().enumerate() {
            numbers.push(match (port.node_port(), shared.get(&port.port()).copied()) {
                (0, _) if !needs_node_ports(sent) => 0,
                (wanted, Some(twin)) if wanted == 0 || wanted == twin => twin,
                (wanted, Some(_)) => self.for_port(index, wanted)?,
                (_, None) => {
                    let number = self.for_port(index, first_named.get(&port.port()).copied().unwrap_or(0))?;
                    shared.insert(port.port(), number);
                    number
                }
            });
        }
        Ok(numbers)
    }

    fn of_changed(&mut self, sent: ServiceSpec<'_>, had: &BTreeSet<i64>) -> Result<Vec<i64>, Status> {
        let (mut seen, mut numbers) = (BTreeSet::new(), Vec::new());
        for (index, port) in sent.ports().iter().enumerate() {
            let number = match port.node_port() {
                0 if !needs_node_ports(sent) => 0,
                wanted if had.contains(&wanted) || self.own.contains(&wanted) => wanted,
                wanted => self.for_port(index, wanted)?,
            };
            if number != 0 && !seen.insert((port.protocol(), number)) {
                return Err(Status::unforeseen(format!(
                    "duplicate nodePort: {{{} {number}}}",
                    port.protocol()
                )));
            }
            numbers.push(number);
        }
        Ok(numbers)
    }

    /// `wanted` is 0 for any port.
    fn for_port(&mut self, index: usize, wanted: i64) -> Result<i64, Status> {
        if wanted == 0 {
            return self
                .any()
                .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"));
        }
        self.named(wanted).map_err(|why| {
            let field = format!("spec.ports[{index}].nodePort");
            let error = FieldError::invalid(&Path::new(&field), wanted, why);
            Status::invalid(group_kind(self.write.resource), self.name, &[error])
        })
    }

    /// As upstream, a dry run does not check the range.
    fn named(&mut self, number: i64) -> Result<i64, String> {
        let (low, high) = self.range;
        if !self.write.options.dry_run && !(i64::from(low)..=i64::from(high)).contains(&number) {
            return Err(format!(
                "provided port is not in the valid range. The range of valid ports is {low}-{high}"
            ));
        }
        let is_taken =
            self.claimed.contains(&number) || number.try_into().is_ok_and(|at| self.taken.contains(at));
        if is_taken || !self.own.insert(number) {
            return Err("provided port is already allocated".to_owned());
        }
        Ok(number)
    }

    fn any(&mut self) -> Option<i64> {
        let number = if self.write.options.dry_run {
            self.own.last().map_or(AFTER_DEFAULT_RANGE, |last| (*last).max(0)) + 1
        } else {
            let all = u128::from(self.range.0)..u128::from(self.range.1) + 1;
            let size = all.end.saturating_sub(all.start);
            let is_free = |number: u128| {
                i64::try_from(number)
                    .is_ok_and(|number| !self.claimed.contains(&number) && !self.own.contains(&number))
            };
            let mut bands = bands(all, size, (size / 32).min(128)).into_iter();
            bands.find_map(|band| self.taken.pick(band, is_free))?.try_into().ok()?
        };
        self.own.insert(number);
        Some(number)
    }
}

/// Without the port of the health check, which no other port of the Service may take over.
fn held_ports_of_list(spec: ServiceSpec<'_>) -> BTreeSet<i64> {
    let mut ports = held_ports(spec);
    ports.remove(&spec.health_check_node_port());
    ports
}

/// The value of a Service's claims
fn owner(namespace: &str, name: &str) -> Bytes {
    json!({"namespace": namespace, "name": name}).to_string().into()
}

/// What the store has for some ports.
struct Claims {
    prefix: String,
    owner: Bytes,
    found: BTreeMap<i64, Stored>,
    /// The revision at which all claims were read, if there are too many ports for a condition each
    all_read_at: Option<i64>,
}

impl Claims {
    async fn read(storage: &Storage, owner: Bytes, numbers: &BTreeSet<i64>) -> Result<Claims, Status> {
        let prefix = format!("{}ranges/servicenodeports/", storage.root());
        let (mut found, mut all_read_at) = (BTreeMap::new(), None);
        if numbers.len() > NESTED_OPERATIONS_MAX {
            let all = storage.list(&prefix, 0).await?;
            let number = |key: &[u8]| std::str::from_utf8(key.get(prefix.len()..)?).ok()?.parse::<i64>().ok();
            found.extend(all.rows.into_iter().filter_map(|(key, claim)| Some((number(&key)?, claim))));
            all_read_at = Some(all.revision);
        } else {
            for number in numbers {
                found
                    .extend(storage.get(&format!("{prefix}{number}")).await?.0.map(|claim| (*number, claim)));
            }
        }
        Ok(Claims { prefix, owner, found, all_read_at })
    }

    fn operations(self, added: &BTreeSet<i64>, removed: &BTreeSet<i64>) -> Vec<ExtraOp> {
        let key = |number: &i64| format!("{}{number}", self.prefix);
        let creates = added.iter().map(|number| {
            let (key, value) = (key(number), self.owner.clone());
            match self.found.get(number) {
                Some(abandoned) => ExtraOp::Replace { key, expected: abandoned.revision, value },
                None => ExtraOp::Create { key, value },
            }
        });
        let deletes = removed.iter().filter_map(|number| {
            let claim = self.found.get(number).filter(|claim| claim.value == self.owner)?;
            Some(ExtraOp::Delete { key: key(number), expected: claim.revision })
        });
        let operations = creates.chain(deletes).collect();
        match self.all_read_at {
            Some(read_at) => vec![ExtraOp::Many { prefix: self.prefix, read_at, operations }],
            None => operations,
        }
    }
}
