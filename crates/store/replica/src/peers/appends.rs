//! The leader's append requests to one follower.
//!
//! openraft sends a follower each new commit index at once, in a request without entries. If writes follow each other
//! closely, the request with the next entries contains that index, too, and the separate one only costs both members
//! time. So the leader holds it back for a moment, unless the follower needs the index: for a proposal of its own
//! clients, or for a linearizable read.
//!
//! A follower that waits for its own proposals hears what the leader has on disk, and need not wait for the commit
//! index (follower_commit.rs).

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::Fuse;
use futures_util::{Stream, StreamExt, stream};
use openraft::EntryPayload as RaftPayload;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::codec;
use crate::follower_commit::AdvertisedDurableIndex;
use crate::raft_types::*;

/// The leader expects more entries soon if the last two requests with entries were less than this apart. It holds a
/// commit index back for this long at most.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(2);

pub(super) struct Follower {
    pub id: u64,
    /// Notified when the follower needs the commit index.
    pub commit_wanted: Arc<Notify>,
    /// Only a direct stream carries what the leader has on disk.
    pub has_direct_stream: bool,
}

struct Appends<S> {
    input: Fuse<S>,
    follower: Follower,
    /// The index after the last entry on the leader's disk.
    stored_next: watch::Receiver<u64>,
    advertised: Arc<AdvertisedDurableIndex>,
    sent: Sent,
}

/// What the follower has got.
struct Sent {
    /// The last request, without its entries, and the last entry.
    last: Option<AppendRequest>,
    /// The first entry of the leader's term.
    first_of_term: Option<u64>,
    /// The first and the last entry that the follower proposed and cannot know to be committed.
    own: Option<(u64, u64)>,
    /// When the last entries were sent, and the time between them and those before.
    last_entries: Option<Instant>,
    pause: Duration,
}

/// Returns the requests with the last entry on the leader's disk, if the follower should hear of it.
pub(super) fn appends<S>(
    input: S,
    follower: Follower,
    stored_next: watch::Receiver<u64>,
    advertised: Arc<AdvertisedDurableIndex>,
) -> impl Stream<Item = (AppendRequest, Option<LogId>)> + Send
where
    S: Stream<Item = AppendRequest> + Send + Unpin,
{
    let sent = Sent { last: None, first_of_term: None, own: None, last_entries: None, pause: Duration::MAX };
    let appends = Appends { input: input.fuse(), follower, stored_next, advertised, sent };
    stream::unfold(appends, |mut appends| async move { Some((appends.next().await?, appends)) })
}

impl<S: Stream<Item = AppendRequest> + Unpin> Appends<S> {
    async fn next(&mut self) -> Option<(AppendRequest, Option<LogId>)> {
        let advertises = self.sent.own.is_some() && self.advertises();
        let mut request = tokio::select! {
            biased;
            next = self.input.next() => next?,
            Ok(()) = stored(&mut self.stored_next, &self.sent), if advertises => {
                let repeated = self.sent.last.clone()?;
                return Some(self.send(repeated));
            }
        };
        let deadline = Instant::now() + COMMIT_DELAY_MAX;
        while self.sent.can_wait(&request) {
            tokio::select! {
                biased;
                next = self.input.next() => match next {
                    Some(next) => request = next,
                    None => break,
                },
                () = self.follower.commit_wanted.notified() => break,
                () = tokio::time::sleep_until(deadline) => break,
            }
        }
        Some(self.send(request))
    }

    fn send(&mut self, request: AppendRequest) -> (AppendRequest, Option<LogId>) {
        self.sent.add(&request, self.follower.id);
        let stored =
            if self.advertises() { self.sent.durable_to_advertise(*self.stored_next.borrow()) } else { None };
        if let Some(stored) = stored {
            assert!(Some(stored) <= request.last_log_id(), "{stored} is advertised before it is sent");
            self.advertised.add(stored);
            self.sent.knows_committed(stored.index);
        }
        (request, stored)
    }

    fn advertises(&self) -> bool {
        self.follower.has_direct_stream && self.advertised.is_useful()
    }
}

/// Resolves when the leader has something on disk that the follower waits for.
async fn stored(next: &mut watch::Receiver<u64>, sent: &Sent) -> Result<(), watch::error::RecvError> {
    next.wait_for(|next| sent.durable_to_advertise(*next).is_some()).await.map(drop)
}

impl Sent {
    fn can_wait(&self, request: &AppendRequest) -> bool {
        let committed = request.leader_commit.map_or(0, |id| id.index);
        let is_own = self.own.is_some_and(|(first, _)| first <= committed);
        request.entries.is_empty() && self.pause < COMMIT_DELAY_MAX && !is_own
    }

    fn add(&mut self, request: &AppendRequest, follower: u64) {
        self.knows_committed(request.leader_commit.map_or(0, |id| id.index));
        for entry in &request.entries {
            let index = entry.log_id.index;
            if self.first_of_term.is_none() && entry.log_id.leader_id.term == request.vote.leader_id.term {
                self.first_of_term = Some(index);
            }
            if let RaftPayload::Normal(payload) = &entry.payload
                && codec::proposer(payload) == Some(follower)
            {
                self.own = Some((self.own.map_or(index, |(first, _)| first), index));
            }
        }
        if !request.entries.is_empty() {
            let now = Instant::now();
            self.pause = self.last_entries.replace(now).map_or(Duration::MAX, |last| now - last);
        }
        self.last = Some(AppendRequest {
            vote: request.vote,
            prev_log_id: request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id),
            leader_commit: request.leader_commit,
            entries: Vec::new(),
        });
    }

    fn knows_committed(&mut self, index: u64) {
        self.own =
            self.own.filter(|(_, last)| *last > index).map(|(first, last)| (first.max(index + 1), last));
    }

    /// The last entry that both members have, if the follower waits for it or one before. Only entries of the leader's
    /// own term count.
    fn durable_to_advertise(&self, stored_next: u64) -> Option<LogId> {
        let (last, (own, _)) = (self.last.as_ref()?, self.own?);
        let stored = stored_next.checked_sub(1)?.min(last.prev_log_id?.index);
        (stored >= own.max(self.first_of_term?)).then(|| log_id(last.vote.leader_id.term, stored))
    }
}

#[cfg(test)]
mod tests {
    use mvcc::{Caller, Command, Proposal};
    use openraft::EntryPayload;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    const FOLLOWER: u64 = 2;

    /// The entry `index` if `member` proposed one, and the commit index.
    fn request(member: Option<u64>, index: u64, committed: u64) -> AppendRequest {
        let entry = |member: u64| {
            let mut payload = vec![codec::ENTRY_NORMAL];
            let proposal = Proposal { id: index, member, caller: Caller::System, command: Command::Noop };
            proposal.encode(&mut payload);
            RaftEntry { log_id: log_id(1, index), payload: EntryPayload::Normal(Payload(payload.into())) }
        };
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, index - 1)),
            entries: member.map(entry).into_iter().collect(),
            leader_commit: Some(log_id(1, committed)),
        }
    }

    struct Rig {
        input: mpsc::UnboundedSender<AppendRequest>,
        wanted: Arc<Notify>,
        stored_next: watch::Sender<u64>,
        advertised: Arc<AdvertisedDurableIndex>,
        output: std::pin::Pin<Box<dyn Stream<Item = (AppendRequest, Option<LogId>)> + Send>>,
    }

    impl Rig {
        /// Two entries of the leader's clients have just been sent.
        async fn busy() -> Rig {
            let (input, receiver) = mpsc::unbounded_channel();
            let (wanted, advertised) = (Arc::new(Notify::new()), Arc::new(AdvertisedDurableIndex::default()));
            let follower = Follower { id: FOLLOWER, commit_wanted: wanted.clone(), has_direct_stream: true };
            let (stored_next, receiver_of_stored) = watch::channel(5);
            let output = appends(
                UnboundedReceiverStream::new(receiver),
                follower,
                receiver_of_stored,
                advertised.clone(),
            );
            let mut rig = Rig { input, wanted, stored_next, advertised, output: Box::pin(output) };
            assert_eq!(rig.sends(request(Some(1), 5, 4)).await, (1, 4, Duration::ZERO));
            assert_eq!(rig.sends(request(Some(1), 6, 4)).await, (1, 4, Duration::ZERO));
            rig
        }

        fn offer(&self, request: AppendRequest) {
            self.input.send(request).unwrap();
        }

        /// Number of entries and commit index of the next request, and the time until it is sent.
        async fn next(&mut self) -> (usize, u64, Duration) {
            let begin = Instant::now();
            let (sent, stored) = self.output.next().await.unwrap();
            assert_eq!(stored, None);
            (sent.entries.len(), sent.leader_commit.unwrap().index, begin.elapsed())
        }

        async fn sends(&mut self, request: AppendRequest) -> (usize, u64, Duration) {
            self.offer(request);
            self.next().await
        }

        /// Number of entries of the next request, and the last one on the leader's disk that it names.
        async fn advertises(&mut self) -> (usize, Option<LogId>) {
            let (sent, stored) = self.output.next().await.unwrap();
            (sent.entries.len(), stored)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_hears_when_its_own_proposal_is_on_the_leaders_disk() {
        let mut rig = Rig::busy().await;
        rig.advertised.set_voter_count(3);
        rig.offer(request(Some(FOLLOWER), 7, 4));
        assert_eq!(rig.advertises().await, (1, None));
        rig.stored_next.send_replace(7);
        rig.offer(request(Some(1), 8, 4));
        assert_eq!(rig.advertises().await, (1, None), "not on disk yet");
        rig.stored_next.send_replace(8);
        assert_eq!(rig.advertises().await, (0, Some(log_id(1, 7))));
        assert_eq!(rig.advertised.after(&log_id(1, 4)), Some(7));
        // After that the commit index is not urgent.
        let (entries, _, waited) = rig.sends(request(None, 8, 7)).await;
        assert!(entries == 0 && waited >= COMMIT_DELAY_MAX, "{waited:?}");
        // What is on disk when more entries are sent goes with them, but never more than was sent.
        rig.offer(request(Some(FOLLOWER), 9, 7));
        assert_eq!(rig.advertises().await, (1, None));
        rig.stored_next.send_replace(20);
        rig.offer(request(Some(1), 10, 7));
        assert_eq!(rig.advertises().await, (1, Some(log_id(1, 10))));
        rig.advertised.set_voter_count(5);
        rig.offer(request(Some(FOLLOWER), 11, 7));
        assert_eq!(rig.advertises().await, (1, None), "the two are no majority");
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_goes_with_the_next_entries() {
        let mut rig = Rig::busy().await;
        rig.offer(request(None, 6, 5));
        rig.offer(request(None, 6, 6));
        assert_eq!(rig.sends(request(Some(1), 7, 6)).await, (1, 6, Duration::ZERO));
        let (entries, committed, waited) = rig.sends(request(None, 7, 7)).await;
        assert_eq!((entries, committed), (0, 7));
        assert!(waited >= COMMIT_DELAY_MAX && waited < 2 * COMMIT_DELAY_MAX, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_waits_hears_at_once() {
        let mut rig = Rig::busy().await;
        assert_eq!(rig.sends(request(Some(FOLLOWER), 7, 4)).await, (1, 4, Duration::ZERO));
        assert_eq!(rig.sends(request(Some(1), 8, 4)).await, (1, 4, Duration::ZERO));
        assert_eq!(rig.sends(request(Some(FOLLOWER), 9, 4)).await, (1, 4, Duration::ZERO));
        assert_eq!(rig.sends(request(None, 9, 7)).await, (0, 7, Duration::ZERO), "its own proposal");
        assert_eq!(rig.sends(request(None, 9, 9)).await, (0, 9, Duration::ZERO), "a later one");
        rig.wanted.notify_one();
        assert_eq!(rig.sends(request(None, 9, 9)).await, (0, 9, Duration::ZERO), "a read");
    }

    #[tokio::test(start_paused = true)]
    async fn a_single_write_is_committed_everywhere_at_once() {
        let mut rig = Rig::busy().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(rig.sends(request(Some(1), 7, 6)).await, (1, 6, Duration::ZERO));
        assert_eq!(rig.sends(request(None, 7, 7)).await, (0, 7, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_request_is_sent_before_the_end() {
        let Rig { input, mut output, .. } = Rig::busy().await;
        input.send(request(None, 6, 6)).unwrap();
        drop(input);
        assert_eq!(output.next().await.unwrap().0.leader_commit, Some(log_id(1, 6)));
        assert!(output.next().await.is_none());
    }
}
