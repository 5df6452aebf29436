//! What a plugin gets: the request, and read access to the rest of the server. It cannot write objects.

use std::fmt::Display;
use std::sync::Arc;

use apiconfig::Config;
use apimachinery::Value;
use apimachinery::json::RemovedFields;
use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use apirequest::User;
use apirequest::blocking::BlockingPool;
use apirequest::options::WriteOptions;
use auth::authz::{self, Authorizer, Decision};
use parking_lot::Mutex;
use storage::object::Object;
use storage::resources::ResourceId;
use storage::{Cacher, group_resource};
use tokio::time::Instant;

/// The parts of the server that checks of a write may use.
#[derive(Clone)]
pub struct Environment {
    pub config: Arc<Config>,
    pub cacher: Arc<Cacher>,
    pub authorizer: Arc<Authorizer>,
    /// For expressions and other costly checks.
    pub pool: BlockingPool,
}

impl Environment {
    pub async fn authorize(&self, attributes: &authz::Attributes<'_>) -> Decision {
        self.authorizer.decide_settled(&self.cacher, attributes).await
    }

    /// The signer's name is a resource of `signers`; `example.com/*` stands for all signers of a domain.
    pub async fn allows_signer(&self, caller: &User, verb: &str, signer: &str) -> bool {
        let domain = signer.split('/').next().unwrap_or_default();
        for name in [signer, &format!("{domain}/*")] {
            let asked = authz::Attributes {
                verb,
                name,
                is_resource: true,
                api_group: "certificates.k8s.io",
                api_version: "*",
                resource: "signers",
                ..authz::Attributes::of_user(caller)
            };
            if self.authorize(&asked).await.allows() {
                return true;
            }
        }
        false
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Create,
    Update,
    Delete,
    /// A connection to a subresource such as `pods/exec` (policies/connect_options.rs)
    Connect,
}

/// The data of a request that plugins can use.
pub struct Attributes<'a> {
    pub environment: &'a Environment,
    pub caller: &'a User,
    /// The version used by the client.
    pub resource: &'a Arc<Resource>,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub options: &'a WriteOptions,
    pub deadline: Instant,
    /// The audit record for warnings and annotations; `None` for writes without a request.
    pub audit: Option<&'a audit::Context>,
    pub operation: Operation,
    /// The name given by the client, or its base if the server generates the name.
    pub name: &'a str,
    /// The stored object before an update or delete.
    pub old: Option<&'a Value>,
    /// The lists and maps that the client has sent empty.
    pub empty_fields: &'a Mutex<RemovedFields>,
}

impl<'a> Attributes<'a> {
    /// Whether the server emulates Kubernetes 1.`minor` or a later release.
    pub(crate) fn is_since(&self, minor: u32) -> bool {
        self.environment.config.feature_gates.releases().emulated.0 >= minor
    }

    pub(crate) fn cacher(&self) -> &'a Cacher {
        &self.environment.cacher
    }

    /// The version in which the object is validated: the stored one, except for custom kinds, whose versions differ.
    pub(crate) fn validated_as(&self) -> &'a Arc<Resource> {
        if self.resource.custom.is_some() { self.resource } else { self.resource.stored() }
    }

    pub(crate) fn is_from_server(&self) -> bool {
        self.caller.is_server
    }

    pub(crate) fn resource_id(&self) -> ResourceId<'a> {
        ResourceId::of(self.resource)
    }

    /// Whether the request is for this resource or one of its subresources.
    pub(crate) fn is_about(&self, id: ResourceId<'_>) -> bool {
        self.resource_id() == id
    }

    pub(crate) fn is(&self, operation: Operation, id: ResourceId<'_>, subresource: &str) -> bool {
        self.operation == operation && self.subresource == subresource && self.is_about(id)
    }

    pub(crate) fn creates(&self, id: ResourceId<'_>) -> bool {
        self.is(Operation::Create, id, "")
    }

    pub(crate) fn updates(&self, id: ResourceId<'_>) -> bool {
        self.is(Operation::Update, id, "")
    }

    pub(crate) fn creates_or_updates(&self, id: ResourceId<'_>) -> bool {
        self.creates(id) || self.updates(id)
    }

    pub(crate) fn cached(&self, id: ResourceId<'static>, item: &str) -> Option<Arc<Object>> {
        self.cacher().cached(id.v1(), item)
    }

    /// The cached objects of a core resource in the request's namespace.
    pub(crate) fn cached_in_namespace(&self, id: ResourceId<'static>) -> Vec<Arc<Object>> {
        self.cacher().core_objects(id.plural, self.namespace)
    }

    /// An object from the cache, or from the store if the cache does not have it yet.
    pub(crate) async fn look_up(
        &self,
        id: ResourceId<'static>,
        item: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        match self.cached(id, item) {
            Some(object) => Ok(Some(object)),
            None => Ok(self.cacher().fetch(id.v1(), item).await?.0),
        }
    }

    pub(crate) fn forbidden(&self, why: impl Display) -> Status {
        let name = if self.name.is_empty() { "Unknown" } else { self.name };
        Status::forbidden(group_resource(self.resource), name, why)
    }

    /// Refuses the request with this text, unless `is_allowed`.
    pub(crate) fn require(&self, is_allowed: bool, why: impl Display) -> Result<(), Status> {
        if is_allowed { Ok(()) } else { Err(self.forbidden(why)) }
    }

    /// Adds a warning for the client, whatever the result of the request.
    pub(crate) fn warn(&self, text: impl Into<String>) {
        if let Some(audit) = self.audit {
            audit.warn(text);
        }
    }

    /// Adds an annotation to the request's audit event.
    pub(crate) fn annotate(&self, key: &str, value: impl Into<String>) {
        if let Some(audit) = self.audit {
            audit.annotate(key, value);
        }
    }

    /// Like `annotate`, for values with parts of the object: only if the audit policy records request bodies.
    pub(crate) fn annotate_content(&self, key: &str, value: impl FnOnce() -> String) {
        if let Some(audit) = self.audit.filter(|audit| audit.records_bodies()) {
            audit.annotate(key, value());
        }
    }
}

/// Whether an update changes at most the owners and the finalizers.
pub fn changes_only_garbage_collection(object: &Value, old: &Value) -> bool {
    let rest = |object: &Value| {
        let mut rest = object.clone();
        let mut meta = apimachinery::meta::of_mut(&mut rest);
        meta.set_type("", "");
        for field in ["ownerReferences", "finalizers", "selfLink", "managedFields", "resourceVersion"] {
            meta.remove(field);
        }
        rest
    };
    apimachinery::json::is_same(&rest(object), &rest(old))
}
