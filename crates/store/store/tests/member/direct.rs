//! Calls without messages, from the member's own process: served like all others.

use tonic::Response;
use wire::etcdserverpb as pb;

use crate::{login::with_users, one::Member};

fn range() -> pb::RangeRequest {
    pb::RangeRequest { key: "a".into(), ..Default::default() }
}

fn put(size_bytes: usize) -> pb::TxnRequest {
    let put = pb::PutRequest { key: "a".into(), value: vec![7; size_bytes].into(), ..Default::default() };
    let request = Some(pb::request_op::Request::RequestPut(put));
    pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() }
}

#[tokio::test]
async fn answers_and_refusals_are_those_of_the_service() {
    let member = Member::start().await;
    let (direct, mut service) = (member.store().client(), member.client.kv.clone());
    // The second one is so large that another thread encodes the answer for other clients.
    for size_bytes in [10, 1_200_000] {
        assert!(direct.txn(put(size_bytes)).await.unwrap().succeeded);
        let found = direct.range(range()).await.unwrap();
        assert_eq!(found.kvs[0].value.len(), size_bytes);
        assert_eq!(found, service.range(range()).await.unwrap().into_inner());
    }
    let too_large = put(4_000_000);
    let refused = direct.txn(too_large.clone()).await.unwrap_err();
    let expected = service.txn(too_large).await.unwrap_err();
    assert_eq!((refused.code(), refused.message()), (expected.code(), expected.message()));

    with_users(&member).await;
    let expected = service.range(range()).await.map(Response::into_inner).unwrap_err();
    for refused in [direct.range(range()).await.unwrap_err(), direct.txn(put(1)).await.unwrap_err()] {
        assert_eq!((refused.code(), refused.message()), (expected.code(), expected.message()));
    }
    member.stop().await;
}
