//! The HTTPS server of the scheduler command: `/healthz`, `/livez`, `/readyz`, `/metrics` and `/configz`.
//!
//! Invariants: at most `CONNECTIONS_MAX` connections, each with a deadline for its handshake and every request; only
//! GET and HEAD. Not here: authorization (access.rs), the content of the pages (monitor.rs).

mod access;
mod certificate;

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::Value;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use kubeclient::Client;
use supervise::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::monitor::Monitor;
use access::{Authorizer, Refusal};

const CONNECTIONS_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_TIMEOUT: Duration = Duration::from_secs(32);
/// Includes the time for permission checks by the API server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Options {
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    /// Certificate and key; without them the server makes its own.
    pub(crate) key_pair: Option<(PathBuf, PathBuf)>,
    /// Signs certificates of clients.
    pub(crate) client_ca: Option<PathBuf>,
    /// Paths that need no permission; one that ends in `*` stands for all that begin so.
    pub(crate) always_allow_paths: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum BindError {
    #[error(transparent)]
    Tls(#[from] certificate::TlsError),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
}

pub(crate) struct Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    pages: Arc<Pages>,
}

struct Pages {
    monitor: Monitor,
    access: Authorizer,
    configuration: Value,
}

impl Server {
    pub(crate) async fn bind(
        options: Options,
        client: Client,
        monitor: Monitor,
        configuration: Value,
    ) -> Result<Server, BindError> {
        let tls = certificate::tls(&options)?;
        let address = SocketAddr::new(options.address, options.port);
        let listener = TcpListener::bind(address).await;
        let listener = listener.map_err(|source| BindError::Listen { address, source })?;
        let access = Authorizer::new(client, options.always_allow_paths);
        let pages = Arc::new(Pages { monitor, access, configuration });
        Ok(Server { listener, acceptor: TlsAcceptor::from(tls), pages })
    }

    /// Serves until `shutdown`.
    pub(crate) async fn serve(self, shutdown: CancellationToken) {
        let (places, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("scheduler"));
        if let Ok(address) = self.listener.local_addr() {
            info!(%address, "serving metrics and health");
        }
        while let Some(Ok(place)) = shutdown.run_until_cancelled(places.clone().acquire_owned()).await {
            let stream = match shutdown.run_until_cancelled(self.listener.accept()).await {
                None => return,
                Some(Ok((stream, _))) => stream,
                Some(Err(error)) => {
                    // Out of file descriptors or memory: connections that exist get time to end.
                    warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let (acceptor, pages, shutdown) = (self.acceptor.clone(), self.pages.clone(), shutdown.clone());
            tasks.spawn_isolated("connection", async move {
                shutdown.run_until_cancelled(connection(stream, acceptor, pages)).await;
                drop(place);
            });
        }
    }
}

async fn connection(stream: TcpStream, acceptor: TlsAcceptor, pages: Arc<Pages>) {
    let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return debug!(%error, "TLS handshake failed"),
        Err(_) => return debug!("TLS handshake timed out"),
    };
    let chain = stream.get_ref().1.peer_certificates();
    let subject = chain.and_then(|chain| access::User::of_certificate(chain.first()?));
    let service = service_fn(move |request: Request<Incoming>| {
        let (pages, subject) = (pages.clone(), subject.clone());
        async move {
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, pages.answer(&request, subject)).await;
            let late =
                || text(StatusCode::GATEWAY_TIMEOUT, "the API server does not say who may read this\n");
            Ok::<_, Infallible>(answer.unwrap_or_else(|_| late()))
        }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(HEADER_TIMEOUT);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        debug!(%error, "connection ended with an error");
    }
}

type Answer = Response<Full<Bytes>>;

fn text(code: StatusCode, text: impl Into<Bytes>) -> Answer {
    answer(code, "text/plain; charset=utf-8", text)
}

fn answer(code: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = code;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-cache, private"));
    response
}

impl Pages {
    async fn answer(&self, request: &Request<Incoming>, subject: Option<access::User>) -> Answer {
        let path = request.uri().path();
        let verb = if request.method() == Method::HEAD { "head" } else { "get" };
        match self.access.check(request.headers(), subject, verb, path).await {
            Ok(()) => {}
            Err(Refusal { code, status }) => return answer(code, "application/json", status.to_string()),
        }
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "only GET\n");
        }
        let is_verbose = request
            .uri()
            .query()
            .is_some_and(|query| query.split('&').any(|part| part.starts_with("verbose")));
        match path {
            "/metrics" => {
                answer(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", self.monitor.page())
            }
            "/configz" => answer(StatusCode::OK, "application/json", self.configuration.to_string()),
            _ => health(&self.monitor, path, is_verbose),
        }
    }
}

/// `/healthz`, `/livez`, `/readyz` and one check of these, such as `/readyz/shutdown`.
fn health(monitor: &Monitor, path: &str, is_verbose: bool) -> Answer {
    let mut parts = path.trim_matches('/').splitn(2, '/');
    let (page, wanted) = (parts.next().unwrap_or_default(), parts.next());
    let checks = monitor.checks();
    let checks = match page {
        "readyz" => &checks[..],
        "healthz" | "livez" => &checks[..1],
        _ => return text(StatusCode::NOT_FOUND, "404 page not found\n"),
    };
    if let Some(wanted) = wanted {
        return match checks.iter().find(|(name, _)| *name == wanted) {
            Some((_, true)) => text(StatusCode::OK, "ok"),
            Some((name, false)) => {
                text(StatusCode::INTERNAL_SERVER_ERROR, format!("internal server error: {name} failed\n"))
            }
            None => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        };
    }
    let line = |(name, passes): &(&str, bool)| match passes {
        true => format!("[+]{name} ok\n"),
        false => format!("[-]{name} failed: reason withheld\n"),
    };
    let lines: String = checks.iter().map(line).collect();
    match (checks.iter().all(|(_, passes)| *passes), is_verbose) {
        (false, _) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{lines}{page} check failed\n")),
        (true, true) => text(StatusCode::OK, format!("{lines}{page} check passed\n")),
        (true, false) => text(StatusCode::OK, "ok"),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    async fn read(monitor: &Monitor, path: &str, is_verbose: bool) -> (u16, String) {
        let answer = health(monitor, path, is_verbose);
        let code = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (code, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn an_instance_is_ready_while_it_waits_and_once_it_knows_the_cluster() {
        let monitor = Monitor::default();
        assert_eq!(read(&monitor, "/readyz", false).await, (200, "ok".to_owned()));
        let leading = monitor.lead();
        let (code, body) = read(&monitor, "/readyz", false).await;
        assert!(code == 500 && body.contains("[-]sched-handler-sync failed"), "{body}");
        assert_eq!(read(&monitor, "/livez", false).await.0, 200);
        monitor.set_synced();
        let verbose = "[+]ping ok\n[+]shutdown ok\n[+]sched-handler-sync ok\nreadyz check passed\n";
        assert_eq!(read(&monitor, "/readyz", true).await, (200, verbose.to_owned()));
        assert_eq!(read(&monitor, "/readyz/shutdown", false).await.0, 200);
        assert_eq!(read(&monitor, "/other", false).await.0, 404);
        drop(leading);
    }

    #[test]
    fn metrics_have_the_names_that_dashboards_read() {
        let monitor = Monitor::default();
        monitor.attempted("unschedulable", "default-scheduler", Duration::from_millis(3));
        monitor.requested("api:6443", "GET", "200", Duration::from_millis(3));
        monitor.durations().took(
            crate::plugins::ExtensionPoint::Filter,
            "Success",
            "p",
            std::time::Instant::now(),
        );
        monitor.set_queue(
            crate::queue::Counts { active: 2, ..Default::default() },
            &[("NodeName", 1)].into(),
            "p",
        );
        let page = String::from_utf8(monitor.page()).unwrap();
        for line in [
            "scheduler_schedule_attempts_total{profile=\"default-scheduler\",result=\"unschedulable\"} 1",
            "scheduler_framework_extension_point_duration_seconds_count{extension_point=\"Filter\",profile=\"p\",status=\"Success\"} 1",
            "scheduler_pending_pods{queue=\"active\"} 2",
            "scheduler_unschedulable_pods{plugin=\"NodeName\",profile=\"p\"} 1",
            "rest_client_requests_total{code=\"200\",host=\"api:6443\",method=\"GET\"} 1",
            "leader_election_master_status{name=\"kube-scheduler\"} 0",
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
        }
        assert!(page.contains("\nprocess_resident_memory_bytes "));
    }
}
