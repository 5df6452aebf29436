//! Puts a recovered member together: starts Raft, gives each part what it needs, and starts the background tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::SnapshotPolicy;
use parking_lot::Mutex;
use supervise::Tasks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::recover::RecoveredMember;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::corruption::{self, CorruptionChecker};
use crate::data_dir::{DataDir, Mark};
use crate::environment::Listener;
use crate::fatal::FatalReason;
use crate::fork_check::ForkCheck;
use crate::forward::{ForwardTask, Forwarder};
use crate::handle::{Handle, Lifetime, Parts};
use crate::leadership::{LeaderContact, LeaderTracker, Leadership};
use crate::lessor::Lessor;
use crate::membership::MembershipChanges;
use crate::peer_server::{self, SnapshotReceiver};
use crate::peers::{self, Peers};
use crate::proposer::Proposer;
use crate::quarantine::Quarantine;
use crate::raft::Raft;
use crate::read_index::{ReadIndex, Rounds};
use crate::start_error::StartError;
use crate::storage::Storage;
use crate::voting::Voting;
use crate::{first_election, log_version, prober, purge, read_ahead, snapshot, space_monitor, stall, timers};

fn raft_config(config: &Config) -> Result<Arc<openraft::Config>, StartError> {
    // At least 5; see `check`.
    let election = config.election_timeout_ms;
    let raft = openraft::Config {
        cluster_name: format!("{:x}", config.identity.cluster_id),
        // timers.rs says when to act. openraft reports calls that take longer than these times, and takes the last one
        // for the leader's lease.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: election - 2,
        election_timeout_min: election - 1,
        election_timeout_max: election,
        max_payload_entries: 1_024,
        // While this queue is full, openraft sends no heartbeats and answers no votes. Our own limits come first.
        state_machine_channel_size: Some(4 * crate::log_store::BACKLOG_ENTRIES_MAX),
        // purge.rs has its own schedule.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        enable_leader_restore: Some(false),
        // A member that lost its disk starts again from an empty log. It does not vote until it has caught up.
        allow_log_reversion: Some(true),
        backoff: Some("20ms 40ms 80ms ...500ms".to_owned()),
        ..openraft::Config::default()
    };
    Ok(Arc::new(raft.validate().map_err(|error| StartError::Config(error.to_string()))?))
}

pub(super) async fn assemble(
    config: Config,
    data_dir: Arc<DataDir>,
    listeners: Vec<Box<dyn Listener>>,
    recovered: RecoveredMember,
    shutdown: CancellationToken,
) -> Result<Handle, StartError> {
    let RecoveredMember { machine, flusher, log_owner, removed_by_force } = recovered;
    let was_removed = data_dir.has(Mark::Removed)?;
    let environment = config.surroundings.clone();
    let identity = config.identity;
    let election_timeout = Duration::from_millis(config.election_timeout_ms);
    let fatal = machine.fatal.clone();
    let state = machine.state.clone();
    let waiters = machine.waiters.clone();
    let leases = machine.leases.clone();
    let counters = machine.counters.clone();
    let log = machine.log.clone();
    let flusher_handle = machine.flusher.clone();
    let contact = Arc::new(LeaderContact::new());
    let tasks = Tasks::with_handler("replica", {
        let fatal = fatal.clone();
        move |failure| fatal.set(FatalReason::Raft(failure.to_string()))
    });

    let voting = Arc::new(Voting::new(data_dir.quarantine(), &log.view(0)));
    let network = environment.network.clone();
    let peers = Peers::new(
        identity,
        machine.lineage.clone(),
        network,
        config.peer_tls.clone(),
        config.answer_timeout(),
        fatal.clone(),
    );
    if config.initial_corrupt_check && !was_removed {
        let checked = corruption::initial(identity.member_id, &state, &peers, &counters).await;
        if let Err(inconsistent) = checked {
            flusher.stop(false).await;
            let closing = move || {
                log.wal().close();
                state.with_core(|core| core.file.close());
            };
            // Fails only if closing panics, and there is no better error then.
            let _closed = environment.blocking(closing).await;
            log_owner.ended().await;
            data_dir.unlock();
            return Err(inconsistent.into());
        }
    }
    let network = peers::network::Network {
        peers: peers.clone(),
        log: log.clone(),
        export_slots: snapshot::export_slots(),
        snapshot_chunk_size_bytes: config.snapshot_chunk_size_bytes,
        counters: counters.clone(),
        environment,
    };
    let raft_config = raft_config(&config)?;
    let raft = Raft::new(identity.member_id, raft_config, network, log.clone(), machine)
        .await
        .map_err(|error| StartError::Raft(error.to_string()))?;

    let (sender, leadership) = watch::channel(Leadership::default());
    let tracker = LeaderTracker {
        member_id: identity.member_id,
        raft: raft.clone(),
        state: state.clone(),
        leases: leases.clone(),
        contact: contact.clone(),
        advertised: peers.advertised.clone(),
        counters: counters.clone(),
        fatal: fatal.clone(),
        election_timeout,
        sender,
    };
    tasks.spawn("leadership", tracker.run(shutdown.clone()));
    let storage = Arc::new(Storage::new(&config, log.clone(), state.clone(), flusher_handle));
    let cluster = Arc::new(Cluster { config, raft, peers, leadership });
    let fork_check = Arc::new(ForkCheck::new(cluster.clone(), storage.clone(), fatal.clone()));
    let rounds = Rounds {
        fork_check: fork_check.clone(),
        cluster: cluster.clone(),
        storage: storage.clone(),
        voting: voting.clone(),
        counters: counters.clone(),
        leadership: cluster.leadership.clone(),
        tasks: tasks.clone(),
    };
    let read_index = ReadIndex::start(rounds, shutdown.clone());
    let forward = ForwardTask { cluster: cluster.clone(), waiters: waiters.clone(), tasks: tasks.clone() };
    let proposer = Arc::new(Proposer {
        cluster: cluster.clone(),
        storage: storage.clone(),
        waiters,
        forwarder: Forwarder::start(forward, shutdown.clone()),
        raft_thread: std::thread::current().id(),
        shutdown: shutdown.clone(),
    });
    let lessor = Arc::new(Lessor {
        cluster: cluster.clone(),
        leases,
        read_index: read_index.clone(),
        proposer: proposer.clone(),
        shutdown: shutdown.clone(),
    });
    let membership = Arc::new(MembershipChanges::new(cluster.clone(), state, read_index.clone()));
    let snapshots = Arc::new(SnapshotReceiver {
        cluster: cluster.clone(),
        log,
        data_dir: data_dir.clone(),
        voting: voting.clone(),
        contact: contact.clone(),
        counters: counters.clone(),
        fatal: fatal.clone(),
        tasks: tasks.clone(),
        space: storage.space.clone(),
        last: Arc::default(),
    });
    let (peer_ports, stopping) = (Mutex::new(shutdown.child_token()), Mutex::default());
    let lifetime =
        Lifetime { shutdown, peer_ports, tasks, flusher, log_owner, snapshots, data_dir, stopping };
    let parts = Parts {
        cluster,
        storage,
        voting,
        fork_check,
        contact,
        proposer,
        read_index,
        lessor,
        membership,
        counters,
        fatal,
        lifetime,
    };
    if was_removed {
        // Without peer ports and timers, it neither votes nor campaigns.
        parts.fatal.set(FatalReason::Removed);
        return Ok(Handle::new(parts));
    }

    serve_peers(&parts, listeners, Arc::new(removed_by_force));
    if peer_server::yields_to_former_cluster(&parts.cluster, &parts.storage) {
        // If that cluster still runs, its leader calls within this time. Members without a leader only probe.
        let is_contested = parts.cluster.peers.lineage.is_contested;
        let probe_time = if is_contested { prober::PROBE_INTERVAL } else { Duration::ZERO };
        let _stopped = tokio::time::timeout(2 * election_timeout + probe_time, parts.fatal.wait()).await;
        if parts.fatal.is_set() {
            // It writes nothing, so the next start listens again.
            return Ok(Handle::new(parts));
        }
    }

    start_tasks(&parts);
    Ok(Handle::new(parts))
}

pub(super) fn serve_peers(
    parts: &Parts,
    mut listeners: Vec<Box<dyn Listener>>,
    removed_by_force: Arc<BTreeSet<u64>>,
) {
    let Lifetime { tasks, peer_ports, snapshots, .. } = &parts.lifetime;
    if !listeners.is_empty() {
        listeners.push(peer_server::reverse_listener(
            parts.cluster.clone(),
            tasks,
            peer_ports.lock().clone(),
        ));
    }

    for listener in listeners {
        let service = peer_server::Service {
            cluster: parts.cluster.clone(),
            storage: parts.storage.clone(),
            voting: parts.voting.clone(),
            fork_check: parts.fork_check.clone(),
            contact: parts.contact.clone(),
            read_index: parts.read_index.clone(),
            lessor: parts.lessor.clone(),
            membership: parts.membership.clone(),
            snapshots: snapshots.clone(),
            removed_by_force: removed_by_force.clone(),
            counters: parts.counters.clone(),
            fatal: parts.fatal.clone(),
            tasks: tasks.clone(),
            shutdown: peer_ports.lock().clone(),
        };
        tasks.spawn("peer port", peer_server::serve(service, listener));
    }
}

/// The order of these tasks is part of what a seed of the simulation replays.
fn start_tasks(parts: &Parts) {
    let Lifetime { tasks, shutdown, data_dir, .. } = &parts.lifetime;
    let (cluster, storage) = (|| parts.cluster.clone(), || parts.storage.clone());
    let (voting, proposer) = (|| parts.voting.clone(), || parts.proposer.clone());
    let (state, counters) = (|| parts.storage.state.clone(), || parts.counters.clone());
    let shutdown = || shutdown.clone();
    let checker = CorruptionChecker {
        cluster: cluster(),
        state: state(),
        read_index: parts.read_index.clone(),
        proposer: proposer(),
        counters: counters(),
    };
    let quarantine = Quarantine {
        cluster: cluster(),
        storage: storage(),
        voting: voting(),
        proposer: proposer(),
        data_dir: data_dir.clone(),
    };
    tasks.spawn("lease expiry", parts.lessor.clone().expire_leases());
    tasks.spawn(
        "raft timers",
        timers::run(cluster(), parts.storage.log.clone(), voting(), counters(), shutdown()),
    );
    tasks.spawn("disk watchdog", stall::run(cluster(), storage(), shutdown()));
    tasks.spawn("log purge", purge::run(cluster(), storage(), counters(), shutdown()));
    tasks.spawn("peer probes", prober::run(cluster(), shutdown()));
    tasks.spawn("damage report", checker.clone().report_damage(shutdown()));
    let self_check = checker.clone().check_own_data(parts.fatal.clone(), shutdown());
    tasks.spawn("corruption check", checker.run(shutdown()));
    tasks.spawn("first election", first_election::run(cluster(), voting(), shutdown()));
    tasks.spawn("member watchdog", parts.membership.clone().watchdog(parts.fatal.clone(), shutdown()));
    tasks.spawn("log version", log_version::run(cluster(), state(), proposer(), shutdown()));
    tasks.spawn("quarantine", quarantine.run(shutdown()));
    tasks.spawn("data comparison", self_check);
    let environment = &parts.cluster.config.surroundings;
    // A simulated disk has no cache and no size.
    if environment.has_sockets() {
        tasks.spawn(
            "disk space",
            space_monitor::run(environment.clone(), storage(), data_dir.wal(), shutdown()),
        );
        tasks.spawn("read-ahead", read_ahead::run(environment.clone(), data_dir.state_file(), shutdown()));
    }
}
