//! What is wrong with a running node now. Each problem is logged once, and `doctor` shows it until it ends.

use std::collections::BTreeMap;

use tokio::sync::watch;
use tracing::warn;

use crate::folder;

/// For `node check`, which is another process.
const FILE: &str = "problems.json";

pub(crate) struct Problems(watch::Sender<BTreeMap<&'static str, String>>);

impl Problems {
    /// The caller must hold the lock.
    pub(crate) fn new() -> Problems {
        let problems = Problems(watch::Sender::default());
        problems.save();
        problems
    }

    /// Those of the node that runs.
    pub(crate) fn saved() -> anyhow::Result<Vec<String>> {
        Ok(durable::read_json(folder::RUN.as_ref(), FILE)?.unwrap_or_default())
    }

    /// Replaces the last outcome of this subject.
    pub(crate) fn report(&self, subject: &'static str, outcome: anyhow::Result<()>) {
        let is_changed = self.0.send_if_modified(|known| match outcome {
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

        if is_changed {
            self.save();
        }
    }

    pub(crate) fn current(&self) -> Vec<String> {
        self.0.borrow().values().cloned().collect()
    }

    pub(crate) fn changes(&self) -> watch::Receiver<BTreeMap<&'static str, String>> {
        self.0.subscribe()
    }

    fn save(&self) {
        let text = serde_json::json!(self.current()).to_string();
        if let Err(error) = durable::Durability::Unsynced.write(&folder::run(FILE), text.as_bytes(), 0o600) {
            warn!(error = format!("{error:#}"), "failed to record the node's problems");
        }
    }
}
