//! Whether the server is starting, serving or stopping.

use tokio::sync::watch;

/// The stages of the server's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    Started,
    Stopping,
}

pub(crate) struct Health {
    phase: watch::Sender<Phase>,
}

impl Default for Health {
    fn default() -> Health {
        Health { phase: watch::Sender::new(Phase::Starting) }
    }
}

impl Health {
    pub(crate) fn set_started(&self) {
        self.phase.send_if_modified(|phase| {
            let starting = *phase == Phase::Starting;
            if starting {
                *phase = Phase::Started;
            }
            starting
        });
    }

    pub(crate) fn set_stopping(&self) {
        self.phase.send_replace(Phase::Stopping);
    }

    /// Waits until the server has started or is stopping.
    pub(crate) async fn started(&self) {
        // Cannot fail: `self` holds the sender.
        let _ = self.phase.subscribe().wait_for(|phase| *phase != Phase::Starting).await;
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }
}
