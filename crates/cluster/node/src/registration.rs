//! Follows the Nodes of the cluster: labels this one, reports its problems in it, and routes to the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::corev1::Node;
use kubeclient::{Client, Informer, InformerEvent, InformerOptions, Patch};
use machines::nodes::{self, Report};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::network::{Network, Peer};
use crate::problems::Problems;
use crate::settings::Standing;

/// After this time, routes and rules that something else has dropped are back.
const REPAIR_PERIOD: Duration = Duration::from_secs(15);
/// Collects the changes of many nodes into one pass.
const SETTLE_TIME: Duration = Duration::from_millis(100);
const READY_PAUSE: Duration = Duration::from_millis(250);
/// The controllers may have to elect a leader first.
const RANGE_PATIENCE: Duration = Duration::from_secs(30);

/// The Nodes, as far as they matter here.
struct Known {
    own: Option<Arc<Value>>,
    peers: BTreeMap<String, Peer>,
    is_complete: bool,
    since: Instant,
}

/// Never ends.
pub(crate) async fn keep(name: &str, mut standings: watch::Receiver<Option<Standing>>, problems: &Problems) {
    loop {
        let standing = standings.borrow_and_update().clone();
        let following = async {
            match &standing {
                Some(standing) => problems.report("node", follow(name, standing, problems).await),
                None => std::future::pending().await,
            }
            sleep(REPAIR_PERIOD).await;
        };
        tokio::select! {
            () = following => {}
            _ = standings.changed() => {}
        }
    }
}

/// Until a kubelet has reported so since `began`, as each does at its start.
pub(crate) async fn wait_until_ready(
    name: &str,
    standings: watch::Receiver<Option<Standing>>,
    began: jiff::Timestamp,
) {
    let is_ready = async || {
        let standing = standings.borrow().clone()?;
        let found = standing.client().ok()?.api("", "v1", "nodes").get(name).await.ok()?;
        let node = Node::of(&found);
        Some(
            nodes::is_ready(node)
                && nodes::readiness(node)?.last_heartbeat_time().unix_s()? >= began.as_second(),
        )
    };

    let waiting = Instant::now();
    while is_ready().await != Some(true) {
        sleep((waiting.elapsed() / 20).clamp(READY_PAUSE, REPAIR_PERIOD)).await;
    }
}

impl Known {
    /// Returns whether anything must be done about it.
    fn apply(&mut self, name: &str, event: InformerEvent) -> bool {
        match event {
            InformerEvent::Applied { object, .. } if meta::of(&object).name() == name => {
                self.own = Some(object);
                true
            }
            InformerEvent::Applied { object, .. } if rehearsal::nodes::is_simulated(Node::of(&object)) => {
                false
            }
            InformerEvent::Applied { object, .. } => {
                let node = Node::of(&object);
                let former = self.peers.insert(meta::of(node.json()).name().to_owned(), Peer::of(node));
                former != Some(Peer::of(node))
            }
            InformerEvent::Deleted { object } => {
                let deleted = meta::of(&object).name();
                self.own.take_if(|_| deleted == name);
                self.peers.remove(deleted);
                true
            }
            InformerEvent::Synced => {
                self.is_complete = true;
                true
            }
        }
    }
}

async fn follow(name: &str, standing: &Standing, problems: &Problems) -> Result<()> {
    let client = standing.client()?;
    let nodes = client.api("", "v1", "nodes");
    let mut informer = Informer::start(nodes, InformerOptions::default(), CancellationToken::new());
    let mut changed_problems = problems.changes();

    let mut known = Known { own: None, peers: BTreeMap::new(), is_complete: false, since: Instant::now() };
    let mut next_pass = Instant::now() + REPAIR_PERIOD;
    loop {
        let is_changed = tokio::select! {
            event = informer.next() => known.apply(name, event.context("the watch of Nodes has ended")?),
            _ = changed_problems.changed() => true,
            () = sleep_until(next_pass) => {
                // With a part of the Nodes, the routes to the others would be deleted.
                if known.is_complete {
                    problems.report("network", set_up_network(&known, standing).await);
                    problems.report("node", publish(&client, &known, standing, problems).await);
                }
                next_pass = Instant::now() + REPAIR_PERIOD;
                false
            }
        };
        if is_changed {
            next_pass = next_pass.min(Instant::now() + SETTLE_TIME);
        }
    }
}

async fn set_up_network(known: &Known, standing: &Standing) -> Result<()> {
    let Some(node) = known.own.as_ref().filter(|_| standing.cluster.features.network) else { return Ok(()) };
    let own = Peer::of(Node::of(node));
    if own.ranges().is_empty() {
        ensure!(
            known.since.elapsed() < RANGE_PATIENCE,
            "the node gets no range for its pods: cluster-cidr is used up, or node-ipam-controller does not run"
        );
        return Ok(());
    }

    let network = Network {
        cluster: &standing.cluster,
        runtime: &standing.runtime,
        address: standing.addresses[0],
        own_ranges: own.ranges(),
        peers: &Vec::from_iter(known.peers.values()),
    };
    network.set_up().await
}

async fn publish(client: &Client, known: &Known, standing: &Standing, problems: &Problems) -> Result<()> {
    let Some(node) = &known.own else {
        ensure!(
            known.since.elapsed() < RANGE_PATIENCE,
            "the cluster has no Node of this machine. The kubelet registers one when `binnacle node` starts"
        );
        return Ok(());
    };

    let report = Report { certificate_ends_s: standing.identity.ends_s, problems: problems.current() };
    let report = serde_json::to_string(&report)?;
    let meta = meta::of(node);
    if meta.label(nodes::LABEL).is_some() && meta.annotation(nodes::REPORT) == Some(&report) {
        return Ok(());
    }

    let patch =
        json!({"metadata": {"labels": {nodes::LABEL: "true"}, "annotations": {nodes::REPORT: report}}});
    match client.api("", "v1", "nodes").patch(meta.name(), &Patch::Merge(patch)).await {
        // The next pass tries again, and the loss of all members is reported elsewhere.
        Err(error) if error.is_transient() || error.status().is_some_and(|status| status.code == 401) => {
            Ok(())
        }
        patched => patched.map(drop).context("cannot label the Node"),
    }
}
