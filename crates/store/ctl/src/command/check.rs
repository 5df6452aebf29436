//! `check perf` and `check datascale`: put load on a cluster, with the loads, limits and verdicts of etcdctl.
//!
//! The commands write keys under a prefix that must be empty, and delete them at the end or when interrupted. Each
//! client has its own connection. Not here: the clients (writers.rs), detailed measurements (these checks are no
//! benchmark).

mod writers;

use std::time::{Duration, Instant};

use bytes::Bytes;
use wire::{
    etcdserverpb::{CompactionRequest, DefragmentRequest, DeleteRangeRequest, RangeRequest, ResponseHeader},
    prefix_end,
};

use writers::Writers;

use crate::{
    catalog::{Command, Run},
    failure::Failure,
    flags::{Flag, Line, switch, text},
    output,
    progress::Progress,
    session::Session,
    signals::Signals,
};

const LOAD: Flag = text("load", "s", "size of the load: s, m, l or xl").values(&["s", "m", "l", "xl"]);
const AUTO_COMPACT: Flag =
    switch("auto-compact", "afterwards, discard all history before the newest revision");
const AUTO_DEFRAG: Flag = switch("auto-defrag", "afterwards, run defrag");

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "check perf",
        usage: "[options]",
        about: "Measure write throughput and latency",
        detail: "Writes for 60 seconds: 150 keys a second from 50 clients (s), 1000 from 200 (m), 8000 from 500 (l) or\n\
                 15000 from 1000 (xl). Fails if less than 90 % of that is reached, if a write takes longer than 500 ms,\n\
                 or if the standard deviation is above 100 ms.",
        example: "check perf --load=m --auto-compact",
        flags: &[
            AUTO_COMPACT,
            AUTO_DEFRAG,
            LOAD,
            text("prefix", "/etcdctl-check-perf/", "test keys go under this prefix"),
        ],
        run: Run::Online(|session, line| Box::pin(performance(session, line))),
    },
    Command {
        name: "check datascale",
        usage: "[options]",
        about: "Measure how much memory a member needs for many keys",
        detail: "Measures only the first of --endpoints. Writes 10 thousand (s), 100 thousand (m), one million (l)\n\
                 or three million (xl) keys of 1 KiB with their values.",
        example: "check datascale --load=s --auto-defrag",
        flags: &[
            AUTO_COMPACT,
            AUTO_DEFRAG,
            LOAD,
            text("prefix", "/etcdctl-check-datascale/", "test keys go under this prefix"),
        ],
        run: Run::Online(|session, line| Box::pin(data_scale(session, line))),
    },
];

/// The size of a load.
struct Load {
    clients: usize,
    /// Used by `check perf`.
    writes_per_s: u32,
    /// Used by `check datascale`.
    keys: u64,
}

impl Load {
    fn read(line: &Line) -> Result<Load, Failure> {
        let (clients, writes_per_s, keys) = match line.text("load") {
            "s" | "small" => (50, 150, 10_000),
            "m" | "medium" => (200, 1000, 100_000),
            "l" | "large" => (500, 8000, 1_000_000),
            "xl" | "xLarge" => (1000, 15_000, 3_000_000),
            other => return Err(Failure::feature(format!("unknown load option {other}"))),
        };
        Ok(Load { clients, writes_per_s, keys })
    }
}

const PERFORMANCE_TIME_S: u64 = 60;
const PERFORMANCE_KEY_BYTES: usize = 256;
const PERFORMANCE_VALUE_BYTES: usize = 1024;
const SCALE_KEY_BYTES: usize = 512;
const SCALE_VALUE_BYTES: usize = 512;
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(30);
/// How often pending writes are started.
const PACE: Duration = Duration::from_millis(1);

async fn performance(session: &Session, line: &Line) -> Result<(), Failure> {
    let load = Load::read(line)?;
    let prefix = line.text("prefix");
    check_empty(session, prefix, &format!("'etcdctl del --prefix {prefix}'")).await?;
    let mut signals = Signals::catch();
    let progress = Progress::count("Writing, seconds:", PERFORMANCE_TIME_S);
    let writers = Writers::start(session, load.clients)?;
    let started = Instant::now();
    let pace = async {
        let mut sent = 0_u64;
        loop {
            let elapsed = started.elapsed();
            if elapsed.as_secs() >= PERFORMANCE_TIME_S {
                return;
            }
            progress.set(elapsed.as_secs(), PERFORMANCE_TIME_S);
            let due = (elapsed.as_secs_f64() * f64::from(load.writes_per_s)) as u64;
            while sent < due {
                writers.write(prefix, PERFORMANCE_KEY_BYTES, PERFORMANCE_VALUE_BYTES).await;
                sent += 1;
                if started.elapsed().as_secs() >= PERFORMANCE_TIME_S {
                    return;
                }
            }
            tokio::time::sleep(PACE).await;
        }
    };
    let interrupted = tokio::select! {
        () = pace => false,
        _ = signals.next() => true,
    };
    let mut report = writers.finish().await;
    report.took = started.elapsed();
    drop(progress);
    clean_up(session, line, prefix).await;
    if interrupted {
        return Err(Failure::interrupted("interrupted, the keys written were deleted"));
    }
    if line.has("auto-defrag") {
        defragment(session).await?;
    }
    let (lines, passed) = report.verdict(f64::from(load.writes_per_s));
    lines.iter().for_each(output::line);
    if passed { Ok(()) } else { Err(Failure::silent(1)) }
}

async fn data_scale(session: &Session, line: &Line) -> Result<(), Failure> {
    let load = Load::read(line)?;
    let prefix = line.text("prefix");
    check_empty(session, prefix, &format!("etcdctl del --prefix {prefix}")).await?;
    let before = resident_bytes(session, "before").await?;
    output::line(format!(
        "Start data scale check for work load [{} key-value pairs, {} bytes per key-value, {} concurrent clients].",
        load.keys,
        SCALE_KEY_BYTES + SCALE_VALUE_BYTES,
        load.clients
    ));
    let mut signals = Signals::catch();
    let progress = Progress::count("Writing keys:", load.keys);
    let writers = Writers::start(session, load.clients)?;
    let write = async {
        for _ in 0..load.keys {
            writers.write(prefix, SCALE_KEY_BYTES, SCALE_VALUE_BYTES).await;
            progress.add(1);
        }
    };
    let interrupted = tokio::select! {
        () = write => false,
        _ = signals.next() => true,
    };
    let report = writers.finish().await;
    drop(progress);
    let after = if interrupted { Ok(0.0) } else { resident_bytes(session, "after").await };
    clean_up(session, line, prefix).await;
    if interrupted {
        return Err(Failure::interrupted("interrupted, the keys written were deleted"));
    }
    if line.has("auto-defrag") {
        defragment(session).await?;
    }
    let errors = report.error_lines();
    errors.iter().for_each(output::line);
    if !errors.is_empty() {
        return Err(Failure::silent(1));
    }
    let used = (after? - before) / f64::from(1024 * 1024);
    output::line(format!("PASS: Approximate system memory used : {used:.2} MB."));
    Ok(())
}

async fn check_empty(session: &Session, prefix: &str, how: &str) -> Result<(), Failure> {
    let request = RangeRequest {
        key: Bytes::from(prefix.to_owned()),
        range_end: prefix_end(prefix.as_bytes()),
        limit: 1,
        keys_only: true,
        ..RangeRequest::default()
    };
    let found = session.call(session.client.kv.clone().range(session.request(request))).await?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    Err(Failure::input(format!("prefix {prefix:?} has keys. Delete with {how} first")))
}

/// Reads the member's memory usage from its metrics.
async fn resident_bytes(session: &Session, when: &str) -> Result<f64, Failure> {
    const NAME: &str = "process_resident_memory_bytes";
    let options = &session.options;
    let endpoint = options.endpoints.first().map_or("", String::as_str);
    let page = wire::fetch(endpoint, options.tls.as_ref(), "/metrics", options.command_timeout).await;
    let reason = match page {
        Err(error) => format!("fetch error: {error}"),
        Ok(page) => {
            let page = String::from_utf8_lossy(&page);
            let value = page.lines().find_map(|line| line.strip_prefix(NAME)?.trim().parse::<f64>().ok());
            match value.filter(|value| *value > 0.0) {
                Some(value) => return Ok(value),
                None => format!("could not find: {NAME}"),
            }
        }
    };
    output::line(reason);
    output::line(format!("FAIL: Could not read {NAME} {when} the put operations."));
    Err(Failure::silent(1))
}

async fn clean_up(session: &Session, line: &Line, prefix: &str) {
    let request = DeleteRangeRequest {
        key: Bytes::from(prefix.to_owned()),
        range_end: prefix_end(prefix.as_bytes()),
        prev_kv: false,
    };
    let session = session.with_timeout(CLEANUP_TIME_MAX);
    let deleted = session.call(session.client.kv.clone().delete_range(session.request(request))).await;
    let revision = match deleted {
        Ok(answer) => answer.header.map_or(0, |ResponseHeader { revision, .. }| revision),
        Err(failure) => {
            let reason = failure.text;
            return output::line(format!("FAIL: Cleanup failed during key deletion: ERROR({reason})"));
        }
    };
    if !line.has("auto-compact") {
        return;
    }
    output::line(format!("Compacting with revision {revision}"));
    let request = CompactionRequest { revision, physical: true };
    match session.call(session.client.kv.clone().compact(session.request(request))).await {
        Ok(_) => output::line(format!("Compacted with revision {revision}")),
        Err(failure) => output::error(&format!("Error: {}", failure.text)),
    }
}

async fn defragment(session: &Session) -> Result<(), Failure> {
    for endpoint in &session.options.endpoints {
        output::line(format!("Defragmenting {endpoint:?}"));
        let session = session.with_endpoint(endpoint).await?.with_timeout(CLEANUP_TIME_MAX);
        let mut client = session.client.maintenance.clone();
        session.call(client.defragment(session.request(DefragmentRequest {}))).await?;
        output::line(format!("Defragmented {endpoint:?}"));
    }
    Ok(())
}
