//! All gRPC services of a member, and the dispatch of calls to them.
//!
//! There are no interceptors or layers around a call. Not here: sockets (serve.rs).

mod frequent;
mod history;
mod span;

use std::{
    convert::Infallible,
    marker::PhantomData,
    pin::Pin,
    sync::Arc,
    task::{Context as TaskContext, Poll, ready},
    time::{Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use prost::Message;
use replica::Environment;
use tonic::{Code, Status, body::Body, server::NamedService, service::Routes};
use tower::Service as _;
use tracing::Span;
use wire::{
    etcdserverpb::{
        self as pb,
        auth_server::AuthServer,
        cluster_server::ClusterServer,
        kv_server::{Kv, KvServer},
        lease_server::LeaseServer,
        maintenance_server::MaintenanceServer,
        watch_server::WatchServer,
    },
    healthpb::health_server::HealthServer,
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
};

use crate::{
    auth::AuthService,
    budget::Budget,
    cluster::ClusterService,
    config::MESSAGE_OVERHEAD_BYTES,
    context::Context,
    election::ElectionService,
    health::HealthService,
    kv::KvService,
    lease::LeaseService,
    lock::LockService,
    long,
    maintenance::MaintenanceService,
    metrics::{Method, MethodCounters},
    past, status,
    watch::WatchService,
};
pub(crate) use frequent::KvMethod;

/// In the extensions of a response whose messages are made while its body is read.
#[derive(Clone)]
pub(crate) struct Streamed;

/// A call that is being served.
struct StartedCall {
    /// `None`: there is no such method.
    counters: Option<Arc<MethodCounters>>,
    instant: Instant,
    time: SystemTime,
    span: Span,
}

/// The services; cheap to clone.
#[derive(Clone)]
pub(crate) struct Services {
    context: Arc<Context>,
    kv: KvServer<KvService>,
    watch: WatchServer<WatchService>,
    lease: LeaseServer<LeaseService>,
    cluster: ClusterServer<ClusterService>,
    maintenance: MaintenanceServer<MaintenanceService>,
    auth: AuthServer<AuthService>,
    lock: LockServer<LockService>,
    election: ElectionServer<ElectionService>,
    health: HealthServer<HealthService>,
}

macro_rules! sized {
    ($server:ident, $service:ident, $context:expr, $limit:expr) => {
        $server::new($service { context: $context.clone() })
            .max_decoding_message_size($limit)
            .max_encoding_message_size(i32::MAX as usize)
    };
}

impl Services {
    pub(crate) fn new(context: Arc<Context>) -> Services {
        let limit = context.config.request_size_bytes_max + MESSAGE_OVERHEAD_BYTES;
        Services {
            kv: sized!(KvServer, KvService, context, limit),
            watch: sized!(WatchServer, WatchService, context, limit),
            lease: sized!(LeaseServer, LeaseService, context, limit),
            cluster: sized!(ClusterServer, ClusterService, context, limit),
            maintenance: sized!(MaintenanceServer, MaintenanceService, context, limit),
            auth: sized!(AuthServer, AuthService, context, limit),
            lock: sized!(LockServer, LockService, context, limit),
            election: sized!(ElectionServer, ElectionService, context, limit),
            health: sized!(HealthServer, HealthService, context, limit),
            context,
        }
    }

    pub(crate) fn budget(&self) -> &Arc<Budget> {
        &self.context.budget
    }

    pub(crate) fn surroundings(&self) -> &Environment {
        &self.context.config.surroundings
    }

    /// The services for calls in this process. These calls are counted like all others.
    pub(crate) fn routes(&self) -> Routes {
        let mut builder = Routes::builder();
        builder
            .add_service(self.local(&self.kv))
            .add_service(self.local(&self.watch))
            .add_service(self.local(&self.lease))
            .add_service(self.local(&self.cluster))
            .add_service(self.local(&self.maintenance))
            .add_service(self.local(&self.auth))
            .add_service(self.local(&self.lock))
            .add_service(self.local(&self.election))
            .add_service(self.local(&self.health));
        builder.routes()
    }

    /// A client of these services in this process.
    pub(crate) fn client(&self) -> wire::Client {
        wire::Client::new(wire::Transport::local(self.routes())).directly(Arc::new(self.clone()))
    }

    /// Serves one call whose messages need no encoding: counted, limited and authorized as by `call`, without headers.
    async fn call_directly<Q, A, F>(
        &self,
        path: &str,
        message: Q,
        serve: impl FnOnce(KvService, tonic::Request<Q>) -> F,
    ) -> Result<A, Status>
    where
        Q: Message,
        A: Message + Default,
        F: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        let started = self.begin(path, &HeaderMap::new()).await;
        let (size_bytes, limit) = (message.encoded_len(), self.message_size_bytes_max());
        let answer = match size_bytes > limit {
            true => Err(Status::resource_exhausted(format!(
                "grpc: received message larger than max ({size_bytes} vs. {limit})"
            ))),
            false => serve(self.kv(), tonic::Request::new(message)).await.and_then(long::message),
        };
        self.end(&started, answer.as_ref().map_or_else(Status::code, |_| Code::Ok));
        answer
    }

    fn local<S>(&self, _named: &S) -> Local<S> {
        Local { services: self.clone(), named: PhantomData }
    }

    /// The longest message that is read.
    pub(crate) fn message_size_bytes_max(&self) -> usize {
        self.context.config.request_size_bytes_max + MESSAGE_OVERHEAD_BYTES
    }

    fn kv(&self) -> KvService {
        KvService { context: self.context.clone() }
    }

    /// Serves one gRPC call and counts it.
    pub(crate) async fn call(&self, request: Request<Body>) -> Response<Body> {
        let started = self.begin(request.uri().path(), request.headers()).await;
        let mut response = match KvMethod::of(request.uri().path()) {
            Some(method) => self.call_kv(method, request).await.unwrap_or_else(Status::into_http),
            None => self.call_codec(request).await,
        };
        let refused = Status::from_header_map(response.headers());
        if let Some(text) = refused.as_ref().and_then(status::too_long) {
            response = Status::resource_exhausted(text).into_http();
        }
        match refused {
            Some(status) => self.end(&started, status.code()),
            None if started.counters.as_ref().is_some_and(|counters| counters.method.server_stream) => {
                let StartedCall { counters, instant, span, .. } = started;
                response.extensions_mut().insert(Streamed);
                return response.map(|body| Body::new(Counted { body, counters, begin: instant, span }));
            }
            None => self.end(&started, Code::Ok),
        }
        response
    }

    /// Counts a call that begins.
    async fn begin(&self, path: &str, headers: &HeaderMap) -> StartedCall {
        let counters = self.context.metrics.started(path).cloned();
        let started = StartedCall {
            span: counters.as_ref().map_or_else(Span::none, |counters| span::open(&counters.method, headers)),
            counters,
            instant: Instant::now(),
            time: SystemTime::now(),
        };
        if let Some(counters) = &started.counters {
            let is_stream = counters.method.client_stream || counters.method.server_stream;
            self.context.metrics.clients.count(headers, is_stream);
        }
        self.context.wait_for_token(headers).await;
        started
    }

    /// Counts a call that has ended.
    fn end(&self, started: &StartedCall, code: Code) {
        if let Some(counters) = &started.counters {
            self.warn_if_slow(&counters.method, started);
            counters.finished(code, started.instant);
            span::set_code(&started.span, code);
        }
    }

    /// Logs etcd's line about a slow request. The message has been consumed by now, so only the method is logged.
    fn warn_if_slow(&self, method: &Method, started: &StartedCall) {
        let spent = started.instant.elapsed();
        let is_slow = spent > self.context.config.operations.warning_unary_request_duration;
        if is_slow && !method.client_stream && !method.server_stream {
            let start_s = started.time.duration_since(UNIX_EPOCH).map_or(0.0, |time| time.as_secs_f64());
            tracing::warn!(
                "start time" = start_s,
                "time spent" = ?spent,
                "response type" = format!("/{}/{}", method.service, method.name),
                "request stats"
            );
        }
    }

    /// Serves a call through tonic's generated servers. Boxed, to keep the futures of the frequent calls small.
    fn call_codec(&self, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(self.dispatch(request))
    }

    async fn dispatch(&self, request: Request<Body>) -> Response<Body> {
        let service =
            request.uri().path().get(1..).and_then(|path| path.split_once('/')).map(|(service, _)| service);
        let answer = match service {
            Some("etcdserverpb.KV") => self.kv.clone().call(request).await,
            Some("etcdserverpb.Watch") => self.watch.clone().call(request).await,
            Some("etcdserverpb.Lease") => self.lease.clone().call(request).await,
            Some("etcdserverpb.Cluster") => self.cluster.clone().call(request).await,
            Some("etcdserverpb.Maintenance") => self.maintenance.clone().call(request).await,
            Some("etcdserverpb.Auth") => self.auth.clone().call(request).await,
            Some("v3lockpb.Lock") => self.lock.clone().call(request).await,
            Some("v3electionpb.Election") => self.election.clone().call(request).await,
            Some("grpc.health.v1.Health") => self.health.clone().call(request).await,
            Some(_) if request.uri().path() == past::READ_PATH => {
                Ok(history::serve(&self.context, request).await)
            }
            Some(other) => Ok(Status::unimplemented(format!("unknown service {other}")).into_http()),
            None => Ok(Status::unimplemented("malformed method name").into_http()),
        };
        long::replace_body(answer.unwrap_or_else(|never: Infallible| match never {}))
    }
}

impl wire::Direct for Services {
    fn range(&self, request: pb::RangeRequest) -> BoxFuture<'_, Result<pb::RangeResponse, Status>> {
        let serve = |kv: KvService, request| async move { kv.range(request).await };
        Box::pin(self.call_directly("/etcdserverpb.KV/Range", request, serve))
    }

    fn txn(&self, request: pb::TxnRequest) -> BoxFuture<'_, Result<pb::TxnResponse, Status>> {
        let serve = |kv: KvService, request| async move { kv.txn(request).await };
        Box::pin(self.call_directly("/etcdserverpb.KV/Txn", request, serve))
    }
}

/// Dispatches to all services. The type parameter only provides the name that `Routes` requires.
struct Local<S> {
    services: Services,
    named: PhantomData<fn() -> S>,
}

impl<S> Clone for Local<S> {
    fn clone(&self) -> Local<S> {
        Local { services: self.services.clone(), named: PhantomData }
    }
}

impl<S: NamedService> NamedService for Local<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> tower::Service<Request<Body>> for Local<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _context: &mut TaskContext<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let services = self.services.clone();
        Box::pin(async move { Ok(services.call(request).await) })
    }
}

/// A response stream that counts the call with its final code.
struct Counted {
    body: Body,
    counters: Option<Arc<MethodCounters>>,
    begin: Instant,
    span: Span,
}

impl Counted {
    fn finish(&mut self, code: Code) {
        if let Some(counters) = self.counters.take() {
            counters.finished(code, self.begin);
            span::set_code(&self.span, code);
        }
    }
}

impl http_body::Body for Counted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            let code = trailers
                .get("grpc-status")
                .map_or(Code::Ok, |code: &HeaderValue| Code::from_bytes(code.as_bytes()));
            self.finish(code);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

impl Drop for Counted {
    /// The client disconnected before the end.
    fn drop(&mut self) {
        self.finish(Code::Cancelled);
    }
}
