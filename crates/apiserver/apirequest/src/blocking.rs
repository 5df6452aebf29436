//! Runs costly work of requests on blocking threads, a few at a time, so that it does not delay other requests.

use std::sync::Arc;

use apimachinery::status::Status;
use tokio::sync::Semaphore;

/// Clones share the limit.
#[derive(Clone)]
pub struct BlockingPool(Arc<Semaphore>);

impl BlockingPool {
    pub fn new(concurrent_max: usize) -> BlockingPool {
        BlockingPool(Arc::new(Semaphore::new(concurrent_max)))
    }

    /// Waits for a free slot. The slot is taken until the work ends, also if the client has left.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let slot = self.0.clone().acquire_owned().await.map_err(Status::internal)?;
        let working = move || {
            let _slot = slot;
            work()
        };
        tokio::task::spawn_blocking(working).await.map_err(Status::internal)
    }
}
