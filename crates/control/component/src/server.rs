//! The HTTPS server of a component: `/healthz`, `/livez`, `/readyz`, `/metrics`, `/metrics/slis` and `/configz`.
//!
//! Invariants: at most `CONNECTIONS_MAX` connections, each with a deadline for its handshake and every request; only
//! GET and HEAD. Not here: authorization (access.rs), the content of the pages.

mod access;
mod certificate;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::Value;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use listener::{
    Acceptor, Body, Connection, Handler, Handshake, HandshakeLimits, Handshakes, KeepAlive, Limits,
    SocketPurpose,
};
use monitoring::HealthIndicators;
use rustls::ServerConfig;
use supervise::Tasks;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

pub(crate) use access::Authorizer;
use access::Refusal;

const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";
const CONNECTIONS_MAX: usize = 64;
/// Includes the time for permission checks by the API server.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Options {
    pub(crate) address: IpAddr,
    pub(crate) port: u16,
    /// Certificate and key; without them the server makes its own.
    pub(crate) key_pair: Option<(PathBuf, PathBuf)>,
    /// Signs certificates of clients.
    pub(crate) client_ca: Option<PathBuf>,
}

/// The name of a check, and whether it passes.
pub type Check = (&'static str, bool);

/// What a component shows on its port.
pub trait Content: Send + Sync + 'static {
    /// All of them decide about readiness, and the first one about liveness.
    fn checks(&self) -> Vec<Check>;

    /// In the text format of Prometheus. Those of the process are added.
    fn metrics(&self) -> Vec<u8>;

    /// For `/configz`.
    fn configuration(&self) -> Option<Value>;
}

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(transparent)]
    Tls(#[from] certificate::TlsError),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
}

pub struct Server {
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    pages: Arc<Pages>,
}

struct Pages {
    content: Box<dyn Content>,
    access: Authorizer,
    indicators: HealthIndicators,
}

impl Server {
    pub(crate) async fn bind(
        options: Options,
        access: Authorizer,
        content: Box<dyn Content>,
    ) -> Result<Server, BindError> {
        let tls = certificate::tls(&options)?;
        let address = SocketAddr::new(options.address, options.port);
        let listener = listener::bind(address, false, listener::BACKLOG);
        let listener = listener.map_err(|source| BindError::Listen { address, source })?;
        let pages = Arc::new(Pages { content, access, indicators: HealthIndicators::default() });
        Ok(Server { listener, tls, pages })
    }

    /// Runs `work`, and serves meanwhile.
    #[doc(hidden)]
    pub async fn beside(server: Option<Server>, work: impl Future<Output = ()>) {
        let Some(server) = server else { return work.await };
        let ended = CancellationToken::new();
        let working = async {
            work.await;
            ended.cancel();
        };
        tokio::join!(working, server.serve(ended.clone()));
    }

    /// Serves until `shutdown`.
    pub async fn serve(self, shutdown: CancellationToken) {
        let (places, tasks) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Tasks::new("metrics and health"));
        if let Ok(address) = self.listener.local_addr() {
            info!(%address, "serving metrics and health");
        }
        let acceptor = Acceptor { purpose: SocketPurpose::Support, keepalive: KeepAlive::KUBERNETES };
        let handshakes = Handshakes::new(HandshakeLimits::KUBERNETES);
        while let Some(Ok(place)) = shutdown.run_until_cancelled(places.clone().acquire_owned()).await
            && let Some((stream, peer)) = shutdown.run_until_cancelled(acceptor.accept(&self.listener)).await
        {
            let handshake = handshakes.admit(peer.ip(), None).await;
            let serving = connection(stream, handshake, self.tls.clone(), self.pages.clone());
            let shutdown = shutdown.clone();
            tasks.spawn_isolated("connection", async move {
                shutdown.run_until_cancelled(serving).await;
                drop(place);
            });
        }
    }
}

async fn connection(stream: TcpStream, mut handshake: Handshake, tls: Arc<ServerConfig>, pages: Arc<Pages>) {
    let stream = match handshake.run(stream, tls).await {
        Ok(stream) => stream,
        Err(error) => return debug!(%error, "TLS handshake failed"),
    };
    let chain = stream.get_ref().1.peer_certificates();
    let subject = chain.and_then(|chain| access::User::of_certificate(chain.first()?));
    let handler: Handler = Box::new(move |request| {
        let (pages, subject, request) = (pages.clone(), subject.clone(), request.map(drop));
        Box::pin(async move {
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, pages.answer(&request, subject)).await;
            let late =
                || text(StatusCode::GATEWAY_TIMEOUT, "the API server does not say who may read this\n");
            answer.unwrap_or_else(|_| late()).map(box_body)
        })
    });
    let never = CancellationToken::new();
    let connection =
        Connection { limits: Limits::KUBERNETES, handler, drain: never.clone(), end_streams: never };
    if let Err(error) = connection.serve_tls(stream).await {
        debug!(%error, "connection ended with an error");
    }
}

fn box_body(body: Full<Bytes>) -> Body {
    body.map_err(|never| match never {}).boxed_unsync()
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
    async fn answer(&self, request: &Request<()>, subject: Option<access::User>) -> Answer {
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
                let page = [self.content.metrics(), platform::metrics_text().into_bytes()].concat();
                answer(StatusCode::OK, METRICS, page)
            }
            "/metrics/slis" => answer(StatusCode::OK, METRICS, self.indicators()),
            "/configz" => match self.content.configuration() {
                Some(configuration) => answer(StatusCode::OK, "application/json", configuration.to_string()),
                None => text(StatusCode::NOT_FOUND, "404 page not found\n"),
            },
            _ => health(&self.content.checks(), path, is_verbose),
        }
    }

    fn indicators(&self) -> Vec<u8> {
        let checks = self.content.checks();
        for endpoint in HealthIndicators::ENDPOINTS {
            for (name, passes) in checks_of(&checks, endpoint).unwrap_or_default() {
                self.indicators.observe(endpoint, name, *passes);
            }
        }
        self.indicators.page()
    }
}

fn checks_of<'a>(checks: &'a [Check], endpoint: &str) -> Option<&'a [Check]> {
    match endpoint {
        "readyz" => Some(checks),
        "healthz" | "livez" => Some(&checks[..1]),
        _ => None,
    }
}

/// `/healthz`, `/livez`, `/readyz` and one check of these, such as `/readyz/shutdown`.
fn health(checks: &[Check], path: &str, is_verbose: bool) -> Answer {
    let mut parts = path.trim_matches('/').splitn(2, '/');
    let (page, wanted) = (parts.next().unwrap_or_default(), parts.next());
    let Some(checks) = checks_of(checks, page) else {
        return text(StatusCode::NOT_FOUND, "404 page not found\n");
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

    async fn read(checks: &[Check], path: &str, is_verbose: bool) -> (u16, String) {
        let answer = health(checks, path, is_verbose);
        let code = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (code, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn readiness_has_all_checks_and_liveness_the_first() {
        let failing = [("ping", true), ("shutdown", true), ("sync", false)];
        let (code, body) = read(&failing, "/readyz", false).await;
        assert!(code == 500 && body.contains("[-]sync failed"), "{body}");
        assert_eq!(read(&failing, "/livez", false).await, (200, "ok".to_owned()));
        assert_eq!(read(&failing, "/readyz/shutdown", false).await.0, 200);
        assert_eq!(read(&failing, "/other", false).await.0, 404);
        let verbose = "[+]ping ok\n[+]shutdown ok\nreadyz check passed\n";
        assert_eq!(read(&failing[..2], "/readyz", true).await, (200, verbose.to_owned()));
    }
}
