//! The keys by which API servers know which of them run: one for each address, which expires unless it is renewed.
//!
//! They are kube-apiserver's `masterleases`, so both kinds of server can share a store.

use std::net::IpAddr;
use std::time::Duration;

use apimachinery::status::Status;
use futures_util::future::BoxFuture;
use futures_util::stream;
use serde_json::json;
use storage::etcd::Storage;
use wire::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};

/// Source: upstream `DefaultEndpointReconcilerTTL`.
const TTL_S: i64 = 15;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Renews the key of `own`, and returns the addresses of all keys.
// Boxed, because the compiler cannot prove inside an async function that the store's calls are `Send`.
pub(super) fn renew(storage: &Storage, own: IpAddr) -> BoxFuture<'static, Result<Vec<IpAddr>, Status>> {
    let (mut client, prefix) = (storage.client().clone(), format!("{}masterleases/", storage.root()));
    let renewal = async move {
        let (key, range_end) = (prefix.clone().into(), wire::prefix_end(prefix.as_bytes()));
        let all = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        let rows = client.range(all).await?.kvs;

        // Upstream makes a new lease each time, which costs three writes. A renewal costs none.
        let key = format!("{prefix}{own}");
        let mut is_renewed = false;
        if let Some(row) = rows.iter().find(|row| row.key == key && row.lease != 0) {
            let request = stream::iter([LeaseKeepAliveRequest { id: row.lease }]);
            let answer = client.lease.lease_keep_alive(request).await?.into_inner().message().await?;
            is_renewed = answer.is_some_and(|answer| answer.ttl >= TTL_S);
        }

        if !is_renewed {
            let lease =
                client.lease.lease_grant(LeaseGrantRequest { ttl: TTL_S, id: 0 }).await?.into_inner().id;
            let value =
                json!({"kind": "Endpoints", "apiVersion": "v1", "subsets": [{"addresses": [{"ip": own}]}]});
            let (key, value) = (key.into(), value.to_string().into());
            client.kv.put(PutRequest { key, value, lease, ..PutRequest::default() }).await?;
        }

        let address = |key: &[u8]| std::str::from_utf8(key).ok()?.strip_prefix(&prefix)?.parse().ok();
        let living = rows.iter().filter_map(|row| address(&row.key)).chain([own]).collect();
        Ok::<_, tonic::Status>(living)
    };
    Box::pin(async move {
        match tokio::time::timeout(TIMEOUT, renewal).await {
            Ok(living) => living.map_err(|error| Status::service_unavailable(error.message())),
            Err(_) => Err(Status::service_unavailable("the store does not answer")),
        }
    })
}
