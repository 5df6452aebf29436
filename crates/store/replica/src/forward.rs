//! Forwards a follower's proposals: a task with one long-lived stream to the current leader.
//!
//! The leader answers only with refusals; the result of a proposal comes from local apply.
//! Invariant: a proposal is sent again only after the previous receiver answered that it had not accepted it.
//! Not here: the waiting callers (waiters.rs).

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use supervise::Tasks;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::codec;
use crate::planted::{self, Bug};
use crate::raft::node_of;
use crate::waiters::{Outcome, Refusal, Waiters};

/// Limit of proposals in one frame of the forward stream.
const FRAME_PROPOSALS_MAX: usize = 256;
/// Limit of proposals that wait for the stream; further ones get "too many requests".
const QUEUE_PROPOSALS_MAX: usize = 16_384;
const FRAMES_AHEAD: usize = 64;

#[derive(Clone)]
pub(crate) struct Forwarder {
    sender: mpsc::Sender<(u64, Bytes)>,
}

impl Forwarder {
    pub(crate) fn start(task: ForwardTask, shutdown: CancellationToken) -> Forwarder {
        let (sender, receiver) = mpsc::channel(QUEUE_PROPOSALS_MAX);
        task.tasks.clone().spawn("forwarding", async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = task.run(receiver) => {}
            }
        });
        Forwarder { sender }
    }

    /// Returns `false` if the queue is full; the proposal was then not accepted.
    pub(crate) fn offer(&self, id: u64, payload: Bytes) -> bool {
        self.sender.try_send((id, payload)).is_ok()
    }
}

pub(crate) struct ForwardTask {
    pub cluster: Arc<Cluster>,
    pub waiters: Arc<Waiters>,
    pub tasks: Tasks,
}

/// An open stream to a leader. Dropping `frames` closes it.
struct Stream {
    leader: u64,
    frames: mpsc::Sender<Bytes>,
}

impl ForwardTask {
    async fn run(self, mut queue: mpsc::Receiver<(u64, Bytes)>) {
        let mut stream: Option<Stream> = None;
        let mut batch = Vec::with_capacity(FRAME_PROPOSALS_MAX);
        while queue.recv_many(&mut batch, FRAME_PROPOSALS_MAX).await > 0 {
            let leader = self.cluster.leader().filter(|id| *id != self.cluster.me());
            if stream.as_ref().is_some_and(|open| Some(open.leader) != leader || open.frames.is_closed()) {
                stream = None;
            }
            if let (None, Some(leader)) = (&stream, leader) {
                stream = self.while_leads(leader, self.open(leader)).await.flatten();
            }
            stream = match stream {
                Some(open) => self.send(open, &mut batch).await,
                None => {
                    self.refuse(&mut batch);
                    None
                }
            };
        }
    }

    /// `None` if the leader changes or is lost first.
    async fn while_leads<T>(&self, leader: u64, work: impl Future<Output = T>) -> Option<T> {
        let mut leadership = self.cluster.leadership.clone();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = leadership.wait_for(|now| now.leader != Some(leader)) => None,
        }
    }

    /// Marks the batch as sent and sends it. Returns the stream unless it broke.
    async fn send(&self, stream: Stream, batch: &mut Vec<(u64, Bytes)>) -> Option<Stream> {
        // Waits for space first: proposals may be sent again only as long as they were not sent to a leader.
        let Some(Ok(permit)) = self.while_leads(stream.leader, stream.frames.reserve()).await else {
            self.refuse(batch);
            return None;
        };
        batch.retain(|(id, _)| self.waiters.mark_sent(*id));
        if !batch.is_empty() {
            permit.send(codec::forward_bytes(batch));
            batch.clear();
        } else {
            drop(permit);
        }
        Some(stream)
    }

    fn refuse(&self, batch: &mut Vec<(u64, Bytes)>) {
        for (id, _) in batch.drain(..) {
            self.waiters.complete(id, Outcome::Refused);
        }
    }

    async fn open(&self, leader: u64) -> Option<Stream> {
        let node = node_of(&self.cluster.raft, leader)?;
        let (frames, receiver) = mpsc::channel(FRAMES_AHEAD);
        let answers = match self.cluster.peers.forward(leader, &node, receiver).await {
            Ok(answers) => answers,
            Err(error) => {
                tracing::debug!(%error, "failed to open a stream for forwarding proposals");
                return None;
            }
        };
        self.tasks.spawn("refusals of the leader", refusals(answers, self.waiters.clone()));
        Some(Stream { leader, frames })
    }
}

/// Ends with the stream. Proposals without an answer keep waiting, because a new leader may still apply them.
async fn refusals(mut answers: BoxStream<'static, Bytes>, waiters: Arc<Waiters>) {
    while let Some(answer) = answers.next().await {
        match codec::refusal(answer) {
            Ok((id, refusal)) => waiters.complete(
                id,
                match refusal {
                    Refusal::NotLeader => Outcome::Refused,
                    Refusal::TooManyRequests => Outcome::TooManyRequests,
                    Refusal::Unknown => Outcome::Unknown,
                },
            ),
            Err(error) => {
                tracing::warn!(%error, "failed to decode the leader's response to forwarded proposals");
                return;
            }
        }
    }
    if planted::is(Bug::StreamEndRefuses) {
        waiters.refuse_all();
    }
}
