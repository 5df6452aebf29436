//! `/metrics` beside that of etcd 3.7: names, types, buckets, and values that follow from what happened.

use std::time::Duration;

use futures_util::future::join_all;
use wire::etcdserverpb as pb;

use crate::{
    cluster::three,
    http::metrics,
    one::{self, Member},
};

/// The sum of all series that begin with `series`. `None` if there is none.
fn sum(page: &str, series: &str) -> Option<f64> {
    let values = page.lines().filter(|line| line.starts_with(series));
    values
        .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .reduce(|sum, value| sum + value)
}

async fn wait_for(member: &Member, series: &str, holds: impl Fn(f64) -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        let value = sum(&metrics(member).await, series);
        if value.is_some_and(&holds) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "{series} is {value:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// `metrics.names` lists every metric of etcd, and marks those that are absent here. The manual must explain them.
#[tokio::test]
async fn every_name_of_etcds_page_is_served_or_its_absence_explained() {
    let members = three(|config| config.metrics_extensive = true).await;
    for series in
        ["etcd_server_apply_duration_seconds_count", "etcd_network_peer_round_trip_time_seconds_count"]
    {
        wait_for(&members[0], series, |count| count > 0.0).await;
    }
    let read = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    members[0].client.kv.clone().range(read).await.unwrap();
    let page = metrics(&members[0]).await;
    let manual = include_str!("../../../../../docs/reference/metrics.md");
    for line in include_str!("metrics.names").lines().filter(|line| !line.starts_with('#')) {
        let [sign, name, kind, ref bounds @ ..] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        if sign == "-" {
            assert!(!page.contains(&format!("# TYPE {name} ")), "{name} is served");
            assert!(
                manual.contains(name),
                "docs/reference/metrics.md does not explain the absence of {name}"
            );
            continue;
        }
        assert!(page.contains(&format!("# TYPE {name} {kind}\n")), "{name} {kind} is not served");
        let buckets = page.lines().filter(|line| line.starts_with(&format!("{name}_bucket{{")));
        let served = buckets.map(|line| line.split("le=\"").nth(1).unwrap().split('"').next().unwrap());
        let served: Vec<&str> = served.take_while(|bound| *bound != "+Inf").collect();
        if let [first, last, count] = bounds {
            assert_eq!(
                [served[0], served[served.len() - 1], &served.len().to_string()],
                [*first, *last, *count],
                "{name}"
            );
        }
    }
    join_all(members.into_iter().map(Member::stop)).await;
}

#[tokio::test]
async fn requests_are_timed_by_type_and_success() {
    let member = Member::start().await;
    let mut kv = member.client.kv.clone();
    let put = |size, lease| pb::PutRequest {
        key: "k".into(),
        value: vec![0; size].into(),
        lease,
        ..Default::default()
    };
    kv.put(put(1, 0)).await.unwrap();
    kv.put(put(1, 7)).await.expect_err("applied, but there is no such lease");
    kv.put(put(1_600_000, 0)).await.expect_err("too large to be proposed");
    member.get("k").await;
    kv.range(pb::RangeRequest { key: "k".into(), revision: 99, ..Default::default() }).await.unwrap_err();
    kv.txn(pb::TxnRequest::default()).await.unwrap();
    member.compact(2).await;
    member.client.lease.clone().lease_revoke(pb::LeaseRevokeRequest { id: 7 }).await.unwrap_err();
    member.client.auth.clone().user_list(pb::AuthUserListRequest {}).await.unwrap();
    let page = metrics(&member).await;
    for (kind, success, count) in [
        ("Put", true, 2.0),
        ("Put", false, 1.0),
        ("Range", true, 1.0),
        ("Range", false, 1.0),
        ("ReadonlyTxn", true, 1.0),
        ("Compaction", true, 1.0),
        ("LeaseRevoke", true, 1.0),
        ("AuthUserList", true, 1.0),
    ] {
        let series =
            format!("etcd_server_request_duration_seconds_count{{success=\"{success}\",type=\"{kind}\"}}");
        assert_eq!(sum(&page, &series), Some(count), "{series}");
    }
    assert!(sum(&page, "etcd_server_request_duration_seconds_sum") > Some(0.0));
    assert!(sum(&page, "etcd_disk_wal_write_duration_seconds_count") > Some(0.0));
    member.stop().await;
}

#[tokio::test]
async fn the_work_of_watch_streams_is_timed() {
    let member =
        Member::start_with(|config| config.watch_progress_interval = Duration::from_millis(100)).await;
    let mut watch = member.watch().await;
    watch.create(pb::WatchCreateRequest { progress_notify: true, ..one::prefix("k") }).await;
    member.put("k", "v").await;
    for part in [
        "watch_stream_duration",
        "watch_stream_duration_per_event",
        "control_stream_duration",
        "progress_duration",
    ] {
        let series = format!("etcd_debugging_server_watch_send_loop_{part}_seconds_count");
        wait_for(&member, &series, |count| count >= 1.0).await;
    }
    member.stop().await;
}

#[tokio::test]
async fn known_peers_are_this_member_and_the_others_until_they_are_removed() {
    let member = Member::start().await;
    let me = member.store().handle().identity().member_id;
    let known = |id: u64| format!("etcd_network_known_peers{{Local=\"{me:x}\",Remote=\"{id:x}\"}}");
    wait_for(&member, &known(me), |value| value == 1.0).await;
    let mut cluster = member.client.cluster.clone();
    let add = pb::MemberAddRequest {
        peer_ur_ls: vec![format!("http://127.0.0.1:{}", one::free_port())],
        is_learner: true,
    };
    let id = cluster.member_add(add).await.unwrap().into_inner().member.unwrap().id;
    wait_for(&member, &known(id), |value| value == 1.0).await;
    cluster.member_promote(pb::MemberPromoteRequest { id }).await.unwrap_err();
    let reason = "etcdserver: can only promote a learner member which is in sync with leader";
    wait_for(&member, &format!("etcd_server_learner_promote_failures{{Reason=\"{reason}\"}}"), |count| {
        count == 1.0
    })
    .await;
    cluster.member_remove(pb::MemberRemoveRequest { id }).await.unwrap();
    wait_for(&member, &known(id), |value| value == 0.0).await;
    member.stop().await;
}

#[tokio::test]
async fn a_leader_whose_thread_is_blocked_counts_late_heartbeats() {
    let members = three(|_| {}).await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        // The members run on this thread. Their heartbeat interval is 50 ms.
        std::thread::sleep(Duration::from_millis(150));
        tokio::time::sleep(Duration::from_millis(100)).await;
        let pages = join_all(members.iter().map(metrics)).await;
        if sum(&pages.concat(), "etcd_server_heartbeat_send_failures_total") > Some(0.0) {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "no late heartbeat was counted");
    }
    join_all(members.into_iter().map(Member::stop)).await;
}
