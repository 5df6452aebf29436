//! Counts requests to the API server, and limits their rate if that is configured.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use kubeclient::{Body, BoxError, LocalService, Transport};
use tokio::time::Instant;
use tower::Service;

use crate::configuration::RequestRate;
use crate::monitor::Monitor;

/// A transport whose requests the monitor counts. `host` names the server in the metrics.
pub(crate) fn counted(transport: Transport, monitor: Monitor, host: &str) -> Transport {
    let host = host.trim_start_matches("https://").trim_start_matches("http://").into();
    Transport::local(LocalService::new(Counted { transport, monitor, host }))
}

#[derive(Clone)]
struct Counted {
    transport: Transport,
    monitor: Monitor,
    host: Arc<str>,
}

impl Service<Request<Body>> for Counted {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.transport.poll_ready(context).map_err(BoxError::from)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (monitor, host, method) = (self.monitor.clone(), self.host.clone(), request.method().clone());
        let response = self.transport.call(request);
        Box::pin(async move {
            let sent = Instant::now();
            let response = response.await.map_err(BoxError::from);
            let code = response.as_ref().map_or("<error>", |response| {
                let known =
                    ["200", "201", "400", "401", "403", "404", "409", "410", "422", "429", "500", "503"];
                let code = response.status();
                known.into_iter().find(|known| *known == code.as_str()).unwrap_or("other")
            });
            monitor.requested(&host, method.as_str(), code, sent.elapsed());
            response
        })
    }
}

/// A transport whose requests wait until the rate allows them.
pub(crate) fn throttled(transport: Transport, rate: RequestRate) -> Transport {
    let bucket = Arc::new(Bucket { rate, state: Mutex::new((rate.burst, Instant::now())) });
    Transport::local(LocalService::new(Throttled { transport, bucket }))
}

#[derive(Clone)]
struct Throttled {
    transport: Transport,
    bucket: Arc<Bucket>,
}

/// Number of requests that may be sent at once, and the time for which it was computed. If it is negative, requests
/// wait.
struct Bucket {
    rate: RequestRate,
    state: Mutex<(f64, Instant)>,
}

impl Bucket {
    /// Takes one request out of the bucket. Returns how long it has to wait.
    fn take(&self, now: Instant) -> Duration {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let gained = now.saturating_duration_since(state.1).as_secs_f64() * self.rate.per_second;
        *state = ((state.0 + gained).min(self.rate.burst) - 1.0, now);
        Duration::from_secs_f64((-state.0 / self.rate.per_second).max(0.0))
    }
}

impl Service<Request<Body>> for Throttled {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.transport.poll_ready(context).map_err(BoxError::from)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // Nothing is sent before the future is polled.
        let (response, wait) = (self.transport.call(request), self.bucket.take(Instant::now()));
        Box::pin(async move {
            tokio::time::sleep(wait).await;
            response.await.map_err(BoxError::from)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_beyond_the_burst_wait_for_their_turn() {
        let rate = RequestRate { per_second: 10.0, burst: 2.0 };
        let now = Instant::now();
        let bucket = Bucket { rate, state: Mutex::new((rate.burst, now)) };
        let waits: Vec<u128> = (0..4).map(|_| bucket.take(now).as_millis()).collect();
        assert_eq!(waits, [0, 0, 100, 200]);
        assert_eq!(bucket.take(now + Duration::from_secs(1)).as_millis(), 0);
    }
}
