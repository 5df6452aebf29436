//! Streams of append requests and of forwarded proposals, whether direct or of gRPC.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use mvcc::Proposal;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;

use super::backpressure::Backpressure;
use super::requests::requests;
use super::{Service, stopped};
use crate::codec;
use crate::peers::connect::Metered;
use crate::peers::direct::{self, Content, Ticket};
use crate::proposer;
use crate::raft::node_of;
use crate::raft_types::*;
use crate::waiters::Refusal;

/// A proposal that ends a lease is always shorter.
const EXEMPT_SIZE_BYTES_MAX: usize = 512;

impl Service {
    /// Serves a direct stream until the peer closes it or this member stops.
    pub(super) async fn serve_direct(self, mut stream: Metered) {
        let Some(Ticket { from, content, .. }) = self.cluster.peers.tickets.receive(&mut stream).await else {
            return;
        };
        if content == Content::Reverse {
            return self.cluster.peers.reverse(from).deliver(from, stream);
        }

        stream.meter.belongs_to(self.cluster.peers.meters.of(from));
        let (reading, writing) = tokio::io::split(stream);
        let payloads = direct::receive(reading, self.cluster.config.answer_timeout());
        let payloads = tokio_stream::StreamExt::map_while(payloads, Result::ok);
        let answers = match content {
            Content::Entries => {
                tokio_stream::StreamExt::map_while(self.append_all(from, payloads), Result::ok).boxed()
            }
            Content::Proposals => self.take_forwarded(from, payloads).boxed(),
            Content::Snapshot => self.snapshots.clone().receive_direct(from, payloads).boxed(),
            Content::Reverse => unreachable!("a reverse connection has no frames"),
        };
        tokio::select! {
            _disconnected = direct::send_all(writing, answers) => {}
            () = self.shutdown.cancelled() => {}
        }
    }

    /// Resolves when this member fails to connect to the member `from`, which may be never.
    pub(super) async fn needs_reverse_connection(&self, from: u64) -> Result<(), Status> {
        if node_of(&self.cluster.raft, from).is_none() {
            return Err(Status::unavailable("the sender is not known as a member yet"));
        }
        let requests = self.cluster.peers.reverse(from);
        self.shutdown.run_until_cancelled(requests.next()).await.ok_or_else(|| stopped("the member stops"))
    }

    /// Hands append requests to openraft. Returns the answers.
    pub(super) fn append_all(
        &self,
        from: u64,
        payloads: impl Stream<Item = Bytes> + Send + Unpin + 'static,
    ) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
        let (reached, reached_here) = watch::channel(None);
        let space = self.storage.space.clone();
        let payloads = payloads.take_while(move |_| std::future::ready(!space.last().is_critical()));
        let requests = requests(self, from, payloads, reached_here);
        let backpressure = Backpressure::new(self.storage.clone());
        let requests = requests.then({
            let backpressure = backpressure.clone();
            move |request| backpressure.clone().admit(request)
        });
        // The leader learns nothing from an answer that repeats the one before, as after a request without entries.
        let mut last = None;
        // The leader keeps its log for as long as a stream waits for it.
        let (storage, interval) = (self.storage.clone(), self.cluster.config.answer_timeout());
        let stalled = async move {
            while !storage.is_disk_stalled() {
                tokio::time::sleep(interval).await;
            }
        };
        self.cluster.raft.stream_append(requests).take_until(stalled).filter_map(move |result| {
            backpressure.release_oldest();
            let answer = match result {
                Ok(Ok(matching)) if last == Some(matching) => None,
                Ok(result) => {
                    last = result.as_ref().ok().copied();
                    if let Ok(matching) = result {
                        reached.send_replace(matching);
                    }
                    Some(Ok(codec::append_result_bytes(&result)))
                }
                Err(error) => Some(Err(stopped(error))),
            };
            std::future::ready(answer)
        })
    }

    /// Proposes what a follower forwards, until its stream ends or this member stops. Returns the refusals.
    pub(super) fn take_forwarded(
        &self,
        from: u64,
        mut payloads: impl Stream<Item = Bytes> + Send + Unpin + 'static,
    ) -> impl Stream<Item = Bytes> + Send + 'static {
        // Unbounded, but there is at most one refusal per pending proposal of the sender.
        let (refusals, receiver) = mpsc::unbounded_channel();
        let service = self.clone();
        self.tasks.spawn_isolated("forwarded proposals", async move {
            let taking = async {
                while let Some(payload) = payloads.next().await {
                    if !service.take(from, payload, &refusals).await {
                        return;
                    }
                }
            };
            tokio::select! {
                () = taking => {}
                () = service.shutdown.cancelled() => {}
            }
        });
        UnboundedReceiverStream::new(receiver).map(|(id, refusal)| codec::refusal_bytes(id, refusal))
    }

    async fn take(
        &self,
        from: u64,
        payload: Bytes,
        refusals: &mpsc::UnboundedSender<(u64, Refusal)>,
    ) -> bool {
        let proposals = match codec::forward(payload) {
            Ok(proposals) => proposals,
            Err(error) => {
                self.malformed(from, &error);
                tracing::warn!(%error, from = format!("{from:x}"), "failed to decode forwarded proposals");
                return false;
            }
        };
        let leads = self.cluster.leads();
        let refusal = match (leads, self.storage.is_overloaded()) {
            (false, _) => Some(Refusal::NotLeader),
            (true, true) => Some(Refusal::TooManyRequests),
            (true, false) => None,
        };
        for (id, bytes) in proposals {
            let refusal =
                refusal.filter(|refusal| *refusal == Refusal::NotLeader || !is_exempt_from_overload(&bytes));
            if let Some(refusal) = refusal {
                if refusals.send((id, refusal)).is_err() {
                    return false;
                }
                continue;
            }
            let responder = write_responder(id, RefusalReceiver::Remote(refusals.clone()));
            if self.cluster.raft.client_write_ff(Payload(bytes), Some(responder)).await.is_err() {
                return false;
            }
        }
        true
    }
}

/// Whether it is a short proposal that is accepted even under overload.
fn is_exempt_from_overload(payload: &Bytes) -> bool {
    let is_short = payload.len() < EXEMPT_SIZE_BYTES_MAX && payload.first() == Some(&codec::ENTRY_NORMAL);
    is_short
        && Proposal::decode(payload.slice(1..))
            .is_ok_and(|proposal| proposer::is_exempt_from_overload(&proposal.command))
}
