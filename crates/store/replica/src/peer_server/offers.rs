//! Offers reverse connections to all other members (../peers/reverse.rs), and hands them to the peer server.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use supervise::Tasks;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::environment::{Listener, Stream};
use crate::planted::{self, Bug};
use crate::raft::{node_of, wait_until};

struct ReverseListener(mpsc::Receiver<Stream>);

impl Listener for ReverseListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async {
            match self.0.recv().await {
                Some(stream) => Ok((stream, (Ipv4Addr::UNSPECIFIED, 0).into())),
                None => std::future::pending().await,
            }
        })
    }
}

/// Makes offers until `shutdown`. The listener yields the connections that members have asked for.
pub(crate) fn reverse_listener(
    cluster: Arc<Cluster>,
    tasks: &Tasks,
    shutdown: CancellationToken,
) -> Box<dyn Listener> {
    let (opened, accepted) = mpsc::channel(1);
    if !planted::is(Bug::NoReverseConnections) {
        tasks.spawn("reverse connections", async move {
            shutdown.run_until_cancelled(offer_to_all(&cluster, &opened)).await;
        });
    }
    Box::new(ReverseListener(accepted))
}

/// Returns `None` when openraft has stopped.
async fn offer_to_all(cluster: &Cluster, opened: &mpsc::Sender<Stream>) -> Option<()> {
    let current = || cluster.raft.server_metrics().borrow_watched().membership_config.clone();
    loop {
        wait_until(&cluster.raft, |raft| raft.membership_config.nodes().count() > 1).await?;
        let membership = current();
        let others: Vec<u64> =
            membership.nodes().map(|(id, _)| *id).filter(|id| *id != cluster.me()).collect();

        // Polls, because a follower's metrics change with each append.
        let changed = async {
            while current() == membership {
                sleep(cluster.peers.answer_timeout).await;
            }
        };
        tokio::select! {
            _ = join_all(others.into_iter().map(|id| offer_to(cluster, id, opened))) => {}
            () = changed => {}
        }
    }
}

/// Ends if the member is removed.
async fn offer_to(cluster: &Cluster, id: u64, opened: &mpsc::Sender<Stream>) {
    while let Some(node) = node_of(&cluster.raft, id) {
        if let Ok(link) = cluster.peers.link(id, &node)
            && let Some(stream) = link.offer_reverse().await
        {
            // Fails only if the peer server is stopping.
            drop(opened.send(stream).await);
        } else {
            sleep(cluster.peers.answer_timeout / 2).await;
        }
    }
}
