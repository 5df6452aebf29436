//! openraft's network on our peer connections.
//!
//! Appends use one long-lived stream per peer: a direct one, or a gRPC stream where no direct one can be opened.
//! Heartbeats are single calls over the control connection, so they wait neither for a disk nor behind appends.
//! Not here: snapshots (snapshot.rs).

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{FutureExt as _, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{RPCError, Unreachable};
use openraft::network::{
    Backoff, NetAppend, NetBackoff, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory, stream_append_sequential,
};
use openraft::raft::{TransferLeaderRequest, TransferLeaderResponse};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use wire::peerpb::Frame;

use super::appends::{Follower, appends};
use super::direct::{self, Content};
use super::probes::{self, UnusedTicket};
use super::quorum::Heartbeat;
use super::{Client, Link, LinkError, Peers, completion, frame};
use crate::codec::{self, Question};
use crate::environment::Environment;
use crate::log_store::LogStore;
use crate::metrics::Counters;
use crate::raft_types::*;

/// Limit of a single call, in answer timeouts; openraft sets none. A voter may need several syncs before it answers.
const CALL_TIMEOUTS: u32 = 8;

type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type BoxFuture<'s, T> = Pin<Box<dyn Future<Output = T> + Send + 's>>;
type BoxStream<'s, T> = Pin<Box<dyn Stream<Item = T> + Send + 's>>;

#[derive(Clone)]
pub(crate) struct Network {
    pub peers: Arc<Peers>,
    pub log: LogStore,
    pub export_slots: Arc<Semaphore>,
    pub snapshot_chunk_size_bytes: usize,
    pub counters: Arc<Counters>,
    pub environment: Environment,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Data,
    Heartbeat,
}

pub(crate) struct Connection {
    pub(super) network: Network,
    pub(super) target: u64,
    link: Result<Arc<Link>, LinkError>,
    purpose: Purpose,
    unused: Option<UnusedTicket>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Node) -> Connection {
        let link = self.peers.link(target, node);
        Connection { network: self.clone(), target, link, purpose: Purpose::Data, unused: None }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Node) -> Connection {
        let link = self.peers.link(target, node);
        Connection { network: self.clone(), target, link, purpose: Purpose::Heartbeat, unused: None }
    }
}

impl Connection {
    pub(super) fn link(&self) -> Rpc<Arc<Link>> {
        self.link.clone().map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    async fn answer(
        &self,
        call: impl Future<Output = Result<tonic::Response<Frame>, tonic::Status>>,
    ) -> Rpc<bytes::Bytes> {
        match timeout(CALL_TIMEOUTS * self.network.peers.answer_timeout, call).await {
            Ok(Ok(response)) => Ok(response.into_inner().payload),
            Ok(Err(status)) => Err(self.failed(&status)),
            Err(_) => Err(self.failed(&tonic::Status::deadline_exceeded("no answer in time"))),
        }
    }

    fn control(&self) -> Rpc<(Client, Arc<Link>)> {
        let link = self.link()?;
        Ok((link.control.clone(), link))
    }

    fn voted(&self, request: &VoteRequest, answer: bytes::Bytes) -> Rpc<VoteResponse> {
        let response = codec::vote_response(answer).map_err(|error| malformed(&error))?;
        if response.last_log_id > request.last_log_id {
            self.network.peers.campaigns.saw_longer_log.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    fn failed(&self, status: &tonic::Status) -> RPCError<TypeConfig> {
        self.network.peers.record_failure(self.target, status);
        RPCError::Unreachable(Unreachable::from_string(format!("{:x}: {}", self.target, status.message())))
    }
}

fn only<'s>(answer: AppendResult) -> BoxStream<'s, Rpc<AppendResult>> {
    Box::pin(futures_util::stream::iter([Ok(answer)]))
}

fn malformed(error: &codec::CodecError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl NetAppend<TypeConfig> for Connection {
    async fn append_entries(&mut self, rpc: AppendRequest, _: RPCOption) -> Rpc<AppendResult> {
        let (mut client, link) = self.control()?;
        let heartbeat = self.network.peers.quorum.lock().heartbeat(rpc.vote.leader_id.term, self.target);
        match heartbeat {
            Heartbeat::Send => {}
            Heartbeat::AskFirst => {
                let question = link.request(frame(codec::to_bytes(&Question::WhoAreYou)));
                self.answer(client.ask(question)).await?;
            }
            Heartbeat::Withhold => {
                return Err(RPCError::Unreachable(Unreachable::from_string("the leader has stepped down")));
            }
        }

        let request = link.request(frame(codec::append_request_bytes(&rpc, None)));
        let answer = self.answer(client.append_once(request)).await?;
        codec::append_result(answer).map_err(|error| malformed(&error))
    }
}

impl NetStreamAppend<TypeConfig> for Connection {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult>>>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let sent_next = self.network.peers.sent_next.clone();
            let mut input = input.inspect(move |request| {
                let last = request.entries.last().map(|entry| &entry.log_id);
                sent_next.fetch_max(next_index(last), Ordering::AcqRel);
            });
            let Some(first) = input.next().await else {
                // The leader has changed. A finished stream must not be polled again.
                return Ok(Box::pin(futures_util::stream::empty()) as BoxStream<'s, _>);
            };
            let mut input = input.peekable();
            let is_single = matches!(Pin::new(&mut input).peek().now_or_never(), Some(None));
            if is_single && first.entries.iter().all(|entry| matches!(entry.payload, EntryPayload::Blank)) {
                // A leader's first entry, or a commit index between two probes. A call takes one round trip, a new
                // stream four.
                return Ok(only(self.append_entries(first, option).await?));
            }

            // openraft ends a member's stream with the entry that changes its URLs. The member needs that entry, and
            // listens at the former URLs until it is restarted, so the next stream tries those.
            let link = self.link()?;
            let former = link.former.lock().take();
            let link = former.map_or(link, |(former, _)| former);

            let unused = self.unused.take();
            let may_hint = is_single && unused.is_none();
            let ticket = match unused.filter(|unused| unused.issued.elapsed() < link.connector.dead_after()) {
                Some(unused) => Some(unused.ticket),
                None => link.ticket(Content::Entries).await.map_err(|status| self.failed(&status))?,
            };
            if may_hint
                && let Some(ticket) = ticket
                && let Some(conflict) = probes::conflict(&first, ticket)
            {
                self.unused = Some(UnusedTicket { ticket, issued: Instant::now() });
                return Ok(only(Err(conflict)));
            }

            let first_needed = next_index(first.prev_log_id.as_ref());
            let first_streamed = self.network.peers.first_streamed.subscribe();
            let input = futures_util::stream::once(std::future::ready(first)).chain(input);
            let (input, completion) = completion::requests(input);
            let direct = link.open(ticket).await;
            let follower = Follower {
                id: self.target,
                commit_wanted: link.commit_wanted.clone(),
                has_direct_stream: direct.is_some(),
            };
            let advertised = self.network.peers.advertised.clone();
            let requests = appends(input, follower, self.network.log.stored_next(), advertised)
                .map(|(rpc, stored)| codec::append_request_bytes(&rpc, stored.as_ref()));
            let answers = match direct {
                Some(stream) => {
                    let answers = direct::exchange(stream, requests, link.connector.dead_after());
                    Box::pin(answers.map(move |answer| match answer {
                        Ok(answer) => codec::append_result(answer).map_err(|error| malformed(&error)),
                        Err(error) => Err(self.failed(&tonic::Status::unavailable(error.to_string()))),
                    })) as BoxStream<'s, _>
                }
                None => {
                    let request = link.request(requests.map(frame));
                    let response = link.data.clone().append(request).await;
                    let answers = response.map_err(|status| self.failed(&status))?.into_inner();
                    Box::pin(answers.map(move |answer| match answer {
                        Ok(answer) => codec::append_result(answer.payload).map_err(|error| malformed(&error)),
                        Err(status) => Err(self.failed(&status)),
                    }))
                }
            };
            Ok(Box::pin(completion.answers(completion::fail_if_lagging(
                answers,
                first_needed,
                first_streamed,
            ))))
        })
    }
}

impl NetVote<TypeConfig> for Connection {
    async fn vote(&mut self, rpc: VoteRequest, _: RPCOption) -> Rpc<VoteResponse> {
        let (mut client, link) = self.control()?;
        let request = link.request(frame(codec::vote_request_bytes(&rpc)));
        let answer = self.answer(client.vote(request)).await?;
        self.voted(&rpc, answer)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, _: RPCOption) -> Rpc<VoteResponse> {
        let (mut client, link) = self.control()?;
        let request = link.request(frame(codec::vote_request_bytes(&rpc)));
        let answer = self.answer(client.pre_vote(request)).await?;
        self.voted(&rpc, answer)
    }
}

impl NetTransferLeader<TypeConfig> for Connection {
    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let (mut client, link) = self.control()?;
        let request = link.request(frame(codec::transfer_request_bytes(&rpc)));
        let answer = self.answer(client.transfer_leader(request)).await?;
        codec::transfer_response(answer).map_err(|error| malformed(&error))
    }
}

impl NetBackoff<TypeConfig> for Connection {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}
