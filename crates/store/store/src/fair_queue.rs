//! A fair queue for clients' writes, in front of the log.
//!
//! All clients share the log's own queue. To keep it short, at most `IN_FLIGHT_MAX` client writes of about
//! `IN_FLIGHT_SIZE_BYTES_MAX` are in flight. Further writes wait here, in one queue per client, and the clients are
//! served round-robin. So a client with thousands of writes delays another client's write only slightly.
//! Invariants: while there is capacity, a write does not wait and nothing is recorded per client. The number and the
//! bytes of waiting writes are bounded, and a part of both is reserved for clients with few waiting writes. A
//! cancelled write leaves the queue at once. A write refused with "too many requests" was never proposed.
//! Known limit: a cancelled call releases its permit, although its write may still be in the log. So a client can have
//! more writes in flight than its share, up to the limit of the replica.
//! Not here: reads; commands that change neither keys nor leases, which are rare; the member's own writes, which
//! bypass this queue; the limits of the log itself (`replica`).

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use mvcc::Caller;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};
use tonic::Request;

use crate::status::Refusal;

/// Enough to fill the batches of the log, even if a sync or a round trip takes a tenth of a second.
const IN_FLIGHT_MAX: usize = 1024;
/// The last write admitted may exceed this. The log itself buffers far more.
const IN_FLIGHT_SIZE_BYTES_MAX: usize = 64 << 20;
/// Together with the writes in flight, as many as etcd buffers.
const WAITING_MAX: usize = 5000 - IN_FLIGHT_MAX;
const WAITING_SIZE_BYTES_MAX: usize = 256 << 20;
/// Additional capacity for clients with fewer than `FEW_WRITES` waiting writes, of less than `FEW_SIZE_BYTES`.
const RESERVED: usize = 500;
const RESERVED_SIZE_BYTES: usize = 64 << 20;
const FEW_WRITES: usize = 16;
const FEW_SIZE_BYTES: usize = 1 << 20;
/// The part of `RESERVED` that is also open to clients below an equal share of the queue.
const RESERVED_FOR_SHARES: usize = RESERVED / 2;

/// A client's connection, from the request's extensions. As in etcd, the gateway counts as one connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Connection(pub u64);

impl Connection {
    pub(crate) const GATEWAY: Connection = Connection(0);

    /// `None`: the call was made in this process.
    pub(crate) fn of<T>(request: &Request<T>) -> Option<Connection> {
        request.extensions().get().copied()
    }
}

/// Fairness key: the user, otherwise the connection, otherwise this process.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    InProcess,
    Connection(Connection),
    User(String),
}

impl Client {
    pub(crate) fn of(connection: Option<Connection>, caller: &Caller) -> Client {
        match (caller, connection) {
            (Caller::User { name, .. }, _) => Client::User(name.clone()),
            (Caller::Anonymous | Caller::System, Some(connection)) => Client::Connection(connection),
            (Caller::Anonymous | Caller::System, None) => Client::InProcess,
        }
    }
}

/// Permission to have one write in flight, until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    /// `None`: the receiver was already gone, and the permit was taken back.
    state: Option<Arc<Mutex<State>>>,
    size_bytes: usize,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct FairQueue {
    state: Arc<Mutex<State>>,
}

/// Writes wait only while there is no capacity.
#[derive(Debug, Default)]
struct State {
    in_flight: usize,
    in_flight_size_bytes: usize,
    /// The queue of each client with waiting writes. Never empty.
    queues: BTreeMap<Client, ClientQueue>,
    /// Clients with waiting writes, in the order in which they are served.
    rotation: BTreeMap<u64, Client>,
    /// Numbers writes and positions in the rotation, in ascending order.
    next_number: u64,
    waiting_writes: usize,
    size_bytes: usize,
}

#[derive(Debug)]
struct ClientQueue {
    /// The client's position in the rotation.
    position: u64,
    writes: BTreeMap<u64, WaitingWrite>,
    size_bytes: usize,
}

#[derive(Debug)]
struct WaitingWrite {
    permit: oneshot::Sender<Permit>,
    size_bytes: usize,
}

/// Removes a write from its queue when the write is admitted or cancelled.
struct QueueEntry<'a> {
    fair_queue: &'a FairQueue,
    client: Client,
    number: u64,
}

impl FairQueue {
    /// Number of waiting writes.
    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().waiting_writes
    }

    /// Waits for a permit. Hold it until the write is answered.
    pub(crate) async fn acquire(
        &self,
        client: Client,
        size_bytes: usize,
        deadline: Instant,
    ) -> Result<Permit, Refusal> {
        let (number, permit) = {
            let mut state = self.state.lock();
            if state.has_room() {
                state.admit(size_bytes);
                return Ok(Permit { state: Some(self.state.clone()), size_bytes });
            }
            state.enqueue(client.clone(), size_bytes)?
        };
        let _entry = QueueEntry { fair_queue: self, client, number };
        let permit = tokio::time::timeout_at(deadline, permit).await;
        permit.map_err(|_| Refusal::TimedOut)?.map_err(|_| Refusal::Stopped)
    }
}

impl State {
    fn has_room(&self) -> bool {
        self.in_flight < IN_FLIGHT_MAX && self.in_flight_size_bytes < IN_FLIGHT_SIZE_BYTES_MAX
    }

    fn admit(&mut self, size_bytes: usize) {
        assert!(self.has_room(), "the writes in flight are limited");
        self.in_flight += 1;
        self.in_flight_size_bytes += size_bytes;
    }

    fn release(&mut self, size_bytes: usize) {
        self.in_flight -= 1;
        self.in_flight_size_bytes -= size_bytes;
        assert!(self.in_flight > 0 || self.in_flight_size_bytes == 0, "a permit gives back what it took");
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    /// Adds a write to the client's queue and returns its number.
    fn enqueue(
        &mut self,
        client: Client,
        size_bytes: usize,
    ) -> Result<(u64, oneshot::Receiver<Permit>), Refusal> {
        let queue = self.queues.get(&client);
        let has_few =
            queue.is_none_or(|queue| queue.writes.len() < FEW_WRITES && queue.size_bytes < FEW_SIZE_BYTES);
        let is_below_share = queue.is_some_and(|queue| queue.writes.len() < WAITING_MAX / self.queues.len());
        let (extra_writes, extra_bytes) = match (has_few, is_below_share) {
            (true, _) => (RESERVED, RESERVED_SIZE_BYTES),
            (false, true) => (RESERVED_FOR_SHARES, 0),
            (false, false) => (0, 0),
        };
        if self.waiting_writes >= WAITING_MAX + extra_writes
            || self.size_bytes + size_bytes > WAITING_SIZE_BYTES_MAX + extra_bytes
        {
            return Err(Refusal::TooManyRequests);
        }
        let (number, position) = (self.number(), self.number());
        let queue = self.queues.entry(client.clone()).or_insert_with(|| {
            self.rotation.insert(position, client);
            ClientQueue { position, writes: BTreeMap::new(), size_bytes: 0 }
        });
        let (permit, receiver) = oneshot::channel();
        queue.writes.insert(number, WaitingWrite { permit, size_bytes });
        queue.size_bytes += size_bytes;
        self.waiting_writes += 1;
        self.size_bytes += size_bytes;
        Ok((number, receiver))
    }

    /// Removes a write. If it was the client's last one, the client leaves the rotation.
    fn remove(&mut self, client: Client, number: u64) -> Option<WaitingWrite> {
        let Entry::Occupied(mut entry) = self.queues.entry(client) else { return None };
        let queue = entry.get_mut();
        let removed = queue.writes.remove(&number)?;
        queue.size_bytes -= removed.size_bytes;
        if queue.writes.is_empty() {
            self.rotation.remove(&queue.position);
            entry.remove();
        }
        self.waiting_writes -= 1;
        self.size_bytes -= removed.size_bytes;
        Some(removed)
    }

    /// Takes the first write of the next client and moves the client to the end of the rotation.
    fn next(&mut self) -> Option<WaitingWrite> {
        let (_, client) = self.rotation.pop_first()?;
        let position = self.number();
        self.rotation.insert(position, client.clone());
        let queue = self.queues.get_mut(&client)?;
        queue.position = position;
        let (&number, _) = queue.writes.first_key_value()?;
        self.remove(client, number)
    }
}

impl Drop for Permit {
    /// Admits the next write, or several if there is capacity.
    fn drop(&mut self) {
        let Some(state) = self.state.take() else { return };
        let mut locked = state.lock();
        locked.release(self.size_bytes);
        while locked.has_room()
            && let Some(WaitingWrite { permit, size_bytes }) = locked.next()
        {
            locked.admit(size_bytes);
            // If the receiver is dropped right now, on another thread, its `QueueEntry` waits for this lock.
            if let Err(mut unclaimed) = permit.send(Permit { state: Some(state.clone()), size_bytes }) {
                unclaimed.state = None;
                locked.release(size_bytes);
            }
        }
    }
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let client = std::mem::replace(&mut self.client, Client::InProcess);
        let _given_up = self.fair_queue.state.lock().remove(client, self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::Pin, time::Duration};

    use futures_util::FutureExt as _;

    use super::*;

    fn connection(number: u64) -> Client {
        Client::Connection(Connection(number))
    }

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    /// A queue without free capacity, and the permits of all writes in flight.
    async fn busy() -> (FairQueue, Vec<Permit>) {
        let fair_queue = FairQueue::default();
        let mut taken = Vec::new();
        for _ in 0..IN_FLIGHT_MAX {
            taken.push(fair_queue.acquire(connection(0), 1, later()).await.unwrap());
        }
        (fair_queue, taken)
    }

    type PendingPermit<'a> = Pin<Box<dyn Future<Output = Result<Permit, Refusal>> + 'a>>;

    /// Adds a write that has to wait.
    fn wait(fair_queue: &FairQueue, client: u64, size_bytes: usize) -> PendingPermit<'_> {
        let mut pending = Box::pin(fair_queue.acquire(connection(client), size_bytes, later()));
        assert!(pending.as_mut().now_or_never().is_none(), "has to wait");
        pending
    }

    fn is_refused(fair_queue: &FairQueue, client: u64, size_bytes: usize) -> bool {
        let asked = fair_queue.acquire(connection(client), size_bytes, later()).now_or_never();
        asked.is_some_and(|asked| asked.is_err_and(|refusal| refusal == Refusal::TooManyRequests))
    }

    /// Clients whose writes were admitted meanwhile. `kept` holds their permits.
    fn served<'a>(pending: &mut Vec<(u64, PendingPermit<'a>)>, kept: &mut Vec<Permit>) -> Vec<u64> {
        let mut clients = Vec::new();
        pending.retain_mut(|(client, pending)| match pending.as_mut().now_or_never() {
            Some(permit) => {
                kept.push(permit.unwrap());
                clients.push(*client);
                false
            }
            None => true,
        });
        clients
    }

    #[tokio::test]
    async fn clients_are_served_round_robin_whatever_their_number_of_writes() {
        let (fair_queue, mut taken) = busy().await;
        let mut kept = Vec::new();
        let mut waiting: Vec<_> =
            [1, 1, 1, 1, 2, 2, 3].into_iter().map(|client| (client, wait(&fair_queue, client, 1))).collect();
        assert_eq!(fair_queue.waiting(), 7);
        for expected in [1, 2, 3, 1, 2, 1, 1] {
            drop(taken.pop());
            assert_eq!(served(&mut waiting, &mut kept), [expected]);
        }
        assert_eq!(fair_queue.waiting(), 0);
    }

    #[tokio::test]
    async fn a_client_that_fills_the_queue_leaves_capacity_for_others() {
        let (fair_queue, taken) = busy().await;
        let full: Vec<_> = (0..WAITING_MAX).map(|_| wait(&fair_queue, 1, 1)).collect();
        assert!(is_refused(&fair_queue, 1, 1));
        let others: Vec<_> = (0..RESERVED_FOR_SHARES).map(|_| wait(&fair_queue, 2, 1)).collect();
        assert!(is_refused(&fair_queue, 2, 1));
        let few: Vec<_> = (0..FEW_WRITES).map(|_| wait(&fair_queue, 3, 1)).collect();
        assert!(is_refused(&fair_queue, 3, 1));
        drop((full, others, few, taken));
        assert_eq!(fair_queue.state.lock().in_flight, 0);
        assert_eq!(fair_queue.state.lock().in_flight_size_bytes, 0);
    }

    #[tokio::test]
    async fn a_client_that_fills_the_queue_with_bytes_leaves_capacity_for_others() {
        let (fair_queue, _taken) = busy().await;
        let _full = wait(&fair_queue, 1, WAITING_SIZE_BYTES_MAX);
        assert!(is_refused(&fair_queue, 1, 1));
        let _other = wait(&fair_queue, 2, FEW_SIZE_BYTES);
        assert!(is_refused(&fair_queue, 2, 1), "few writes, but too many bytes");
        assert!(is_refused(&fair_queue, 3, RESERVED_SIZE_BYTES), "the reserved capacity is bounded too");
    }

    #[tokio::test]
    async fn a_cancelled_write_leaves_the_queue_and_costs_its_client_no_permit() {
        let (fair_queue, mut taken) = busy().await;
        let full: Vec<_> = (0..WAITING_MAX).map(|_| wait(&fair_queue, 1, 1)).collect();
        drop(full);
        assert_eq!(fair_queue.waiting(), 0);
        let (gone, mut kept) = (wait(&fair_queue, 1, 1), Vec::new());
        let mut waiting = vec![(2, wait(&fair_queue, 2, 1)), (1, wait(&fair_queue, 1, 1))];
        drop(gone);
        for expected in [1, 2] {
            drop(taken.pop());
            assert_eq!(served(&mut waiting, &mut kept), [expected]);
        }
        // After its last write is cancelled, a client rejoins at the end of the rotation.
        drop(wait(&fair_queue, 1, 1));
        let mut waiting = vec![(2, wait(&fair_queue, 2, 1)), (1, wait(&fair_queue, 1, 1))];
        for expected in [2, 1] {
            drop(taken.pop());
            assert_eq!(served(&mut waiting, &mut kept), [expected]);
        }
        assert_eq!(fair_queue.waiting(), 0);
    }

    #[tokio::test]
    async fn large_writes_run_alone_and_make_room_for_many_small_ones() {
        let fair_queue = FairQueue::default();
        let large = fair_queue.acquire(connection(1), 2 * IN_FLIGHT_SIZE_BYTES_MAX, later()).await.unwrap();
        let mut kept = Vec::new();
        let mut waiting = vec![
            (1, wait(&fair_queue, 1, IN_FLIGHT_SIZE_BYTES_MAX)),
            (2, wait(&fair_queue, 2, 1)),
            (3, wait(&fair_queue, 3, 1)),
        ];
        // A large write is admitted if no other one is in flight, whatever its size.
        drop(large);
        assert_eq!(served(&mut waiting, &mut kept), [1]);
        drop(kept.pop());
        assert_eq!(served(&mut waiting, &mut kept), [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_write_fails_at_its_deadline() {
        let (fair_queue, _taken) = busy().await;
        assert_eq!(fair_queue.acquire(connection(1), 1, later()).await.map(drop), Err(Refusal::TimedOut));
        assert_eq!(fair_queue.waiting(), 0);
    }
}
