//! Changes that the API server takes for a member, and hands to the owner of its folder, one at a time.
//!
//! Invariant: a change that has begun is finished, also if its client has gone. Not here: making it (up/changes.rs).

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use pki::rotation::{Files, Key, State, Step};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::network::Host;

pub enum Change {
    Advertise(Host, Reply<()>),
    Rotate(Key, Step, Reply<Progress>),
}

type Reply<T> = oneshot::Sender<Result<T>>;

/// A member's answer to a step of a rotation.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub state: State,
    /// Until all its parts have that state.
    pub reload_ms: u64,
    /// For `Step::Begin`.
    pub new_keys: Option<Files>,
    /// The CA that signs.
    pub ca_pem: String,
    /// Learners too.
    pub members: usize,
    /// Of open connections.
    pub users_of_old_ca: BTreeSet<String>,
}

pub struct Changes {
    sender: mpsc::Sender<Change>,
    receiver: Mutex<mpsc::Receiver<Change>>,
    refused: CancellationToken,
}

impl Default for Changes {
    fn default() -> Changes {
        let (sender, receiver) = mpsc::channel(1);
        Changes { sender, receiver: Mutex::new(receiver), refused: CancellationToken::new() }
    }
}

impl Changes {
    pub async fn next(&self) -> Option<Change> {
        self.receiver.lock().await.recv().await
    }

    /// For an owner that never calls `next`.
    pub fn refuse(&self) {
        self.refused.cancel();
    }

    pub async fn make<T>(&self, change: impl FnOnce(Reply<T>) -> Change) -> Result<T> {
        let (reply, answer) = oneshot::channel();
        let made = async {
            self.sender.send(change(reply)).await.ok()?;
            answer.await.ok()
        };
        let made = self.refused.run_until_cancelled(made).await;
        made.context("only `binnacle up` can do that, not local-cluster or the library")?
            .context("the member is stopping")?
    }
}
