//! The Watch service: one task per stream, with any number of watches.
//!
//! hub.rs distributes new events to the streams; stream.rs serves one client.

pub(crate) mod hub;
mod register;
mod stream;
mod watcher;

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use wire::etcdserverpb::{self as pb, watch_server::Watch};

use crate::context::{Context, Learner, wants_leader};

/// Answers buffered for a slow client. If the buffer is full, the stream stops reading events.
const ANSWERS_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct WatchService {
    pub context: Arc<Context>,
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = ReceiverStream<Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let needs_leader = wants_leader(request.metadata());
        let (credentials, requests) = self.context.precheck_owned(request, Learner::Refuses)?;
        self.context.wait_for_data().await?;
        let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
        let stream = stream::Stream::new(self.context.clone(), credentials, needs_leader, answers);
        self.context.tasks.spawn_isolated("watch stream", stream.run(requests));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}
