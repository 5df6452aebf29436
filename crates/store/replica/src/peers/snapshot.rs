//! Sends a snapshot to a follower, and goes on where it was when the connection breaks.
//!
//! On a direct stream the sender names its transfer by a random number. The receiver answers how many frames of that
//! transfer it has, and again after each frame. A gRPC stream, the only kind that older builds take, begins anew.
//!
//! Invariant: all attempts of a transfer read the same frozen view, so they make the same frames.
//! Not here: the frames (../snapshot.rs), receiving (peer_server/snapshot.rs), keeping the log meanwhile
//! (retention.rs).

use std::future::{Future, ready};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use openraft::errors::{ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{NetSnapshot, RPCOption};
use openraft::raft::SnapshotResponse;
use openraft::vote::leader_id_std::CommittedLeaderId;
use openraft::{OptionalSend, Snapshot};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use wire::peerpb::Frame;

use super::connect::Metered;
use super::direct::{self, Content};
use super::network::Connection;
use super::retention::GIVE_UP_TIMEOUTS;
use super::{Link, frame};
use crate::codec::{self, SnapshotAnswer};
use crate::metrics::InFlight;
use crate::planted::{self, Bug};
use crate::raft_types::*;
use crate::snapshot::{Export, SnapshotBody, SnapshotError};
use crate::state_file::StateView;

/// Ends a transfer to a member whose connection works and whose disk does not. After the last frame the receiver reads
/// the whole state, which takes minutes at the largest quota.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(600);

impl NetSnapshot<TypeConfig> for Connection {
    type SnapshotData = SnapshotBody;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<CommittedLeaderId<u64>, Membership, SnapshotBody>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreachable = |text: String| StreamingError::Unreachable(Unreachable::from_string(text));
        let SnapshotBody::Outgoing(view) = snapshot.snapshot else {
            return Err(unreachable("a received snapshot is not passed on".to_owned()));
        };
        let network = &self.network;
        let retention = network.peers.retained.begin(self.target, next_index(view.position.applied.as_ref()));
        let Ok(_slot) = network.export_slots.acquire().await else {
            return Err(StreamingError::Closed(ReplicationClosed::new("the member stops")));
        };
        tracing::info!(to = format!("{:x}", self.target), meta = %snapshot.meta, "sending a snapshot");
        let counters = network.peers.meters.of(self.target);
        let begin = Instant::now();
        let _sending = InFlight::begin(&network.counters.snapshots_being_sent);
        // Counted as failed until the snapshot has arrived, because every earlier return is a failure.
        counters.snapshot_send_failures.fetch_add(1, Ordering::Relaxed);
        let transfer = Transfer { connection: self, view, vote, id: rand::random(), advanced: None };
        let vote = tokio::select! {
            sent = transfer.run() => sent.map_err(|error| unreachable(error.to_string()))?,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        retention.installed();
        network.counters.snapshots_sent.fetch_add(1, Ordering::Relaxed);
        counters.snapshot_send_failures.fetch_sub(1, Ordering::Relaxed);
        counters.snapshots_sent.fetch_add(1, Ordering::Relaxed);
        network.counters.snapshot_send.observe(begin.elapsed());
        // Tools that read etcd's log expect this text.
        tracing::info!(to = format!("{:x}", self.target), "sent database snapshot");
        Ok(SnapshotResponse::new(vote))
    }
}

struct Transfer<'a> {
    connection: &'a Connection,
    view: StateView,
    vote: Vote,
    id: u64,
    /// When the receiver last took a frame.
    advanced: Option<Instant>,
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    /// Another attempt may resume the transfer.
    #[error("{0}")]
    Interrupted(String),
    /// The receiver's own words.
    #[error("{0}")]
    Refused(String),
    #[error("the state file cannot be read")]
    Unreadable,
}

fn interrupted(error: impl std::fmt::Display) -> SendError {
    SendError::Interrupted(error.to_string())
}

impl Transfer<'_> {
    /// Returns the receiver's vote.
    async fn run(mut self) -> Result<Vote, SendError> {
        let answer_timeout = self.connection.network.peers.answer_timeout;
        loop {
            let reason = match self.attempt().await {
                Ok(vote) => return Ok(vote),
                Err(SendError::Interrupted(reason)) => reason,
                Err(error) => return Err(error),
            };
            let is_recent = |at: Instant| at.elapsed() < GIVE_UP_TIMEOUTS * answer_timeout;
            if !self.advanced.is_some_and(is_recent) || planted::is(Bug::SnapshotStartsOver) {
                return Err(SendError::Interrupted(reason));
            }
            tracing::debug!(to = format!("{:x}", self.connection.target), reason, "resuming a snapshot");
            sleep(answer_timeout / 4).await;
        }
    }

    async fn attempt(&mut self) -> Result<Vote, SendError> {
        let link = self.connection.link().map_err(interrupted)?;
        let ticket = link.ticket(Content::Snapshot).await.map_err(|status| interrupted(status.message()))?;
        match link.open(ticket).await {
            Some(stream) => self.send_direct(stream, link.connector.dead_after()).await,
            // The gRPC stream would replace the frames that have arrived.
            None if ticket.is_some() && self.advanced.is_some() => Err(interrupted("no direct stream")),
            None => self.send_by_grpc(&link).await,
        }
    }

    async fn send_direct(&mut self, stream: Metered, dead_after: Duration) -> Result<Vote, SendError> {
        let (begin, begun) = oneshot::channel();
        let (mut begin, frames) = (Some(begin), self.frames());
        let frames = begun.map(|taken| frames.skip(taken.unwrap_or(usize::MAX))).flatten_stream();
        // The stream stays open for the answers, unless the view cannot be read.
        let frames = tokio_stream::StreamExt::map_while(frames.chain(stream::pending()), readable);
        let payloads = stream::once(ready(Bytes::copy_from_slice(&self.id.to_le_bytes()))).chain(frames);
        let mut answers = pin!(direct::exchange(stream, payloads, dead_after));
        while let Some(answer) = timeout(ANSWER_TIME_MAX, answers.next()).await.map_err(interrupted)? {
            match codec::snapshot_answer(answer.map_err(interrupted)?).map_err(interrupted)? {
                SnapshotAnswer::Taken(frames) => match begin.take() {
                    Some(begin) => _ = begin.send(usize::try_from(frames).unwrap_or(usize::MAX)),
                    None => self.advanced = Some(Instant::now()),
                },
                SnapshotAnswer::Installed(vote) => return Ok(vote),
                SnapshotAnswer::Refused(reason) => return Err(SendError::Refused(reason)),
            }
        }
        Err(SendError::Unreadable)
    }

    async fn send_by_grpc(&self, link: &Link) -> Result<Vote, SendError> {
        let frames = grpc_frames(self.frames());
        let answer = link.data.clone().snapshot(link.request(frames)).await;
        let mut payload = answer.map_err(|status| interrupted(status.message()))?.into_inner().payload;
        codec::take_vote(&mut payload).map_err(interrupted)
    }

    /// All frames, each read when it is needed.
    fn frames(&self) -> impl Stream<Item = Result<Bytes, SnapshotError>> + Send + use<> {
        let network = &self.connection.network;
        let (environment, size_bytes) = (network.environment.clone(), network.snapshot_chunk_size_bytes);
        let (view, vote) = (self.view.clone(), self.vote);
        stream::try_unfold(None, move |export: Option<Export>| {
            let (environment, view) = (environment.clone(), view.clone());
            let read = move || {
                let mut export = export.map_or_else(|| Export::new(&view, &vote, size_bytes), Ok)?;
                Ok(export.next()?.map(|frame| (frame, Some(export))))
            };
            async move { environment.blocking(read).await.unwrap_or(Err(SnapshotError::Gone)) }
        })
    }
}

fn grpc_frames(frames: impl Stream<Item = Result<Bytes, SnapshotError>>) -> impl Stream<Item = Frame> {
    tokio_stream::StreamExt::map_while(frames, |read| readable(read).map(frame))
}

fn readable(frame: Result<Bytes, SnapshotError>) -> Option<Bytes> {
    frame.inspect_err(|error| tracing::warn!(%error, "failed to read a snapshot")).ok()
}
