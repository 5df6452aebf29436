//! `/metrics`, with the names that dashboards for kube-apiserver use.
//!
//! Invariant: label values come from closed sets (served resources, known verbs), never from client input, so the
//! number of series is limited.
//! Not here: the store's metrics.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::kinds::{Catalog, Resource};
use http::StatusCode;
use http::request::Parts;
use monitoring::register;
use prometheus::{
    Encoder as _, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts,
    Registry, TextEncoder,
};

use crate::RequestInfo;
use crate::info::query_value;

/// Source: apiserver endpoints/metrics `apiserver_request_duration_seconds`, with fewer buckets.
const DURATION_BUCKETS_S: &[f64] =
    &[0.001, 0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, 20.0, 30.0, 60.0];

/// From expired to a year. Source: apiserver authentication/request/x509.
const LIFETIME_BUCKETS_H: &[f64] =
    &[0.0, 0.5, 1.0, 2.0, 6.0, 12.0, 24.0, 48.0, 96.0, 168.0, 720.0, 2160.0, 4320.0, 8640.0];

const DURATION: &str = "apiserver_request_duration_seconds";
/// Newer dashboards use this name. Upstream subtracts the time of webhooks; here both metrics are equal.
const DURATION_SLI: &str = "apiserver_request_sli_duration_seconds";

#[derive(Clone)]
pub struct Metrics(Arc<Inner>);

struct Inner {
    registry: Registry,
    requests: IntCounterVec,
    terminations: IntCounterVec,
    durations: HistogramVec,
    certificate_lifetimes: Histogram,
    inflight: IntGaugeVec,
    long_running: IntGaugeVec,
    panics: IntCounter,
    authentications: IntCounterVec,
    authorizations: IntCounterVec,
    audit_events: IntCounter,
    audit_errors: IntCounterVec,
}

/// The labels of one request.
pub struct Scope {
    verb: &'static str,
    dry_run: &'static str,
    resource: Option<Arc<Resource>>,
    subresource: &'static str,
    scope: &'static str,
}

/// Counts a request as in flight until dropped.
pub struct Inflight(prometheus::IntGauge);

impl Drop for Inflight {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Scope {
    pub fn of(catalog: &Catalog, info: &RequestInfo, parts: &Parts) -> Scope {
        let known = catalog.find(&info.api_group, &info.api_version, &info.resource);
        let dry_run =
            query_value(parts.uri.query().unwrap_or(""), "dryRun").is_some_and(|value| value == "All");
        let subresource = known.filter(|_| !info.subresource.is_empty()).map_or("", |resource| {
            let mut rows = resource.subresource_rows().into_iter();
            rows.find(|row| row.name == info.subresource).map_or("", |row| row.name)
        });
        Scope {
            verb: verb(info),
            dry_run: if dry_run { "All" } else { "" },
            resource: known.cloned(),
            subresource,
            scope: match (known.is_some(), info.name.is_empty(), info.namespace.is_empty()) {
                (false, _, _) => "",
                (true, false, _) => "resource",
                (true, true, false) => "namespace",
                (true, true, true) => "cluster",
            },
        }
    }

    fn labels(&self) -> [&str; 7] {
        let (group, version, resource) = match &self.resource {
            Some(resource) => (&*resource.group, &*resource.version, &*resource.plural),
            None => ("", "", ""),
        };
        [self.verb, self.dry_run, group, version, resource, self.subresource, self.scope]
    }
}

/// Verbs with upstream's names in this metric.
fn verb(info: &RequestInfo) -> &'static str {
    match info.verb.as_str() {
        "get" => "GET",
        "list" => "LIST",
        "watch" => "WATCH",
        "create" | "post" => "POST",
        "update" | "put" => "PUT",
        "patch" => "PATCH",
        "delete" => "DELETE",
        "deletecollection" => "DELETECOLLECTION",
        "head" => "HEAD",
        "options" => "OPTIONS",
        "proxy" => "PROXY",
        _ => "other",
    }
}

impl Default for Metrics {
    /// # Panics
    /// Only if two metrics below had the same name.
    fn default() -> Metrics {
        let registry = Registry::new();
        let scope = ["verb", "dry_run", "group", "version", "resource", "subresource", "scope"];
        let with_code: Vec<&str> = scope.iter().copied().chain(["code"]).collect();
        let vector = |name: &str, help: &str, labels: &[&str]| {
            register(&registry, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let gauge = |name: &str, help: &str, labels: &[&str]| {
            register(&registry, IntGaugeVec::new(Opts::new(name, help), labels))
        };
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));

        let durations =
            HistogramOpts::new(DURATION, "Response latency in seconds.").buckets(DURATION_BUCKETS_S.to_vec());
        let lifetimes = HistogramOpts::new(
            "apiserver_client_certificate_expiration_seconds",
            "Remaining lifetime of the client certificate of each request.",
        );
        let lifetimes = lifetimes.buckets(LIFETIME_BUCKETS_H.iter().map(|hours| hours * 3600.0).collect());

        let inner = Inner {
            requests: vector("apiserver_request_total", "Requests by verb, resource and code.", &with_code),
            terminations: vector(
                "apiserver_request_terminations_total",
                "Requests that flow control has refused, or that ran into their deadline.",
                &with_code,
            ),
            durations: register(&registry, HistogramVec::new(durations, &scope)),
            certificate_lifetimes: register(&registry, Histogram::with_opts(lifetimes)),
            inflight: gauge(
                "apiserver_current_inflight_requests",
                "Requests being served.",
                &["request_kind"],
            ),
            long_running: gauge(
                "apiserver_longrunning_requests",
                "Watches and streams being opened.",
                &["verb"],
            ),
            panics: counter("apiserver_panics_total", "Requests whose handler panicked."),
            authentications: vector(
                "authentication_attempts",
                "Authenticated and refused requests.",
                &["result"],
            ),
            authorizations: vector(
                "apiserver_authorization_decisions_total",
                "Authorization decisions.",
                &["decision"],
            ),
            audit_events: counter("apiserver_audit_event_total", "Audit events written."),
            audit_errors: vector("apiserver_audit_error_total", "Audit events lost, by cause.", &["cause"]),
            registry,
        };
        Metrics(Arc::new(inner))
    }
}

impl Metrics {
    /// Registers metrics of another module.
    pub fn register<C: prometheus::core::Collector + Clone + 'static>(&self, collector: C) -> C {
        register(&self.0.registry, Ok(collector))
    }

    pub fn request_started(&self, scope: &Scope, long_running: bool) -> Inflight {
        let gauge = match (long_running, scope.verb) {
            (true, verb) => self.0.long_running.with_label_values(&[verb]),
            (false, "GET" | "LIST" | "HEAD" | "OPTIONS") => self.0.inflight.with_label_values(&["readOnly"]),
            (false, _) => self.0.inflight.with_label_values(&["mutating"]),
        };
        gauge.inc();
        Inflight(gauge)
    }

    pub fn request_finished(&self, scope: &Scope, code: StatusCode, took: Duration) {
        let [verb, dry_run, group, version, resource, subresource, kind] = scope.labels();
        let code = code.as_str();
        self.0
            .requests
            .with_label_values(&[verb, dry_run, group, version, resource, subresource, kind, code])
            .inc();
        self.0.durations.with_label_values(&scope.labels()).observe(took.as_secs_f64());
    }

    /// Counts a request that the server has ended to protect itself.
    #[doc(hidden)]
    pub fn request_terminated(&self, scope: &Scope, code: StatusCode) {
        self.0.terminations.with_label_values(&[&scope.labels()[..], &[code.as_str()]].concat()).inc();
    }

    #[doc(hidden)]
    pub fn certificate_shown(&self, remaining_s: i64) {
        self.0.certificate_lifetimes.observe(remaining_s as f64);
    }

    pub fn panicked(&self) {
        self.0.panics.inc();
    }

    pub fn authentication_failed(&self) {
        self.0.authentications.with_label_values(&["failure"]).inc();
    }

    pub fn authorized(&self, decision: &'static str) {
        self.0.authorizations.with_label_values(&[decision]).inc();
    }

    pub fn audit_written(&self) {
        self.0.audit_events.inc();
    }

    /// Counts an event that did not reach the writer.
    pub fn audit_lost(&self) {
        self.0.audit_errors.with_label_values(&["queue_full"]).inc();
    }

    /// Counts a batch that could not be written.
    pub fn audit_failed(&self) {
        self.0.audit_errors.with_label_values(&["write"]).inc();
    }

    /// All series in the text format, and the format's media type.
    pub fn render(&self) -> (Vec<u8>, String) {
        let mut families = self.0.registry.gather();
        if let Some(mut same) = families.iter().find(|family| family.name() == DURATION).cloned() {
            same.set_name(DURATION_SLI.to_owned());
            families.push(same);
        }

        let mut text = monitoring::encode(&families);
        text.extend(platform::metrics_text().bytes());
        (text, TextEncoder::new().format_type().to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info;

    fn scope(method: &str, uri: &str) -> Scope {
        let parts = http::Request::builder().method(method).uri(uri).body(()).unwrap().into_parts().0;
        let info = info::parse(&parts.method, parts.uri.path(), parts.uri.query().unwrap_or("")).unwrap();
        Scope::of(Catalog::builtin(), &info, &parts)
    }

    #[test]
    fn a_request_is_counted_under_its_resource_and_code() {
        let metrics = Metrics::default();
        let scope = scope("GET", "/api/v1/namespaces/default/pods/app");
        drop(metrics.request_started(&scope, false));
        metrics.request_finished(&scope, StatusCode::OK, Duration::from_millis(3));
        let text = String::from_utf8(metrics.render().0).unwrap();
        let line = text.lines().find(|line| line.starts_with("apiserver_request_total{")).unwrap();
        for label in ["verb=\"GET\"", "resource=\"pods\"", "code=\"200\"", "scope=\"resource\""] {
            assert!(line.contains(label), "{line}");
        }
        assert!(line.ends_with(" 1"));
        assert!(text.contains("apiserver_current_inflight_requests{request_kind=\"readOnly\"} 0"));
        assert!(
            text.contains("\napiserver_request_sli_duration_seconds_count{") && text.contains("\nprocess_")
        );
    }

    #[test]
    fn what_a_client_made_up_does_not_become_a_series() {
        for uri in ["/apis/evil.example/v1/things/x", "/whatever/else", "/api/v1/namespaces/x/nonsense"] {
            let scope = scope("BREW", uri);
            assert_eq!((scope.verb, scope.labels()[4], scope.labels()[2]), ("other", "", ""), "{uri}");
        }
        assert_eq!(scope("GET", "/api/v1/namespaces/a/pods/b/made-up").subresource, "");
    }
}
