//! One watcher for each member. It receives every change from the first to the last.
//!
//! Invariants: after a broken stream, a watcher resumes after the last change received. Not here: watchers that connect
//! for a limited time (observers.rs).

use std::sync::Arc;
use std::time::Duration;

use wire::etcdserverpb as pb;
use wire::etcdserverpb::watch_client::WatchClient;

use super::answers::{change, is_about_users};
use super::{PAUSE_AFTER_ERROR_MS, PREFIX, Shared};
use crate::member::{CLIENT_PORT, host};
use crate::network::channel;

/// Records all changes through one member until the last one has arrived.
pub(super) async fn watcher(member: usize, shared: Arc<Shared>) {
    shared.begin_stream(member);
    let mut at = member;
    loop {
        at = shared.roster.stay(at, member);
        let Some(from) = shared.next_of_stream(member) else { return };
        tokio::select! {
            () = follow(member, at, from, &shared) => {}
            // Checks whether the last revision has become known or was reached while the stream was silent.
            () = tokio::time::sleep(Duration::from_secs(3)), if shared.is_end_known() => {}
        }
        tokio::time::sleep(Duration::from_millis(PAUSE_AFTER_ERROR_MS)).await;
    }
}

/// Appends the changes of one stream through the member `at`. A wrong answer is a finding, a lost stream is not.
async fn follow(member: usize, at: usize, from: i64, shared: &Shared) {
    let mut watch = WatchClient::new(channel(&host(at), CLIENT_PORT));
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: wire::prefix_end(PREFIX.as_bytes()),
        start_revision: from,
        progress_notify: true,
        ..Default::default()
    };
    let request = |union| pb::WatchRequest { request_union: Some(union) };
    let (sender, requests) = tokio::sync::mpsc::channel(4);
    let created = request(pb::watch_request::RequestUnion::CreateRequest(create));
    let _receiver_is_here = sender.try_send(created);
    let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
    let Ok(Ok(answer)) = tokio::time::timeout(Duration::from_secs(2), watch.watch(requests)).await else {
        return;
    };
    let mut stream = answer.into_inner();
    let mut asks = tokio::time::interval(Duration::from_millis(300));
    let mut told = from - 1;
    loop {
        let message = tokio::select! {
            message = stream.message() => message,
            _ = asks.tick() => {
                let ask = pb::watch_request::RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                // If the queue is full, the member does not read, and another request would not help.
                let _ = sender.try_send(request(ask));
                continue;
            }
        };
        let Ok(Some(response)) = message else { return };
        if response.canceled && is_about_users(&response.cancel_reason) {
            return;
        }
        if response.canceled {
            return shared.find(format!(
                "the watch through member {member} from revision {from} was cancelled: {}, compacted at {}",
                response.cancel_reason, response.compact_revision
            ));
        }
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if response.events.is_empty() && !response.created {
            // A progress report: all changes up to this revision have been delivered.
            told = told.max(revision);
            continue;
        }
        for event in response.events {
            match change(&event) {
                Ok(change) => {
                    if change.revision <= told {
                        shared.find(format!(
                            "the watch through member {member} told {change:?} after it had said that it was at {told}"
                        ));
                    }
                    shared.trace.line(&format!("watch {member}: {change:?}"));
                    shared.changed(member, change);
                }
                Err(finding) => return shared.find(finding),
            }
        }
    }
}
