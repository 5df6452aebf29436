//! `/health`, `/livez` and `/readyz`, for load balancers and kubelets.

use std::{fmt::Write as _, sync::atomic::Ordering::Relaxed, time::Duration};

use http::{Response, StatusCode};
use mvcc::{AlarmKind, KeyRange, RangeQuery};
use tonic::{Status, body::Body};

use super::{answer, plain};
use crate::{context::Internals, maintenance::alarm_name, status};

/// A single health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// Checks of `/livez`. If one fails, the member should be restarted.
pub(super) const LIVE: &[Check] = &[Check::SerializableRead];
/// Checks of `/readyz`. If one fails, the member should get no requests.
pub(super) const READY: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

/// Why a check fails, in etcd's words where it has the check.
#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
    #[error("the disk is stalled")]
    DiskStalled,
    #[error("context deadline exceeded")]
    TimedOut,
    #[error("{}", .0.message())]
    Read(Status),
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }

    async fn run(self, internals: &Internals) -> Result<(), CheckError> {
        match self {
            Check::DataCorruption => {
                let alarms = internals.handle.read(|store, _| store.alarms());
                match alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
                    true => Err(CheckError::Corrupt),
                    false => Ok(()),
                }
            }
            Check::SerializableRead => read(internals, true).await,
            Check::LinearizableRead => read(internals, false).await,
            Check::NonLearner => match internals.handle.is_learner() {
                true => Err(CheckError::Learner),
                false => Ok(()),
            },
        }
    }
}

/// Reads one key, as a client does.
async fn read(internals: &Internals, serializable: bool) -> Result<(), CheckError> {
    // etcd's read waits for its disk, so its probes fail then, too.
    if internals.handle.is_disk_stalled() {
        return Err(CheckError::DiskStalled);
    }
    let timeout: Duration = internals.context.config.request_timeout();
    if !serializable {
        match tokio::time::timeout(timeout, internals.context.barrier()).await {
            Ok(Ok(())) => {}
            Ok(Err(status)) => return Err(CheckError::Read(status)),
            Err(_) => return Err(CheckError::TimedOut),
        }
    }
    let mut query = RangeQuery::latest(KeyRange::all());
    query.limit = 1;
    query.keys_only = true;
    let found = internals.handle.read(|store, records| store.range(records, &query));
    found.map(drop).map_err(|error| CheckError::Read(status::range(error)))
}

/// `/health`: checks alarms, then the leader, then a read.
pub(super) async fn health(internals: &Internals, query: &str) -> Response<Body> {
    let serializable = values(query, "serializable").any(|value| value == "true");
    let excluded: Vec<&str> = values(query, "exclude").collect();
    let alarms = internals.handle.read(|store, _| store.alarms());
    let alarms = internals.context.with_own_alarm(alarms);
    let alarm = alarms.iter().map(|alarm| alarm_name(alarm.kind)).find(|name| !excluded.contains(name));
    let failure = match alarm {
        Some(name) => Some(format!("ALARM {name}")),
        None if !serializable && !internals.context.has_leader() => Some("RAFT NO LEADER".to_owned()),
        None => read(internals, serializable).await.err().map(|reason| format!("RANGE ERROR:{reason}")),
    };
    let (status, counter) = match failure {
        None => (StatusCode::OK, &internals.context.metrics.health_success),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, &internals.context.metrics.health_failures),
    };
    counter.fetch_add(1, Relaxed);
    let health = if failure.is_none() { "true" } else { "false" };
    let is_healthy = failure.is_none();
    let text = serde_json::json!({ "health": health, "reason": failure.unwrap_or_default() });
    match is_healthy {
        // Go's server detects this content type from the body.
        true => answer(status, "text/plain; charset=utf-8", text.to_string()),
        false => plain(status, format!("{text}\n")),
    }
}

/// `/livez`, `/readyz` and a path for each of their checks. Excluded checks are neither run nor listed. Unknown names
/// in `exclude` are ignored. etcd lists the checks in random order.
pub(super) async fn checks(
    internals: &Internals,
    list: &'static [Check],
    root: &str,
    path: &str,
    query: &str,
) -> Response<Body> {
    let one = path.strip_prefix(root).unwrap_or_default().strip_prefix('/');
    let mut wanted =
        list.iter().copied().filter(|check| one.is_none_or(|one| check.name() == one)).peekable();
    if wanted.peek().is_none() {
        return super::not_found();
    }
    // `exclude` has no effect on the path of a single check.
    let excluded: Vec<&str> = values(query, "exclude").filter(|_| one.is_none()).collect();
    let mut text = String::new();
    let mut failed = false;
    for check in wanted.filter(|check| !excluded.contains(&check.name())) {
        let name = check.name();
        // Writing to a String cannot fail.
        let _ = match internals.context.metrics.checked(root, name, check.run(internals).await) {
            Ok(()) => writeln!(text, "[+]{name} ok"),
            Err(reason) => {
                failed = true;
                writeln!(text, "[-]{name} failed: {reason}")
            }
        };
    }
    if failed {
        text.push('\n');
        return plain(StatusCode::SERVICE_UNAVAILABLE, text);
    }
    if !query.split('&').any(|part| part == "verbose" || part.starts_with("verbose=")) {
        text.clear();
    }
    text.push_str("ok\n");
    plain(StatusCode::OK, text)
}

/// All values of a query parameter.
fn values<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> + 'a {
    query
        .split('&')
        .filter_map(|part| part.split_once('='))
        .filter(move |(key, _)| *key == name)
        .map(|(_, value)| value)
}
