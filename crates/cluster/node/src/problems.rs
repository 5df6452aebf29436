//! What is wrong with a running node now. Each problem is logged once, and `doctor` shows it until it ends.

use std::collections::BTreeMap;

use tokio::sync::watch;
use tracing::warn;

#[derive(Default)]
pub(crate) struct Problems(watch::Sender<BTreeMap<&'static str, String>>);

impl Problems {
    /// Replaces the last outcome of this subject.
    pub(crate) fn report(&self, subject: &'static str, outcome: anyhow::Result<()>) {
        self.0.send_if_modified(|known| match outcome {
            Ok(()) => known.remove(subject).is_some(),
            Err(error) => {
                let text = format!("{error:#}");
                let is_new = known.get(subject) != Some(&text);
                if is_new {
                    warn!("{}", terminal::printable(&text));
                    known.insert(subject, text);
                }
                is_new
            }
        });
    }

    pub(crate) fn current(&self) -> Vec<String> {
        self.0.borrow().values().cloned().collect()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<BTreeMap<&'static str, String>> {
        self.0.subscribe()
    }
}
