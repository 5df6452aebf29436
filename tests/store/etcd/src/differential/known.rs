//! Known differences: values that differ between any two servers, and intended deviations of this project.
//!
//! Every exception is a row or a function with its reason. Intended deviations are also listed in README.md.

use serde_json::{Value, json};

use super::side::Side;

/// Ids chosen by a sequence are below this; larger ones were chosen by the server.
const GIVEN_ID_MAX: u64 = 1_000_000;

/// Fields that depend on the server's build or uptime.
const OF_THE_SERVER: &[&str] = &[
    "version",
    "dbSize",
    "dbSizeInUse",
    "leader",
    "raftIndex",
    "raftTerm",
    "raftAppliedIndex",
    // Comparable only between members of one cluster, because it depends on how rows are stored.
    "hash",
    // Depends on the storage format, like `dbSize`.
    "dbSizeQuota",
];

/// Whether two normalized results are equal, or differ in an accepted way.
pub(super) fn same(line: &str, theirs: &Value, ours: &Value) -> bool {
    // Allowed for all users, as in etcd 3.7.
    let is_open_to_all = line.starts_with("Auth/AuthStatus") || line.contains("/v3/auth/status");
    theirs == ours
        || is_open_to_all
        || (is_unreadable(theirs) && is_unreadable(ours))
        || is_of_before_compaction(line, theirs, ours)
        || is_downgrade(line, theirs, ours)
}

/// This project supports no downgrade target.
fn is_downgrade(line: &str, theirs: &Value, ours: &Value) -> bool {
    let is_taken = theirs.get("answer").is_some() || theirs["status"] == 200;
    let text = ours["refused"].as_str().or_else(|| ours["body"]["message"].as_str()).unwrap_or_default();
    line.to_lowercase().contains("maintenance/downgrade")
        && is_taken
        && text.ends_with("etcdserver: invalid downgrade target version")
}

/// Whether the call crashed etcd. This happens if a transaction deletes a key and then puts it with `ignore_value` or
/// `ignore_lease`: etcd checks all puts before the first change, and panics if one fails later.
pub(super) fn died(theirs: &Value) -> bool {
    let refused = theirs["refused"].as_str().unwrap_or_default();
    refused.starts_with("Unavailable") && refused.contains("connection error")
}

/// For the revision of its last compaction, etcd returns the hash that it stored just before that compaction.
fn is_of_before_compaction(line: &str, theirs: &Value, ours: &Value) -> bool {
    let name = if line.starts_with("http") { "body" } else { "answer" };
    let (mut theirs, mut ours) = (theirs.clone(), ours.clone());
    let compacted = ours[name]["compact_revision"].clone();
    for outcome in [&mut theirs, &mut ours] {
        outcome[name].as_object_mut().and_then(|fields| fields.remove("compact_revision"));
    }
    line.to_lowercase().contains("maintenance/hashkv")
        && compacted == ours[name]["hash_revision"]
        && theirs == ours
}

/// Both servers refuse an invalid body, but with the messages of their JSON libraries.
fn is_unreadable(outcome: &Value) -> bool {
    let body = &outcome["body"];
    let words = body["message"].as_str().unwrap_or("etcdserver:");
    outcome["status"] == 400 && body["code"] == 3 && !words.starts_with("etcdserver:")
}

/// Removes or normalizes the values that may differ.
pub(super) fn normal(line: &str, mut outcome: Value, side: &Side) -> Value {
    let revisions_are_relative = !line.starts_with("http") && !line.starts_with("line");
    let is_status = line.contains("Maintenance/Status") || line.contains("maintenance/status");
    walk(&mut outcome, side, revisions_are_relative, is_status);
    outcome
}

fn walk(value: &mut Value, side: &Side, revisions_are_relative: bool, is_status: bool) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(|item| walk(item, side, revisions_are_relative, is_status));
        }
        Value::Object(fields) => {
            fields.retain(|name, _| {
                let name = name.as_str();
                let differs = ["cluster_id", "member_id", "raft_term", "token", "hash"].contains(&name)
                    || is_status && OF_THE_SERVER.contains(&name);
                !differs
            });
            // HTTP errors also have the field `error`, as in releases before 3.6.
            if fields.contains_key("code") && fields.get("error") == fields.get("message") {
                fields.remove("error");
            }
            // The remaining time of a lease depends on the time since it was granted.
            let granted = fields.get("grantedTTL").and_then(number);
            if let (Some(granted), Some(left)) = (granted, fields.get("TTL").and_then(number))
                && (granted - left) < 120
                && left <= granted
            {
                fields.insert("TTL".to_owned(), json!("almost the granted TTL"));
            }
            // Sorted by expiry, which can differ with the clocks of two servers.
            if let Some(Value::Array(leases)) = fields.get_mut("leases") {
                leases.sort_by_key(ToString::to_string);
            }
            // Keys of a lease are in the random order of a Go map.
            if let (true, Some(Value::Array(keys))) = (granted.is_some(), fields.get_mut("keys")) {
                keys.sort_by_key(ToString::to_string);
            }
            // Alarms as well.
            if let Some(Value::Array(alarms)) = fields.get_mut("alarms") {
                alarms.sort_by_key(ToString::to_string);
            }
            for (name, value) in fields.iter_mut() {
                if ["ID", "lease", "memberID"].contains(&name.as_str())
                    && number(value).is_some_and(|id| id.unsigned_abs() > u128::from(GIVEN_ID_MAX))
                {
                    *value = json!("drawn");
                }
                if !revisions_are_relative
                    && name.ends_with("revision")
                    && let Some(revision) = number(value)
                    && revision != 0
                {
                    *value = json!(revision - i128::from(side.base()));
                }
                walk(value, side, revisions_are_relative, is_status);
            }
        }
        Value::String(text) => *text = side.without_addresses(text),
        _ => {}
    }
}

/// 64-bit numbers are strings in JSON.
fn number(value: &Value) -> Option<i128> {
    match value {
        Value::Number(number) => number.as_i128(),
        Value::String(text) => text.parse().ok(),
        _ => None,
    }
}
