//! The standard gRPC health service. A server that answers reports SERVING.
//!
//! As in etcd 3.5 and 3.6, a lost leader or quorum does not change this: clients stop using a server that reports
//! NOT_SERVING, but a server without a leader still answers serializable reads and may recover first. `/readyz` and
//! `/health` (http/probes.rs) report whether requests would succeed.

use std::{pin::Pin, sync::Arc};

use futures_util::{Stream, StreamExt as _, stream};
use tonic::{Request, Response, Status};
use wire::healthpb::{self as pb, health_check_response::ServingStatus, health_server::Health};

use crate::context::{Context, Learner};

#[derive(Clone)]
pub(crate) struct HealthService {
    pub context: Arc<Context>,
}

/// The empty service name stands for the whole server. Other names are unknown.
fn status(request: &Request<pb::HealthCheckRequest>) -> ServingStatus {
    match request.get_ref().service.is_empty() {
        true => ServingStatus::Serving,
        false => ServingStatus::ServiceUnknown,
    }
}

#[tonic::async_trait]
impl Health for HealthService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<pb::HealthCheckResponse, Status>> + Send>>;

    async fn check(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<pb::HealthCheckResponse>, Status> {
        self.context.admit(&request, Learner::Refuses)?;
        match status(&request) {
            ServingStatus::Serving => {
                Ok(Response::new(pb::HealthCheckResponse { status: ServingStatus::Serving.into() }))
            }
            _ => Err(Status::not_found("unknown service")),
        }
    }

    /// Sends the status once, then keeps the stream open until the client disconnects or the member stops.
    async fn watch(
        &self,
        request: Request<pb::HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        self.context.admit(&request, Learner::Refuses)?;
        let now = pb::HealthCheckResponse { status: status(&request).into() };
        let end = self.context.shutdown.clone().cancelled_owned();
        let told = stream::iter([Ok(now)]).chain(stream::pending()).take_until(end);
        Ok(Response::new(Box::pin(told)))
    }
}
