//! Leader election with a simulated clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::fake::{Fake, Outage};

struct Candidate {
    leading: watch::Receiver<bool>,
    shutdown: CancellationToken,
    task: tokio::task::JoinHandle<()>,
}

fn config(identity: &str) -> LeaderConfig {
    LeaderConfig::new("kube-system", "scheduler", identity)
}

/// Starts a candidate. The test fails if two lead at the same time.
fn candidate(fake: &Fake, identity: &str, leaders: &Arc<AtomicUsize>) -> Candidate {
    candidate_with(fake, config(identity), leaders)
}

fn candidate_with(fake: &Fake, config: LeaderConfig, leaders: &Arc<AtomicUsize>) -> Candidate {
    let elector = LeaderElector::new(&fake.client(), config);
    let (leading, shutdown, leaders) = (elector.leading(), CancellationToken::new(), leaders.clone());
    let token = shutdown.clone();
    let task = tokio::spawn(elector.run(token, move |term| {
        let leaders = leaders.clone();
        async move {
            assert_eq!(leaders.fetch_add(1, Ordering::SeqCst), 0, "two leaders");
            term.ended().cancelled().await;
            leaders.fetch_sub(1, Ordering::SeqCst);
            Handover::ReleaseLease
        }
    }));
    Candidate { leading, shutdown, task }
}

async fn becomes(candidate: &mut Candidate, leading: bool) -> Duration {
    let start = Instant::now();
    let reached = candidate.leading.wait_for(|now| *now == leading);
    tokio::time::timeout(Duration::from_secs(120), reached).await.expect("in time").unwrap();
    start.elapsed()
}

fn lease(fake: &Fake) -> Value {
    fake.objects().pop().unwrap()["spec"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_process_that_is_alone_succeeds_its_predecessor_at_once() {
    let fake = Fake::new();
    for (name, waits) in [("m1", false), ("m1", false), ("m2", true)] {
        // The predecessor is killed: nobody counts it out.
        let mut next = candidate_with(&fake, config(name).alone(), &Arc::default());
        assert_eq!(becomes(&mut next, true).await > Duration::from_secs(1), waits, "{name}");
        next.task.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_candidate_leads_and_keeps_its_lease() {
    let (fake, leaders) = (Fake::new(), Arc::default());
    let mut one = candidate(&fake, "one", &leaders);
    becomes(&mut one, true).await;
    let mut two = candidate(&fake, "two", &leaders);
    let first = lease(&fake);
    assert!(first["holderIdentity"].as_str().unwrap().starts_with("one_"), "{first}");
    assert_eq!(first["leaseDurationSeconds"], 15);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(*one.leading.borrow() && !*two.leading.borrow());
    let later = lease(&fake);
    assert_eq!((&later["leaseTransitions"], &later["acquireTime"]), (&json!(0), &first["acquireTime"]));

    // at shutdown the leader releases the lease
    one.shutdown.cancel();
    one.task.await.unwrap();
    assert_eq!(lease(&fake)["holderIdentity"], "");
    assert!(becomes(&mut two, true).await < Duration::from_secs(5));
    assert!(lease(&fake)["holderIdentity"].as_str().unwrap().starts_with("two_"));
    assert_eq!(lease(&fake)["leaseTransitions"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_dead_leaders_lease_expires() {
    let (fake, leaders) = (Fake::new(), Arc::<AtomicUsize>::default());
    let mut one = candidate(&fake, "one", &leaders);
    becomes(&mut one, true).await;
    let mut two = candidate(&fake, "two", &leaders);
    tokio::time::sleep(Duration::from_secs(30)).await;
    one.task.abort();
    leaders.store(0, Ordering::SeqCst);
    let took = becomes(&mut two, true).await;
    assert!(took > Duration::from_secs(12) && took < Duration::from_secs(21), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_renew_stops_before_another_starts() {
    for outage in [Outage::Before, Outage::After] {
        let (fake, leaders) = (Fake::new(), Arc::default());
        let mut one = candidate(&fake, "one", &leaders);
        becomes(&mut one, true).await;
        fake.set_outage(outage);
        let took = becomes(&mut one, false).await;
        assert!(took <= Duration::from_secs(13), "{took:?}");
        let mut two = candidate(&fake, "two", &leaders);
        tokio::time::sleep(Duration::from_secs(60)).await;
        fake.set_outage(Outage::None);
        tokio::select! {
            _ = becomes(&mut one, true) => {}
            _ = becomes(&mut two, true) => {}
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_ne!(*one.leading.borrow(), *two.leading.borrow());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_lease_was_taken_stops() {
    let (fake, leaders) = (Fake::new(), Arc::default());
    let mut one = candidate(&fake, "one", &leaders);
    becomes(&mut one, true).await;
    let mut stolen = fake.objects().pop().unwrap();
    stolen["spec"]["holderIdentity"] = json!("thief");
    let api = fake.client().api("coordination.k8s.io", "v1", "leases");
    api.update(&stolen).await.unwrap();
    assert!(becomes(&mut one, false).await < Duration::from_secs(5));
}

/// Requests of the former process may still be in flight.
#[tokio::test(start_paused = true)]
async fn a_restarted_process_waits_until_the_lease_of_its_predecessor_expires() {
    let (fake, leaders) = (Fake::new(), Arc::<AtomicUsize>::default());
    let mut former = candidate(&fake, "one", &leaders);
    becomes(&mut former, true).await;
    former.task.abort();
    leaders.store(0, Ordering::SeqCst);
    let mut restarted = candidate(&fake, "one", &leaders);
    let took = becomes(&mut restarted, true).await;
    assert!(took > Duration::from_secs(15) && took < Duration::from_secs(21), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_expires_if_a_request_of_the_term_may_still_take_effect() {
    let (fake, leaders) = (Fake::new(), Arc::<AtomicUsize>::default());
    let elector = LeaderElector::new(&fake.client(), LeaderConfig::new("kube-system", "scheduler", "one"));
    let (mut leading, shutdown) = (elector.leading(), CancellationToken::new());
    let task = tokio::spawn(elector.run(shutdown.clone(), async |term: Term| {
        term.ended().cancelled().await;
        Handover::LetLeaseExpire
    }));
    leading.wait_for(|leading| *leading).await.unwrap();
    shutdown.cancel();
    task.await.unwrap();
    let mut two = candidate(&fake, "two", &leaders);
    let took = becomes(&mut two, true).await;
    assert!(took > Duration::from_secs(15) && took < Duration::from_secs(21), "{took:?}");
}

/// Simulates a process that SIGSTOP suspends: time passes and none of its tasks runs.
#[tokio::test(start_paused = true)]
async fn a_suspended_leader_detects_that_its_lease_has_expired() {
    let fake = Fake::new();
    let elector = LeaderElector::new(&fake.client(), LeaderConfig::new("kube-system", "scheduler", "one"));
    let (terms, mut begun) = tokio::sync::mpsc::unbounded_channel();
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(elector.run(shutdown.clone(), move |term: Term| {
        terms.send(term.clone()).unwrap();
        async move {
            term.ended().cancelled().await;
            Handover::ReleaseLease
        }
    }));
    let term = begun.recv().await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(term.holds(), "it is renewed");
    // Other tasks run only while this one awaits.
    let before = Instant::now();
    let frozen = async {
        tokio::time::advance(Duration::from_secs(11)).await;
    };
    tokio::pin!(frozen);
    let held = std::future::poll_fn(|context| {
        let _moved = frozen.as_mut().poll(context);
        std::task::Poll::Ready(term.holds())
    })
    .await;
    assert!(before.elapsed() >= Duration::from_secs(11));
    assert!(!held && !term.ended().is_cancelled());
    shutdown.cancel();
    task.await.unwrap();
}
