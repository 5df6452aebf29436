//! Flags of the server's own log, its metrics and its traces.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use apiconfig::config::MetricsConfig;
use apiconfig::{ConfigError, config_file};
use apimachinery::yaml;
use serde::Deserialize;
use tracing::Level;

use super::invalid;
use super::logging::{LogFormat, LogOptions};

#[derive(Debug, Clone, clap::Args)]
pub(super) struct MonitoringFlags {
    /// Format of the log: json or text. The default of kube-apiserver is text
    #[arg(long, default_value = "json", value_parser = ["json", "text"], hide_possible_values = true)]
    logging_format: String,
    /// Verbosity of the log: from 4 on it has debug lines, from 8 on trace lines
    #[arg(long, default_value_t = 0)]
    v: u32,
    /// Names of metrics that are not served
    #[arg(long, value_delimiter = ',')]
    disabled_metrics: Vec<String>,
    /// METRIC,LABEL=VALUE,...: other values of this label are served as "unexpected"; may be repeated
    #[arg(long)]
    allow_metric_labels: Vec<String>,
    /// The same as a YAML file with entries "METRIC,LABEL": "VALUE,..."
    #[arg(long)]
    allow_metric_labels_manifest: Option<PathBuf>,
    /// A TracingConfiguration: the OpenTelemetry collector that gets the spans of requests, and the sampling rate
    #[arg(long)]
    tracing_config_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct TracingConfiguration {
    endpoint: Option<String>,
    sampling_rate_per_million: Option<i32>,
}

impl MonitoringFlags {
    /// The export of traces belongs to the process, and not to the configuration of a server.
    pub(super) fn take_tracing(&mut self) -> Result<Option<telemetry::Settings>, ConfigError> {
        let path = self.tracing_config_file.take().filter(|path| !path.as_os_str().is_empty());
        path.as_deref().map(read_tracing).transpose()
    }

    pub(super) fn log(&self) -> LogOptions {
        LogOptions {
            format: if self.logging_format == "text" { LogFormat::Text } else { LogFormat::Json },
            level: match self.v {
                0..4 => Level::INFO,
                4..8 => Level::DEBUG,
                8.. => Level::TRACE,
            },
        }
    }

    pub(super) fn into_metrics(self, warnings: &mut Vec<String>) -> Result<MetricsConfig, ConfigError> {
        if self.tracing_config_file.is_some() {
            warnings.push(
                "--tracing-config-file is not honoured: only the command `apiserver` exports traces"
                    .to_owned(),
            );
        }
        let entries = match &self.allow_metric_labels_manifest {
            Some(path) if self.allow_metric_labels.is_empty() => read_manifest(path)?,
            _ => self.allow_metric_labels.iter().flat_map(|text| split_entries(text)).collect(),
        };
        let mut config = MetricsConfig { disabled: self.disabled_metrics, ..MetricsConfig::default() };
        for entry in entries {
            let parts = entry.split_once('=').and_then(|(key, values)| Some((key.split_once(',')?, values)));
            let Some(((metric, label), values)) = parts else {
                return Err(invalid("allow-metric-labels", &entry, "must be METRIC,LABEL=VALUE,..."));
            };
            let values = values.split(',').map(str::to_owned).collect();
            config
                .allowed_label_values
                .entry(metric.to_owned())
                .or_default()
                .insert(label.to_owned(), values);
        }
        Ok(config)
    }
}

/// As pflag reads a map: one entry alone, or several in quotes with commas between them.
fn split_entries(text: &str) -> Vec<String> {
    text.trim_matches('"').split("\",\"").map(str::to_owned).collect()
}

fn read_manifest(path: &Path) -> Result<Vec<String>, ConfigError> {
    let wrong = |why: String| invalid("allow-metric-labels-manifest", &path.display().to_string(), why);
    let text = std::fs::read(path).map_err(|error| wrong(error.to_string()))?;
    let (manifest, _) = yaml::decode(&text).map_err(|error| wrong(error.to_string()))?;
    let entries = manifest.as_object().into_iter().flatten();
    let entry = |(key, values): (&String, &serde_json::Value)| match values {
        serde_json::Value::String(values) => format!("{key}={values}"),
        number => format!("{key}={number}"),
    };
    Ok(entries.map(entry).collect())
}

/// Source: component-base tracing/api/v1.
fn read_tracing(path: &Path) -> Result<telemetry::Settings, ConfigError> {
    let wrong =
        |why: &dyn Display| invalid("tracing-config-file", &path.display().to_string(), why.to_string());
    let text = std::fs::read(path).map_err(|error| wrong(&error))?;
    let file: TracingConfiguration =
        config_file::read(&text, "TracingConfiguration", &["v1", "v1beta1", "v1alpha1"])
            .map_err(|error| wrong(&error))?;
    let rate = u32::try_from(file.sampling_rate_per_million.unwrap_or(0)).ok();
    let rate = rate.filter(|rate| *rate <= telemetry::SAMPLES_PER_MILLION_MAX);
    Ok(telemetry::Settings {
        endpoint: file.endpoint.unwrap_or_else(|| "localhost:4317".to_owned()),
        service_name: "apiserver".to_owned(),
        instance_id: format!("apiserver-{}", uuid::Uuid::new_v4()),
        samples_per_million: rate
            .ok_or_else(|| wrong(&"samplingRatePerMillion must be between 0 and 1000000"))?,
    })
}
