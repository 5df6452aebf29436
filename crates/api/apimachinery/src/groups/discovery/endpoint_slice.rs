//! EndpointSlice.

use std::collections::BTreeSet;

use crate::checks::ip;
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::service;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Context, Options, Strategy, UpdateWarnings};
use crate::views::discoveryv1::{
    EndpointAt, EndpointPortMut, EndpointSlice, EndpointSliceAt, EndpointSliceMut,
};
use crate::views::{At, Cursor, View, ViewMut};
use crate::{Value, names, printer};

const PORTS_MAX: usize = 20_000;
const ENDPOINTS_MAX: usize = 1_000;
const HINTS_MAX: usize = 8;
/// These write only addresses that they have validated.
const OWN_MANAGERS: [&str; 2] =
    ["endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io"];

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut port: EndpointPortMut<'_>| {
    port.name().set_default("");
    port.protocol().set_default("TCP");
}];

pub(crate) struct EndpointSliceStrategy;

impl<'a> Strategy<'a> for EndpointSliceStrategy {
    type Object = EndpointSlice<'a>;

    const OPTIONS: Options = Options { update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("AddressType", "The type of address carried by this EndpointSlice."),
        column("Ports", "The network ports exposed by each endpoint in this slice."),
        column("Endpoints", "A list of unique endpoints in this slice."),
        AGE,
    ];

    /// Only `discovery.k8s.io/v1beta1` could write `deprecatedTopology`.
    fn prepare_create(mut slice: EndpointSliceMut<'_>, _context: &Context<'_>) {
        slice.endpoints().items().for_each(|mut endpoint| drop(endpoint.deprecated_topology().remove()));
    }

    fn validate(slice: EndpointSliceAt<'_>, old: Option<EndpointSlice<'_>>) {
        let (type_, ports, endpoints) = (slice.address_type(), slice.ports(), slice.endpoints());
        type_.require_one_of(&["FQDN", "IPv4", "IPv6"]);
        ports.max_items(PORTS_MAX);
        let mut seen = BTreeSet::new();
        for port in ports.iter().filter(|_| ports.len() <= PORTS_MAX) {
            let name = port.name();
            name.format(names::dns1123_label);
            if !seen.insert(name.text()) {
                name.duplicate();
            }
            port.protocol().one_of_even_empty(service::PROTOCOLS);
            port.app_protocol().format_if_set(names::qualified_name);
        }
        if old.is_some_and(|old| endpoints.view().is_same(old.endpoints())) {
            return;
        }
        endpoints.max_items(ENDPOINTS_MAX);
        if endpoints.len() <= ENDPOINTS_MAX {
            endpoints.iter().for_each(|one| endpoint(one, type_.text()));
        }
    }

    fn prepare_update(mut slice: EndpointSliceMut<'_>, old: EndpointSlice<'_>, _context: &Context<'_>) {
        let has_same_endpoints = slice.view().endpoints().is_same(old.endpoints());
        let labels = |slice: EndpointSlice<'_>| slice.metadata().field("labels").cloned();
        if !has_same_endpoints || labels(slice.view()) != labels(old) {
            slice.metadata().set_generation(old.metadata().generation() + 1);
        }
        if has_same_endpoints {
            return;
        }
        // A node that the old topology named moves into its own field.
        const HOSTNAME: &str = "kubernetes.io/hostname";
        let nodes: BTreeSet<&str> = old
            .endpoints()
            .iter()
            .filter_map(|endpoint| endpoint.deprecated_topology().get(HOSTNAME))
            .collect();
        for mut endpoint in slice.endpoints().items() {
            let topology = endpoint.deprecated_topology().remove();
            let node = topology[HOSTNAME].as_str().filter(|node| nodes.contains(node));
            if let Some(node) = node.filter(|node| names::dns1123_subdomain(node).is_empty()) {
                endpoint.node_name().set_default(node);
            }
        }
    }

    fn validate_update(slice: EndpointSliceAt<'_>, old: EndpointSlice<'_>) {
        slice.address_type().require_unchanged_generated_since(37, old.address_type());
    }

    fn warnings(slice: EndpointSliceAt<'_>) {
        if !OWN_MANAGERS
            .contains(&slice.metadata().labels().key("endpointslice.kubernetes.io/managed-by").text())
        {
            let addresses = slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses());
            addresses.for_each(|address| ip::warn_of_address(&address));
        }
    }

    fn create_warnings(slice: EndpointSliceAt<'_>) {
        if slice.address_type().text() == "FQDN" {
            slice.warn("spec.addressType: FQDN endpoints are deprecated");
        }
        Self::warnings(slice);
    }

    fn cells(slice: EndpointSlice<'_>, now: Now) -> Vec<Value> {
        let ports = slice.ports().iter().map(|port| match port.port() {
            Some(number) => number.to_string(),
            None => printer::or(port.name(), "*").to_owned(),
        });
        let addresses = slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses()).map(str::to_owned);
        let shown = |all: Vec<String>| printer::or(&*printer::first_of(&all, 3, ","), "<unset>").to_owned();
        cells![
            slice.metadata().name(),
            slice.address_type(),
            shown(ports.collect()),
            shown(addresses.collect()),
            now.age(slice)
        ]
    }
}

fn endpoint(endpoint: EndpointAt<'_>, address_type: &str) {
    let addresses = endpoint.addresses();
    addresses.require("must contain at least 1 address");
    addresses.max_items(100);
    for address in addresses {
        let given = match address_type {
            "IPv4" => ip::address(&address),
            "IPv6" => ip::canonical_address(&address).filter(|given| given.to_string() == address.text()),
            "FQDN" => {
                full_domain_name(&address);
                None
            }
            _ => None,
        };
        if let Some(given) = given {
            if given.is_ipv4() != (address_type == "IPv4") {
                addresses.invalid_as(address.text(), format!("must be an {address_type} address"));
            }
            ip::reachable(&address, given);
        }
    }
    endpoint.node_name().format_if_set(names::dns1123_subdomain);
    endpoint.hostname().format_if_set(names::dns1123_label);
    let (zones, nodes) = (endpoint.hints().for_zones(), endpoint.hints().for_nodes());
    if zones.len() > HINTS_MAX {
        return zones.max_items(HINTS_MAX);
    }
    hints(zones.iter().map(|zone| zone.name()), names::label_value);
    if nodes.len() > HINTS_MAX {
        return nodes.max_items(HINTS_MAX);
    }
    hints(nodes.iter().map(|node| node.name()), names::dns1123_subdomain);
}

fn hints<'a>(names: impl Iterator<Item = At<'a, &'a str>>, format: fn(&str) -> Vec<String>) {
    let mut seen = BTreeSet::new();
    for name in names {
        if !seen.insert(name.text()) {
            name.duplicate();
        }
        name.format_even_empty(format);
    }
}

fn full_domain_name(at: &Cursor<'_>) {
    let name = at.text().strip_suffix('.').unwrap_or(at.text());
    if !at.require("") {
        return;
    }
    let reasons = names::dns1123_subdomain(name);
    if !reasons.is_empty() {
        at.invalid_as(name, reasons.join(","));
    } else if !name.contains('.') {
        at.invalid_as(name, "should be a domain with at least two segments separated by dots");
    } else if let Some(label) = name.split('.').find(|label| label.len() > names::LABEL_LENGTH_MAX) {
        at.format_of(label, names::dns1123_label);
    }
}
