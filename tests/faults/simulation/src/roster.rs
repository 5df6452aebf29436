//! The member list as operators and clients see it, and orders of operators for machines.
//!
//! Invariants: a run whose member list does not change always sees the first list. The operator (operator.rs) and the
//! run (run/machines.rs) communicate only through this file. Not here: the list that the cluster reports.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;

/// An order for a machine, given by its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Starts a new machine that joins the members on `others`.
    Start { number: usize, others: Vec<usize> },
    /// Switches the machine off for ever.
    Retire { number: usize },
    /// Destroys the machine and its disk, although it is a member.
    Destroy { number: usize },
    /// Replaces the disk by an empty one. The machine returns as the same member.
    Empty { number: usize, others: Vec<usize> },
}

#[derive(Default)]
pub(crate) struct Roster {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Voters that clients may use, in ascending order.
    live: Vec<usize>,
    /// Number of calls that asked for any of them.
    asked: usize,
    changes: u64,
    orders: VecDeque<Order>,
    stopping: bool,
    /// Number of operators that still change members or users.
    busy: usize,
    /// Machines whose disks lack data.
    lost: BTreeSet<usize>,
    ever_lost: BTreeSet<usize>,
    /// Machine numbers by member id.
    numbers: BTreeMap<u64, usize>,
    /// Machines that may lose data now. A majority still keeps every acknowledged entry.
    may_lose: BTreeSet<usize>,
    destroyed: BTreeSet<usize>,
    /// Machines of removed members.
    removed: BTreeSet<usize>,
    /// Machines that were switched off for ever.
    gone: BTreeSet<usize>,
}

impl Roster {
    /// `operators` is the number of tasks that will call `set_idle`.
    pub(crate) fn new(members: usize, operators: usize) -> Roster {
        let inner = Inner { live: (0..members).collect(), busy: operators, ..Inner::default() };
        Roster { inner: Mutex::new(inner) }
    }

    /// The machine for a client that uses `at` and began with `first`. A client keeps its machine as long as possible.
    pub(crate) fn stay(&self, at: usize, first: usize) -> usize {
        let inner = self.inner.lock();
        match inner.live.contains(&at) || inner.live.is_empty() {
            true => at,
            false => inner.live[first % inner.live.len()],
        }
    }

    /// The machine for a client, so that the clients are spread evenly over the voters.
    pub(crate) fn spread(&self, client: usize) -> usize {
        let inner = self.inner.lock();
        inner.live[client % inner.live.len()]
    }

    /// The machine of this number. Once the list has changed, returns the voters in turn instead.
    pub(crate) fn any(&self, drawn: usize) -> usize {
        let mut inner = self.inner.lock();
        if inner.changes == 0 || inner.live.is_empty() {
            return drawn;
        }
        inner.asked += 1;
        inner.live[(drawn + inner.asked) % inner.live.len()]
    }

    pub(crate) fn live(&self) -> Vec<usize> {
        self.inner.lock().live.clone()
    }

    pub(crate) fn set_live(&self, live: Vec<usize>) {
        let mut inner = self.inner.lock();
        if inner.live != live && !live.is_empty() {
            inner.live = live;
            inner.changes += 1;
        }
    }

    pub(crate) fn order(&self, order: Order) {
        self.inner.lock().orders.push_back(order);
    }

    pub(crate) fn next_order(&self) -> Option<Order> {
        self.inner.lock().orders.pop_front()
    }

    pub(crate) fn stopping(&self) -> bool {
        self.inner.lock().stopping
    }

    pub(crate) fn stop(&self) {
        self.inner.lock().stopping = true;
    }

    pub(crate) fn is_idle(&self) -> bool {
        let inner = self.inner.lock();
        inner.busy == 0 && inner.orders.is_empty()
    }

    pub(crate) fn set_idle(&self) {
        let mut inner = self.inner.lock();
        inner.busy = inner.busy.saturating_sub(1);
    }

    pub(crate) fn set_losses(&self, lost: BTreeSet<usize>, may_lose: BTreeSet<usize>) {
        let mut inner = self.inner.lock();
        inner.ever_lost.extend(lost.iter().copied());
        inner.lost = lost;
        inner.may_lose = may_lose;
    }

    pub(crate) fn set_numbers(&self, numbers: BTreeMap<u64, usize>) {
        self.inner.lock().numbers = numbers;
    }

    pub(crate) fn number_of(&self, member_id: u64) -> Option<usize> {
        self.inner.lock().numbers.get(&member_id).copied()
    }

    pub(crate) fn is_lost(&self, number: usize) -> bool {
        self.inner.lock().lost.contains(&number)
    }

    pub(crate) fn was_lost(&self, number: usize) -> bool {
        self.inner.lock().ever_lost.contains(&number)
    }

    pub(crate) fn is_anything_lost(&self) -> bool {
        !self.inner.lock().lost.is_empty()
    }

    pub(crate) fn may_lose(&self, number: usize) -> bool {
        self.inner.lock().may_lose.contains(&number)
    }

    pub(crate) fn note_destroyed(&self, number: usize) {
        self.inner.lock().destroyed.insert(number);
    }

    pub(crate) fn is_destroyed(&self, number: usize) -> bool {
        self.inner.lock().destroyed.contains(&number)
    }

    pub(crate) fn note_removed(&self, number: usize) {
        self.inner.lock().removed.insert(number);
    }

    pub(crate) fn is_removed(&self, number: usize) -> bool {
        self.inner.lock().removed.contains(&number)
    }

    pub(crate) fn note_gone(&self, number: usize) {
        self.inner.lock().gone.insert(number);
    }

    /// Machines of removed members that still run.
    pub(crate) fn lingering(&self) -> Vec<usize> {
        let inner = self.inner.lock();
        inner.removed.difference(&inner.gone).copied().collect()
    }
}
