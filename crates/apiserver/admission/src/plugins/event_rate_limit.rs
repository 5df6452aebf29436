//! Limits the rate of new events: for the server, a namespace, a user, or the object that they are about.
//!
//! Plugin: EventRateLimit. Each limit is a token bucket; if there are too many, the least recently used ones are
//! removed. Source: upstream plugin/pkg/admission/eventratelimit.

use std::collections::HashMap;

use apimachinery::Value;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::Event;
use parking_lot::Mutex;
use storage::resources::EVENTS;
use tokio::time::Instant;

use super::ConfigError;
use crate::Attributes;
use crate::configuration::{check_type, only_fields};

const VERSIONS: &[&str] = &["eventratelimit.admission.k8s.io/v1alpha1"];
/// Default limit of buckets.
const BUCKETS_MAX: usize = 4_096;

pub(crate) struct Limits(Vec<Limit>);

struct Limit {
    type_: String,
    per_second: f64,
    burst: f64,
    buckets_max: usize,
    buckets: Mutex<HashMap<String, Bucket>>,
}

struct Bucket {
    tokens: f64,
    filled: Instant,
}

impl Limits {
    pub(crate) fn new(configuration: Option<&Value>) -> Result<Limits, ConfigError> {
        let configuration =
            configuration.ok_or_else(|| ConfigError::invalid("limits", "null", "must not be empty"))?;
        check_type(configuration, VERSIONS, &["Configuration"])?;
        only_fields(configuration, &["apiVersion", "kind", "limits"])?;
        let limits = configuration["limits"].as_array().map_or(&[][..], Vec::as_slice);
        if limits.is_empty() {
            return Err(ConfigError::invalid("limits", "[]", "must not be empty"));
        }
        limits
            .iter()
            .enumerate()
            .map(|(index, limit)| Limit::new(index, limit))
            .collect::<Result<_, _>>()
            .map(Limits)
    }

    pub(crate) fn check(&self, attributes: &Attributes<'_>, event: &Value) -> Result<(), Status> {
        // As upstream, the events of `events.k8s.io` have no limit.
        if !attributes.creates_or_updates(EVENTS) || attributes.options.dry_run {
            return Ok(());
        }
        let now = Instant::now();
        let reached = self.0.iter().filter_map(|limit| {
            let key = limit.key(attributes, event);
            (!limit.take(&key, now)).then(|| format!("limit reached on type {} for key {key}", limit.type_))
        });
        let reached: Vec<String> = reached.collect();
        if reached.is_empty() {
            return Ok(());
        }
        let message = format!("Too many requests: {}", apiconfig::aggregate(&reached));
        Err(Status { details: None, ..Status::too_many_requests(message, 0) })
    }
}

impl Limit {
    fn new(index: usize, limit: &Value) -> Result<Limit, ConfigError> {
        only_fields(limit, &["type", "qps", "burst", "cacheSize"])?;
        let type_ = limit["type"].as_str().unwrap_or_default();
        if !matches!(type_, "Server" | "Namespace" | "User" | "SourceAndObject") {
            return Err(ConfigError::Unsupported {
                path: format!("limits[{index}].type"),
                value: type_.to_owned(),
                supported: r#""Namespace", "Server", "SourceAndObject", "User""#,
            });
        }
        let positive = |field: &str| match limit[field].as_u64() {
            Some(number) if number > 0 => Ok(number),
            _ => Err(ConfigError::invalid(
                format!("limits[{index}].{field}"),
                &limit[field],
                "must be positive",
            )),
        };
        #[allow(clippy::cast_precision_loss)] // rates are small
        let rate = |field: &str| positive(field).map(|number| number as f64);
        if let Some(size) = limit["cacheSize"].as_i64().filter(|size| *size < 0) {
            return Err(ConfigError::invalid(
                format!("limits[{index}].cacheSize"),
                size,
                "must not be negative",
            ));
        }
        let buckets_max = match limit["cacheSize"].as_u64().and_then(|size| usize::try_from(size).ok()) {
            None | Some(0) => BUCKETS_MAX,
            Some(size) => size,
        };
        Ok(Limit {
            type_: type_.to_owned(),
            per_second: rate("qps")?,
            burst: rate("burst")?,
            buckets_max,
            buckets: Mutex::default(),
        })
    }

    fn key(&self, attributes: &Attributes<'_>, event: &Value) -> String {
        match self.type_.as_str() {
            "Namespace" => attributes.namespace.to_owned(),
            "User" => attributes.caller.name.clone(),
            "SourceAndObject" => {
                let (source, object) = (Event::of(event).source(), Event::of(event).involved_object());
                let object =
                    [object.kind(), object.namespace(), object.name(), object.uid(), object.api_version()];
                [source.component(), source.host()].into_iter().chain(object).collect()
            }
            _ => String::new(),
        }
    }

    fn take(&self, key: &str, now: Instant) -> bool {
        let mut buckets = self.buckets.lock();
        if !buckets.contains_key(key) {
            if buckets.len() >= self.buckets_max {
                let oldest =
                    buckets.iter().min_by_key(|(_, bucket)| bucket.filled).map(|(key, _)| key.clone());
                oldest.and_then(|oldest| buckets.remove(&oldest));
            }
            buckets.insert(key.to_owned(), Bucket { tokens: self.burst, filled: now });
        }
        let Some(bucket) = buckets.get_mut(key) else { return true };
        let passed_s = now.saturating_duration_since(bucket.filled).as_secs_f64();
        bucket.tokens = (bucket.tokens + passed_s * self.per_second).min(self.burst);
        bucket.filled = now;
        let has_one = bucket.tokens >= 1.0;
        if has_one {
            bucket.tokens -= 1.0;
        }
        has_one
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::Duration;

    fn limits(limits: Value) -> Result<Limits, ConfigError> {
        let configuration = json!({"apiVersion": VERSIONS[0], "kind": "Configuration", "limits": limits});
        Limits::new(Some(&configuration))
    }

    #[test]
    fn a_bucket_gives_its_burst_and_then_fills_again() {
        let limits = limits(json!([{"type": "User", "qps": 2, "burst": 3, "cacheSize": 2}])).unwrap();
        let (limit, start) = (&limits.0[0], Instant::now());
        let taken = |key: &str, after_ms: u64| limit.take(key, start + Duration::from_millis(after_ms));
        assert_eq!([taken("a", 0), taken("a", 0), taken("a", 0), taken("a", 0)], [true, true, true, false]);
        assert_eq!([taken("a", 600), taken("a", 600)], [true, false]);
        // A third key replaces the least recently used one.
        assert!(taken("b", 700) && taken("c", 800));
        assert_eq!(limit.buckets.lock().len(), 2);
    }

    #[test]
    fn limits_that_limit_nothing_are_refused() {
        for (given, expected) in [
            (json!([]), "must not be empty"),
            (json!([{"type": "Pod", "qps": 1, "burst": 1}]), "limits[0].type: Unsupported value: \"Pod\""),
            (
                json!([{"type": "User", "qps": 0, "burst": 1}]),
                "limits[0].qps: Invalid value: 0: must be positive",
            ),
            (json!([{"type": "User", "qps": 1}]), "limits[0].burst"),
            (json!([{"type": "User", "qps": 1, "burst": 1, "cacheSize": -1}]), "must not be negative"),
        ] {
            assert!(limits(given.clone()).err().unwrap().to_string().contains(expected), "{given}");
        }
        assert!(Limits::new(None).is_err());
    }
}
