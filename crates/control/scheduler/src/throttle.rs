//! Limits the rate of requests to the API server, if that is configured.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use http::{Request, Response};
use kubeclient::{Body, BoxError, LocalService, Transport};
use tokio::time::Instant;
use tower::Service;

use crate::configuration::RequestRate;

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
