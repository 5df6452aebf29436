//! Endpoints for objects: one generic function per verb.
//!
//! Invariant: every function needs an `Authorized`. The table of kinds defines the existing kinds, verbs and
//! subresources. Those that are not implemented return 501 with a message.
//! Not here: the effect of a write (registry), paths that are not about objects, reviews.

mod apply;
mod body;
mod components;
mod discovery;
mod eviction;
pub(crate) mod health;
mod history;
mod metrics;
pub(crate) mod nonresource;
mod openapi;
mod patch;
mod read;
pub(crate) mod render;
mod reviews;
mod subresource;
mod token;
mod watch;
mod write;

use std::sync::Arc;
use std::time::Duration;

use apimachinery::kinds::Resource;
use apimachinery::names;
use apimachinery::status::{Status, quote};
use apirequest::Body;
use apirequest::negotiate::{self, Offer, OutputFormat};
use apirequest::options::WriteOptions;
use auth::authz::{Attributes, Authorized};
use futures_util::future::BoxFuture;
use http::Response;
use http::header::USER_AGENT;
use registry::Write;
use storage::{conversion, group_resource};
use tokio::time::Instant;

use crate::ApiServer;

/// Source: upstream metav1 validation `FieldManagerMaxLength`.
const MANAGER_LENGTH_MAX: usize = 128;
/// Timeout of a write whose request has none.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// A request with the parsed parts that all endpoints need.
pub(crate) struct Call<'a> {
    server: &'a ApiServer,
    request: Authorized,
    resource: Arc<Resource>,
    /// Empty for cluster-scoped kinds, and for reads across all namespaces.
    namespace: String,
    name: String,
    subresource: String,
}

/// Boxed, so that the compiler checks only once, here, that this large future is `Send`.
pub(crate) fn dispatch(
    server: &ApiServer,
    request: Authorized,
) -> BoxFuture<'_, Result<Response<Body>, Status>> {
    Box::pin(async move {
        let skipped =
            request.resource().and_then(|resource| conversion::skipped(server.cacher().webhooks(), resource));
        if let Some(why) = skipped {
            request
                .notes()
                .warn(format!("skipped the conversion webhook, so only apiVersion is converted: {why}"));
        }
        route(server, request).await
    })
}

async fn route(server: &ApiServer, request: Authorized) -> Result<Response<Body>, Status> {
    let info = request.info();
    let resource = request.resource().cloned().ok_or_else(Status::no_such_resource)?;
    // The namespace of `/api/v1/namespaces/x` is x; other cluster-scoped objects have none.
    let is_namespace = resource.group.is_empty() && resource.plural == "namespaces";
    if !resource.namespaced && !is_namespace && !info.namespace.is_empty() {
        return Err(Status::no_such_resource());
    }
    let verb = info.verb.clone();
    let name = info.parts.get(1).cloned().unwrap_or_default();
    let call = Call {
        server,
        resource: resource.clone(),
        namespace: if resource.namespaced { info.namespace.clone() } else { String::new() },
        name,
        subresource: info.subresource.clone(),
        request,
    };
    if let Some(store) = server.0.history.get().filter(|_| call.subresource == history::SUBRESOURCE) {
        return Box::pin(history::get(call, store.as_ref())).await;
    }
    call.check_path(&verb)?;
    if let Some(warning) = resource.custom.as_ref().and_then(|custom| custom.deprecation()) {
        call.request.notes().warn(warning);
    }
    if !call.subresource.is_empty() {
        return subresource::dispatch(call, &verb).await;
    }
    let verbs = &resource.verbs;
    if let Some(warning) = resource.options().deprecation_warning {
        call.request.notes().warn(warning);
    }
    match verb.as_str() {
        "get" if resource.is_computed() => components::get(call).await,
        "list" if resource.is_computed() => components::list(call).await,
        "get" if verbs.get => read::get(call).await,
        "list" if verbs.list => read::list(call).await,
        "watch" if verbs.watch => watch::watch(call).await,
        "create" if is_bindings(&resource) => subresource::bind(call).await,
        "create" if verbs.create => write::create(call).await,
        "update" if verbs.update => write::update(call).await,
        "patch" if verbs.patch => patch::patch(call).await,
        "delete" if verbs.delete => write::delete(call).await,
        "deletecollection" if verbs.delete_collection => write::delete_collection(call).await,
        "get" | "list" | "watch" | "create" | "update" | "patch" | "delete" | "deletecollection" => {
            Err(Status::method_not_allowed(group_resource(&resource), &verb))
        }
        _ => Err(Status::http_method_not_allowed()),
    }
}

/// `POST /namespaces/x/bindings`, the older form of `pods/{name}/binding`.
pub(crate) fn is_bindings(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.plural == "bindings"
}

/// The field manager given by the client, or the part of its user agent before the slash.
fn manager(request: &Authorized, options: &WriteOptions) -> String {
    if !options.field_manager.is_empty() {
        return options.field_manager.clone();
    }
    let agent = request.parts().headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    let agent = agent.unwrap_or_default().split('/').next().unwrap_or_default();
    let name: String = agent.chars().filter(|c| !c.is_control()).take(MANAGER_LENGTH_MAX).collect();
    if name.is_empty() { "unknown".to_owned() } else { name }
}

impl<'a> Call<'a> {
    /// Refuses routes that upstream does not have: writes without a namespace, creates with a name.
    fn check_path(&self, verb: &str) -> Result<(), Status> {
        let segments = self.request.info().parts.len();
        if segments > 3 && self.subresource != "proxy" {
            return Err(Status::no_such_resource());
        }
        let across = self.resource.namespaced && self.namespace.is_empty();
        if across && !matches!(verb, "list" | "watch") {
            // Only the collection of a built-in kind has a route there, for GET.
            let has_route = self.name.is_empty() && self.resource.custom.is_none();
            return Err(if has_route {
                Status::http_method_not_allowed()
            } else {
                Status::no_such_resource()
            });
        }
        if verb == "create" && segments == 2 {
            return Err(Status::http_method_not_allowed());
        }
        if matches!(verb, "update" | "patch") && self.name.is_empty() {
            return Err(Status::http_method_not_allowed());
        }
        match names::path_segment(&self.name).as_slice() {
            [] => Ok(()),
            why => Err(Status::bad_request(format!(
                "Name parameter invalid: {}: {}",
                quote(&self.name),
                why.join(";")
            ))),
        }
    }

    fn query(&self) -> &str {
        self.request.parts().uri.query().unwrap_or_default()
    }

    fn deadline(&self) -> Instant {
        self.request.deadline().unwrap_or_else(|| Instant::now() + WRITE_TIMEOUT)
    }

    /// The format of a response with one object or a list.
    fn output_format(&self, list: bool) -> Result<OutputFormat, Status> {
        let offer = Offer { protobuf: self.resource.has_protobuf(), shapes: Some(list) };
        negotiate::output_format(&self.request.parts().headers, self.query(), offer)
    }

    fn content_type(&self) -> String {
        negotiate::content_type(&self.request.parts().headers)
    }

    fn write(&self, options: WriteOptions) -> Write<'_> {
        Write {
            caller: self.request.caller(),
            resource: &self.resource,
            namespace: &self.namespace,
            subresource: &self.subresource,
            manager: manager(&self.request, &options),
            applies: false,
            is_of_collection: false,
            conversions: Default::default(),
            empty_fields: Default::default(),
            options,
            deadline: self.deadline(),
            notes: Some(self.request.notes()),
        }
    }

    /// A PUT or apply to a missing object creates it, which needs the permission to create.
    async fn authorize_create(&self) -> Result<(), Status> {
        let of_request = Attributes::of_request(self.request.caller(), self.request.info());
        let attributes = Attributes { verb: "create", ..of_request };
        self.server
            .authorizer()
            .decide_settled(self.server.cacher(), &attributes)
            .await
            .or_refuse(&attributes)
    }
}
