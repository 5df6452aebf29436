//! Clients that request much data and read little of it.

use futures_util::future::join_all;
use h2::RecvStream;
use wire::etcdserverpb as pb;

use crate::rig::{TIMEOUT, TestServer, put, watch};

const VALUE_SIZE_BYTES: usize = 512 << 10;

/// Writes 128 MiB of values to 64 keys.
async fn write_much(server: &TestServer) {
    let value = "x".repeat(VALUE_SIZE_BYTES);
    for number in 0..256 {
        server.client.kv.clone().put(put(&format!("k{}", number % 64), &value)).await.unwrap();
    }
}

#[tokio::test]
async fn unread_streams_use_little_memory_and_do_not_delay_other_clients() {
    let mut server = TestServer::start(&["--quota-backend-bytes=-1"]).await;
    write_much(&server).await;
    server.remember_memory();
    // The window of 0 bytes blocks every stream. 30 of them would buffer 128 MiB each.
    let mut connection = server.connect(0).await;
    let mut watches = Vec::new();
    for _ in 0..30 {
        watches.push(connection.watch().await);
    }
    write_much(&server).await;
    server.is_well(500).await;

    // Each would buffer 32 MiB if its response were built at once.
    server.remember_memory();
    let everything =
        pb::RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
    let mut answers = Vec::new();
    for _ in 0..40 {
        answers.push(connection.call("/etcdserverpb.KV/RangeStream", &everything).await);
    }
    // Only two snapshots are created at a time; others wait.
    for _ in 0..2 {
        answers.push(connection.call("/etcdserverpb.Maintenance/Snapshot", &pb::SnapshotRequest {}).await);
    }
    server.is_well(500).await;
}

/// All of them must catch up with the same events, with previous values: 20 GiB in total.
#[tokio::test]
async fn watches_that_fall_behind_together_catch_up_in_turn() {
    let mut server = TestServer::start(&["--quota-backend-bytes=-1"]).await;
    let watches = 2000;
    let create = pb::WatchCreateRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: true,
        ..Default::default()
    };
    let mut answers = watch(&server.client, vec![create; watches]).await;
    for _ in 1..watches {
        let created = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
        assert!(created.created && !created.canceled);
    }
    // The watches are not read now, so their buffers overflow.
    let value = "x".repeat(8 << 10);
    for number in 0..600 {
        server.client.kv.clone().put(put(&format!("k{}", number % 16), &value)).await.unwrap();
    }
    server.remember_memory();
    let mut served = std::collections::BTreeSet::new();
    for _ in 0..500 {
        let answer = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
        served.insert(answer.watch_id);
    }
    assert!(served.len() > 1, "one watch has kept all others waiting");
    server.is_well(200).await;
}

/// Reads a response to its end, or until it has so many bytes.
pub(crate) async fn read(body: &mut RecvStream, size_bytes_max: usize) -> usize {
    let mut size_bytes = 0;
    while size_bytes < size_bytes_max
        && let Some(data) = tokio::time::timeout(TIMEOUT, body.data()).await.unwrap()
    {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        size_bytes += data.len();
    }
    size_bytes
}

#[tokio::test]
async fn calls_and_watches_share_a_connection_with_little_room() {
    let mut server = TestServer::start(&[]).await;
    server.client.kv.clone().put(put("big", &"x".repeat(100_000))).await.unwrap();
    let mut connection = server.connect(1000).await;
    let (mut watch, _open) = connection.watch().await;
    let range = pb::RangeRequest { key: "big".into(), ..Default::default() };
    let mut answers = Vec::new();
    for number in 0..30 {
        answers.push(connection.call("/etcdserverpb.KV/Range", &range).await);
        server.client.kv.clone().put(put(&number.to_string(), &"y".repeat(5000))).await.unwrap();
    }
    let answers = join_all(answers.into_iter().map(|mut answer| async move {
        let size_bytes = read(&mut answer, usize::MAX).await;
        let trailers = answer.trailers().await.unwrap().unwrap();
        (size_bytes, trailers["grpc-status"].clone())
    }));
    let (answers, watched) = tokio::join!(answers, read(&mut watch, 150_000));
    assert!(answers.iter().all(|(size_bytes, status)| *size_bytes > 100_000 && status == "0"), "{answers:?}");
    assert!(watched >= 150_000);
    server.is_well(100).await;
}

#[tokio::test]
async fn a_thousand_watches_on_one_stream_all_receive_a_change() {
    let mut server = TestServer::start(&[]).await;
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let mut answers = watch(&server.client, vec![create; 1000]).await;
    for _ in 1..1000 {
        let created = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
        assert!(created.created && !created.canceled);
    }
    for round in 1..=5 {
        server.client.kv.clone().put(put("a", &round.to_string())).await.unwrap();
        let mut heard = vec![0_u32; 1000];
        for _ in 0..1000 {
            let event = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
            assert_eq!(event.events.len(), 1);
            heard[usize::try_from(event.watch_id).unwrap()] += 1;
        }
        assert!(heard.iter().all(|count| *count == 1), "round {round}");
    }
    server.is_well(200).await;
}

#[tokio::test]
async fn a_thousand_streams_on_one_connection_all_receive_a_change() {
    let mut server = TestServer::start(&[]).await;
    let mut streams = Vec::new();
    for _ in 0..1000 {
        let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
        streams.push(watch(&server.client, vec![create]).await);
    }
    server.client.kv.clone().put(put("a", "1")).await.unwrap();
    for stream in &mut streams {
        let event = tokio::time::timeout(TIMEOUT, stream.message()).await.unwrap().unwrap().unwrap();
        assert_eq!(event.events.len(), 1);
    }
    server.is_well(300).await;
}

#[tokio::test]
async fn extreme_numbers_get_a_response() {
    let mut server = TestServer::start(&[]).await;
    let client = server.client.clone();
    for number in [i64::MAX, i64::MAX - 1, i64::MIN, i64::MIN + 1, -1] {
        let range = pb::RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            limit: number,
            ..Default::default()
        };
        assert!(!client.kv.clone().range(range.clone()).await.unwrap().into_inner().more);
        let filtered = pb::RangeRequest { max_mod_revision: number, min_create_revision: number, ..range };
        client.kv.clone().range(filtered.clone()).await.unwrap();
        // An error is fine, but there must be a response.
        let at = pb::RangeRequest { revision: number, ..filtered };
        drop(client.kv.clone().range(at).await);
        drop(client.kv.clone().compact(pb::CompactionRequest { revision: number, physical: true }).await);
        drop(client.lease.clone().lease_grant(pb::LeaseGrantRequest { ttl: number, id: number }).await);
        let to_live = pb::LeaseTimeToLiveRequest { id: number, keys: true };
        drop(client.lease.clone().lease_time_to_live(to_live).await);
        drop(client.lease.clone().lease_revoke(pb::LeaseRevokeRequest { id: number }).await);
        drop(client.maintenance.clone().hash_kv(pb::HashKvRequest { revision: number }).await);
        let id = number.cast_unsigned();
        drop(client.cluster.clone().member_remove(pb::MemberRemoveRequest { id }).await);
        drop(client.cluster.clone().member_promote(pb::MemberPromoteRequest { id }).await);
        drop(client.maintenance.clone().move_leader(pb::MoveLeaderRequest { target_id: id }).await);
        let alarm = pb::AlarmRequest { action: i32::MAX, member_id: id, alarm: i32::MIN };
        drop(client.maintenance.clone().alarm(alarm).await);
        let create = pb::WatchCreateRequest {
            key: "a".into(),
            start_revision: number,
            watch_id: number,
            filters: vec![i32::MAX, i32::MIN],
            ..Default::default()
        };
        let union = pb::watch_request::RequestUnion::CreateRequest(create);
        let request = pb::WatchRequest { request_union: Some(union) };
        let requests = tokio_stream::iter([request]);
        let mut answers = client.watch.clone().watch(requests).await.unwrap().into_inner();
        drop(tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap());
    }
    server.is_well(100).await;
}
