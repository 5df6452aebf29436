//! The store's current revision, by one linearizable read that concurrent callers share.
//!
//! Invariant: the read begins after the call, so its revision includes every write that the caller can know of.
//! Not here: waiting until the feed has reached it (feed.rs).

use supervise::Tasks;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::etcd::{ReadError, Storage};

/// Limit of queued callers; more wait for space in the queue.
const WAITING_MAX: usize = 4_096;

type Reply = oneshot::Sender<Result<i64, ReadError>>;

#[derive(Clone)]
pub(crate) struct StoreRevision {
    replies: mpsc::Sender<Reply>,
}

impl StoreRevision {
    pub(crate) fn start(storage: Storage, tasks: &Tasks, shutdown: CancellationToken) -> StoreRevision {
        let (replies, waiting) = mpsc::channel(WAITING_MAX);
        tasks.spawn("store revision", serve(storage, waiting, shutdown));
        StoreRevision { replies }
    }

    pub(crate) async fn read(&self) -> Result<i64, ReadError> {
        let stopping = || ReadError::Unavailable("the server is shutting down".to_owned());
        let (reply, response) = oneshot::channel();
        self.replies.send(reply).await.map_err(|_| stopping())?;
        response.await.map_err(|_| stopping())?
    }
}

async fn serve(storage: Storage, mut waiting: mpsc::Receiver<Reply>, shutdown: CancellationToken) {
    let mut batch = Vec::new();
    loop {
        let taken = tokio::select! {
            () = shutdown.cancelled() => return,
            taken = waiting.recv_many(&mut batch, WAITING_MAX) => taken,
        };
        if taken == 0 {
            return;
        }
        let result = tokio::select! {
            () = shutdown.cancelled() => return,
            result = storage.revision() => result,
        };
        for reply in batch.drain(..) {
            // The caller may have been cancelled.
            let _ = reply.send(result.clone());
        }
    }
}
