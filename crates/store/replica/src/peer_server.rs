//! Serves the calls of other members.
//!
//! Invariants: a call for another cluster or another member is refused. A quarantined member does not vote, and one
//! that may have forgotten its votes follows no leader of a lower term than it knows of (quarantine.rs).
//! Not here: which members may call (peer_server/checks.rs), streams of log entries and proposals
//! (peer_server/streams.rs), receiving a snapshot (peer_server/snapshot.rs), sockets (peers/connect.rs), bytes
//! (codec.rs).

mod backpressure;
mod checks;
mod offers;
mod requests;
mod snapshot;
mod streams;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use supervise::Tasks;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use wire::peerpb::Frame;
use wire::peerpb::peer_server::{Peer, PeerServer};

use crate::cluster::Cluster;
use crate::codec::{self, Answer, Description, FRAME_SIZE_BYTES_MAX, LogEnd, Question, Ticket, VotingStatus};
use crate::data_dir::QuarantineReason;
use crate::environment::Listener;
use crate::fatal::Fatal;
use crate::fork_check::ForkCheck;
use crate::leadership::LeaderContact;
use crate::lessor::{LeaseError, Lessor};
use crate::membership::{MembershipChanges, members};
use crate::metrics::Counters;
use crate::peers::direct::Content;
use crate::peers::{FROM_KEY, connect, frame, payloads};
use crate::read_index::{self, ReadIndex};
use crate::storage::Storage;
use crate::voting::Voting;
use checks::Role;
pub(crate) use checks::yields_to_former_cluster;
pub(crate) use offers::reverse_listener;
pub(crate) use snapshot::SnapshotReceiver;

/// A heartbeat is answered after this time even if openraft is busy.
const HEARTBEAT_DELAY_MAX: Duration = Duration::from_millis(5);
const QUARANTINED_TEXT: &str = "the member is quarantined and gives no votes";
const STOPPING_TEXT: &str = "the member is stopping";
const VOTES_LOST_TEXT: &str = "the member may have forgotten a vote and follows no leader of an earlier term";

type Frames = Pin<Box<dyn Stream<Item = Result<Frame, Status>> + Send>>;
type Answered<T> = Result<Response<T>, Status>;

/// Serves until the port is closed or the member stops, then gives open streams a moment to end.
pub(crate) async fn serve(service: Service, listener: Box<dyn Listener>) {
    let (cluster, shutdown) = (service.cluster.clone(), service.shutdown.clone());
    let (direct, tasks) = (service.clone(), service.tasks.clone());
    let (tls, dead_after) = (cluster.peers.tls.lock().clone(), cluster.config.answer_timeout());
    let incoming =
        connect::accept(listener, tls.as_ref(), dead_after, tasks.clone(), shutdown.clone(), move |stream| {
            tasks.spawn_isolated("direct stream", direct.clone().serve_direct(stream));
        });
    let service = PeerServer::new(service)
        .max_decoding_message_size(FRAME_SIZE_BYTES_MAX)
        .max_encoding_message_size(FRAME_SIZE_BYTES_MAX);
    let serving = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(dead_after / 2))
        .http2_keepalive_timeout(Some(dead_after))
        .initial_stream_window_size(connect::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(connect::CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(None)
        .add_service(service)
        .serve_with_incoming_shutdown(incoming, shutdown.clone().cancelled_owned());
    let overdue = async {
        shutdown.cancelled().await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    };
    tokio::select! {
        result = serving => if let Err(error) = result {
            tracing::error!(%error, "the peer server failed");
        },
        () = overdue => {}
    }
}

#[derive(Clone)]
pub(crate) struct Service {
    pub cluster: Arc<Cluster>,
    pub storage: Arc<Storage>,
    pub voting: Arc<Voting>,
    pub fork_check: Arc<ForkCheck>,
    pub contact: Arc<LeaderContact>,
    pub read_index: ReadIndex,
    pub lessor: Arc<Lessor>,
    pub membership: Arc<MembershipChanges>,
    pub snapshots: Arc<SnapshotReceiver>,
    /// Members that count as removed, although the removal may not be applied yet.
    pub removed_by_force: Arc<BTreeSet<u64>>,
    pub counters: Arc<Counters>,
    pub fatal: Fatal,
    pub tasks: Tasks,
    pub shutdown: CancellationToken,
}

impl Service {
    /// Ends a stream when the member stops.
    fn bounded(&self, stream: impl Stream<Item = Result<Frame, Status>> + Send + 'static) -> Frames {
        Box::pin(stream.take_until(self.shutdown.clone().cancelled_owned()))
    }

    async fn answer(&self, request: &Request<Frame>) -> Result<Answer, Status> {
        // A member that does not know the cluster yet sends only this question. Nothing else from an unidentified peer
        // is decoded.
        if request.get_ref().payload == codec::to_bytes(&Question::WhoAreYou) {
            // Members ask this periodically, so a removed member learns of its removal here at the latest. This also
            // works if it only has its flags, and these contain an outdated id of this member.
            if request.metadata().contains_key(FROM_KEY) {
                self.check_not_removed(self.sender(request, Role::Member)?)?;
                self.check(request, Role::Member)?;
            }
            return Ok(self.describe());
        }
        let from = self.check_member(request)?;
        let question = codec::from_bytes(&request.get_ref().payload, "question")
            .map_err(|error| self.malformed(from, &error))?;
        Ok(match question {
            Question::WhoAreYou => self.describe(),
            question @ (Question::LeaseRenew { .. } | Question::LeaseRemaining { .. }) => {
                match self.lessor.answer_as_leader(&question).await {
                    Ok(lease) => Answer::Lease(lease.map(|lease| (lease.granted_ttl_s, lease.remaining_s))),
                    Err(LeaseError::NoLeader | LeaseError::Stopped) => Answer::NotLeader,
                    Err(LeaseError::Timeout { .. }) => Answer::TimedOut,
                }
            }
            Question::HashKv { revision } => match self.storage.state.hash_kv(revision).await {
                Ok(hash) => Answer::HashKv {
                    hash: hash.hash,
                    compact_revision: hash.compact_revision,
                    revision: self.storage.state.read(|store, _| store.revision()),
                },
                Err(error) => Answer::NoHash { reason: error.to_string() },
            },
            Question::LogSample { applied_index, last_index } => {
                self.fork_check.answer(applied_index, last_index).await
            }
            Question::Membership(change) => match self.membership.change_as_leader(&change).await {
                Ok(index) => Answer::Changed { index },
                Err(error) => Answer::Refused(error),
            },
        })
    }

    /// Whether this member has just won an election or voted in one. No lease protects the winner before its first
    /// heartbeat is answered, and pre-votes that have waited behind a slow sync arrive right then.
    fn is_election_ending(&self) -> bool {
        let round_trip_max = self.cluster.election_timeout() / 2;
        self.storage.log.last_vote_sync().is_some_and(|sync| {
            self.cluster.leads() || sync.end.elapsed() < (sync.end - sync.start).min(round_trip_max)
        })
    }

    async fn check_for_fork(&self, leader: u64) -> Result<(), Status> {
        if self.fork_check.admits_leader(leader).await { Ok(()) } else { Err(stopped(STOPPING_TEXT)) }
    }

    fn describe(&self) -> Answer {
        Answer::Description(Description {
            cluster_id: self.cluster.config.identity.cluster_id,
            member_id: self.cluster.me(),
            leader: self.cluster.leader(),
            members: members(&self.cluster.raft, &self.storage.state).into_iter().map(Into::into).collect(),
            term: self.voting.min_term.term().map(|term| term.max(self.storage.log.view(0).vote_term)),
            last_index: self.storage.last_index(),
            voting_status: self.voting_status(),
            applies: self.cluster.config.limits.log_version,
            log_version: self.storage.state.log_version(),
        })
    }

    fn voting_status(&self) -> VotingStatus {
        match self.voting.quarantine {
            Some(_) if !self.voting.is_quarantined() => VotingStatus::Votes,
            None => VotingStatus::Votes,
            Some(QuarantineReason::FirstStart) if self.storage.last_index() == 0 => VotingStatus::FirstStart,
            Some(_) => VotingStatus::Quarantined,
        }
    }
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[tonic::async_trait]
impl Peer for Service {
    type AppendStream = Frames;
    type ForwardStream = Frames;

    async fn append(&self, request: Request<Streaming<Frame>>) -> Answered<Frames> {
        let from = self.check_append(&request)?;
        let payloads = payloads(request.into_inner());
        self.check_for_fork(from).await?;
        let answers = self.append_all(from, payloads).map(|answer| answer.map(frame));
        Ok(Response::new(self.bounded(answers)))
    }

    async fn append_once(&self, request: Request<Frame>) -> Answered<Frame> {
        let from = self.check_leader(&request)?;
        let (rpc, _) = codec::append_request(request.into_inner().payload)
            .map_err(|error| self.malformed(from, &error))?;
        if !self.voting.min_term.admits(rpc.vote.leader_id.term) {
            return Err(Status::unavailable(VOTES_LOST_TEXT));
        }
        self.check_for_fork(from).await?;
        if !self.fork_check.admits_request(&rpc) {
            return Err(stopped(STOPPING_TEXT));
        }
        self.contact.touch();
        let last = rpc.last_log_id();
        let (vote, is_heartbeat) = (rpc.vote, rpc.entries.is_empty());
        let raft = self.cluster.raft.clone();
        let append = async move { raft.append_entries(rpc).await };
        tokio::pin!(append);
        let result = tokio::select! {
            response = &mut append => response.map_err(stopped)?,
            () = tokio::time::sleep(HEARTBEAT_DELAY_MAX), if is_heartbeat => {
                // openraft is silent while it installs a snapshot or waits to purge. A heartbeat only asks whether
                // this member still follows the leader, and that is already known: its vote is accepted.
                if self.cluster.raft.metrics().borrow_watched().vote == vote {
                    self.counters.heartbeats_answered_early.fetch_add(1, Ordering::Relaxed);
                    Ok(last)
                } else {
                    append.await.map_err(stopped)?
                }
            }
        };
        Ok(Response::new(frame(codec::append_result_bytes(&result))))
    }

    async fn vote(&self, request: Request<Frame>) -> Answered<Frame> {
        let from = self.check_voter(&request)?;
        let mut rpc = codec::vote_request(request.into_inner().payload)
            .map_err(|error| self.malformed(from, &error))?;
        if let Some(source) = rpc.leadership_transfer_from {
            // A term has one leader, so this member's vote of that term names it.
            rpc.leadership_transfer_from =
                self.storage.log.vote().filter(|own| own.leader_id.term == source.leader_id.term);
        }

        let response = self.cluster.raft.vote(rpc).await.map_err(stopped)?;
        Ok(Response::new(frame(codec::vote_response_bytes(&response))))
    }

    async fn pre_vote(&self, request: Request<Frame>) -> Answered<Frame> {
        let from = self.check_voter(&request)?;
        let rpc = codec::vote_request(request.into_inner().payload)
            .map_err(|error| self.malformed(from, &error))?;
        let campaigns = &self.cluster.peers.campaigns;
        let precedes = campaigns.own_precedes(&self.cluster.config, self.storage.log.last(), &rpc);
        let mut response = self.cluster.raft.pre_vote(rpc.clone()).await.map_err(stopped)?;

        // A leader that campaigns has given up its lease. openraft heeds that only in votes, so a cluster that restarts
        // would wait for an election timeout.
        let is_from_leader = response.vote.committed && response.vote.leader_id.voted_for == from;
        let is_current = rpc.vote > response.vote && rpc.last_log_id >= response.last_log_id;
        response.vote_granted |= is_from_leader && is_current;

        response.vote_granted &= !precedes && !self.is_election_ending();
        if response.vote_granted {
            campaigns.support_other();
        }
        Ok(Response::new(frame(codec::vote_response_bytes(&response))))
    }

    async fn transfer_leader(&self, request: Request<Frame>) -> Answered<Frame> {
        let from = self.check_leader(&request)?;
        if self.voting.is_quarantined() {
            return Err(Status::unavailable(QUARANTINED_TEXT));
        }
        let rpc = codec::transfer_request(request.into_inner().payload)
            .map_err(|error| self.malformed(from, &error))?;
        let response = self.cluster.raft.handle_transfer_leader(rpc).await.map_err(stopped)?;
        Ok(Response::new(frame(codec::transfer_response_bytes(&response))))
    }

    async fn snapshot(&self, request: Request<Streaming<Frame>>) -> Answered<Frame> {
        let from = self.check_append(&request)?;
        let vote = self.snapshots.clone().receive_whole(from, payloads(request.into_inner())).await?;
        Ok(Response::new(frame(codec::vote_bytes(&vote))))
    }

    async fn forward(&self, request: Request<Streaming<Frame>>) -> Answered<Frames> {
        let from = self.check_member(&request)?;
        let payloads = payloads(request.into_inner());
        Ok(Response::new(self.bounded(self.take_forwarded(from, payloads).map(|answer| Ok(frame(answer))))))
    }

    async fn direct(&self, request: Request<Frame>) -> Answered<Frame> {
        let content = Content::from_bytes(&request.get_ref().payload)
            .filter(|_| self.cluster.config.surroundings.network.has_direct_streams())
            .ok_or_else(|| Status::unimplemented("this member has no such direct stream"))?;
        let from = match content {
            Content::Entries | Content::Snapshot => self.check_append(&request)?,
            Content::Proposals | Content::Reverse => self.check_member(&request)?,
        };
        match content {
            Content::Entries => self.check_for_fork(from).await?,
            Content::Reverse => self.needs_reverse_connection(from).await?,
            Content::Snapshot | Content::Proposals => {}
        }

        let number = self.cluster.peers.tickets.issue(from, content);
        let number =
            number.ok_or_else(|| Status::resource_exhausted("too many direct streams are being opened"))?;
        let log = &self.storage.log;
        let log_end = log.vote().filter(|_| content == Content::Entries).map(|vote| LogEnd {
            vote,
            last: log.last(),
            committed: log.committed(),
            last_index: self.storage.last_index(),
        });
        Ok(Response::new(frame(codec::ticket_bytes(&Ticket { number, log_end }))))
    }

    async fn read_index(&self, request: Request<Frame>) -> Answered<Frame> {
        let from = self.check_member(&request)?;
        let vote = codec::read_request(request.into_inner().payload)
            .map_err(|error| self.malformed(from, &error))?;
        if !self.cluster.leads() {
            return Err(Status::failed_precondition("not leader"));
        }
        let confirmed = match vote {
            Some(vote) => read_index::index_for(&self.cluster, &self.storage.state, from, vote).await,
            None => None,
        };
        let index = match confirmed {
            Some(index) => index,
            None => self
                .read_index
                .index(false, 2 * self.cluster.config.answer_timeout())
                .await
                .map_err(stopped)?,
        };
        self.cluster.peers.send_commit_index(from);
        Ok(Response::new(frame(codec::read_index_bytes(index))))
    }

    async fn ask(&self, request: Request<Frame>) -> Answered<Frame> {
        let answer = self.answer(&request).await?;
        Ok(Response::new(frame(codec::to_bytes(&answer))))
    }
}
