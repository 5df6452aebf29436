//! Renews the Leases of simulated nodes, one after the other, at an even pace.
//!
//! Invariant: a failed node does not renew its Lease.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::corev1::Node;
use futures_util::stream::{self, StreamExt as _};
use parking_lot::Mutex;
use reconciler::prelude::*;
use tokio::time::Instant;

use crate::leases::renew_or_warn;
use crate::nodes::{REQUESTS_AT_ONCE, is_running};

/// The Leases of this time are renewed together, so that the store writes them with few syncs.
const TICK_MS: u64 = 100;

/// Has one key.
pub(crate) struct Heartbeats {
    count: u32,
    /// Names and uids.
    nodes: BTreeMap<Arc<str>, Arc<str>>,
    last: Mutex<Option<Renewal>>,
}

struct Renewal {
    name: Arc<str>,
    /// When its turn was, on the clock of `Now::ms`.
    due_ms: f64,
}

/// How often each Lease is renewed.
fn period_ms(nodes: usize) -> f64 {
    match nodes {
        ..=100 => 10_000.0,
        101..=20_000 => 20_000.0,
        _ => 30_000.0,
    }
}

impl Heartbeats {
    pub(crate) fn new(count: u32) -> Heartbeats {
        Heartbeats { count, nodes: BTreeMap::new(), last: Mutex::default() }
    }

    /// The nodes whose turn has come, and the time until the next ones.
    #[expect(clippy::cast_precision_loss, reason = "times and numbers of nodes are small")]
    fn take_due(&self, now_ms: u64) -> (Vec<(Arc<str>, Arc<str>)>, Duration) {
        let (now_ms, period_ms) = (now_ms as f64, period_ms(self.nodes.len()));
        let step_ms = period_ms / self.nodes.len().max(1) as f64;
        let mut last = self.last.lock();
        let last = last.get_or_insert_with(|| Renewal { name: "".into(), due_ms: now_ms - step_ms });
        // After a stall, one round makes up for all.
        last.due_ms = last.due_ms.max(now_ms - period_ms);
        let after = self.nodes.range((Bound::Excluded(last.name.clone()), Bound::Unbounded));
        let mut due = Vec::new();
        for (name, uid) in after.chain(&self.nodes).take(self.nodes.len()) {
            if last.due_ms + step_ms > now_ms + 1.0 {
                break;
            }
            *last = Renewal { name: name.clone(), due_ms: last.due_ms + step_ms };
            due.push((name.clone(), uid.clone()));
        }
        // At most a second, because new nodes shorten the step.
        let pause_ms = (last.due_ms + step_ms - now_ms).clamp(TICK_MS as f64, 1000.0);
        (due, Duration::from_secs_f64(pause_ms / 1000.0))
    }
}

impl Controller for Heartbeats {
    fn name(&self) -> &'static str {
        "simulated-heartbeats"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Node]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let meta = change.meta();
        if !change.new.is_some_and(|node| is_running(self.count, Node::of(node))) {
            self.nodes.remove(meta.name());
            return;
        }
        // The first node starts the timer, which then repeats.
        keys.extend(self.nodes.is_empty().then(|| Key::new("", "")));
        self.nodes.insert(meta.name().into(), meta.uid().into());
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        if self.nodes.is_empty() {
            return Plan::default();
        }
        let (due, pause) = self.take_due(context.now.ms);
        Action::live("renew leases", move |client| async move {
            let began = Instant::now();
            let renew = move |(name, uid): (Arc<str>, Arc<str>)| renew_or_warn(client.clone(), name, uid);
            stream::iter(due).for_each_concurrent(REQUESTS_AT_ONCE, renew).await;
            Ok(After::Time(pause.saturating_sub(began.elapsed())))
        })
        .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lease_is_renewed_once_in_a_period_and_few_at_a_time() {
        for (count, period_ms, at_once_max) in [(3, 10_000, 1), (5_000, 20_000, 26), (100_000, 30_000, 340)] {
            let nodes = (0..count).map(|number| (format!("n{number}").into(), "".into())).collect();
            let heartbeats = Heartbeats { nodes, ..Heartbeats::new(0) };
            let (mut now_ms, mut renewed_ms) = (0, BTreeMap::new());
            while now_ms < period_ms * 3 / 2 {
                let (due, pause) = heartbeats.take_due(now_ms);
                assert!(due.len() <= at_once_max, "{} of {count}", due.len());
                for before_ms in due.into_iter().filter_map(|(name, _)| renewed_ms.insert(name, now_ms)) {
                    assert!((now_ms - before_ms).abs_diff(period_ms) <= 2 * TICK_MS);
                }
                now_ms += u64::try_from(pause.as_millis()).unwrap();
            }
            assert_eq!(renewed_ms.len(), count);
        }
    }
}
