//! Authorization of requests.
//!
//! Invariants:
//! - Only this file creates an `Authorized`, so no endpoint can run for an unauthorized request.
//! - A request is denied only after the indexes have seen everything that the store had committed when the request
//!   arrived (or `Cacher::settle` gave up). So a binding that was created through one member is effective at once on
//!   all others.
//!
//! Not here: the authorization modes (`authz/modes.rs`), the RBAC objects (`authz/index.rs`), authentication
//! (`authn.rs`).

mod abac;
mod configuration;
pub mod coverage;
mod index;
#[cfg(test)]
mod matrix;
mod modes;
pub mod node;
pub mod policy;
pub mod rules;
#[cfg(test)]
mod tests;
mod webhook;

use std::collections::HashMap;
use std::sync::Arc;

use apiconfig::reloading_file::ReloadingFile;
use apiconfig::{Config, ConfigError, aggregate};
use apimachinery::kinds::{Catalog, Resource};
use apimachinery::status::{GroupResource, Status, quote};
use apirequest::metrics::Metrics;
use apirequest::user::GROUP_MASTERS;
use apirequest::{Body, BoxError, RequestInfo, User, negotiate, response};
use bytes::{Bytes, BytesMut};
use http::request::Parts;
use http_body_util::BodyExt;
use storage::Cacher;
use storage::feed::Reader;
use tokio::time::Instant;

pub use index::{Index, MissingRole};
use modes::Mode;

/// Source: apiserver server/config.go `MaxRequestBodyBytes`.
const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;

/// The attributes that authorization checks. Empty means absent.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    pub user: &'a User,
    pub verb: &'a str,
    pub is_resource: bool,
    pub namespace: &'a str,
    pub api_group: &'a str,
    pub api_version: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub name: &'a str,
    pub path: &'a str,
    /// As in the request; only for list, watch and deletecollection.
    pub field_selector: &'a str,
    pub label_selector: &'a str,
}

/// The text is the reason and may be empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Allow(String),
    /// Final: later modes are not asked.
    Deny(String),
    /// Denied, unless another mode allows.
    NoOpinion(String),
    /// The mode failed; the request is denied unless another mode allows it.
    Failed(String),
    /// The mode failed, and no later mode may allow the request.
    FailedClosed(String),
}

impl Decision {
    pub fn allows(&self) -> bool {
        matches!(self, Decision::Allow(_))
    }

    /// Converts the decision to an error unless the request is allowed.
    pub fn or_refuse(self, attributes: &Attributes<'_>) -> Result<(), Status> {
        match self {
            Decision::Allow(_) => Ok(()),
            Decision::Deny(reason) | Decision::NoOpinion(reason) => Err(attributes.forbidden(&reason)),
            Decision::Failed(why) | Decision::FailedClosed(why) => Err(Status::internal(why)),
        }
    }
}

#[derive(Default)]
pub struct RuleList {
    pub rules: Vec<rules::Rule>,
    pub errors: Vec<String>,
    /// A mode cannot list what it allows.
    pub is_incomplete: bool,
}

pub struct Authorizer {
    /// In the order in which they are asked.
    modes: ReloadingFile<Vec<Mode>>,
    index: Arc<Index>,
    nodes: Arc<node::Graph>,
    metrics: Metrics,
    /// The gate ConstrainedImpersonation.
    pub constrains_impersonation: bool,
    /// By caller: the constraint of its last impersonation, if that had one.
    pub(crate) last_impersonations: parking_lot::Mutex<HashMap<String, Option<&'static str>>>,
}

/// A request that was authorized.
pub struct Authorized {
    caller: Arc<User>,
    info: Arc<RequestInfo>,
    parts: Parts,
    /// In a mutex only because the type must be `Sync`, which bodies are not. One task reads it.
    body: parking_lot::Mutex<Option<Body>>,
    deadline: Option<Instant>,
    catalog: Arc<Catalog>,
    audit: audit::Context,
}

impl<'a> Attributes<'a> {
    pub fn of_user(user: &'a User) -> Attributes<'a> {
        Attributes {
            user,
            verb: "",
            is_resource: false,
            namespace: "",
            api_group: "",
            api_version: "",
            resource: "",
            subresource: "",
            name: "",
            path: "",
            field_selector: "",
            label_selector: "",
        }
    }

    pub fn of_request(user: &'a User, info: &'a RequestInfo) -> Attributes<'a> {
        Attributes {
            user,
            verb: &info.verb,
            is_resource: info.is_resource,
            namespace: &info.namespace,
            api_group: &info.api_group,
            api_version: &info.api_version,
            resource: &info.resource,
            subresource: &info.subresource,
            name: &info.name,
            path: &info.path,
            field_selector: &info.field_selector,
            label_selector: &info.label_selector,
        }
    }

    /// The 403 with upstream's text. Source: endpoints/handlers/responsewriters/errors.go.
    pub fn forbidden(&self, reason: &str) -> Status {
        let mut why = self.denial().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        if !reason.is_empty() {
            why = format!("{why}: {reason}");
        }
        Status::forbidden(GroupResource::new(self.api_group, self.resource), self.name, why)
    }

    fn denial(&self) -> String {
        let user = quote(&self.user.name);
        let verb = self.verb;
        if !self.is_resource {
            return format!("User {user} cannot {verb} path {}", quote(self.path));
        }
        let resource = match self.subresource {
            "" => quote(self.resource),
            subresource => quote(&format!("{}/{subresource}", self.resource)),
        };
        let scope = match self.namespace {
            "" => "at the cluster scope".to_string(),
            namespace => format!("in the namespace {}", quote(namespace)),
        };
        format!(
            "User {user} cannot {verb} resource {resource} in API group {} {scope}",
            quote(self.api_group)
        )
    }
}

impl Authorizer {
    pub fn new(config: &Config, metrics: Metrics) -> Result<Authorizer, ConfigError> {
        let (index, nodes) = (Arc::new(Index::default()), Arc::new(node::Graph::default()));
        let modes =
            modes::read(config, &index, &nodes).map_err(|error| ConfigError::Usage(error.to_string()))?;
        let constrains_impersonation = config.feature_gates.is_on("ConstrainedImpersonation");
        Ok(Authorizer {
            modes,
            index,
            nodes,
            constrains_impersonation,
            last_impersonations: Default::default(),
            metrics,
        })
    }

    /// The roles and bindings.
    pub fn rbac(&self) -> &Index {
        &self.index
    }

    /// Parts that follow the store.
    pub fn readers(&self) -> Vec<Arc<dyn Reader>> {
        vec![self.index.clone(), self.nodes.clone()]
    }

    /// The decision based on the current indexes: the first mode that allows or denies.
    pub async fn decide(&self, attributes: &Attributes<'_>) -> Decision {
        if attributes.user.is_in(GROUP_MASTERS) {
            return Decision::Allow(String::new());
        }
        let modes = self.modes.get();
        let (mut reasons, mut failures) = (Vec::new(), Vec::new());
        for mode in modes.iter() {
            match mode.decide(attributes).await {
                Decision::NoOpinion(reason) if reason.is_empty() => {}
                Decision::NoOpinion(reason) => reasons.push(reason),
                Decision::Failed(why) => failures.push(why),
                decided => return decided,
            }
        }
        match failures.is_empty() {
            true => Decision::NoOpinion(reasons.join("\n")),
            false => Decision::Failed(aggregate(&failures)),
        }
    }

    /// Like `decide`, but before a denial it waits until the indexes have caught up with the store.
    pub async fn decide_settled(&self, cacher: &Cacher, attributes: &Attributes<'_>) -> Decision {
        let decision = self.decide(attributes).await;
        let may_change = matches!(decision, Decision::NoOpinion(_));
        if !may_change || !self.modes.get().iter().any(Mode::reads_the_feed) {
            return decision;
        }
        if cacher.settle().await { self.decide(attributes).await } else { decision }
    }

    /// All permissions of a user, for `kubectl auth can-i --list`.
    pub fn rules_for(&self, user: &User, namespace: &str) -> RuleList {
        let mut list = RuleList::default();
        self.modes.get().iter().for_each(|mode| mode.list_rules(user, namespace, &mut list));
        list
    }

    /// The only function that creates an `Authorized`.
    #[expect(clippy::too_many_arguments, reason = "the parts of one request, taken apart by the chain only")]
    pub async fn authorize(
        &self,
        cacher: &Cacher,
        caller: Arc<User>,
        info: Arc<RequestInfo>,
        parts: Parts,
        body: Body,
        audit: &audit::Context,
        deadline: Option<Instant>,
    ) -> Result<Authorized, Status> {
        let attributes = Attributes::of_request(&caller, &info);
        let decision = self.decide_settled(cacher, &attributes).await;
        let (outcome, reason, counted) = match &decision {
            Decision::Allow(reason) => (Some("allow"), reason.as_str(), "allowed"),
            Decision::Deny(reason) | Decision::NoOpinion(reason) => {
                (Some("forbid"), reason.as_str(), "denied")
            }
            Decision::Failed(_) | Decision::FailedClosed(_) => (None, "internal error", "error"),
        };
        if let Some(outcome) = outcome {
            audit.annotate("authorization.k8s.io/decision", outcome);
        }
        audit.annotate("authorization.k8s.io/reason", reason);
        self.metrics.authorized(counted);
        decision.or_refuse(&attributes)?;
        let catalog = cacher.catalog_for(&caller);
        let body = parking_lot::Mutex::new(Some(body));
        Ok(Authorized { caller, info, parts, body, deadline, catalog, audit: audit.clone() })
    }
}

impl Authorized {
    pub fn caller(&self) -> &User {
        &self.caller
    }

    pub fn info(&self) -> &RequestInfo {
        &self.info
    }

    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// The audit record, for annotations and warnings.
    pub fn notes(&self) -> &audit::Context {
        &self.audit
    }

    /// The catalog of kinds at the time of the authorization; the whole request uses it.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// An unknown kind may have been established through another server a moment ago. Returns whether this server has
    /// looked for it.
    pub async fn find_new_kinds(&mut self, cacher: &Cacher) -> bool {
        let path = &self.info.path;
        let group = match path.strip_prefix("/apis/") {
            Some(rest) => rest.split('/').next().unwrap_or_default(),
            None => return false,
        };
        let is_known = match self.info.is_resource {
            true => self.resource().is_some(),
            false => self.catalog.group(group).is_some(),
        };
        // Groups of custom definitions contain a dot; the built-in groups are known.
        if is_known || !group.contains('.') || Catalog::builtin().group(group).is_some() {
            return false;
        }
        cacher.settle().await;
        self.catalog = cacher.catalog_for(&self.caller);
        true
    }

    /// The resource in the path, if it exists.
    pub fn resource(&self) -> Option<&Arc<Resource>> {
        self.catalog.find(&self.info.api_group, &self.info.api_version, &self.info.resource)
    }

    /// `None` for long-running requests.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// The body as a stream without a limit, for forwarding.
    pub fn take_body(&self) -> Body {
        self.body.lock().take().unwrap_or_else(response::empty)
    }

    /// Reads the whole body, at most `BODY_BYTES_MAX` and before the deadline. A second call returns nothing.
    pub async fn read_body(&mut self) -> Result<Bytes, Status> {
        let body = self.body.get_mut().take().unwrap_or_else(response::empty);
        let read = collect(body);
        let read = match self.deadline {
            Some(deadline) => tokio::time::timeout_at(deadline, read).await.map_err(|_| {
                Status::timeout("the request body did not arrive within the allotted timeout", 0)
            })?,
            None => read.await,
        };
        match read {
            Ok(Some(bytes)) => {
                self.audit.note_body(|| negotiate::content_type(&self.parts.headers), &bytes);
                Ok(bytes)
            }
            Ok(None) => Err(Status::request_entity_too_large(format!("limit is {BODY_BYTES_MAX}"))),
            Err(error) => Err(Status::bad_request(format!("the request body could not be read: {error}"))),
        }
    }
}

/// Frame by frame, because the compiler cannot prove that the future of `Limited` is `Send`. Returns `None` if the body
/// is too large.
async fn collect(mut body: Body) -> Result<Option<Bytes>, BoxError> {
    let mut read = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if read.len() + data.len() > BODY_BYTES_MAX {
            return Ok(None);
        }
        read.extend_from_slice(&data);
    }
    Ok(Some(read.freeze()))
}
