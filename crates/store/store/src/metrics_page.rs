//! Renders `/metrics`, with the names and meanings that etcd's dashboard and alerts expect.

mod page;

use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use mvcc::AlarmKind;
use prometheus::proto::MetricType::{self, COUNTER, GAUGE, HISTOGRAM};
use replica::{ApplyDurations, CompactionMetrics, Durations, PeerMetrics};
use tonic::Code;

use crate::{
    VERSION,
    context::Internals,
    metrics::{CODES, Requests},
    status::code_name,
};
use page::{Labels, Page};

/// Renders the page.
pub(crate) fn render(internals: &Internals) -> String {
    let mut page = Page::default();
    server(&mut page, internals);
    requests(&mut page, internals);
    health_checks(&mut page, internals);
    log(&mut page, internals);
    state(&mut page, internals);
    network(&mut page, internals);
    grpc(&mut page, internals);
    backup(&mut page, internals);
    process(&mut page);
    page.encode()
}

fn process(page: &mut Page) {
    for metric in platform::metrics() {
        if metric.is_counter() {
            page.counter(metric.name, metric.help, metric.value);
        } else {
            page.gauge(metric.name, metric.help, metric.value);
        }
    }

    if let Some(count) = platform::open_files() {
        page.gauge("os_fd_used", "Open files.", count);
    }
    page.gauge("os_fd_limit", "Files that may be open.", platform::open_files_max());
}

fn backup(page: &mut Page, internals: &Internals) {
    let Some(status) = internals.context.past.backup_status() else { return };
    let age_s = status.age().as_secs_f64();
    page.gauge("binnacle_backup_age_seconds", "Writes that are older than this can be restored.", age_s);
    page.gauge("binnacle_backup_revision", "Newest revision that can be restored.", status.revision);
    page.gauge(
        "binnacle_backup_is_writer",
        "Whether this member writes the backup.",
        u8::from(status.is_writer),
    );
    page.counter("binnacle_backup_failures_total", "Attempts to read or write that failed.", status.failures);
    page.gauge(
        "binnacle_backup_last_gap_timestamp_seconds",
        "When the last gap in the backup ended; 0 if there was none.",
        status.gap_ms / 1000,
    );
    page.gauge(
        "binnacle_backup_last_verified_timestamp_seconds",
        "When a trial restore last matched the store; 0 if none has.",
        internals.context.past.backup_assurance().verified_ms / 1000,
    );
}

fn server(page: &mut Page, internals: &Internals) {
    let metrics = internals.handle.metrics();
    let pending = metrics.proposals_pending + internals.context.write_queue.waiting() as u64;
    let quota = internals.context.config.quota_bytes().unwrap_or(0);
    page.gauge("etcd_server_has_leader", "Whether a leader is known.", u8::from(metrics.has_leader));
    page.gauge("etcd_server_is_leader", "Whether this member is the leader.", u8::from(metrics.is_leader));
    page.gauge("etcd_server_is_learner", "Whether this member is a learner.", u8::from(metrics.is_learner));
    page.gauge(
        "binnacle_member_change_in_progress",
        "Whether writes need a majority of the old voters and one of the new ones.",
        u8::from(internals.handle.voters().len() > 1),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "Changes of the leader seen.",
        metrics.leader_changes,
    );
    page.gauge("etcd_server_proposals_pending", "Waiting proposals.", pending);
    page.gauge("etcd_server_proposals_committed_total", "Committed log index.", metrics.proposals_committed);
    page.gauge("etcd_server_proposals_applied_total", "Applied log index.", metrics.proposals_applied);
    page.counter("etcd_server_proposals_failed_total", "Proposals that failed.", metrics.proposals_failed);
    page.counter("etcd_server_slow_read_indexes_total", "Slow read index rounds.", metrics.slow_read_indexes);
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "Failed read index rounds.",
        metrics.read_indexes_failed,
    );
    page.counter(
        "etcd_server_health_success",
        "Health checks that succeeded.",
        load(&internals.context.metrics.health_success),
    );
    page.counter(
        "etcd_server_health_failures",
        "Health checks that failed.",
        load(&internals.context.metrics.health_failures),
    );
    page.family(
        "binnacle_corruption_checks_total",
        COUNTER,
        "Comparisons with the other members; incomplete ones have no result.",
    );
    page.sample(&[("result", &"passed")], metrics.corruption_checks_passed);
    page.sample(&[("result", &"failed")], metrics.corruption_checks_failed);
    page.sample(&[("result", &"incomplete")], metrics.corruption_checks_incomplete);
    page.gauge("etcd_server_quota_backend_bytes", "Quota in bytes; 0 is none.", quota);
    page.family("etcd_cluster_version", GAUGE, "Version of the cluster by label.");
    let version = crate::minor_version(crate::CLUSTER_VERSION);
    page.sample(&[("cluster_version", &version)], 1);
    let (of_cluster, of_member) = internals.handle.log_versions();
    page.family(
        "binnacle_log_version",
        GAUGE,
        "The cluster's log version, and the highest that this member applies.",
    );
    page.sample(&[("of", &"cluster")], of_cluster);
    page.sample(&[("of", &"member")], of_member);
    let (auth_revision, learner_promotions) = (
        internals.handle.read(|store, _| store.auth_revision()),
        load(&internals.context.metrics.learner_promotions),
    );
    page.gauge("etcd_debugging_auth_revision", "Revision of users and roles.", auth_revision);
    page.counter(
        "etcd_server_learner_promote_successes",
        "Learners promoted through this member.",
        learner_promotions,
    );
    page.family(
        "etcd_server_learner_promote_failures",
        COUNTER,
        "Promotions through this member that failed, by reason.",
    );
    for (reason, count) in internals.context.metrics.promotion_failures.lock().iter() {
        page.sample(&[("Reason", &reason)], *count);
    }
    let help = "Heartbeats that were sent more than two intervals after the previous one.";
    page.counter("etcd_server_heartbeat_send_failures_total", help, metrics.heartbeats_late);
    page.family("etcd_server_version", GAUGE, "Version by label.");
    page.sample(&[("server_version", &VERSION)], 1);
    page.family("etcd_server_id", GAUGE, "Member id by label.");
    page.sample(&[("server_id", &format!("{:x}", internals.context.identity.member_id))], 1);
    page.family("etcd_server_client_requests_total", COUNTER, "Requests by the version of the client.");
    for Requests { version, calls, streams } in internals.context.metrics.clients.requests() {
        for (kind, count) in
            [("stream", streams), ("unary", calls)].into_iter().filter(|(_, count)| *count > 0)
        {
            page.sample(&[("client_api_version", &version), ("type", &kind)], count);
        }
    }
    page.family(
        "etcd_server_feature_enabled",
        GAUGE,
        "Whether a switch of --feature-gates is on, by itself or by its own flag.",
    );
    let operations = &internals.context.config.operations;
    for (gate, is_on) in [
        ("CompactHashCheck", operations.compact_hash_check_interval.is_some()),
        ("InitialCorruptCheck", operations.initial_corrupt_check),
        ("LeaseCheckpoint", operations.lease_checkpoint_interval.is_some()),
        // Checkpoints are written to the log, so they are always persisted.
        ("LeaseCheckpointPersist", operations.lease_checkpoint_interval.is_some()),
    ] {
        page.sample(&[("name", &gate), ("stage", &"ALPHA")], u8::from(is_on));
    }
    let help = "Received snapshots that are being installed.";
    page.gauge("etcd_server_snapshot_apply_in_progress_total", help, metrics.snapshots_being_received);
    page.family("promhttp_metric_handler_requests_total", COUNTER, "Scrapes answered before this one.");
    let scrapes = internals.context.metrics.scrapes.fetch_add(1, Relaxed);
    page.sample(&[("code", &"200")], scrapes);
    // A page is rendered without a pause, on the member's only thread.
    page.gauge("promhttp_metric_handler_requests_in_flight", "Scrapes under way.", 1);
    let alarms = internals.handle.read(|store, _| store.alarms());
    page.family("etcd_server_alarms", GAUGE, "Alarms by member and kind.");
    for alarm in internals.context.with_own_alarm(alarms) {
        let kind = match alarm.kind {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        page.sample(&[("server_id", &format!("{:x}", alarm.member)), ("alarm_type", &kind)], 1);
    }
}

fn requests(page: &mut Page, internals: &Internals) {
    page.family(
        "etcd_server_request_duration_seconds",
        HISTOGRAM,
        "Durations of requests by type, with the time that they waited.",
    );
    for (kind, success, durations) in internals.context.metrics.requests.all() {
        page.buckets(&[("success", &success), ("type", &kind)], &durations);
    }
}

fn health_checks(page: &mut Page, internals: &Internals) {
    let checks = internals.context.metrics.health_checks.lock();
    page.family(
        "etcd_server_healthcheck",
        GAUGE,
        "Whether a check of /livez or /readyz passed the last time.",
    );
    for ((probe, check), results) in checks.iter() {
        page.sample(&[("name", &check), ("type", &probe)], u8::from(results.passes));
    }
    page.family("etcd_server_healthchecks_total", COUNTER, "Results of the checks of /livez and /readyz.");
    for ((probe, check), results) in checks.iter() {
        for (status, count) in ["error", "success"].into_iter().zip(results.counts) {
            page.sample(&[("name", &check), ("status", &status), ("type", &probe)], count);
        }
    }
}

fn log(page: &mut Page, internals: &Internals) {
    let metrics = internals.handle.metrics();
    let wal = &metrics.wal;
    let fsync = Durations {
        bounds_s: &replica::FSYNC_BUCKETS_S,
        counts: wal.fsync_buckets.to_vec(),
        sum_s: wal.fsync_sum_s,
    };
    page.histogram("etcd_disk_wal_fsync_duration_seconds", "Durations of the log's syncs.", &fsync);
    let write = Durations { counts: wal.write_buckets.to_vec(), sum_s: wal.write_sum_s, ..fsync };
    page.histogram("etcd_disk_wal_write_duration_seconds", "Durations of the log's writes.", &write);
    page.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log.", wal.written_bytes);
    let help = "Durations of the state file's commits.";
    page.histogram("etcd_disk_backend_commit_duration_seconds", help, &metrics.state_commit);
    let help = "Durations of the state file's synced commits.";
    page.histogram("binnacle_state_durable_commit_duration_seconds", help, &metrics.state_durable_commit);
    let counts = &internals.context.metrics;
    let help = "Durations of backups.";
    page.histogram("etcd_disk_backend_snapshot_duration_seconds", help, &counts.backup.durations());
    let help = "Durations of defragmentations.";
    page.histogram("etcd_disk_backend_defrag_duration_seconds", help, &counts.defragment.durations());
    page.gauge("etcd_disk_defrag_inflight", "Defragmentations that block the member: always 0.", 0);
    let help = "Durations of syncing a received snapshot to disk.";
    page.histogram("etcd_snap_db_fsync_duration_seconds", help, &metrics.snapshot_sync);
    page.histogram("etcd_snap_fsync_duration_seconds", help, &metrics.snapshot_sync);
    let help = "Durations of receiving and installing a snapshot.";
    page.histogram("etcd_snap_db_save_total_duration_seconds", help, &metrics.snapshot_receive);
    let help = "Durations of syncing the state file, which is this member's snapshot.";
    page.histogram("etcd_debugging_snap_save_total_duration_seconds", help, &metrics.state_durable_commit);
    page.counter(
        "binnacle_state_damage_found_total",
        "Checksum errors found in the state file.",
        metrics.state_damage_found,
    );
    page.counter(
        "binnacle_scrub_passes_total",
        "Times the state file was read through.",
        metrics.scrub_passes,
    );
    page.counter("binnacle_scrub_bytes_total", "Bytes that the scrubber read.", metrics.scrub_size_bytes);
    page.gauge(
        "binnacle_state_unflushed_bytes",
        "State that is not in the state file yet.",
        metrics.unflushed_size_bytes,
    );
}

fn state(page: &mut Page, internals: &Internals) {
    let status = internals.handle.status();
    let (keys, revision, compacted) =
        internals.handle.read(|store, _| (store.key_count(), store.revision(), store.compact_revision()));
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "Size by the store's own accounting.", status.size_bytes);
    let help = "The part of it that is in use.";
    page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, status.size_in_use_bytes);
    page.gauge("binnacle_state_file_bytes", "Size of the state file.", status.size_on_disk_bytes);
    page.gauge("etcd_debugging_mvcc_keys_total", "Keys.", keys);
    page.gauge("etcd_debugging_mvcc_current_revision", "Current revision.", revision);
    page.gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", compacted);
    let put_size_bytes = internals.handle.read(|store, _| store.put_size_bytes());
    page.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Keys and values put.", put_size_bytes);
    memory_and_disk(page, internals);
    watches(page, internals);
    let metrics = internals.handle.metrics();
    compaction(page, &metrics.compaction);
    let applied = metrics.applied;
    let counts = &internals.context.metrics;
    let help = "Durations of checksums.";
    page.histogram("etcd_mvcc_hash_duration_seconds", help, &counts.hash.durations());
    let help = "Durations of checksums at a revision.";
    page.histogram("etcd_mvcc_hash_rev_duration_seconds", help, &counts.hash_at_revision.durations());
    page.family("etcd_server_range_duration_seconds", HISTOGRAM, "Durations of reads.");
    for (success, histogram) in [false, true].into_iter().zip(&counts.range) {
        let durations = histogram.durations();
        if durations.count() > 0 {
            page.buckets(&[("success", &success)], &durations);
        }
    }
    page.family("etcd_server_apply_duration_seconds", HISTOGRAM, "Durations of applying entries of the log.");
    for ApplyDurations { operation, succeeded, durations } in &applied.durations {
        page.buckets(&[("op", operation), ("success", succeeded), ("version", &"v3")], durations);
    }
    page.histogram("etcd_debugging_lease_ttl_total", "Times to live of leases.", &applied.lease_time);
    // etcd 3.5 renamed these metrics. Both names are exported.
    for (what, help, count) in [
        ("put", "Puts applied.", applied.puts),
        ("delete", "Deletions applied.", applied.deletions),
        ("txn", "Transactions applied.", applied.transactions),
        ("range", "Ranges read.", load(&counts.ranges)),
    ] {
        page.counter(&format!("etcd_mvcc_{what}_total"), help, count);
        page.counter(&format!("etcd_debugging_mvcc_{what}_total"), help, count);
    }
    page.counter("etcd_debugging_lease_granted_total", "Leases granted.", applied.leases_granted);
    page.counter("etcd_debugging_lease_revoked_total", "Leases revoked.", applied.leases_revoked);
    page.counter(
        "etcd_debugging_lease_renewed_total",
        "Leases renewed by this member.",
        load(&counts.leases_renewed),
    );
    page.counter("etcd_server_lease_expired_total", "Expired leases.", applied.leases_expired);
    page.counter("etcd_debugging_server_lease_expired_total", "Expired leases.", applied.leases_expired);
    page.counter("etcd_server_slow_apply_total", "Applies that took too long.", applied.slow);
}

fn memory_and_disk(page: &mut Page, internals: &Internals) {
    let usage = internals.context.budget.usage();
    page.gauge("binnacle_memory_budget_bytes", "The memory budget.", usage.limit_bytes);
    page.family(
        "binnacle_memory_budget_used_bytes",
        GAUGE,
        "Memory of the state, and of answers, writes and watches.",
    );
    page.sample(&[("by", &"state")], usage.state_bytes);
    page.sample(&[("by", &"requests")], usage.reserved_bytes);
    let help = "Requests refused because of the memory budget.";
    page.counter("binnacle_memory_budget_refusals_total", help, usage.refusals);

    let disk = internals.handle.disk_space();
    if let Some(free_bytes) = disk.free_bytes {
        page.gauge("binnacle_disk_free_bytes", "Free space on the member's disk.", free_bytes);
        page.gauge(
            "binnacle_disk_reserve_bytes",
            "With less free space, puts are refused.",
            disk.needed_bytes,
        );
    }
}

fn watches(page: &mut Page, internals: &Internals) {
    let load = internals.context.hub.load();
    page.gauge("etcd_debugging_store_watchers", "Watches.", load.watches);
    page.gauge("etcd_debugging_mvcc_watcher_total", "Watches.", load.watches);
    page.gauge("etcd_debugging_mvcc_watch_stream_total", "Streams of watches.", load.streams);
    page.gauge("etcd_debugging_mvcc_slow_watcher_total", "Watches that read history.", load.watches_behind);
    let help = "Batches of events waiting for a stream, counted once for each matching watch.";
    page.gauge("etcd_debugging_mvcc_pending_events_total", help, load.waiting);
    let sent = self::load(&internals.context.metrics.events_sent);
    page.counter("etcd_debugging_mvcc_events_total", "Events sent to watches.", sent);
    let sends = &internals.context.metrics.watch_sends;
    for (part, help, histogram) in [
        ("watch_stream_duration", "Durations of sending a response with events or progress.", &sends.events),
        ("watch_stream_duration_per_event", "The same, divided by the number of events.", &sends.per_event),
        ("control_stream_duration", "Durations of confirming the start or end of a watch.", &sends.control),
        ("progress_duration", "Durations of a round of progress notifications.", &sends.progress),
    ] {
        page.histogram(
            &format!("etcd_debugging_server_watch_send_loop_{part}_seconds"),
            help,
            &histogram.durations(),
        );
    }
}

/// Index and records are compacted together, so both metrics show the same pauses.
fn compaction(page: &mut Page, metrics: &CompactionMetrics) {
    page.counter("etcd_debugging_mvcc_db_compaction_keys_total", "Records compacted.", metrics.rows);
    let help = "When a compaction last ended, in seconds since 1970; 0 since the start.";
    page.gauge("etcd_debugging_mvcc_db_compaction_last", help, metrics.last_unix_s);
    let help = "Time for which a compaction step blocked other work.";
    // etcd's buckets for records lack the first bound of those for the index.
    let mut pauses = metrics.pauses.clone();
    if let [_, bounds_s @ ..] = pauses.bounds_s {
        pauses.bounds_s = bounds_s;
        let first = pauses.counts.remove(0);
        pauses.counts[0] += first;
    }
    page.milliseconds("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", help, &pauses);
    page.milliseconds(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        help,
        &metrics.pauses,
    );
    page.milliseconds(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Durations of compactions.",
        &metrics.passes,
    );
}

fn network(page: &mut Page, internals: &Internals) {
    let (sent, received) =
        (load(&internals.context.metrics.sent_bytes), load(&internals.context.metrics.received_bytes));
    page.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to clients.", sent);
    page.counter("etcd_network_client_grpc_received_bytes_total", "Bytes received from clients.", received);
    let metrics = internals.handle.metrics();
    let me = internals.context.identity.member_id;
    let peers = &metrics.peers;
    let me = format!("{me:x}");
    let (to, from) = (("To", None), ("From", None));
    let pair = ("Remote", Some(("Local", &me as &dyn Display)));
    // The peer's id is the last label.
    let mut each = |name, kind: MetricType, help, (label, first), value: fn(&PeerMetrics) -> u64| {
        page.family(name, kind, help);
        for peer in peers {
            let id = format!("{:x}", peer.member);
            let labels: Vec<_> = Option::into_iter(first).chain([(label, &id as &dyn Display)]).collect();
            page.sample(&labels, value(peer));
        }
    };
    each("etcd_network_peer_sent_bytes_total", COUNTER, "Bytes sent to a peer.", to, |peer| peer.sent_bytes);
    each("etcd_network_peer_received_bytes_total", COUNTER, "Bytes received from a peer.", from, |peer| {
        peer.received_bytes
    });
    each(
        "etcd_network_peer_sent_failures_total",
        COUNTER,
        "Messages that did not reach a peer.",
        to,
        |peer| peer.sent_failures,
    );
    let help = "Malformed messages from a peer.";
    each("etcd_network_peer_received_failures_total", COUNTER, help, from, |peer| peer.received_failures);
    each("etcd_network_active_peers", GAUGE, "Whether a peer answers.", pair, |peer| {
        u64::from(peer.is_active)
    });
    let help = "Times that a peer stopped answering.";
    each("etcd_network_disconnected_peers_total", COUNTER, help, pair, |peer| peer.disconnections);
    let help = "Snapshots sent to a peer.";
    each("etcd_network_snapshot_send_success", COUNTER, help, to, |peer| peer.snapshots_sent);
    let help = "Snapshots that did not reach a peer.";
    each("etcd_network_snapshot_send_failures", COUNTER, help, to, |peer| peer.snapshot_send_failures);
    let help = "Snapshots received from a peer.";
    each("etcd_network_snapshot_receive_success", COUNTER, help, from, |peer| peer.snapshots_received);
    let help = "Incomplete snapshots from a peer.";
    each("etcd_network_snapshot_receive_failures", COUNTER, help, from, |peer| {
        peer.snapshot_receive_failures
    });
    page.family(
        "etcd_network_known_peers",
        GAUGE,
        "1 for each member, this one included; 0 for removed ones.",
    );
    let members = internals.handle.members().into_iter().map(|member| (member.id, 1));
    let known: BTreeMap<u64, u8> = members.chain(metrics.removed_members.iter().map(|id| (*id, 0))).collect();
    for (id, value) in known {
        page.sample(&[("Local", &me), ("Remote", &format!("{id:x}"))], value);
    }
    page.family("etcd_network_peer_round_trip_time_seconds", HISTOGRAM, "Round-trip time to a peer.");
    for peer in peers {
        page.buckets(&[("To", &format!("{:x}", peer.member))], &peer.round_trip);
    }
    let help = "Snapshots that are being sent.";
    page.gauge("etcd_network_snapshot_send_inflights_total", help, metrics.snapshots_being_sent);
    let help = "Snapshots that are being received.";
    page.gauge("etcd_network_snapshot_receive_inflights_total", help, metrics.snapshots_being_received);
    let help = "Durations of sending a snapshot.";
    page.histogram("etcd_network_snapshot_send_total_duration_seconds", help, &metrics.snapshot_send);
    let help = "Durations of receiving a snapshot.";
    page.histogram("etcd_network_snapshot_receive_total_duration_seconds", help, &metrics.snapshot_receive);
}

fn grpc(page: &mut Page, internals: &Internals) {
    let methods = internals.context.metrics.methods();
    let kinds: Vec<&str> = methods.iter().map(|counters| counters.method.kind()).collect();
    let labels = methods.iter().zip(&kinds).map(|(counters, kind)| -> [(&str, &dyn Display); 3] {
        [
            ("grpc_method", &counters.method.name),
            ("grpc_service", &counters.method.service),
            ("grpc_type", kind),
        ]
    });
    let labels: Vec<_> = labels.collect();
    page.family("grpc_server_started_total", COUNTER, "Requests started.");
    for (counters, labels) in methods.iter().zip(&labels) {
        page.sample(labels, load(&counters.started));
    }
    page.family("grpc_server_handled_total", COUNTER, "Requests answered, by code.");
    for (counters, labels) in methods.iter().zip(&labels) {
        for code in 0..CODES {
            let count = load(&counters.handled[code]);
            let code = i32::try_from(code).map_or(Code::Unknown, Code::from_i32);
            let code: &Labels<'_> = &[("grpc_code", &code_name(code))];
            page.sample(&[code, labels].concat(), count);
        }
    }
    // A unary call has one message each way. Messages of streams are not counted.
    for (name, help) in [
        ("grpc_server_msg_received_total", "Unary messages received."),
        ("grpc_server_msg_sent_total", "Unary messages sent."),
    ] {
        page.family(name, COUNTER, help);
        for (counters, labels) in methods.iter().zip(&labels) {
            if !counters.method.client_stream && !counters.method.server_stream {
                let count =
                    if name.contains("sent") { load(&counters.handled[0]) } else { load(&counters.started) };
                page.sample(labels, count);
            }
        }
    }
    if internals.context.config.metrics_extensive {
        page.family("grpc_server_handling_seconds", HISTOGRAM, "Durations of requests.");
        for (counters, labels) in methods.iter().zip(&labels) {
            page.buckets(labels, &counters.handling.durations());
        }
    }
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Relaxed)
}
