//! Clients that only runs with weather have.

use std::sync::Arc;
use std::time::Duration;

use faults::history::{Key, Operation, Request};
use tokio::time::{sleep, timeout};
use wire::etcdserverpb as pb;
use wire::etcdserverpb::kv_client::KvClient;
use wire::etcdserverpb::lease_client::LeaseClient;

use super::answers::{key_bytes, outcome, put_padded, revision};
use super::lease_holders::renew;
use super::{Shared, now_ns};
use crate::member::{CLIENT_PORT, host};
use crate::network::channel;
use crate::weather::BALLAST_SIZE_BYTES;

/// Above the keys of the other clients.
const BALLAST_KEYS: Key = 20;
const LEASE: i64 = 7;
const LEASE_TTL_S: i64 = 4;
const SECOND: Duration = Duration::from_secs(1);

/// Writes large values, each to the next member that answers.
pub(crate) async fn ballast(count: usize, members: usize, shared: Arc<Shared>) {
    let _running = shared.begin();
    sleep(2 * SECOND).await;
    let mut member = 0;
    for key in (BALLAST_KEYS..).take(count) {
        while !shared.stopping() {
            let mut kv = KvClient::new(channel(&host(member), CLIENT_PORT));
            let (value, call_ns) = (shared.value(), now_ns());
            let outcome =
                outcome(put_padded(&mut kv, key, value, 0, BALLAST_SIZE_BYTES), SECOND, &shared).await;
            let is_done = matches!(outcome, faults::history::Outcome::Done(_));
            let request = Request::Put { key, value };
            shared.record(Operation { client: 300, member, call_ns, return_ns: now_ns(), request, outcome });
            if is_done {
                break;
            }
            member = (member + 1) % members;
        }
    }
}

/// Renews one lease whenever the cluster answers. It must never expire.
pub(crate) async fn steady_holder(shared: Arc<Shared>) {
    let _running = shared.begin();
    sleep(SECOND).await;
    let mut client = LeaseClient::new(channel(&host(0), CLIENT_PORT));
    if let Err(status) = client.lease_grant(pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: LEASE }).await {
        return shared.find(format!("no lease was granted: {status}"));
    }
    while !shared.roster.stopping() {
        if timeout(SECOND, renew(&mut client, LEASE)).await == Ok(Some(false)) {
            return shared.find("a lease has expired while no member could renew it".to_owned());
        }
        sleep(SECOND).await;
    }
}

/// The first answer of a new member must not be from before it was added.
pub(crate) async fn first_read(member: usize, shared: Arc<Shared>) {
    let (_, known) = shared.compacted_and_last();
    let mut kv = KvClient::new(channel(&host(member), CLIENT_PORT));
    for _ in 0..500 {
        let request = pb::RangeRequest { key: key_bytes(0), serializable: true, ..Default::default() };
        if let Ok(Ok(answer)) = timeout(SECOND, kv.range(request)).await {
            let read = revision(answer.get_ref().header.as_ref()).unwrap_or(0);
            if read < known {
                shared.find(format!("the new member {member} answered at revision {read}, before {known}"));
            }
            return;
        }
        sleep(Duration::from_millis(2)).await;
    }
}
