//! Service. Not here: allocating addresses and node ports (the registry).

mod allocated;
mod defaults;
mod families;
mod validation;
mod warnings;

use std::collections::BTreeSet;

use crate::amounts::Amounts;
use crate::checks::ip;
use crate::defaulter::Defaulter;
use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::strategy::{Context, Options, PrefixCheck, Status, Strategy, Subresource, UpdateWarnings};
use crate::views::corev1::{
    Service, ServiceAt, ServiceExternalTrafficPolicy, ServiceMut, ServiceSpec, ServiceType,
};
use crate::views::{Cursor, ViewMut};
use crate::{Value, names, printer};

pub use families::complete_families;

/// The label of an IPAddress that names its allocator, and its value for the addresses of Services.
pub const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
pub const ALLOCATOR: &str = "ipallocator.k8s.io";
pub(crate) const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];
pub(super) const DEFAULTS: &[Defaulter] = defaults::DEFAULTS;

pub(crate) struct ServiceStrategy;

impl<'a> Strategy<'a> for ServiceStrategy {
    type Object = Service<'a>;

    const OPTIONS: Options = Options {
        name_format: names::dns1123_label,
        gated_name_format: Some(names::of_service),
        returns_deleted_object: true,
        update_warnings: UpdateWarnings::Always,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Type", "How the service is exposed: ExternalName, ClusterIP, NodePort, or LoadBalancer."),
        column("Cluster-IP", "The IP address of the service, usually assigned randomly."),
        column("External-IP", "Addresses outside the cluster that reach the service."),
        column("Port(s)", "The ports that are exposed by this service."),
        AGE,
        wide("Selector", "Labels of the pods that traffic is routed to."),
    ];

    fn prepare_create(mut service: ServiceMut<'_>, _context: &Context<'_>) {
        allocated::prepare_create(service.spec());
    }

    fn validate(service: ServiceAt<'_>, _old: Option<Service<'_>>) {
        validation::service(service);
    }

    fn prepare_update(mut service: ServiceMut<'_>, old: Service<'_>, _context: &Context<'_>) {
        allocated::prepare_update(service.spec(), old.spec());
        if service.view().spec().type_enum() != ServiceType::LoadBalancer {
            service.status().load_balancer().ingress().remove();
        }
    }

    fn validate_update(service: ServiceAt<'_>, old: Service<'_>) {
        validation::update(service.spec(), old.spec());
    }

    fn warnings(service: ServiceAt<'_>) {
        warnings::service(service);
    }

    fn cells(service: Service<'_>, now: Now) -> Vec<Value> {
        let spec = service.spec();
        let ports = spec.ports().iter().map(|port| match port.node_port() {
            ..=0 => format!("{}/{}", port.port(), port.protocol()),
            node_port => format!("{}:{node_port}/{}", port.port(), port.protocol()),
        });
        cells![
            service.metadata().name(),
            spec.type_(),
            printer::or(spec.cluster_ips().first(), printer::or(spec.cluster_ip(), "<none>")),
            external_ip(service),
            printer::or(&*printer::join(ports, ","), "<none>"),
            now.age(service),
            printer::pairs_or_none(spec.selector()),
        ]
    }

    fn quota_usage(service: Service<'_>, _now_s: i64, used: &mut Amounts) {
        let spec = service.spec();
        let is_balanced = spec.type_enum() == ServiceType::LoadBalancer;
        let counted =
            spec.ports().iter().filter(|port| needs_node_ports(spec) || is_balanced && port.node_port() != 0);
        used.set_count("services", 1);
        used.set_count("services.nodeports", counted.map(|_| 1).sum());
        used.set_count("services.loadbalancers", is_balanced.into());
    }
}

impl Subresource<'_, Status> for ServiceStrategy {
    fn validate(service: ServiceAt<'_>, _old: Service<'_>) {
        let points = service.status().load_balancer().ingress();
        if !points.is_empty() && service.spec().type_().text() != "LoadBalancer" {
            return points.forbidden("may only be used when `spec.type` is 'LoadBalancer'");
        }
        for point in points {
            let mode = point.ip_mode();
            if point.ip().is_empty() {
                mode.forbid_if_set("may not be specified when `ip` is not set");
            } else {
                ip::address(&point.ip());
                if !mode.is_set() {
                    mode.required("must be specified when `ip` is set");
                }
                mode.one_of_if_set(&["Proxy", "VIP"]);
            }
            load_balancer_hostname(&point.hostname());
        }
    }

    fn part_warnings(service: ServiceAt<'_>) {
        for point in service.status().load_balancer().ingress() {
            ip::warn_of_address(&point.ip().reported_at(&point));
        }
    }
}

pub fn needs_cluster_ip(spec: ServiceSpec<'_>) -> bool {
    spec.type_enum() != ServiceType::ExternalName
}

/// A Service that was stored before Kubernetes 1.20 has only `clusterIP`.
pub fn cluster_ips(spec: ServiceSpec<'_>) -> Vec<&str> {
    match spec.cluster_ip() {
        address if !address.is_empty() && spec.cluster_ips().is_empty() => vec![address],
        _ => spec.cluster_ips().iter().collect(),
    }
}

/// Whether the node ports that the Service names are reserved for it.
pub fn is_on_nodes(spec: ServiceSpec<'_>) -> bool {
    matches!(spec.type_enum(), ServiceType::NodePort | ServiceType::LoadBalancer)
}

/// Whether ports without a node port get one.
pub fn needs_node_ports(spec: ServiceSpec<'_>) -> bool {
    spec.type_enum() == ServiceType::NodePort
        || spec.type_enum() == ServiceType::LoadBalancer
            && spec.allocate_load_balancer_node_ports() != Some(false)
}

/// Whether the service needs the port at which load balancers ask each node whether it has pods of the service.
pub fn needs_health_check_port(spec: ServiceSpec<'_>) -> bool {
    spec.type_enum() == ServiceType::LoadBalancer
        && spec.external_traffic_policy_enum() == ServiceExternalTrafficPolicy::Local
}

pub fn is_headless(spec: ServiceSpec<'_>) -> bool {
    spec.cluster_ip() == "None"
}

fn is_externally_accessible(spec: ServiceSpec<'_>) -> bool {
    is_on_nodes(spec) || spec.type_enum() == ServiceType::ClusterIP && !spec.external_ips().is_empty()
}

/// In the status of a Service or an Ingress.
pub(crate) fn load_balancer_hostname(name: &Cursor<'_>) {
    name.format(names::dns1123_subdomain);
    if ip::of(name.text()).is_some() {
        name.invalid("must be a DNS name, not an IP address");
    }
}

/// From pairs of address and host name: sorted, each once.
pub(crate) fn load_balancer_points<'a>(
    points: impl Iterator<Item = (&'a str, &'a str)>,
) -> BTreeSet<&'a str> {
    points.map(|(ip, hostname)| printer::or(ip, hostname)).filter(|point| !point.is_empty()).collect()
}

fn external_ip(service: Service<'_>) -> String {
    let (spec, external) = (service.spec(), service.spec().external_ips());
    match spec.type_enum() {
        ServiceType::ClusterIP | ServiceType::NodePort if external.is_empty() => "<none>".to_owned(),
        ServiceType::ClusterIP | ServiceType::NodePort => printer::join(external, ","),
        ServiceType::LoadBalancer => {
            let points = service.status().load_balancer().ingress().iter();
            let points = load_balancer_points(points.map(|point| (point.ip(), point.hostname())));
            printer::or(&*printer::join(points.into_iter().chain(external), ","), "<pending>").to_owned()
        }
        ServiceType::ExternalName => spec.external_name().to_owned(),
        _ => "<unknown>".to_owned(),
    }
}
