//! The connection to the collector, the sampler, and the layer that feeds them.

use std::sync::OnceLock;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use tokio::net::UnixStream;
use tokio::runtime::{self, Runtime};
use tonic::transport::{Channel, Endpoint};
use tracing::{Subscriber, warn};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::registry::LookupSpan;

/// The target of the spans of requests. Their level is DEBUG.
pub const TARGET: &str = "request";
pub const SAMPLES_PER_MILLION_MAX: u32 = 1_000_000;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a program that stops waits for the collector to take its last spans.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A subscriber is global, so its tracer is, too.
static TRACER: OnceLock<SdkTracer> = OnceLock::new();

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// A target of gRPC, reached without TLS: `HOST:PORT`, `dns:///HOST:PORT`, `unix:PATH` or `unix-abstract:NAME`.
    pub endpoint: String,
    pub service_name: String,
    /// May be empty.
    pub instance_id: String,
    /// For requests that are not part of a caller's trace; the caller decides about those.
    pub samples_per_million: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    #[error(
        "invalid address of the trace collector {0:?}: expected HOST:PORT, unix:PATH or unix-abstract:NAME"
    )]
    Endpoint(String),
    #[error("failed to start the thread that exports traces: {0}")]
    Thread(#[from] std::io::Error),
    #[error("failed to set up the export of traces: {0}")]
    Exporter(#[from] ExporterBuildError),
    #[error("this process exports traces already")]
    Twice,
}

/// Sends the last spans when it is dropped, which must happen outside of an async runtime.
pub struct Exporter {
    provider: SdkTracerProvider,
    /// Its own, because the log is set up before the program's runtime, and spans are sent after that has stopped.
    _runtime: Runtime,
}

impl Drop for Exporter {
    fn drop(&mut self) {
        if let Err(error) = self.provider.shutdown_with_timeout(STOP_TIMEOUT) {
            warn!(%error, "failed to export the last spans");
        }
    }
}

/// Starts the export. The collector need not be up.
pub fn export(settings: &Settings) -> Result<Exporter, ExportError> {
    let runtime =
        runtime::Builder::new_multi_thread().worker_threads(1).thread_name("traces").enable_all().build()?;
    let exporter = {
        let _entered = runtime.enter();
        SpanExporter::builder().with_tonic().with_channel(channel(&settings.endpoint)?).build()?
    };
    let instance = (!settings.instance_id.is_empty())
        .then(|| KeyValue::new("service.instance.id", settings.instance_id.clone()));
    let resource =
        Resource::builder_empty().with_service_name(settings.service_name.clone()).with_attributes(instance);
    let ratio = f64::from(settings.samples_per_million) / f64::from(SAMPLES_PER_MILLION_MAX);
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(resource.build())
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(ratio))))
        .build();
    TRACER.set(provider.tracer("binnacle")).map_err(|_| ExportError::Twice)?;
    Ok(Exporter { provider, _runtime: runtime })
}

/// `None` before [`export`]. The subscriber's filter must let [`TARGET`] pass.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> Option<impl Layer<S>> {
    let layer = tracing_opentelemetry::layer()
        .with_tracer(TRACER.get()?.clone())
        // Otherwise a span starts when it is entered, before authentication has decided about its parent.
        .with_context_activation(false)
        .with_location(false)
        .with_target(false)
        .with_threads(false);
    Some(layer.with_filter(filter_fn(|metadata| metadata.target() == TARGET)))
}

pub(crate) fn is_exporting() -> bool {
    TRACER.get().is_some()
}

#[derive(Debug, PartialEq, Eq)]
enum Address {
    Host(String),
    /// An abstract name begins with a zero byte.
    Socket(String),
}

/// Source: gRPC `doc/naming.md`.
fn address(endpoint: &str) -> Option<Address> {
    if let Some(name) = endpoint.strip_prefix("unix-abstract:") {
        return Some(Address::Socket(format!("\0{name}")));
    }
    if let Some(path) = endpoint.strip_prefix("unix:") {
        return Some(Address::Socket(path.strip_prefix("//").unwrap_or(path).to_owned()));
    }
    let host = endpoint.strip_prefix("dns:").map_or(endpoint, |rest| rest.trim_start_matches('/'));
    (!host.is_empty() && !host.contains('/')).then(|| Address::Host(host.to_owned()))
}

fn channel(endpoint: &str) -> Result<Channel, ExportError> {
    let invalid = || ExportError::Endpoint(endpoint.to_owned());
    let of_host = |host: &str| {
        let endpoint = Endpoint::from_shared(format!("http://{host}")).map_err(|_| invalid());
        endpoint.map(|endpoint| endpoint.connect_timeout(CALL_TIMEOUT).timeout(CALL_TIMEOUT))
    };
    Ok(match address(endpoint).ok_or_else(invalid)? {
        Address::Host(host) => {
            of_host(&host)?.connect_with_connector_lazy(tower::service_fn(|url: http::Uri| async move {
                let (host, port) = (url.host().unwrap_or_default(), url.port_u16().unwrap_or(80));
                dialer::Route::Environment.connect_grpc(host, port).await.map(dialer::HttpStream::new)
            }))
        }
        Address::Socket(path) => {
            of_host("localhost")?.connect_with_connector_lazy(tower::service_fn(move |_| {
                let connecting = UnixStream::connect(path.clone());
                async move { connecting.await.map(TokioIo::new) }
            }))
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_of_grpc() {
        let (host, socket) =
            (|text: &str| Some(Address::Host(text.into())), |text: &str| Some(Address::Socket(text.into())));
        for (endpoint, expected) in [
            ("localhost:4317", host("localhost:4317")),
            ("dns:///[::1]:4317", host("[::1]:4317")),
            ("unix:///run/otel.sock", socket("/run/otel.sock")),
            ("unix:otel.sock", socket("otel.sock")),
            ("unix-abstract:otel", socket("\0otel")),
            ("https://collector:4317", None),
            ("", None),
        ] {
            assert_eq!(address(endpoint), expected, "{endpoint}");
        }
    }
}
