//! Endpoints.

use super::service;
use crate::checks::ip;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, Strategy, UpdateWarnings};
use crate::views::corev1::{EndpointPortMut, Endpoints, EndpointsAt};
use crate::{Value, checks, names, printer};

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut port: EndpointPortMut<'_>| port.protocol().set_default("TCP")];

pub(crate) struct EndpointsStrategy;

impl<'a> Strategy<'a> for EndpointsStrategy {
    type Object = Endpoints<'a>;

    const OPTIONS: Options = Options {
        deprecation_warning: Some(
            "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice",
        ),
        update_warnings: UpdateWarnings::Always,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("Endpoints", "Addresses and ports of the endpoints."), AGE];

    fn validate(endpoints: EndpointsAt<'_>, _old: Option<Endpoints<'_>>) {
        for subset in endpoints.subsets() {
            let lists = [subset.addresses(), subset.not_ready_addresses()];
            if lists.iter().all(|field| field.is_empty()) {
                subset.required("must specify `addresses` or `notReadyAddresses`");
            }
            for address in lists.iter().flat_map(|list| list.iter()) {
                ip::address(&address.ip());
                address.hostname().format(names::dns1123_label);
                address.node_name().format_if_set(names::dns1123_subdomain);
                match ip::of(address.ip().text()) {
                    Some(given) => ip::reachable(&address.ip(), given.to_canonical()),
                    None => address.ip().invalid("must be a valid IP address"),
                }
            }
            let ports = subset.ports();
            for port in ports {
                if ports.len() > 1 {
                    port.name().require("");
                }
                port.name().format(names::dns1123_label);
                checks::port_number(&port.port());
                port.protocol().require_one_of(service::PROTOCOLS);
                port.app_protocol().format_if_set(names::qualified_name);
            }
        }
    }

    fn validate_update(_new: EndpointsAt<'_>, _old: Endpoints<'_>) {}

    fn warnings(endpoints: EndpointsAt<'_>) {
        // The controller copies the addresses of pods, and cannot mend them.
        if endpoints.view().metadata().label("endpoints.kubernetes.io/managed-by")
            == Some("endpoint-controller")
        {
            return;
        }
        for subset in endpoints.subsets() {
            let addresses = subset.addresses().iter().chain(subset.not_ready_addresses());
            addresses.for_each(|address| ip::warn_of_address(&address.ip()));
        }
    }

    fn cells(endpoints: Endpoints<'_>, now: Now) -> Vec<Value> {
        cells![endpoints.metadata().name(), addresses_text(endpoints), now.age(endpoints)]
    }
}

fn addresses_text(endpoints: Endpoints<'_>) -> String {
    if endpoints.subsets().is_empty() {
        return "<none>".to_owned();
    }
    let mut all = Vec::new();
    for subset in endpoints.subsets() {
        let addresses = || subset.addresses().iter().map(|address| address.ip());
        if subset.ports().is_empty() {
            all.extend(addresses().map(str::to_owned));
        }
        for port in subset.ports().iter().map(|port| port.port()) {
            all.extend(
                addresses().map(|ip| {
                    if ip.contains(':') { format!("[{ip}]:{port}") } else { format!("{ip}:{port}") }
                }),
            );
        }
    }
    printer::first_of(&all, 3, ",")
}
