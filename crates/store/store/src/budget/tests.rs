//! The rules of the budget, on a clock that the tests move.

use std::pin::pin;

use futures_util::{FutureExt as _, poll};
use tokio::time::Instant;

use super::*;

const MIB: usize = 1 << 20;

fn budget(limit_mib: usize, state_mib: usize) -> Budget {
    Budget::new(limit_mib * MIB, move || state_mib * MIB)
}

#[tokio::test(start_paused = true)]
async fn requests_wait_in_order_until_the_bytes_of_an_answer_are_dropped() {
    let budget = budget(80, 0);
    let sent = budget.reserve(60 * MIB).await.unwrap().attach(vec![1, 2]);
    let (mut large, mut later) = (pin!(budget.reserve(60 * MIB)), pin!(budget.reserve(MIB)));
    assert!(poll!(&mut large).is_pending() && poll!(&mut later).is_pending());
    assert!(budget.reserve(100_000).now_or_never().unwrap().is_ok(), "a small one passes");
    let rest = sent.slice(1..);
    drop(sent);
    assert!(poll!(&mut large).is_pending());
    drop(rest);
    let held = (large.await.unwrap(), later.await.unwrap());
    assert_eq!(budget.usage().reserved_bytes, 61 * MIB);
    drop(held);
    assert_eq!((budget.usage().reserved_bytes, budget.usage().refusals), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_request_is_refused_after_a_short_wait_or_at_once_if_it_can_never_fit() {
    let (budget, begin) = (budget(80, 0), Instant::now());
    assert!(budget.reserve(71 * MIB).await.is_err());
    assert_eq!(begin.elapsed(), Duration::ZERO);
    let _held = budget.reserve(70 * MIB).await.unwrap();
    assert_eq!(budget.reserve(MIB).await.err(), Some(OverBudget { size_bytes: MIB, free_bytes: 0 }));
    assert_eq!((begin.elapsed(), budget.usage().refusals), (WAIT_MAX, 2));
    assert!(budget.try_reserve(SMALL_BYTES_MAX).is_ok(), "an eighth is left for small ones");
}

#[test]
fn the_state_takes_its_part_first_and_does_not_grow_beyond_the_budget() {
    assert!(budget(80, 40).try_reserve(35 * MIB).is_ok() && budget(80, 40).try_reserve(36 * MIB).is_err());
    assert!(budget(80, 79).admit_write(100, true).is_ok());
    let full = budget(80, 500);
    assert!(full.admit_write(100, true).is_err());
    assert!(full.admit_write(100, false).is_ok() && full.try_reserve(17 * MIB).is_ok());
}

#[test]
fn neither_unread_events_nor_unread_answers_take_the_room_of_writes() {
    let budget = budget(80, 0);
    let mut events = Vec::new();
    while budget.has_room_for_events() {
        events.push(budget.charge_events(MIB));
    }
    assert_eq!(events.len(), 61);
    assert!(budget.admit_write(3 * MIB, true).is_ok() && !budget.try_grow(&mut budget.charge(0), 1));
    events.clear();
    let _answers = budget.try_reserve(70 * MIB).unwrap();
    assert!(budget.admit_write(3 * MIB, true).is_ok() && budget.has_room_for_events());
}
