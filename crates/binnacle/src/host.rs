//! The thread on which an embedded store or control plane runs, and its folder.
//!
//! Invariant: when a `Host` is dropped, its thread has ended, its ports are free and a temporary folder is deleted.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::thread::JoinHandle;

use anyhow::{Context as _, anyhow};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The system chooses the port.
pub(crate) const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// Another socket may take a free port between its choice and its use.
pub(crate) const START_ATTEMPTS_MAX: usize = 3;

/// Why a store or a control plane does not run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// For example because its folder or a port is in use.
    #[error("cannot start: {0}")]
    Start(String),
    /// It has ended by itself, for example after a failed write to its disk.
    #[error("stopped: {0}")]
    Stopped(String),
}

/// What the work of a host gets.
pub(crate) struct Context<T> {
    pub dir: PathBuf,
    /// The folder is deleted at the end, so nothing in it needs to be synced.
    pub is_temporary: bool,
    pub stop: CancellationToken,
    pub started: oneshot::Sender<T>,
}

pub(crate) struct Host {
    stop: CancellationToken,
    ended: Option<oneshot::Receiver<anyhow::Result<()>>>,
    thread: Option<JoinHandle<()>>,
}

impl Host {
    /// Runs `work` until it ends. Returns what it sends to `Context::started`.
    pub(crate) async fn start<T: Send + 'static, F: Future<Output = anyhow::Result<()>>>(
        dir: Option<PathBuf>,
        runtime: fn() -> tokio::runtime::Builder,
        work: impl FnOnce(Context<T>) -> F + Clone + Send + 'static,
    ) -> Result<(Host, T), Error> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (started, has_started) = oneshot::channel();
            let mut host = Host::spawn(dir.clone(), runtime, work.clone(), started)
                .map_err(|error| Error::Start(format!("no thread: {error}")))?;
            if let Ok(value) = has_started.await {
                return Ok((host, value));
            }
            let error = host.outcome().await.err().unwrap_or_else(|| anyhow!("it has ended"));
            if attempts == START_ATTEMPTS_MAX || !is_address_in_use(&error) {
                return Err(Error::Start(format!("{error:#}")));
            }
        }
    }

    fn spawn<T: Send + 'static, F: Future<Output = anyhow::Result<()>>>(
        dir: Option<PathBuf>,
        runtime: fn() -> tokio::runtime::Builder,
        work: impl FnOnce(Context<T>) -> F + Send + 'static,
        started: oneshot::Sender<T>,
    ) -> io::Result<Host> {
        let (stop, (end, ended)) = (CancellationToken::new(), oneshot::channel());
        let stopping = stop.clone();
        let run = move || {
            let (dir, temporary) = match dir {
                Some(dir) => (dir, None),
                None => {
                    let temporary = tempfile::Builder::new().prefix("binnacle-").tempdir();
                    let temporary = temporary.context("cannot create a temporary folder")?;
                    (temporary.path().to_owned(), Some(temporary))
                }
            };
            let context = Context { dir, is_temporary: temporary.is_some(), stop: stopping, started };
            let runtime = runtime().enable_all().build()?;
            runtime.block_on(work(context))
        };
        let thread =
            std::thread::Builder::new().name("binnacle".to_owned()).spawn(move || drop(end.send(run())))?;
        Ok(Host { stop, ended: Some(ended), thread: Some(thread) })
    }

    async fn outcome(&mut self) -> anyhow::Result<()> {
        let Some(ended) = self.ended.take() else { return Ok(()) };
        ended.await.unwrap_or_else(|_| Err(anyhow!("its thread panicked")))
    }

    pub(crate) async fn stop(mut self) -> Result<(), Error> {
        self.stop.cancel();
        self.outcome().await.map_err(|error| Error::Stopped(format!("{error:#}")))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.stop.cancel();
        // A panic of the thread is printed already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

pub(crate) fn is_address_in_use(error: &anyhow::Error) -> bool {
    use store::StartError::{Listen, Replica};
    error.chain().any(|cause| match cause.downcast_ref() {
        Some(Listen(store::ListenError::InUse { .. }) | Replica(replica::StartError::PortInUse { .. })) => {
            true
        }
        _ => cause.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::AddrInUse),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_is_known_by_the_kind_of_the_error() {
        let api = anyhow::Error::from(io::Error::from(io::ErrorKind::AddrInUse)).context("cannot listen");
        let client = store::ListenError::InUse { url: "http://127.0.0.1:1".parse().unwrap() };
        let peer = replica::StartError::PortInUse { addr: ANY_PORT };
        for error in [api, store::StartError::from(client).into(), store::StartError::from(peer).into()] {
            assert!(is_address_in_use(&error), "{error:#}");
        }
        assert!(!is_address_in_use(&anyhow!("no folder named: address already in use")));
    }
}
