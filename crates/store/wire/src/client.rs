//! The generated gRPC clients on one transport, with message limits that allow large ranges.

use std::sync::Arc;

use tonic::Status;

use crate::{
    Direct, Transport,
    etcdserverpb::{
        self as pb, auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
        lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
    },
    healthpb::health_client::HealthClient,
    v3electionpb::election_client::ElectionClient,
    v3lockpb::lock_client::LockClient,
};

/// Largest message that a client sends or accepts (2 GiB - 1). The server's own limit is lower.
pub const MESSAGE_SIZE_BYTES_MAX: usize = i32::MAX as usize;

/// Every service of one cluster.
#[derive(Clone)]
pub struct Client {
    pub kv: KvClient<Transport>,
    pub watch: WatchClient<Transport>,
    pub lease: LeaseClient<Transport>,
    pub cluster: ClusterClient<Transport>,
    pub maintenance: MaintenanceClient<Transport>,
    pub auth: AuthClient<Transport>,
    pub lock: LockClient<Transport>,
    pub election: ElectionClient<Transport>,
    pub health: HealthClient<Transport>,
    /// The member, if it is in this process.
    direct: Option<Arc<dyn Direct>>,
}

macro_rules! sized {
    ($client:ident, $transport:expr, $request:expr, $answer:expr) => {
        $client::new($transport.clone())
            .max_encoding_message_size($request)
            .max_decoding_message_size($answer)
    };
}

impl Client {
    pub fn new(transport: Transport) -> Client {
        Client::with_limits(transport, MESSAGE_SIZE_BYTES_MAX, MESSAGE_SIZE_BYTES_MAX)
    }

    /// Like `new`, with limits for a request and a response, in bytes.
    pub fn with_limits(transport: Transport, request_bytes: usize, answer_bytes: usize) -> Client {
        Client {
            kv: sized!(KvClient, transport, request_bytes, answer_bytes),
            watch: sized!(WatchClient, transport, request_bytes, answer_bytes),
            lease: sized!(LeaseClient, transport, request_bytes, answer_bytes),
            cluster: sized!(ClusterClient, transport, request_bytes, answer_bytes),
            maintenance: sized!(MaintenanceClient, transport, request_bytes, answer_bytes),
            auth: sized!(AuthClient, transport, request_bytes, answer_bytes),
            lock: sized!(LockClient, transport, request_bytes, answer_bytes),
            election: sized!(ElectionClient, transport, request_bytes, answer_bytes),
            health: sized!(HealthClient, transport, request_bytes, answer_bytes),
            direct: None,
        }
    }

    /// Calls `member`, which `transport` leads to as well, without messages where it can.
    #[must_use]
    pub fn directly(self, member: Arc<dyn Direct>) -> Client {
        Client { direct: Some(member), ..self }
    }

    /// `Range`, by the shortest way there is.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        match &self.direct {
            Some(member) => member.range(request).await,
            // Boxed, because its future is twenty times as large as the direct one.
            None => Box::pin(self.kv.clone().range(request)).await.map(tonic::Response::into_inner),
        }
    }

    /// `Txn`, by the shortest way there is.
    pub async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        match &self.direct {
            Some(member) => member.txn(request).await,
            // Boxed, because its future is twenty times as large as the direct one.
            None => Box::pin(self.kv.clone().txn(request)).await.map(tonic::Response::into_inner),
        }
    }
}
