//! Makes a cluster of the objects of all sources: adds what a partial dump lacks, and says what differs.
//!
//! Invariant: an object whose owner is missing keeps its reference and is not collected.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use anyhow::{Result, ensure};
use apimachinery::cidr::{self, Family, Range, ServiceRanges};
use apimachinery::kinds::Catalog;
use apimachinery::views::View;
use apimachinery::views::apiextensionsv1::{CustomResourceDefinition, ResourceScope};
use apimachinery::views::networkingv1::ServiceCIDR;
use apimachinery::{Value, meta};
use registry::strategy::addresses::ip_address;
use serde_json::json;
use storage::record::Encoded;
use storage::resources::{self as ids, ResourceId};
use storage::{crd, item};
use terminal::printable;

use super::Contents;
use super::object::{Need, Object};

/// Simulated pods are idle, so autoscalers would remove most of them.
const CONTROLLERS: &str = "*,-horizontalpodautoscaling";
const SERVICE_CIDR: &str = "servicecidrs/kubernetes";
/// Of a range that is derived from the addresses of Services: at least the first, at most the second.
const HOST_BITS: (u32, u32) = (16, 24);

pub struct Copy {
    pub contents: Contents,
    pub service_ranges: Option<ServiceRanges>,
    /// The value of `--controllers` with which it stays as it is.
    pub controllers: String,
    /// Lines for the user.
    pub notes: Vec<String>,
}

#[derive(Default)]
pub(super) struct Assembly {
    /// By their keys below the API server's prefix.
    objects: BTreeMap<String, Object>,
    /// Until all definitions are known.
    custom: Vec<Object>,
    notes: Vec<String>,
}

/// `Deployment.apps`
fn kind_name((group, kind): &(String, String)) -> String {
    if group.is_empty() { kind.clone() } else { format!("{kind}.{group}") }
}

/// `2 Node, 9 Pod`
fn tally(names: impl Iterator<Item = String>) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    names.for_each(|name| *counts.entry(name).or_default() += 1);
    counts.iter().map(|(name, count)| format!("{count} {name}")).collect::<Vec<_>>().join(", ")
}

fn key(prefix: &str, object: &Object) -> String {
    format!("{prefix}/{}", item(&object.namespace, &object.name))
}

impl Assembly {
    pub(super) fn add(&mut self, objects: Vec<Object>, notes: Vec<String>) {
        self.notes.extend(notes);
        for object in objects {
            match object.resource {
                Some(resource) => drop(self.objects.insert(key(&resource.storage_prefix, &object), object)),
                None => self.custom.push(object),
            }
        }
    }

    pub(super) fn finish(mut self, keeps_secrets: bool) -> Result<Copy> {
        let defined = self.place_custom_objects();
        let why: String = self.notes.iter().map(|note| format!("; {note}")).collect();
        ensure!(!self.objects.is_empty(), "--from: the source has no objects{why}");
        let (all, nodes, pods) =
            (self.objects.len(), self.of(ids::NODES).count(), self.of(ids::PODS).count());
        self.notes.insert(
            0,
            format!(
                "Copied: objects {all}, nodes {nodes}, pods {pods}. The copy calls no address outside of it"
            ),
        );
        if !keeps_secrets && self.of(ids::SECRETS).next().is_some() {
            self.notes.push("left out: the values of Secrets; --with-secrets copies them".to_owned());
        }
        if self.of(ResourceId { group: "autoscaling", plural: "horizontalpodautoscalers" }).next().is_some() {
            self.notes.push("the autoscaler is off by default, because simulated pods are idle".to_owned());
        }
        let needs = self.needs();
        let service_ranges = self.service_ranges(&needs);
        let collector = if self.has_all_owners(&defined) { "" } else { ",-garbagecollector" };
        self.add_needed(needs)?;
        let line = |(index, note): (usize, &String)| {
            format!("{}{}", if index == 0 { "" } else { "  " }, printable(note))
        };
        Ok(Copy {
            contents: Contents(self.objects.into_iter().map(|(key, object)| (key, object.encoded)).collect()),
            service_ranges,
            controllers: format!("{CONTROLLERS}{collector}"),
            notes: self.notes.iter().enumerate().map(line).collect(),
        })
    }

    fn of(&self, id: ResourceId<'static>) -> impl Iterator<Item = &Object> {
        self.objects.values().filter(move |object| object.resource.map(ResourceId::of) == Some(id))
    }

    /// Returns the groups and kinds that have a definition.
    fn place_custom_objects(&mut self) -> BTreeSet<(String, String)> {
        let mut definitions = BTreeMap::new();
        for value in self.of(ResourceId { group: crd::GROUP, plural: crd::PLURAL }).map(Object::value) {
            let spec = CustomResourceDefinition::of(&value).spec();
            let place = (
                format!("{}/{}", spec.group(), spec.names().plural()),
                spec.scope_enum() == ResourceScope::Namespaced,
            );
            definitions.insert((spec.group().to_owned(), spec.names().kind().to_owned()), place);
        }
        let mut undefined = Vec::new();
        for mut object in std::mem::take(&mut self.custom) {
            let Some((prefix, is_namespaced)) = definitions.get(&object.kind) else {
                undefined.push(kind_name(&object.kind));
                continue;
            };
            if *is_namespaced == object.namespace.is_empty() {
                let mut value = object.value();
                object.namespace = if *is_namespaced { "default" } else { "" }.to_owned();
                meta::of_mut(&mut value).set("namespace", is_namespaced.then(|| "default".into()));
                object.encoded = Encoded::of(&value);
            }
            self.objects.insert(key(prefix, &object), object);
        }
        if !undefined.is_empty() {
            self.notes.push(format!(
                "left out, because the source has no CRD for them: {}",
                tally(undefined.into_iter())
            ));
        }
        definitions.into_keys().collect()
    }

    fn needs(&mut self) -> BTreeSet<Need> {
        let mut needs = BTreeSet::new();
        for object in self.objects.values_mut() {
            needs.extend(std::mem::take(&mut object.needs));
            needs.extend((!object.namespace.is_empty()).then(|| Need::Namespace(object.namespace.clone())));
        }
        needs
    }

    /// Owners of kinds that are not served do not count, because the garbage collector cannot look for them.
    fn has_all_owners(&mut self, defined: &BTreeSet<(String, String)>) -> bool {
        let uids: HashSet<&str> = self.objects.values().map(|object| object.uid.as_str()).collect();
        let built_in = Catalog::newest()
            .resources()
            .iter()
            .map(|resource| (resource.group.to_string(), resource.kind.to_string()));
        let served: BTreeSet<_> = built_in.chain(defined.iter().cloned()).collect();
        let owners = self.objects.values().flat_map(|object| &object.owners);
        let missing: BTreeSet<_> =
            owners.filter(|(kind, uid)| !uids.contains(uid.as_str()) && served.contains(kind)).collect();
        if missing.is_empty() {
            return true;
        }
        let missing = tally(missing.into_iter().map(|(kind, _)| kind_name(kind)));
        self.notes.push(format!(
            "the garbage collector is off by default, because the source lacks owners: {missing}"
        ));
        false
    }

    fn add_needed(&mut self, needs: BTreeSet<Need>) -> Result<()> {
        let (mut added, mut missing_nodes) = (Vec::new(), 0);
        let named = |api_version: &str, kind: &str, namespace: &str, name: &str| -> Value {
            json!({"apiVersion": api_version, "kind": kind, "metadata": {"namespace": namespace, "name": name}})
        };
        for need in needs {
            let value = match &need {
                Need::Node(name) => {
                    missing_nodes += usize::from(
                        !self.objects.contains_key(&format!("{}/{name}", ids::NODES.v1().storage_prefix)),
                    );
                    continue;
                }
                Need::Namespace(name) => named("v1", "Namespace", "", name),
                Need::ServiceAccount { namespace, name } => named("v1", "ServiceAccount", namespace, name),
                Need::PriorityClass { name, value, preemption_policy } => json!({
                    "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
                    "value": value, "preemptionPolicy": preemption_policy}),
                Need::Revision(text) => serde_json::from_str(text)?,
                Need::Address { address, namespace, service } => ip_address(*address, namespace, service),
            };
            let Some(object) = Object::new(value, false)? else { continue };
            let key = key(object.resource.map_or("", |resource| &resource.storage_prefix), &object);
            self.objects.entry(key).or_insert_with(|| {
                added.extend((!matches!(need, Need::Address { .. })).then(|| object.kind.1.clone()));
                object
            });
        }
        if !added.is_empty() {
            self.notes.push(format!("added, because objects name them: {}", tally(added.into_iter())));
        }
        if missing_nodes > 0 {
            self.notes.push(format!(
                "the source lacks {missing_nodes} of the pods' nodes; these pods will be deleted"
            ));
        }
        Ok(())
    }

    /// Those of the default ServiceCIDR, or else ones around the addresses of the Services.
    fn service_ranges(&self, needs: &BTreeSet<Need>) -> Option<ServiceRanges> {
        if let Some(default) = self.objects.get(SERVICE_CIDR) {
            return ServiceCIDR::of(&default.value())
                .spec()
                .cidrs()
                .iter()
                .collect::<Vec<_>>()
                .join(",")
                .parse()
                .ok();
        }
        let mut addresses = Vec::new();
        for need in needs {
            if let Need::Address { address, .. } = need {
                addresses.push(*address);
            }
        }
        // The addresses are sorted, IPv4 first.
        let around = |family: &[IpAddr]| {
            let (first, last) = (*family.first()?, *family.last()?);
            let differing_bits = u128::BITS - (cidr::number(first) ^ cidr::number(last)).leading_zeros();
            let length =
                if first.is_ipv4() { 32 } else { 128 } - differing_bits.clamp(HOST_BITS.0, HOST_BITS.1);
            Some(Range::parse(&format!("{first}/{length}"))?.to_string())
        };
        let ranges = addresses.chunk_by(|a, b| Family::of(*a) == Family::of(*b)).filter_map(around);
        ranges.collect::<Vec<_>>().join(",").parse().ok().filter(|_| !addresses.is_empty())
    }
}
