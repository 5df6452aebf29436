//! Ingress.

use crate::checks::ip;
use crate::groups::core::service;
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Status, Strategy, Subresource};
use crate::views::corev1::TypedLocalObjectReferenceAt;
use crate::views::networkingv1::{HTTPIngressPathAt, Ingress, IngressAt, IngressBackendAt};
use crate::{Value, names, printer};

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(crate) struct IngressStrategy;

impl<'a> Strategy<'a> for IngressStrategy {
    type Object = Ingress<'a>;

    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column(
            "Class",
            "The name of the IngressClass resource that should be used for additional configuration",
        ),
        column("Hosts", "Hosts that incoming requests are matched against before the ingress rule"),
        column("Address", "Address is a list containing ingress points for the load-balancer"),
        column("Ports", "Ports of TLS configurations that open"),
        AGE,
    ];

    fn validate(ingress: IngressAt<'_>, old: Option<Ingress<'_>>) {
        let spec = ingress.spec();
        let (default, rules, class) = (spec.default_backend(), spec.rules(), spec.ingress_class_name());
        if rules.is_empty() && !default.is_set() {
            spec.invalid_as(rules.json().clone(), "either `defaultBackend` or `rules` must be specified");
        }
        if default.is_set() {
            backend(default);
        }
        for rule in rules {
            let host = rule.host();
            if ip::of(host.text()).is_some() {
                host.invalid("must be a DNS name, not an IP address");
            }
            host.format(host_name);
            let http = rule.http();
            if http.is_set() {
                http.paths().require("");
            }
            http.paths().iter().for_each(|path| http_path(path));
        }
        for tls in spec.tls() {
            tls.hosts().iter().for_each(|host| host.format_even_empty(host_name));
            tls.secret_name().format(names::dns1123_subdomain);
        }
        class.format_if_set(names::dns1123_subdomain);
        let annotation = ingress.metadata().annotations().key(CLASS_ANNOTATION);
        if old.is_none() && annotation.is_set() && class.is_set() && annotation.text() != class.text() {
            let why = "must match `ingressClassName` when both are specified";
            annotation.reported_as(&ingress.child("annotations"), CLASS_ANNOTATION).invalid(why);
        }
    }

    fn validate_update(_new: IngressAt<'_>, _old: Ingress<'_>) {}

    fn create_warnings(ingress: IngressAt<'_>) {
        let is_annotated = ingress.metadata().annotations().key(CLASS_ANNOTATION).is_set();
        if is_annotated && !ingress.spec().ingress_class_name().is_set() {
            ingress.warn(format!(
                "annotation {CLASS_ANNOTATION:?} is deprecated, please use 'spec.ingressClassName' instead"
            ));
        }
    }

    fn cells(ingress: Ingress<'_>, now: Now) -> Vec<Value> {
        const HOSTS_SHOWN: usize = 3;
        let (spec, rules) = (ingress.spec(), ingress.spec().rules());
        let hosts = rules.iter().take(HOSTS_SHOWN).map(|rule| rule.host()).filter(|host| !host.is_empty());
        let hosts = match printer::join(hosts, ",") {
            hosts if hosts.is_empty() => "*".to_owned(),
            hosts if rules.len() > HOSTS_SHOWN => format!("{hosts} + {} more...", rules.len() - HOSTS_SHOWN),
            hosts => hosts,
        };
        let points =
            ingress.status().load_balancer().ingress().iter().map(|point| (point.ip(), point.hostname()));
        cells![
            ingress.metadata().name(),
            printer::or(spec.ingress_class_name(), "<none>"),
            hosts,
            printer::join(service::load_balancer_points(points), ","),
            if spec.tls().is_empty() { "80" } else { "80, 443" },
            now.age(ingress),
        ]
    }
}

impl Subresource<'_, Status> for IngressStrategy {
    fn validate(ingress: IngressAt<'_>, _old: Ingress<'_>) {
        for point in ingress.status().load_balancer().ingress() {
            if !point.ip().is_empty() {
                ip::address(&point.ip());
            }
            service::load_balancer_hostname(&point.hostname());
        }
    }

    fn part_warnings(ingress: IngressAt<'_>) {
        for point in ingress.status().load_balancer().ingress() {
            ip::warn_of_address(&point.ip().reported_at(&point));
        }
    }
}

fn host_name(host: &str) -> Vec<String> {
    if host.contains('*') { names::wildcard_subdomain(host) } else { names::dns1123_subdomain(host) }
}

fn http_path(path: HTTPIngressPathAt<'_>) {
    let (type_, pattern) = (path.path_type(), path.path());
    match type_.text() {
        _ if !type_.is_set() => {
            type_.required("pathType must be specified");
            return;
        }
        "Exact" | "Prefix" => {
            if !pattern.text().starts_with('/') {
                pattern.invalid_as(pattern.text(), "must be an absolute path");
            }
            for part in
                ["//", "/./", "/../", "%2f", "%2F"].into_iter().filter(|part| pattern.text().contains(part))
            {
                pattern.invalid(format!("must not contain '{part}'"));
            }
            for end in ["/..", "/."].into_iter().filter(|end| pattern.text().ends_with(end)) {
                pattern.invalid(format!("cannot end with '{end}'"));
            }
        }
        "ImplementationSpecific" if !pattern.is_empty() && !pattern.text().starts_with('/') => {
            pattern.invalid("must be an absolute path");
        }
        "ImplementationSpecific" => {}
        _ => type_.unsupported(&["Exact", "ImplementationSpecific", "Prefix"]),
    }
    backend(path.backend());
}

fn backend(backend: IngressBackendAt<'_>) {
    let (resource, service) = (backend.resource(), backend.service());
    match (resource.is_set(), service.is_set()) {
        (true, true) => backend.invalid_as("", "cannot set both resource and service backends"),
        (true, false) => object_reference(resource),
        (false, false) => backend.invalid_as("", "resource or service backend is required"),
        (false, true) => {
            service.name().require_format(names::of_service(service.gates()));
            let port = service.port();
            let (name, number) = (port.name(), port.number());
            match (!name.is_empty(), number.int() != 0) {
                (true, true) => backend.invalid_as("", "cannot set both port name & port number"),
                (true, false) => name.format(names::port_name),
                (false, true) => number.between(1, 65_535),
                (false, false) => backend.required("port name or number is required"),
            }
        }
    }
}

pub(super) fn object_reference(reference: TypedLocalObjectReferenceAt<'_>) {
    reference.api_group().format_if_set(names::dns1123_subdomain);
    reference.kind().require_format(names::path_segment);
    reference.name().require_format(names::path_segment);
}
