//! The tokens in Secrets that were used today and whose label does not say so yet.
//!
//! Invariant: the token of a Secret that is marked as invalid is refused. Source: pkg/serviceaccount/legacy.go.
//! Not here: verifying the token (`service_accounts.rs`), writing the labels (crates/apiserver/poststart).

use std::collections::BTreeSet;

use apimachinery::{Value, meta};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// Secrets (`namespace/name`) whose label must be updated.
#[derive(Default)]
pub struct LastUses {
    items: Mutex<BTreeSet<String>>,
    changed: Notify,
}

impl LastUses {
    /// Waits for uses, and returns their Secrets once.
    pub async fn next(&self) -> BTreeSet<String> {
        self.changed.notified().await;
        std::mem::take(&mut *self.items.lock())
    }

    pub(super) fn record(&self, item: &str, secret: &Value, now_s: i64) {
        if meta::of(secret).label(LAST_USED) != Some(&date(now_s))
            && self.items.lock().insert(item.to_owned())
        {
            self.changed.notify_one();
        }
    }
}

pub(super) fn is_marked_invalid(secret: &Value) -> bool {
    meta::of(secret).label(INVALID_SINCE).is_some_and(|since| !since.is_empty())
}

pub fn date(now_s: i64) -> String {
    let now = jiff::Timestamp::from_second(now_s).unwrap_or_default();
    now.strftime("%Y-%m-%d").to_string()
}
