//! The Watch service: one task per stream, with any number of watches.
//!
//! watch_hub.rs distributes new events to the streams; stream.rs serves one client; outbox.rs encodes its answers.

mod outbox;
mod stream;
mod watcher;

use std::sync::Arc;

use tonic::{Request, Response, Status, Streaming};
use wire::etcdserverpb::{self as pb, watch_server::Watch};

use crate::{
    context::{Context, Learner, wants_leader},
    long,
};

/// Memory of a stream without watches: its task, the buffer for requests, and the first events of its inbox.
const STREAM_MEMORY_BYTES: usize = 32 * 1024;

#[derive(Clone)]
pub(crate) struct WatchService {
    pub context: Arc<Context>,
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = long::Replaced<pb::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let needs_leader = wants_leader(request.metadata());
        let (credentials, requests) = self.context.precheck_owned(request, Learner::Refuses)?;
        self.context.wait_for_data().await?;
        let reservation = self.context.budget.try_reserve(STREAM_MEMORY_BYTES)?;
        let (outbox, body) = outbox::Outbox::new(self.context.budget.clone());
        let stream = stream::Stream::new(self.context.clone(), credentials, needs_leader, outbox);
        self.context.tasks.spawn_isolated("watch stream", async move {
            stream.run(requests).await;
            drop(reservation);
        });
        Ok(long::respond_with_stream(body))
    }
}
