//! Sends audit events to a webhook in batches.
//!
//! Invariants: in the mode `batch` no request waits, and events are dropped and counted if the queue is full. In the
//! mode `blocking` a request waits until its event was delivered or has finally failed. Source: apiserver
//! plugin/pkg/audit/{buffered,webhook}.
//! Not here: the size limit of an event (`sinks.rs`).

use std::time::Duration;

use apiconfig::config::AuditWebhookConfig;
use apiconfig::webhook;
use apirequest::metrics::Metrics;
use outbound::{Endpoint, Proxy};
use serde_json::{Value, json};
use supervise::Tasks;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::Instant;
use tracing::error;

#[derive(Clone)]
pub(crate) struct Webhook {
    endpoint: Endpoint,
    first_pause: Duration,
    batch_bytes_max: Option<usize>,
    /// `None`: each event is sent separately while its request waits.
    queue: Option<Sender<Value>>,
    metrics: Metrics,
    tasks: Tasks,
}

impl Webhook {
    pub(crate) fn open(
        config: &AuditWebhookConfig,
        batch_bytes_max: Option<usize>,
        proxy: Option<&Proxy>,
        metrics: Metrics,
        tasks: Tasks,
    ) -> Result<Webhook, webhook::KubeconfigError> {
        let endpoint = webhook::endpoint(&config.kubeconfig)?.through(proxy);
        let mut webhook = Webhook {
            endpoint,
            first_pause: config.first_pause,
            batch_bytes_max,
            queue: None,
            metrics,
            tasks,
        };
        if !config.blocks {
            let (events, queue) = channel(config.queue_events_max.max(1));
            webhook.tasks.spawn("audit webhook", send_batches(queue, webhook.clone(), config.clone()));
            webhook.queue = Some(events);
        }
        Ok(webhook)
    }

    pub(crate) async fn write(&self, event: Value) {
        match &self.queue {
            Some(_) => self.write_now(event),
            None => self.post(vec![event]).await,
        }
    }

    pub(crate) fn write_now(&self, event: Value) {
        match &self.queue {
            Some(queue) => {
                if queue.try_send(event).is_err() {
                    self.metrics.audit_lost();
                }
            }
            None => {
                let webhook = self.clone();
                if tokio::runtime::Handle::try_current().is_ok() {
                    self.tasks.spawn_isolated("audit event", async move { webhook.post(vec![event]).await });
                }
            }
        }
    }

    async fn post(&self, events: Vec<Value>) {
        for part in split(events, self.batch_bytes_max) {
            self.post_list(part).await;
        }
    }

    async fn post_list(&self, events: Vec<Value>) {
        let count = events.len();
        let list = json!({
            "kind": "EventList", "apiVersion": "audit.k8s.io/v1", "metadata": {}, "items": events,
        });
        match webhook::post(&self.endpoint, &list, webhook::TIMEOUT, self.first_pause).await {
            // The response may have no body.
            Ok(_) | Err(outbound::Error::NotJson { .. }) => {
                (0..count).for_each(|_| self.metrics.audit_written());
            }
            Err(cause) => {
                self.metrics.audit_failed();
                error!(%cause, count, "failed to send audit events to the webhook");
            }
        }
    }
}

/// Parts whose events have at most `bytes_max` together, or that have a single event.
fn split(events: Vec<Value>, bytes_max: Option<usize>) -> Vec<Vec<Value>> {
    let Some(bytes_max) = bytes_max else { return vec![events] };
    let (mut parts, mut part_bytes): (Vec<Vec<Value>>, usize) = (Vec::new(), 0);
    for event in events {
        let bytes = event.to_string().len();
        part_bytes += bytes;
        match parts.last_mut().filter(|_| part_bytes <= bytes_max) {
            Some(part) => part.push(event),
            None => {
                parts.push(vec![event]);
                part_bytes = bytes;
            }
        }
    }
    parts
}

/// Runs until the last sender is gone and the queue is empty.
async fn send_batches(mut queue: Receiver<Value>, webhook: Webhook, config: AuditWebhookConfig) {
    let mut throttle = config.batches_per_s.map(|(per_s, burst)| Throttle::new(per_s, burst));
    while let Some(first) = queue.recv().await {
        let mut events = vec![first];
        let until = Instant::now() + config.batch_wait_max;
        while events.len() < config.batch_events_max {
            match tokio::time::timeout_at(until, queue.recv()).await {
                Ok(Some(event)) => events.push(event),
                _ => break,
            }
        }
        if let Some(throttle) = &mut throttle {
            throttle.wait().await;
        }
        let webhook = webhook.clone();
        webhook.tasks.clone().spawn_isolated("audit batch", async move { webhook.post(events).await });
    }
}

/// Limits batches per second, with bursts.
struct Throttle {
    pause: Duration,
    burst: u32,
    next: Instant,
}

impl Throttle {
    fn new(per_s: f32, burst: u32) -> Throttle {
        Throttle { pause: Duration::from_secs_f32(1.0 / per_s), burst, next: Instant::now() }
    }

    async fn wait(&mut self) {
        // Unused capacity is limited to one burst.
        let credit = self.pause * self.burst.saturating_sub(1);
        if let Some(due) = self.next.checked_sub(credit) {
            tokio::time::sleep_until(due).await;
        }
        self.next = self.next.max(Instant::now()) + self.pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_is_too_large_is_split_in_order() {
        let events = vec![json!(1111), json!(22), json!(333), json!(44444444)];
        assert_eq!(json!(split(events.clone(), Some(6))), json!([[1111, 22], [333], [44444444]]));
        assert_eq!(split(events.clone(), None), [events]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_goes_at_once_and_the_rest_at_its_rate() {
        let began = Instant::now();
        let mut throttle = Throttle::new(10.0, 3);
        let mut waited = Vec::new();
        for _ in 0..5 {
            throttle.wait().await;
            waited.push(began.elapsed().as_millis() / 10);
        }
        assert_eq!(waited, [0, 0, 0, 10, 20], "in hundredths of a second");
    }
}
