//! Flags of the audit log.
//!
//! Not here: the content of a policy (`crates/apiserver/audit`).

use std::path::PathBuf;
use std::time::Duration;

use apiconfig::config::{AuditConfig, AuditRotation, AuditWebhookConfig};
use apiconfig::{ConfigError, go_duration};

use super::{GoBool, invalid};

/// Source: gopkg.in/natefinch/lumberjack.v2, which kube-apiserver writes its audit log with.
const SIZE_MB_MAX: u64 = 100;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct AuditFlags {
    /// What is recorded of which request; without it all requests are, without their bodies
    #[arg(long)]
    audit_policy_file: Option<PathBuf>,
    /// File for audit events; - is standard output
    #[arg(long)]
    audit_log_path: Option<PathBuf>,
    /// Size of the audit log in megabytes at which it is rotated
    #[arg(long, default_value_t = SIZE_MB_MAX)]
    audit_log_maxsize: u64,
    /// Days that rotated audit logs are kept; 0 is no limit
    #[arg(long, default_value_t = 0)]
    audit_log_maxage: u32,
    /// Number of rotated audit logs that are kept; 0 is no limit
    #[arg(long, default_value_t = 0)]
    audit_log_maxbackup: usize,
    /// Compress rotated audit logs with gzip
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    audit_log_compress: GoBool,
    /// json, or legacy for a line of text for each event
    #[arg(long, default_value = "json")]
    audit_log_format: String,
    /// Events that may wait for the log
    #[arg(long, default_value_t = AuditConfig::default().log_queue_events_max)]
    audit_log_batch_buffer_size: usize,
    /// batch drops events when the queue is full, blocking holds requests back; blocking-strict is like blocking
    #[arg(long, default_value = "blocking")]
    audit_log_mode: String,
    /// Leave the bodies out of events that are too large
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    audit_log_truncate_enabled: GoBool,
    /// Bytes above which an event is too large
    #[arg(long, default_value_t = 100 * 1024)]
    audit_log_truncate_max_event_size: usize,
    #[command(flatten)]
    webhook: AuditWebhookFlags,
}

/// Source: kubeapiserver's defaults for the webhook.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct AuditWebhookFlags {
    /// Kubeconfig of a server that audit events are sent to
    #[arg(long)]
    audit_webhook_config_file: Option<PathBuf>,
    /// batch sends events later and together, blocking holds requests back until they are sent
    #[arg(long, default_value = "batch")]
    audit_webhook_mode: String,
    /// Events that may wait; more are dropped
    #[arg(long, default_value_t = 10_000)]
    audit_webhook_batch_buffer_size: usize,
    /// Events in one batch
    #[arg(long, default_value_t = 400)]
    audit_webhook_batch_max_size: usize,
    /// How long a batch waits for more events
    #[arg(long, default_value = "30s", value_parser = go_duration)]
    audit_webhook_batch_max_wait: Duration,
    /// Bound the number of batches
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    audit_webhook_batch_throttle_enable: GoBool,
    /// Batches a second
    #[arg(long, default_value_t = 10.0)]
    audit_webhook_batch_throttle_qps: f32,
    /// Batches at once
    #[arg(long, default_value_t = 15)]
    audit_webhook_batch_throttle_burst: u32,
    /// Pause before a batch that failed is sent again
    #[arg(long, alias = "audit-webhook-batch-initial-backoff", default_value = "10s", value_parser = go_duration)]
    audit_webhook_initial_backoff: Duration,
    /// Leave the bodies out of events that are too large
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    audit_webhook_truncate_enabled: GoBool,
    /// Bytes above which an event is too large
    #[arg(long, default_value_t = 100 * 1024)]
    audit_webhook_truncate_max_event_size: usize,
    /// Bytes above which a batch is split, if truncation is enabled
    #[arg(long, default_value_t = 10 * 1024 * 1024)]
    audit_webhook_truncate_max_batch_size: usize,
}

impl AuditWebhookFlags {
    fn into_config(self, warnings: &mut Vec<String>) -> Result<Option<AuditWebhookConfig>, ConfigError> {
        let Some(kubeconfig) = self.audit_webhook_config_file else { return Ok(None) };
        let (per_s, burst) = (self.audit_webhook_batch_throttle_qps, self.audit_webhook_batch_throttle_burst);
        if self.audit_webhook_batch_throttle_enable.0 && !(per_s > 0.0 && burst > 0) {
            return Err(ConfigError::Value {
                flag: "audit-webhook-batch-throttle-qps",
                value: per_s.to_string(),
                why: "it and the burst must be positive numbers".to_owned(),
            });
        }
        Ok(Some(AuditWebhookConfig {
            kubeconfig,
            blocks: !drops("audit-webhook-mode", &self.audit_webhook_mode, warnings)?,
            queue_events_max: self.audit_webhook_batch_buffer_size,
            batch_events_max: self.audit_webhook_batch_max_size,
            batch_wait_max: self.audit_webhook_batch_max_wait,
            batches_per_s: self.audit_webhook_batch_throttle_enable.0.then_some((per_s, burst)),
            first_pause: self.audit_webhook_initial_backoff,
            event_bytes_max: self
                .audit_webhook_truncate_enabled
                .0
                .then_some(self.audit_webhook_truncate_max_event_size),
        }))
    }
}

impl AuditFlags {
    pub(super) fn into_config(self, warnings: &mut Vec<String>) -> Result<AuditConfig, ConfigError> {
        let log_as_text = match self.audit_log_format.as_str() {
            "legacy" => true,
            other if other != "json" && self.audit_log_path.is_some() => {
                return Err(invalid("audit-log-format", other, "must be json or legacy"));
            }
            _ => false,
        };
        Ok(AuditConfig {
            policy_file: self.audit_policy_file,
            routine: true,
            log_path: self.audit_log_path,
            rotation: AuditRotation {
                // kube-apiserver passes 0 to its logging library, which then uses its default.
                size_mb_max: if self.audit_log_maxsize == 0 { SIZE_MB_MAX } else { self.audit_log_maxsize },
                age_days_max: self.audit_log_maxage,
                backups_max: self.audit_log_maxbackup,
                compress: self.audit_log_compress.0,
            },
            drop_when_full: drops("audit-log-mode", &self.audit_log_mode, warnings)?,
            log_event_bytes_max: self
                .audit_log_truncate_enabled
                .0
                .then_some(self.audit_log_truncate_max_event_size),
            log_as_text,
            log_queue_events_max: self.audit_log_batch_buffer_size,
            webhook_batch_bytes_max: Some(self.webhook.audit_webhook_truncate_max_batch_size)
                .filter(|_| self.webhook.audit_webhook_truncate_enabled.0),
            webhook: self.webhook.into_config(warnings)?,
        })
    }
}

fn drops(flag: &'static str, mode: &str, warnings: &mut Vec<String>) -> Result<bool, ConfigError> {
    match mode {
        "batch" => Ok(true),
        "blocking" => Ok(false),
        "blocking-strict" => {
            warnings.push(format!(
                "--{flag}={mode} is honoured in part: requests wait for their events, but do not fail if one is lost"
            ));
            Ok(false)
        }
        _ => Err(ConfigError::Value {
            flag,
            value: mode.to_string(),
            why: "must be batch, blocking or blocking-strict".to_string(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;
    use super::*;

    #[test]
    fn audit_logs_are_rotated_as_the_flags_say() {
        let (config, _) = parse("").unwrap();
        assert_eq!(config.audit.rotation, AuditRotation { size_mb_max: 100, ..AuditRotation::default() });
        let (config, warnings) = parse(
            "--audit-log-path=/a --audit-log-maxsize=5 --audit-log-maxage 30 --audit-log-maxbackup=3 --audit-log-compress",
        )
        .unwrap();
        let expected = AuditRotation { size_mb_max: 5, age_days_max: 30, backups_max: 3, compress: true };
        assert_eq!(config.audit.rotation, expected);
        assert!(!warnings.iter().any(|line| line.contains("audit")), "{warnings:?}");
    }
}
