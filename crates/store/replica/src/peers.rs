//! Connections to the other members: addresses, reconnection, identity checks.
//!
//! Log entries, forwarded proposals and snapshots have connections of their own (direct.rs). For the rest there are two
//! per peer with gRPC calls: `data` carries those three where no direct stream can be opened; `control` carries votes,
//! heartbeats and questions, so that these never wait behind bulk data. Both connect on first use and again after each
//! failure.
//! Invariant: every call names the cluster, its lineage, the sender and the receiver, and a member refuses calls for
//! another receiver.
//! Not here: what the messages say (codec.rs).

mod appends;
mod campaigns;
mod completion;
pub(crate) mod connect;
pub(crate) mod direct;
pub(crate) mod meter;
pub(crate) mod network;
mod probes;
mod quorum;
pub(crate) mod retention;
pub(crate) mod reverse;
mod snapshot;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use supervise::Tasks;
use tokio::sync::{Notify, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use wire::peerpb::peer_client::PeerClient;

use self::campaigns::Campaigns;
use self::connect::{Connector, Metered};
use self::direct::{Content, Tickets};
use self::meter::{Meter, Meters};
use self::quorum::QuorumCheck;
use self::retention::RetainedEntries;
use self::reverse::ReverseRequests;
use crate::codec::{self, Answer, Description, FRAME_SIZE_BYTES_MAX, Question, Ticket, VotingStatus};
use crate::config::{Member, PeerTls};
use crate::environment::Network;
use crate::fatal::Fatal;
use crate::follower_commit::AdvertisedDurableIndex;
use crate::ids::Identity;
use crate::own_lineage::OwnLineage;
use crate::raft_types::{AppendRequest, Node, Vote};

pub(crate) const CLUSTER_KEY: &str = "binnacle-cluster";
pub(crate) const LINEAGE_KEY: &str = "binnacle-lineage";
pub(crate) const FROM_KEY: &str = "binnacle-from";
pub(crate) const TO_KEY: &str = "binnacle-to";

/// Error for a removed member, which ends when it gets this answer.
pub(crate) const REMOVED_TEXT: &str = "the member has been permanently removed from the cluster";

/// Limit of unanswered confirmations of leadership for one member, which may be far away or frozen.
const CONFIRMATIONS_MAX: usize = 8;

type Client = PeerClient<Channel>;

pub(crate) struct Peers {
    identity: Identity,
    pub lineage: Arc<OwnLineage>,
    network: Arc<dyn Network>,
    /// For links that are made from now on.
    pub tls: Mutex<Option<PeerTls>>,
    /// `Config::answer_timeout`.
    pub answer_timeout: Duration,
    links: Mutex<HashMap<u64, Arc<Link>>>,
    pub meters: Meters,
    pub advertised: Arc<AdvertisedDurableIndex>,
    /// The index after the last entry that this member has sent to another one, which may acknowledge it to a client.
    pub sent_next: Arc<AtomicU64>,
    pub campaigns: Campaigns,
    pub quorum: Mutex<QuorumCheck>,
    pub tickets: Tickets,
    /// By member; unlike a link, they outlast a change of its URLs.
    reverse: Mutex<HashMap<u64, Arc<ReverseRequests>>>,
    pub retained: RetainedEntries,
    /// The stream to a follower ends if that follower needs earlier entries than this one (purge.rs).
    pub first_streamed: tokio::sync::watch::Sender<u64>,
    fatal: Fatal,
}

/// The connections to one member.
pub(crate) struct Link {
    urls: Vec<String>,
    data: Client,
    control: Client,
    connector: Arc<Connector>,
    metadata: MetadataMap,
    lineage: Arc<OwnLineage>,
    /// Notified when the member needs the commit index (appends.rs).
    commit_wanted: Arc<Notify>,
    confirmations: Arc<Semaphore>,
    /// The link to its former URLs, and when this one replaced it.
    former: Mutex<Option<(Arc<Link>, Instant)>>,
}

impl Peers {
    pub(crate) fn new(
        identity: Identity,
        lineage: Arc<OwnLineage>,
        network: Arc<dyn Network>,
        tls: Option<PeerTls>,
        answer_timeout: Duration,
        fatal: Fatal,
    ) -> Arc<Peers> {
        Arc::new(Peers {
            identity,
            lineage,
            network,
            tls: Mutex::new(tls),
            answer_timeout,
            links: Mutex::default(),
            meters: Meters::default(),
            advertised: Arc::default(),
            sent_next: Arc::default(),
            campaigns: Campaigns::default(),
            quorum: Mutex::default(),
            tickets: Tickets::default(),
            reverse: Mutex::default(),
            retained: RetainedEntries::default(),
            first_streamed: Default::default(),
            fatal,
        })
    }

    /// The timeout of a call that may have to connect first.
    pub(crate) fn first_answer_timeout(&self) -> Duration {
        2 * self.answer_timeout
    }

    /// Returns the connections to a member. They are reused until its URLs change.
    pub(crate) fn link(&self, id: u64, node: &Node) -> Result<Arc<Link>, LinkError> {
        let mut links = self.links.lock();
        if let Some(link) = links.get(&id)
            && link.urls == node.peer_urls
        {
            link.former.lock().take_if(|(_, replaced)| replaced.elapsed() > self.answer_timeout);
            return Ok(link.clone());
        }
        let meter = Arc::new(Meter::default());
        meter.belongs_to(self.meters.of(id));
        let (urls, tls) = (&node.peer_urls, self.tls.lock().clone());
        let connector =
            Connector::new(&self.network, urls, tls.as_ref(), self.answer_timeout, meter, self.reverse(id))?;
        let link = Arc::new(Link {
            urls: urls.clone(),
            data: client(&connector),
            control: client(&connector),
            connector,
            metadata: self.metadata(id),
            lineage: self.lineage.clone(),
            commit_wanted: Arc::default(),
            confirmations: Arc::new(Semaphore::new(CONFIRMATIONS_MAX)),
            former: Mutex::new(links.get(&id).map(|former| (former.clone(), Instant::now()))),
        });
        links.insert(id, link.clone());
        Ok(link)
    }

    pub(crate) fn reverse(&self, id: u64) -> Arc<ReverseRequests> {
        self.reverse.lock().entry(id).or_default().clone()
    }

    /// Sends a follower the commit index, if the leader holds it back.
    pub(crate) fn send_commit_index(&self, id: u64) {
        if let Some(link) = self.links.lock().get(&id) {
            link.commit_wanted.notify_one();
        }
    }

    pub(crate) fn forget(&self, id: u64) {
        self.links.lock().remove(&id);
        self.reverse.lock().remove(&id);
        self.meters.forget(id);
    }

    fn metadata(&self, to: u64) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert(CLUSTER_KEY, hexadecimal(self.identity.cluster_id));
        metadata.insert(FROM_KEY, hexadecimal(self.identity.member_id));
        metadata.insert(TO_KEY, hexadecimal(to));
        metadata
    }

    /// Counts a failed message, and checks whether the error says that this member was removed.
    fn record_failure(&self, id: u64, status: &tonic::Status) {
        self.meters.of(id).failed();
        if status.code() == tonic::Code::PermissionDenied && status.message() == REMOVED_TEXT {
            self.fatal.set_removed();
        }
    }

    /// Asks one question over the control connection.
    pub(crate) async fn ask(
        &self,
        id: u64,
        node: &Node,
        question: &Question,
        timeout: Duration,
    ) -> Result<Answer, AskError> {
        let link = self.link(id, node)?;
        let request = link.request(frame(codec::to_bytes(question)));
        let mut client = link.control.clone();
        let answered = tokio::time::timeout(timeout, client.ask(request)).await.map_err(|_| {
            self.meters.of(id).sent_failures.fetch_add(1, Ordering::Relaxed);
            AskError::TimedOut
        })?;
        let response = answered.map_err(|status| {
            self.record_failure(id, &status);
            match status.code() {
                tonic::Code::InvalidArgument => AskError::NotUnderstood(status.message().to_owned()),
                _ => AskError::Refused(status.message().to_owned()),
            }
        })?;
        Ok(codec::from_bytes(&response.into_inner().payload, "answer")?)
    }

    /// Whether the member would accept a stream of entries from this one.
    pub(crate) async fn takes_entries(&self, id: u64, node: &Node) -> bool {
        let Ok(link) = self.link(id, node) else { return false };
        matches!(tokio::time::timeout(self.answer_timeout, link.ticket(Content::Entries)).await, Ok(Ok(_)))
    }
}

impl Link {
    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = self.metadata.clone();
        let lineage = AsciiMetadataValue::try_from(self.lineage.get().to_string());
        request.metadata_mut().insert(LINEAGE_KEY, lineage.expect("a lineage is written in ASCII"));
        request
    }

    /// Asks the member for a direct stream. `None` if it runs a build without such streams.
    async fn ticket(&self, content: Content) -> Result<Option<Ticket>, tonic::Status> {
        match self.control.clone().direct(self.request(frame(content.bytes()))).await {
            Ok(response) => match codec::ticket(response.into_inner().payload) {
                Ok(ticket) => Ok(Some(ticket)),
                Err(error) => Err(tonic::Status::internal(error.to_string())),
            },
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// `None` without a ticket, or if no such connection reaches the member, as through a proxy that only passes HTTP.
    async fn open(&self, ticket: Option<Ticket>) -> Option<Metered> {
        let opened = direct::open(&self.connector, ticket?.number).await;
        opened.inspect_err(|error| tracing::debug!(%error, "failed to open a direct stream")).ok()
    }
}

fn client(connector: &Arc<Connector>) -> Client {
    PeerClient::new(connector.clone().channel())
        .max_decoding_message_size(FRAME_SIZE_BYTES_MAX)
        .max_encoding_message_size(FRAME_SIZE_BYTES_MAX)
}

fn hexadecimal(id: u64) -> AsciiMetadataValue {
    AsciiMetadataValue::try_from(format!("{id:x}")).expect("hexadecimal digits are ASCII")
}

pub(crate) fn frame(payload: Bytes) -> wire::peerpb::Frame {
    wire::peerpb::Frame { payload }
}

/// The payloads of a gRPC stream, until the first error.
pub(crate) fn payloads(
    frames: tonic::Streaming<wire::peerpb::Frame>,
) -> impl Stream<Item = Bytes> + Send + Unpin {
    tokio_stream::StreamExt::map_while(frames, |frame| Some(frame.ok()?.payload))
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum LinkError {
    #[error("peer URL {url:?}: {reason}")]
    Url { url: String, reason: &'static str },
    #[error("no peer URLs")]
    None,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("peer did not answer in time")]
    TimedOut,
    #[error("peer refused: {0}")]
    Refused(String),
    #[error("peer does not know the question: {0}")]
    NotUnderstood(String),
    #[error(transparent)]
    Codec(#[from] codec::CodecError),
}

/// A running member's description of itself and its cluster.
#[derive(Clone, Debug)]
pub struct Discovered {
    pub cluster_id: u64,
    pub members: Vec<Member>,
    pub leader: Option<u64>,
    pub(crate) member_id: u64,
    /// See `codec::Description`.
    pub(crate) term: Option<u64>,
    pub(crate) last_index: u64,
    pub(crate) voting_status: VotingStatus,
    pub(crate) log_version: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum DiscoverError {
    /// `silent`: at least one address neither answered nor refused the connection, so a member may be running there.
    #[error("no peer answered: {last}")]
    NoAnswer { last: String, silent: bool },
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The member at some peer URLs whose id is not known yet. It can only be asked for its identity.
pub(crate) struct UnidentifiedPeer {
    client: Client,
    timeout: Duration,
}

struct NoAnswer {
    text: String,
    silent: bool,
}

impl UnidentifiedPeer {
    pub(crate) fn new(
        network: &Arc<dyn Network>,
        peer_urls: &[String],
        tls: Option<&PeerTls>,
        timeout: Duration,
    ) -> Result<UnidentifiedPeer, LinkError> {
        let connector = Connector::new(network, peer_urls, tls, timeout, Arc::default(), Arc::default())?;
        Ok(UnidentifiedPeer { client: client(&connector), timeout })
    }

    /// `None` for any answer that is not a description.
    pub(crate) async fn ask(&self) -> Option<Discovered> {
        self.describe().await.ok()
    }

    async fn describe(&self) -> Result<Discovered, NoAnswer> {
        let (mut client, timeout) = (self.client.clone(), self.timeout);
        let request = frame(codec::to_bytes(&Question::WhoAreYou));
        let silent = |text: String| NoAnswer { text, silent: true };
        let response = match tokio::time::timeout(timeout, client.ask(request)).await {
            Err(_) => return Err(silent(format!("no answer within {timeout:?}"))),
            // Frozen and starting processes break connections, too. Only a closed port shows that no process is
            // running.
            Ok(Err(status)) => {
                return Err(NoAnswer { text: status.message().to_owned(), silent: !is_refused(&status) });
            }
            Ok(Ok(response)) => response,
        };
        match codec::from_bytes(&response.into_inner().payload, "answer") {
            Ok(Answer::Description(description)) => {
                let Description {
                    cluster_id,
                    member_id,
                    leader,
                    members,
                    term,
                    last_index,
                    voting_status,
                    ..
                } = description;
                let log_version = description.log_version;
                let members = members.into_iter().map(Member::from).collect();
                // No real term is that high. If it were accepted as the minimum term, no election could succeed.
                let term = term.filter(|term| *term < u64::MAX);
                Ok(Discovered {
                    cluster_id,
                    members,
                    leader,
                    member_id,
                    term,
                    last_index,
                    voting_status,
                    log_version,
                })
            }
            Ok(other) => Err(silent(format!("unexpected answer {other:?}"))),
            Err(error) => Err(silent(error.to_string())),
        }
    }
}

/// Whether the connection was refused, so that no process listens at the address.
fn is_refused(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(error) = error.downcast_ref::<std::io::Error>()
            && error.kind() == std::io::ErrorKind::ConnectionRefused
        {
            return true;
        }
        source = error.source();
    }
    false
}

/// Asks each of the peer URLs until a member describes its cluster with its members. An answer without members is used
/// only if there is no other, because it comes from a member with an empty directory that is itself waiting.
pub async fn discover(
    network: &Arc<dyn Network>,
    peer_urls: &[String],
    tls: Option<&PeerTls>,
    timeout: Duration,
) -> Result<Discovered, DiscoverError> {
    let (mut last, mut silent) = ("no peer URLs given".to_owned(), false);
    let mut without_members = None;
    let share = timeout / u32::try_from(peer_urls.len().max(1)).unwrap_or(1);
    for url in peer_urls {
        match UnidentifiedPeer::new(network, std::slice::from_ref(url), tls, share)?.describe().await {
            Ok(found) if !found.members.is_empty() => return Ok(found),
            Ok(found) => without_members = Some(found),
            Err(error) => {
                last = format!("{url}: {}", error.text);
                silent |= error.silent;
            }
        }
    }
    without_members.ok_or(DiscoverError::NoAnswer { last, silent })
}

impl From<codec::MemberRecord> for Member {
    fn from(record: codec::MemberRecord) -> Member {
        let codec::MemberRecord { id, name, peer_urls, client_urls, is_learner } = record;
        Member { id, name, peer_urls, client_urls, is_learner }
    }
}

impl From<Member> for codec::MemberRecord {
    fn from(member: Member) -> codec::MemberRecord {
        let Member { id, name, peer_urls, client_urls, is_learner } = member;
        codec::MemberRecord { id, name, peer_urls, client_urls, is_learner }
    }
}

impl Peers {
    /// Asks the leader for the index that this member must have applied before it serves a read. `vote` is this
    /// member's last vote, if it is certain.
    pub(crate) async fn read_index(
        &self,
        leader: u64,
        node: &Node,
        vote: Option<&Vote>,
        timeout: Duration,
    ) -> Result<u64, AskError> {
        let link = self.link(leader, node)?;
        let mut client = link.control.clone();
        let request = link.request(frame(codec::read_request_bytes(vote)));
        let answered = tokio::time::timeout(timeout, client.read_index(request))
            .await
            .map_err(|_| AskError::TimedOut)?;
        let response = answered.map_err(|status| AskError::Refused(status.message().to_owned()))?;
        Ok(codec::read_index(response.into_inner().payload)?)
    }

    /// Sends a heartbeat. Returns whether the member followed this vote's leader at some time after the call.
    pub(crate) async fn confirms(&self, id: u64, node: &Node, vote: Vote, tasks: &Tasks) -> bool {
        let Ok(link) = self.link(id, node) else { return false };
        let Ok(permit) = link.confirmations.clone().acquire_owned().await else { return false };
        let heartbeat = AppendRequest { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() };
        let request = link.request(frame(codec::append_request_bytes(&heartbeat, None)));
        // In a task, so that the call is not cancelled when others have answered first: HTTP/2 servers close a
        // connection on which many calls are cancelled.
        let call = tasks.spawn_with_result("confirmation of leadership", async move {
            let _permit = permit;
            let answer = link.control.clone().append_once(request).await;
            answer.is_ok_and(|answer| matches!(codec::append_result(answer.into_inner().payload), Ok(Ok(_))))
        });
        call.await == Ok(true)
    }

    /// Opens a stream of proposals to the leader. Returns the answers, until the first error.
    pub(crate) async fn forward(
        &self,
        leader: u64,
        node: &Node,
        payloads: mpsc::Receiver<Bytes>,
    ) -> Result<BoxStream<'static, Bytes>, AskError> {
        let link = self.link(leader, node)?;
        let payloads = ReceiverStream::new(payloads);
        let opening = async {
            Ok(match link.open(link.ticket(Content::Proposals).await?).await {
                Some(stream) => {
                    let answers = direct::exchange(stream, payloads, link.connector.dead_after());
                    tokio_stream::StreamExt::map_while(answers, Result::ok).boxed()
                }
                None => {
                    let request = link.request(payloads.map(frame));
                    self::payloads(link.data.clone().forward(request).await?.into_inner()).boxed()
                }
            })
        };
        // Up to five round trips: the ticket, TCP, TLS and the ticket again.
        let timeout = 3 * self.answer_timeout;
        let opened = tokio::time::timeout(timeout, opening).await.map_err(|_| AskError::TimedOut)?;
        opened.map_err(|status: tonic::Status| AskError::Refused(status.message().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::Environment;

    /// A member that neither answers nor refuses may still be running: it may be frozen, starting, or using another
    /// protocol.
    #[tokio::test]
    async fn only_a_closed_port_says_that_nobody_is_there() {
        let network = Environment::system().network;
        let ask = async |port: u16| {
            let urls = [format!("http://127.0.0.1:{port}")];
            match discover(&network, &urls, None, Duration::from_secs(2)).await {
                Err(DiscoverError::NoAnswer { silent, .. }) => silent,
                other => panic!("{other:?}"),
            }
        };
        let frozen = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(ask(frozen.local_addr().unwrap().port()).await, "the kernel accepts, nobody answers");
        let breaking = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = breaking.local_addr().unwrap().port();
        let serving = tokio::spawn(async move { while breaking.accept().await.is_ok() {} });
        assert!(ask(port).await, "each connection breaks");
        serving.abort();
        let _ended = serving.await;
        drop(frozen);
        assert!(!ask(port).await, "nobody listens");
    }
}
