//! When and in which order pods are tried.

use serde_json::json;

use super::*;
use crate::testing::parsed;

fn pod(name: &str, priority: i64) -> Arc<Pod> {
    let object = json!({"metadata": {"name": name, "uid": name}, "spec": {"priority": priority}});
    Arc::new(parsed(&object))
}

fn popped(queue: &mut Queue) -> Option<String> {
    queue.pop().map(|attempt| attempt.pod.name.clone())
}

/// A queue in which these pods have been rejected at 0 ms.
fn with_rejected(pods: &[(&str, i64)]) -> Queue {
    let mut queue = Queue::default();
    for (name, priority) in pods {
        queue.update(pod(name, *priority), true, 0);
    }
    for _ in pods {
        let attempt = queue.pop().unwrap();
        queue.unschedulable(&attempt.pod.uid, &["Fit"], false, 0);
    }
    queue
}

#[test]
fn priority_comes_before_time_of_arrival() {
    let mut queue = Queue::default();
    for (name, priority, at_ms) in [("a", 0, 1), ("b", 10, 2), ("c", 0, 3)] {
        queue.update(pod(name, priority), true, at_ms);
    }
    let order: Vec<_> = std::iter::from_fn(|| popped(&mut queue)).collect();
    assert_eq!(order, ["b", "a", "c"]);
}

#[test]
fn a_rejected_pod_waits_for_an_event_and_then_yields_to_pods_that_are_ready() {
    let mut queue = with_rejected(&[("a", 0)]);
    queue.wake(100, |_, _| false);
    assert!(!queue.has_ready());
    assert_eq!(popped(&mut queue), None);
    queue.wake(100, |pod, unschedulable_plugins| pod.name == "a" && unschedulable_plugins == ["Fit"]);
    queue.update(pod("b", 0), true, 200);
    assert_eq!(popped(&mut queue).as_deref(), Some("b"));
    assert_eq!(popped(&mut queue).as_deref(), Some("a"), "nothing else is ready, so it need not wait");
}

#[test]
fn after_an_error_the_backoff_is_kept() {
    let mut queue = Queue::default();
    queue.update(pod("a", 0), true, 0);
    popped(&mut queue);
    queue.failed(&"a".into(), 0);
    assert_eq!(queue.advance(999), Some(1_000));
    assert_eq!(popped(&mut queue), None);
    queue.advance(1_000);
    assert_eq!(popped(&mut queue).as_deref(), Some("a"));
}

#[test]
fn of_pods_with_the_same_demands_one_is_tried_and_the_next_follows_its_success() {
    let mut queue = with_rejected(&[("a", 0), ("b", 0), ("c", 0), ("other", 1)]);
    queue.wake(5_000, |pod, _| pod.priority == 0);
    assert_eq!(popped(&mut queue).as_deref(), Some("a"));
    assert_eq!(popped(&mut queue), None, "b and c cannot do what a cannot");
    queue.scheduled(&"a".into(), 5_000);
    assert_eq!(popped(&mut queue).as_deref(), Some("b"));
    queue.remove(&"b".into(), 5_000);
    assert_eq!(popped(&mut queue).as_deref(), Some("c"));
    queue.unschedulable(&"c".into(), &["Fit"], false, 5_000);
    assert!(!queue.has_ready(), "c waits again, and other for its own event");
}

/// Otherwise they would wait for an event that no longer helps them.
#[test]
fn pods_follow_one_that_is_rejected_for_another_reason_or_gets_room() {
    for (unschedulable_plugins, nominated) in [(&["Ports"], false), (&["Fit"], true)] {
        let mut queue = with_rejected(&[("a", 0), ("b", 0), ("c", 0)]);
        queue.wake(5_000, |_, _| true);
        for name in ["a", "b", "c"] {
            assert_eq!(popped(&mut queue).as_deref(), Some(name));
            assert!(!queue.has_ready());
            queue.unschedulable(&name.into(), unschedulable_plugins, nominated, 5_000);
        }
        assert!(!queue.has_ready());
    }
}

#[test]
fn a_status_change_alone_does_not_retry_a_pod() {
    let mut queue = with_rejected(&[("a", 0)]);
    queue.update(pod("a", 0), false, 5_000);
    assert!(!queue.has_ready());
    queue.update(pod("a", 0), true, 5_000);
    assert_eq!(popped(&mut queue).as_deref(), Some("a"));
}

#[test]
fn backoff_doubles_up_to_the_maximum() {
    let queue = Queue::default();
    let backoffs = [1, 2, 3, 4, 5, 60].map(|attempts| queue.backoff_ms(attempts));
    assert_eq!(backoffs, [1_000, 2_000, 4_000, 8_000, 10_000, 10_000]);
}

#[test]
fn a_gated_pod_waits_until_its_gates_are_gone() {
    let mut queue = Queue::default();
    let gated = json!({"metadata": {"name": "a", "uid": "a"}, "spec": {"schedulingGates": [{"name": "g"}]}});
    queue.update(Arc::new(parsed(&gated)), true, 0);
    assert_eq!((popped(&mut queue), queue.entries.len()), (None, 1));
    queue.update(pod("a", 0), true, 1);
    assert_eq!(popped(&mut queue).as_deref(), Some("a"));
}

#[test]
fn a_pod_that_waited_five_minutes_is_retried_without_an_event() {
    let mut queue = with_rejected(&[("a", 0)]);
    assert_eq!(queue.advance(1), Some(UNSCHEDULABLE_MS_MAX));
    queue.advance(UNSCHEDULABLE_MS_MAX);
    assert_eq!(popped(&mut queue).as_deref(), Some("a"));
}
