//! Runs a member's store on a thread of its own, and says which of its failures an operator has to repair.

use std::time::Duration;

use anyhow::Result;
use futures_util::FutureExt as _;
use machines::roster::Roster;
use replica::{DiscoverError, FatalReason};
use store::{BootstrapError, StartError, restored};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{Plan, membership};

const DISCOVER_PAUSE: Duration = Duration::from_secs(1);
const ATTEMPTS_PER_LINE: u64 = 20;

/// A failure that the next start would have again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unfit {
    /// The data is damaged, or not that of the cluster.
    #[error("{0}")]
    Data(String),
    #[error("{0}")]
    NoMember(String),
    #[error("the other members reach this one at {known}, not at {own}; start it at that address")]
    Address { known: String, own: String },
    #[error(
        "{0} is missing, and a new one would not be that of the cluster; copy it from another member, or from a restored backup"
    )]
    Key(String),
}

/// Receivers for notifications from the store's thread.
pub(super) struct StoreThread {
    /// Sent when the store is ready.
    pub(super) started: oneshot::Receiver<Result<Roster>>,
    /// The result, sent when the thread ends.
    pub(super) ended: oneshot::Receiver<Result<()>>,
}

/// Runs the store on a thread of its own.
pub(super) fn start_store(
    plan: &Plan,
    config: store::Config,
    shutdown: CancellationToken,
    ended: CancellationToken,
) -> Result<StoreThread> {
    let advertised = plan.advertised.as_ref().map(|_| plan.peer_url());
    let backup = plan.backup.clone();
    let (started_sender, started) = oneshot::channel();
    let (ended_sender, store_ended) = oneshot::channel();
    std::thread::Builder::new().name("store".to_owned()).spawn(move || {
        let _guard = ended.drop_guard();
        let result = run_store(config, backup, advertised, shutdown, started_sender);
        drop(ended_sender.send(result));
    })?;
    Ok(StoreThread { started, ended: store_ended })
}

fn run_store(
    config: store::Config,
    backup: Option<backup::Settings>,
    advertised_peer_url: Option<String>,
    shutdown: CancellationToken,
    started: oneshot::Sender<Result<Roster>>,
) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async move {
        let opening = async {
            let is_restoring = config.initial_cluster.len() > 1
                && restored::assign_members(config.clone(), shutdown.clone()).await.map_err(classify)?;
            anyhow::Ok((open_patiently(&config, backup.as_ref(), &shutdown).await?, is_restoring))
        };
        let (store, is_restoring) = match opening.await {
            Ok(opened) => opened,
            Err(error) => {
                drop(started.send(Err(error)));
                return Ok(());
            }
        };
        let handle = store.handle();
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            _ = handle.fatal() => {}
            settled = membership::settle(&store, advertised_peer_url) => {
                drop(started.send(settled.map(|()| Roster::of(&store))));
            }
            error = detect_partial_restore(&config, handle.identity().cluster_id), if is_restoring => {
                drop(started.send(Err(error)));
            }
        }

        let Err(error) = store.stopped().await else { return Ok(()) };
        Err(match handle.fatal().now_or_never() {
            Some(FatalReason::Removed) => Unfit::NoMember(error.to_string()).into(),
            _ if handle.has_diverged() => Unfit::Data(error.to_string()).into(),
            _ => error.into(),
        })
    })
}

/// Returns an error once it is clear that the other members were not restored like this one.
async fn detect_partial_restore(config: &store::Config, cluster_id: u64) -> anyhow::Error {
    warn!(
        "this member was restored from a snapshot, and waits for a majority. Start the other members with the same \
         snapshot or without data. If they are lost, stop this member and run `binnacle recover`"
    );
    match restored::wait_for_other_cluster(config, cluster_id).await {
        Ok(other) => Unfit::Data(format!(
            "{} holds other data than the running member {other}: it was restored from a snapshot. To restore the \
             whole cluster, stop all members first, and restore the same snapshot on each",
            config.data_dir.display()
        ))
        .into(),
        Err(error) => error.into(),
    }
}

/// A member without data learns its id from the others, which may start later.
async fn open_patiently(
    config: &store::Config,
    backup: Option<&backup::Settings>,
    shutdown: &CancellationToken,
) -> Result<store::Store> {
    let mut attempts = 0;
    loop {
        match store::start_with_backup(config.clone(), backup.cloned(), shutdown.clone()).await {
            Err(StartError::Bootstrap(BootstrapError::Discover(DiscoverError::NoAnswer {
                last, ..
            }))) if !shutdown.is_cancelled() => {
                if attempts % ATTEMPTS_PER_LINE == 0 {
                    warn!(error = last, "this member has no data: waiting for another member to answer");
                }
            }
            opened => return opened.map_err(classify),
        }
        attempts += 1;
        shutdown.run_until_cancelled(tokio::time::sleep(DISCOVER_PAUSE)).await;
    }
}

fn classify(error: StartError) -> anyhow::Error {
    use replica::StartError::{
        Corrupt, Gap, Inconsistent, LogContent, NoLog, Restore, WrongCluster, WrongMember,
    };
    match error {
        StartError::Bootstrap(BootstrapError::NotAMember { urls, .. }) => {
            Unfit::NoMember(format!("the cluster has no member at {urls} any more")).into()
        }
        StartError::Replica(
            Corrupt { .. }
            | Gap { .. }
            | Inconsistent(_)
            | LogContent(_)
            | NoLog { .. }
            | Restore(_)
            | WrongCluster { .. }
            | WrongMember { .. },
        ) => Unfit::Data(error.to_string()).into(),
        other => other.into(),
    }
}
