//! Orders TLS handshakes when more clients connect than the processors can sign for, as after a restart.
//!
//! client-go dials once for each waiting request, and sends all of them on the first connection that is ready. So the
//! first connection of an address goes before the second one of any other. Clients on the server's own machine go
//! first, because scheduler and controller manager run there, and lose their Leases soonest.
//! Invariant: a turn lasts for one computation. It is never held while the server waits for a client.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// So many handshakes take part in a round of the runtime's tasks. The other tasks serve clients that are connected.
const TURNS: usize = 16;

#[derive(Clone, Default)]
pub(super) struct Order(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Includes connections that still wait for their handshake.
    connections: HashMap<IpAddr, usize>,
    arrivals: u64,
    waiting: BTreeMap<Place, oneshot::Sender<()>>,
    turns: usize,
}

/// The smallest one goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The number of this connection among those of its address; 0 on the server's own machine.
    rank: usize,
    arrival: u64,
}

/// Counts as a connection of its address until it is dropped.
pub(super) struct Ticket {
    handshakes: Order,
    address: IpAddr,
    place: Place,
}

/// Waits for a turn, or has it.
pub(super) struct Turn<'a>(&'a Ticket);

impl Order {
    pub(super) fn ticket(&self, address: IpAddr, own_address: Option<IpAddr>) -> Ticket {
        let mut state = self.0.lock();
        let connections = state.connections.entry(address).or_default();
        *connections += 1;
        let rank = if own_address == Some(address) { 0 } else { *connections };

        state.arrivals += 1;
        Ticket { handshakes: self.clone(), address, place: Place { rank, arrival: state.arrivals } }
    }
}

impl Ticket {
    pub(super) async fn turn(&self) -> Turn<'_> {
        let (sender, granted) = oneshot::channel();
        {
            let mut state = self.handshakes.0.lock();
            state.waiting.insert(self.place, sender);
            state.grant();
        }
        let turn = Turn(self);

        // Without this, every task would get a turn and end it in one step, in the order of arrival.
        tokio::task::yield_now().await;
        // The sender is dropped only with `turn`.
        _ = granted.await;
        turn
    }
}

impl State {
    fn grant(&mut self) {
        if self.turns < TURNS
            && let Some((_, next)) = self.waiting.pop_first()
        {
            self.turns += 1;
            // If it has just given up, its `Turn` passes the turn on.
            _ = next.send(());
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.0.handshakes.0.lock();
        if state.waiting.remove(&self.0.place).is_none() {
            state.turns -= 1;
            state.grant();
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Entry::Occupied(mut connections) = self.handshakes.0.lock().connections.entry(self.address) {
            *connections.get_mut() -= 1;
            if *connections.get() == 0 {
                connections.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    fn ticket(handshakes: &Order, machine: u8) -> Ticket {
        handshakes.ticket([10, 0, 0, machine].into(), Some([10, 0, 0, 0].into()))
    }

    #[tokio::test]
    async fn the_own_machine_goes_first_and_then_each_address_in_turn() {
        let handshakes = Order::default();
        let busy: Vec<Ticket> = (0..TURNS).map(|_| ticket(&handshakes, 9)).collect();
        let mut turns = join_all(busy.iter().map(Ticket::turn)).await;

        let (arrivals, order) = ([1, 1, 1, 2, 2, 0, 3, 0], Mutex::new(Vec::new()));
        let tickets = arrivals.map(|machine| (machine, ticket(&handshakes, machine)));
        let mut all = Box::pin(join_all(tickets.iter().map(async |(machine, ticket)| {
            let _turn = ticket.turn().await;
            order.lock().push(*machine);
        })));
        assert!((&mut all).now_or_never().is_none());

        turns.pop();
        all.await;
        assert_eq!(*order.lock(), [0, 0, 1, 2, 3, 1, 2, 1]);
    }

    #[tokio::test]
    async fn clients_that_give_up_leave_nothing_behind() {
        let handshakes = Order::default();
        let tickets: Vec<Ticket> = (0..100).map(|number| ticket(&handshakes, number % 7)).collect();
        let mut turns: Vec<_> = tickets.iter().map(|ticket| Box::pin(ticket.turn())).collect();
        assert!(turns.iter_mut().all(|turn| turn.now_or_never().is_none()));
        assert_eq!(handshakes.0.lock().waiting.len(), 100 - TURNS);

        drop(turns);
        drop(tickets);
        let state = handshakes.0.lock();
        assert_eq!((state.turns, state.waiting.len(), state.connections.len()), (0, 0, 0));
    }
}
