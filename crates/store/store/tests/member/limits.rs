//! Large requests leave the member's thread free, and what clients make a member hold stays within its limits.
//!
//! The member runs on the thread of the test, so a test that runs at all has found that thread free.

use std::{pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{future::join_all, poll};
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use tokio::time::timeout;
use tonic::{Code, Status, body::Body};
use tower::ServiceExt as _;
use wire::{etcdserverpb as pb, prefix_end};

use crate::one::{self, Member};

const MIB: usize = 1 << 20;
const PATIENCE: Duration = Duration::from_secs(120);
/// More than a watch or the hub handles in one slice.
const KEYS: usize = 5000;
const RESERVED: &str = "binnacle_memory_budget_used_bytes{by=\"requests\"}";

fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

/// The empty prefix means all keys.
fn range(prefix: &'static str) -> pb::RangeRequest {
    let key = if prefix.is_empty() { "\0" } else { prefix };
    pb::RangeRequest { key: key.into(), range_end: prefix_end(prefix.as_bytes()), ..Default::default() }
}

fn deletion(prefix: &'static str) -> pb::DeleteRangeRequest {
    let pb::RangeRequest { key, range_end, .. } = range(prefix);
    pb::DeleteRangeRequest { key, range_end, prev_kv: true }
}

fn assert_over_budget<T>(result: Result<T, Status>) {
    let Err(status) = result else { panic!("not refused") };
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().starts_with("etcdserver: memory budget exceeded"), "{status}");
}

async fn metric(member: &Member, name: &str) -> usize {
    let page = crate::http::metrics(member).await;
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok()).unwrap()
}

async fn until_metric(member: &Member, name: &str, holds: impl Fn(usize) -> bool) {
    let waiting = async {
        while !holds(metric(member, name).await) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, waiting).await.unwrap_or_else(|_| panic!("{name} does not get there"));
}

/// A member with a budget of 64 MiB, and values of 1 MiB: 20 under `a`, 10 under `b`.
async fn with_large_values() -> Member {
    let member = Member::start_with(|config| config.memory_budget_bytes = 64 * MIB).await;
    for number in 0..30 {
        member.put(&format!("{}{number}", if number < 20 { 'a' } else { 'b' }), &"x".repeat(MIB)).await;
        member.store().handle().flush().await.unwrap();
    }
    member
}

#[tokio::test]
async fn many_keys_are_deleted_in_slices_and_nobody_sees_a_part_of_that() {
    let member = Member::start_with(|config| {
        (config.txn_operations_max, config.buffers.slice_steps) = (KEYS, 1000);
    })
    .await;
    let (handle, client) = (member.store().handle(), &member.client);
    let mut watch = member.watch().await;
    watch.create(pb::WatchCreateRequest { prev_kv: true, ..one::prefix("k") }).await;
    for (id, way) in (1..).zip(["deletion", "transaction", "revocation"]) {
        client.lease.clone().lease_grant(pb::LeaseGrantRequest { ttl: 600, id }).await.unwrap();
        let put =
            |number| pb::PutRequest { key: format!("k{number}").into(), lease: id, ..Default::default() };
        let success = (0..KEYS).map(put).map(pb::request_op::Request::RequestPut).map(operation).collect();
        client.kv.clone().txn(pb::TxnRequest { success, ..Default::default() }).await.unwrap();
        assert_eq!(watch.next().await.events.len(), KEYS);
        let mut deleting = pin!(async {
            let success = vec![operation(pb::request_op::Request::RequestDeleteRange(deletion("k")))];
            match way {
                "deletion" => client.kv.clone().delete_range(deletion("k")).await.map(drop),
                "revocation" => {
                    client.lease.clone().lease_revoke(pb::LeaseRevokeRequest { id }).await.map(drop)
                }
                _ => client.kv.clone().txn(pb::TxnRequest { success, ..Default::default() }).await.map(drop),
            }
        });
        let (mut pauses, mut readers) = (0, None);
        let deleted = loop {
            if let std::task::Poll::Ready(deleted) = poll!(&mut deleting) {
                break deleted;
            }
            pauses += usize::from(handle.read(|store, _| store.is_applying()));
            if pauses == 2 && readers.is_none() {
                let mut client = client.clone();
                readers = Some(tokio::spawn(async move {
                    let count = pb::RangeRequest { serializable: true, count_only: true, ..range("k") };
                    let count = client.kv.range(count).await.unwrap().into_inner().count;
                    let lease =
                        client.lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: true });
                    [count as usize, lease.await.unwrap().into_inner().keys.len()]
                }));
            }
            tokio::task::yield_now().await;
        };
        assert!(deleted.is_ok() && pauses >= 20, "{way}: {deleted:?} after {pauses} pauses");
        let seen = readers.unwrap().await.unwrap();
        assert!(seen.iter().all(|keys| [0, KEYS].contains(keys)), "{way}: {seen:?}");
        let live = watch.next().await;
        assert_eq!(live.events.iter().filter(|event| event.prev_kv.is_some()).count(), KEYS, "{way}");
        let (mut late, start_revision) = (member.watch().await, live.header.unwrap().revision);
        late.create(pb::WatchCreateRequest { start_revision, prev_kv: true, ..one::prefix("k") }).await;
        assert!(late.next().await.events == live.events, "{way}");
    }
    member.stop().await;
}

#[tokio::test]
async fn an_answer_that_cannot_fit_is_refused_before_anything_is_changed() {
    let member = with_large_values().await;
    let mut kv = member.client.kv.clone();
    let both = [range("a"), range("b")].map(pb::request_op::Request::RequestRange).map(operation);
    assert_over_budget(kv.range(range("")).await);
    assert_over_budget(kv.txn(pb::TxnRequest { success: both.into(), ..Default::default() }).await);
    assert_over_budget(kv.delete_range(deletion("")).await);
    assert_eq!(metric(&member, "binnacle_memory_budget_refusals_total").await, 3);
    let keys = kv.range(pb::RangeRequest { keys_only: true, ..range("") }).await.unwrap();
    let page = kv.range(pb::RangeRequest { limit: 2, ..range("") }).await.unwrap();
    assert_eq!((keys.get_ref().kvs.len(), page.get_ref().kvs.len()), (30, 2));
    let mut chunks = kv.range_stream(range("")).await.unwrap().into_inner();
    let mut streamed = 0;
    while let Some(chunk) = chunks.message().await.unwrap() {
        streamed += chunk.range_response.unwrap().kvs.len();
    }
    assert_eq!(streamed, 30);
    member.stop().await;
}

#[tokio::test]
async fn an_answer_is_counted_until_the_client_has_read_it() {
    let member = with_large_values().await;
    let message = range("a").encode_to_vec();
    let framed = Bytes::from([&[0, 0, 0, 0, message.len() as u8], &message[..]].concat());
    let request = ::http::Request::post("/etcdserverpb.KV/Range").header("content-type", "application/grpc");
    let endpoint = member.store().client_urls()[0].to_string();
    let transport = wire::Transport::connect(&[endpoint], None, PATIENCE).unwrap();
    let unread =
        transport.clone().oneshot(request.body(Body::new(Full::new(framed))).unwrap()).await.unwrap();
    assert!(metric(&member, RESERVED).await > 20 * MIB);
    assert_over_budget(member.client.kv.clone().range(range("a")).await);
    assert!(member.get("a0").await.is_some(), "what fits is served");
    assert!(unread.into_body().collect().await.unwrap().to_bytes().len() > 20 * MIB);
    until_metric(&member, RESERVED, |bytes| bytes == 0).await;
    let burst = (0..3).map(|_| async { member.client.kv.clone().range(range("a")).await.map(drop) });
    let (served, refused): (Vec<_>, Vec<_>) = join_all(burst).await.into_iter().partition(Result::is_ok);
    assert!(!served.is_empty());
    refused.into_iter().for_each(assert_over_budget);
    until_metric(&member, RESERVED, |bytes| bytes == 0).await;
    member.stop().await;
}

#[tokio::test]
async fn an_index_that_fills_the_budget_does_not_grow_until_keys_are_deleted() {
    let member = Member::start_with(|config| config.memory_budget_bytes = 32 * MIB).await;
    let mut refused = Ok(());
    for number in 0..32 {
        refused = member.try_put(&format!("{number}{}", "k".repeat(MIB))).await;
        member.store().handle().flush().await.unwrap();
    }
    assert_over_budget(refused);
    assert_eq!(member.alarm(0).await.len(), 1);

    // A compaction keeps the deletions at its own revision, so one put must pass.
    let revision = member.delete_all().await;
    member.store().handle().flush().await.unwrap();
    member.compact(revision).await;
    member.compact(member.put("later", "").await).await;
    assert_eq!(member.alarm(0).await, []);
    member.try_put("again").await.unwrap();
    member.stop().await;
}

#[tokio::test]
async fn watches_above_the_limit_are_refused_until_others_end() {
    let member = Member::start_with(|config| config.watches_max = 1500).await;
    let (mut many, mut other) = (member.watch().await, member.watch().await);
    for first in (0..1500).step_by(100) {
        for number in first..first + 100 {
            many.send_create(one::prefix(&format!("k{number}"))).await;
        }
        for number in first..first + 100 {
            assert_eq!(many.next().await.watch_id, number);
        }
    }
    let refused = other.ask(one::prefix("k")).await;
    let reason = "rpc error: code = ResourceExhausted desc = etcdserver: too many watches (--max-watches)";
    assert_eq!((refused.canceled, refused.cancel_reason.as_str()), (true, reason));
    many.cancel(7).await;
    assert!(many.next().await.canceled);
    other.create(one::prefix("k")).await;
    drop(many);
    until_metric(&member, "etcd_debugging_mvcc_watcher_total", |watches| watches == 1).await;
    drop(other);
    until_metric(&member, RESERVED, |bytes| bytes == 0).await;
    member.stop().await;
}

#[tokio::test]
async fn leases_fill_the_quota_and_show_in_the_size_of_the_store() {
    let member = Member::start_with(|config| config.quota_backend_bytes = 20_000).await;
    let mut granted = 0;
    let refused = loop {
        match member.client.lease.clone().lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await {
            Ok(_) => granted += 1,
            Err(status) => break status,
        }
        assert!(granted < 200, "nothing is refused");
    };
    assert_eq!(refused.message(), "etcdserver: mvcc: database space exceeded");
    let status = member.client.maintenance.clone().status(pb::StatusRequest {}).await.unwrap().into_inner();
    assert!(status.db_size_in_use > 19_000 && member.alarm(0).await.len() == 1, "{status:?}");
    member.stop().await;
}
