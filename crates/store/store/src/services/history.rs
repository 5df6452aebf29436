//! Answers `binnacle.History/Read`. Not here: its client (past.rs).

use std::sync::Arc;

use backup::{Answer, Query};
use futures_util::future::BoxFuture;
use tonic::{Request, Response, Status, body::Body};
use tonic_prost::ProstCodec;

use crate::{
    context::{Context, Learner},
    gate,
};

/// The past has what was deleted on purpose, and what a user could not read then; so it is for root.
pub(super) async fn serve(context: &Arc<Context>, request: http::Request<Body>) -> http::Response<Body> {
    let context = context.clone();
    let answer = move |request: Request<Query>| -> BoxFuture<'static, Result<Response<Answer>, Status>> {
        let context = context.clone();
        Box::pin(async move {
            let credentials = context.precheck(&request, Learner::Refuses)?;
            context.barrier().await?;
            context.gate.authorize(&context.caller(&credentials)?, gate::Maintenance)?;
            context.past.history().read(request.into_inner()).await.map(Response::new).map_err(|error| {
                match error {
                    backup::Error::TooLarge(_) => Status::resource_exhausted(error.to_string()),
                    _ => Status::unavailable(error.to_string()),
                }
            })
        })
    };
    tonic::server::Grpc::new(ProstCodec::default()).unary(tower::service_fn(answer), request).await
}
