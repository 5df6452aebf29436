//! Controllers that create, replace and scale pods, and the code that they share.

pub(crate) mod cron_job;
pub(crate) mod daemon_set;
pub(crate) mod deployment;
pub(crate) mod disruption;
pub(crate) mod horizontal_pod_autoscaler;
pub(crate) mod job;
pub(crate) mod replica_set;
pub(crate) mod stateful_set;
pub(crate) mod ttl_after_finished;

use apimachinery::views::IntOrString;

mod controller_ref;
mod hash;
mod history;
mod pod_template;
mod pods;

/// A number, or a percentage of `total`; 0 if it is unset. Source: upstream's `GetScaledValueFromIntOrPercent`.
fn scaled_value(value: IntOrString<'_>, total: i64, round_up: bool) -> i64 {
    let Some(text) = value.string() else { return value.int().unwrap_or(0) };
    let product = text.trim_end_matches('%').parse::<i64>().unwrap_or(0).saturating_mul(total);
    if round_up { product.saturating_add(99) / 100 } else { product / 100 }
}

fn to_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use reconciler::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn percentages_are_rounded_as_asked() {
        for (value, total, up, down) in [
            (json!("25%"), 10, 3, 2),
            (json!("25%"), 0, 0, 0),
            (json!("100%"), 7, 7, 7),
            (json!(3), 10, 3, 3),
            (json!(null), 10, 0, 0),
        ] {
            assert_eq!(
                (
                    scaled_value(IntOrString::of(&value), total, true),
                    scaled_value(IntOrString::of(&value), total, false)
                ),
                (up, down),
                "{value}"
            );
        }
    }
}
