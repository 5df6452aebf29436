//! Settings of the audit log and of the audit webhook.

use std::path::PathBuf;
use std::time::Duration;

/// Settings of the audit log.
#[derive(Debug, Clone)]
pub struct AuditConfig {
    /// `None`: all requests, without bodies.
    pub policy_file: Option<PathBuf>,
    /// Also record successful routine requests of the control plane: leases, states of nodes, events and decisions.
    pub routine: bool,
    /// `-` means standard output; `None` disables the log.
    pub log_path: Option<PathBuf>,
    pub rotation: AuditRotation,
    /// If the queue is full, drop and count events instead of delaying requests.
    pub drop_when_full: bool,
    /// Above this size, the bodies are removed from an event; `None`: no limit.
    pub log_event_bytes_max: Option<usize>,
    /// Write upstream's format `legacy` instead of JSON.
    pub log_as_text: bool,
    pub log_queue_events_max: usize,
    /// Also send the events to a webhook.
    pub webhook: Option<AuditWebhookConfig>,
    /// A larger batch is sent in several requests; `None`: no limit.
    pub webhook_batch_bytes_max: Option<usize>,
}

#[derive(Debug, Clone)]
pub struct AuditWebhookConfig {
    pub kubeconfig: PathBuf,
    /// Requests wait until their events are delivered.
    pub blocks: bool,
    pub queue_events_max: usize,
    pub batch_events_max: usize,
    pub batch_wait_max: Duration,
    /// Batches per second, and burst size.
    pub batches_per_s: Option<(f32, u32)>,
    /// Pause before a failed batch is sent again.
    pub first_pause: Duration,
    /// Same as for the log.
    pub event_bytes_max: Option<usize>,
}

impl Default for AuditConfig {
    fn default() -> AuditConfig {
        AuditConfig {
            policy_file: None,
            routine: true,
            log_path: None,
            rotation: AuditRotation::default(),
            drop_when_full: false,
            log_event_bytes_max: None,
            log_as_text: false,
            log_queue_events_max: 10_000,
            webhook_batch_bytes_max: None,
            webhook: None,
        }
    }
}

/// When a new audit log file is started, and how many old ones are kept. 0: no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuditRotation {
    pub size_mb_max: u64,
    pub age_days_max: u32,
    pub backups_max: usize,
    /// Compress old files with gzip.
    pub compress: bool,
}
