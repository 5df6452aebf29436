//! Signals that ask a waiting command to end.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signal that was received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopSignal {
    /// Ctrl-C. The shell also sends it to the programs that a command runs.
    Interrupt,
    Terminate,
}

/// Catches SIGINT and SIGTERM, so that they no longer end the program by themselves.
pub(crate) struct Signals {
    /// `None` if the handlers could not be installed. Then the signals still end the program.
    caught: Option<(Signal, Signal)>,
}

impl Signals {
    pub(crate) fn catch() -> Signals {
        let (interrupt, terminate) = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
        Signals { caught: interrupt.ok().zip(terminate.ok()) }
    }

    /// Waits for the next signal since `catch`.
    pub(crate) async fn next(&mut self) -> StopSignal {
        let Some((interrupt, terminate)) = &mut self.caught else { return std::future::pending().await };
        tokio::select! {
            _ = interrupt.recv() => StopSignal::Interrupt,
            _ = terminate.recv() => StopSignal::Terminate,
        }
    }
}
