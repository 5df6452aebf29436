//! Outputs of audit events.
//!
//! Invariant: the bodies are removed from an event that is too large. If it is still too large, it is dropped and
//! counted.
//! Not here: how an output writes (`log.rs`, `webhook.rs`).

use apiconfig::{Config, ConfigError};
use apirequest::metrics;
use serde_json::{Value, json};
use supervise::Tasks;

use crate::legacy;
use crate::log::Log;
use crate::webhook::Webhook;

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("cannot open the audit log {path}: {source}")]
    Log { path: String, source: std::io::Error },
}

pub(crate) struct Sinks {
    log: Option<Log>,
    /// `None`: no limit.
    log_event_bytes_max: Option<usize>,
    log_as_text: bool,
    webhook: Option<(Webhook, Option<usize>)>,
    metrics: metrics::Metrics,
}

impl Sinks {
    pub(crate) fn open(
        config: &Config,
        metrics: metrics::Metrics,
        tasks: &Tasks,
    ) -> Result<Sinks, OpenError> {
        let (proxy, config) = (config.egress.control_plane.as_ref(), &config.audit);
        let open = |path: &std::path::PathBuf| {
            Log::open(path, config, metrics.clone(), tasks.clone())
                .map_err(|source| OpenError::Log { path: path.display().to_string(), source })
        };
        let log = config.log_path.as_ref().map(open).transpose()?;
        let batch_bytes_max = config.webhook_batch_bytes_max;
        let webhook = config.webhook.as_ref().map(|config| {
            let webhook = Webhook::open(config, batch_bytes_max, proxy, metrics.clone(), tasks.clone());
            webhook.map(|webhook| (webhook, config.event_bytes_max))
        });
        let webhook = webhook.transpose().map_err(|error| ConfigError::Usage(error.to_string()))?;
        Ok(Sinks {
            log,
            log_event_bytes_max: config.log_event_bytes_max,
            log_as_text: config.log_as_text,
            webhook,
            metrics,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.log.is_none() && self.webhook.is_none()
    }

    /// Waits until all events so far are in the log.
    pub(crate) async fn flush(&self) {
        if let Some(log) = &self.log {
            log.flush().await;
        }
    }

    /// `event` is a JSON text without line breaks.
    pub(crate) async fn write(&self, event: Vec<u8>) {
        if let Some((webhook, event)) = self.for_webhook(&event) {
            Box::pin(webhook.write(event)).await;
        }
        if let Some(log) = &self.log
            && let Some(line) = self.line(event)
        {
            log.write(line).await;
        }
    }

    /// For code that cannot await.
    pub(crate) fn write_now(&self, event: Vec<u8>) {
        if let Some((webhook, event)) = self.for_webhook(&event) {
            webhook.write_now(event);
        }
        if let Some(log) = &self.log
            && let Some(line) = self.line(event)
        {
            log.write_now(line);
        }
    }

    /// The event for the webhook.
    fn for_webhook(&self, event: &[u8]) -> Option<(&Webhook, Value)> {
        let (webhook, bytes_max) = self.webhook.as_ref()?;
        let Some(truncated) = truncate(event.to_vec(), *bytes_max) else {
            self.metrics.audit_lost();
            return None;
        };
        serde_json::from_slice(&truncated).ok().map(|event| (webhook, event))
    }

    fn line(&self, event: Vec<u8>) -> Option<Vec<u8>> {
        let mut line = truncate(event, self.log_event_bytes_max).or_else(|| {
            self.metrics.audit_lost();
            None
        })?;
        if self.log_as_text {
            line = legacy::line(&serde_json::from_slice(&line).ok()?).into_bytes();
        }
        line.push(b'\n');
        Some(line)
    }
}

/// Source: apiserver plugin/pkg/audit/truncate.
fn truncate(text: Vec<u8>, bytes_max: Option<usize>) -> Option<Vec<u8>> {
    let fits = |text: &[u8]| bytes_max.is_none_or(|max| text.len() <= max);
    if fits(&text) {
        return Some(text);
    }
    let mut event: Value = serde_json::from_slice(&text).ok()?;
    let fields = event.as_object_mut()?;
    let had_bodies = ["requestObject", "responseObject"].map(|name| fields.remove(name).is_some());
    if had_bodies.contains(&true) {
        event["annotations"]["audit.k8s.io/truncated"] = json!("true");
    }
    Some(event.to_string().into_bytes()).filter(|text| fits(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_that_is_too_large_loses_its_bodies_first() {
        let event = json!({"verb": "create", "requestObject": {"data": "x".repeat(100)}});
        let truncated = |max| {
            truncate(event.to_string().into_bytes(), max).map(|bytes| String::from_utf8(bytes).unwrap())
        };
        assert_eq!(truncated(None).unwrap(), event.to_string());
        assert_eq!(
            truncated(Some(100)).unwrap(),
            r#"{"verb":"create","annotations":{"audit.k8s.io/truncated":"true"}}"#
        );
        assert_eq!(truncated(Some(50)), None);
    }
}
