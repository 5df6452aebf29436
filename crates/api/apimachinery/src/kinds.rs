//! What is served: one value per resource, with the facts that make a generic handler enough.
//!
//! Built-in kinds are rows (kinds/rows.rs), in every catalog from the start; definitions add others at run time
//! (kinds/catalog.rs). A request works with the catalog that it began with. The functions `find`, `find_kind` and
//! `resources` know the built-in kinds of the default release only:
//! they are for code that needs a particular one.
//! Every row's type exists in the schema, and no two rows share a path; tests walk all rows.
//! Not here: fields (schema.rs), the rules and columns of each kind (groups/).

mod catalog;
mod convert;
pub mod custom;
mod rows;
pub(crate) mod upgrade;

use std::borrow::Cow;
use std::sync::Arc;

use crate::schema::Schema;
use crate::status::{GroupKind, GroupResource};
use crate::strategy::erased::{AnyStrategy, AnySubresource, Strategies, Table};
use crate::strategy::{Options, Part};
use crate::structural::object::ReadError;
use crate::version::Release;
use crate::{Value, json, structural};

pub use catalog::Catalog;
pub use convert::{from_storage, to_storage};
use custom::Custom;
pub use upgrade::{is_current, upgrade};

/// A name of a built-in kind costs nothing, one of a definition is owned.
pub type Text = Cow<'static, str>;

/// One served resource. All names are upstream's.
#[derive(Debug, Clone)]
pub struct Resource {
    /// `""` is the core group
    pub group: Text,
    pub version: Text,
    pub kind: Text,
    pub list_kind: Text,
    pub plural: Text,
    pub singular: Text,
    pub short_names: Vec<Text>,
    pub categories: Vec<Text>,
    pub namespaced: bool,
    /// Type of an object in the built-in schema, such as `core.v1.Pod`; empty for kinds of definitions
    pub type_name: &'static str,
    /// An object's key is `/registry/<storage_prefix>/[<namespace>/]<name>`
    pub storage_prefix: Text,
    /// The resource in whose form objects are stored, if it is another one
    stored: Option<Arc<Resource>>,
    strategies: Strategies,
    /// That of the catalog, for a built-in kind
    pub(crate) release: Release,
    pub verbs: Verbs,
    pub subresources: Subresources,
    pub strategy: Strategy,
    /// Field selectors besides `metadata.name` and `metadata.namespace`
    pub selectable_fields: Vec<Text>,
    /// What the definition says, for kinds that are not built in
    pub custom: Option<Arc<Custom>>,
}

/// What can be done to a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verbs {
    pub create: bool,
    pub get: bool,
    pub list: bool,
    pub watch: bool,
    pub update: bool,
    pub patch: bool,
    pub delete: bool,
    pub delete_collection: bool,
}

/// Which subresources a resource has. `log` and those after it need a connection to a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Subresources {
    pub status: bool,
    pub scale: bool,
    pub binding: bool,
    pub eviction: bool,
    pub token: bool,
    pub finalize: bool,
    pub approval: bool,
    pub ephemeral_containers: bool,
    pub resize: bool,
    pub log: bool,
    pub exec: bool,
    pub attach: bool,
    pub portforward: bool,
    pub proxy: bool,
}

/// How the generic registry treats objects of a resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Strategy {
    /// `metadata.generation` starts at 1 and counts changes of what is neither metadata nor status
    pub generation: bool,
    /// PUT without `resourceVersion` overwrites
    pub unconditional_update: bool,
    /// PUT of a missing object creates it
    pub create_on_update: bool,
    /// DELETE has a grace period
    pub graceful_delete: bool,
    /// A status sent with a create is dropped (nodes keep it); updates never take it when there is `/status`
    pub status_reset: bool,
    /// Create only, nothing is stored: the answer is the review
    pub review: bool,
}

/// One line of discovery for a subresource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubresourceRow<'a> {
    /// `status`
    pub name: &'static str,
    pub group: &'a str,
    pub version: &'a str,
    pub kind: &'a str,
    pub type_name: &'static str,
    pub verbs: &'static [&'static str],
}

/// One API group and its versions, the preferred one first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    pub name: Text,
    pub versions: Vec<Text>,
}

/// The built-in kinds, groups in priority order.
pub fn resources() -> &'static [Arc<Resource>] {
    Catalog::builtin().resources()
}

/// A built-in kind by its plural.
pub fn find(group: &str, version: &str, plural: &str) -> Option<&'static Arc<Resource>> {
    Catalog::builtin().find(group, version, plural)
}

/// A built-in kind that is served as a resource of its own; lists, options and reviews of subresources are not.
pub fn find_kind(group: &str, version: &str, kind: &str) -> Option<&'static Arc<Resource>> {
    Catalog::builtin().find_kind(group, version, kind)
}

impl Resource {
    /// How the kind differs from most when its objects are written and deleted.
    pub fn options(&self) -> &'static Options {
        self.rules().options()
    }

    /// The built-in types, as the clients of this resource know them.
    pub fn schema(&self) -> &'static Schema {
        Schema::of(self.release)
    }

    pub(crate) fn rules(&self) -> &dyn AnyStrategy {
        &*self.strategies.main
    }

    pub(crate) fn table(&self) -> Option<Table> {
        self.strategies.table
    }

    pub(crate) fn subresource(&self, part: Part) -> Option<&dyn AnySubresource> {
        self.strategies.subresource(part)
    }

    /// `status.selector` in the Scale of a built-in kind.
    pub(crate) fn selector_text(&self, object: &Value) -> Option<String> {
        self.strategies.selector_text.map(|text| text(object))
    }

    /// The resource in whose form this one's objects are stored: itself, but for kinds with several versions.
    pub fn stored(self: &Arc<Resource>) -> &Arc<Resource> {
        self.stored.as_ref().unwrap_or(self)
    }

    /// Whether objects are stored as this resource shows them.
    pub fn is_stored_form(&self) -> bool {
        self.stored.is_none()
    }

    /// `v1`, `apps/v1`
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_string()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// `pods`, `deployments.apps`
    pub fn group_resource(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_string()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// Schema type of a list of these objects, such as `core.v1.PodList`.
    pub fn list_type_name(&self) -> String {
        format!("{}List", self.type_name)
    }

    /// Whether objects are made up when they are read, and nothing is stored.
    pub fn is_computed(&self) -> bool {
        self.verbs.get && !self.verbs.create
    }

    /// Makes a decoded body what the server holds: unknown and empty members are gone, values are canonical. Answers
    /// errors for strict decoding, such as `unknown field "spec.color"`.
    pub fn read(&self, value: &mut Value) -> Result<Vec<String>, ReadError> {
        match &self.custom {
            Some(custom) => structural::object::read(custom.schema(), value),
            None => Ok(json::prune(self.schema(), self.type_name, value)?),
        }
    }

    /// Like `read`, for a changed copy of the stored object `known`.
    pub fn read_changed(&self, value: &mut Value, known: &Value) -> Result<Vec<String>, ReadError> {
        match &self.custom {
            Some(custom) => structural::object::read(custom.schema(), value),
            None => Ok(json::prune_changed(self.schema(), self.type_name, value, known)?),
        }
    }

    /// Like `read_changed`, for the result of a server-side apply.
    pub fn read_applied(&self, value: &mut Value, known: &Value) -> Result<Vec<String>, ReadError> {
        match &self.custom {
            Some(custom) => structural::object::read_applied(custom.schema(), value),
            None => self.read_changed(value, known),
        }
    }

    /// Whether objects have a protobuf form that clients know. Our own group has none that is published.
    pub fn has_protobuf(&self) -> bool {
        self.custom.is_none() && self.group != "scheduling.binnacle.dev"
    }

    /// Verbs as discovery lists them: sorted for built-in kinds, in upstream's order for others.
    pub fn verb_names(&self) -> Vec<&'static str> {
        if self.custom.is_some() {
            return vec!["delete", "deletecollection", "get", "list", "patch", "create", "update", "watch"];
        }
        let verbs = &self.verbs;
        [
            (verbs.create, "create"),
            (verbs.delete, "delete"),
            (verbs.delete_collection, "deletecollection"),
            (verbs.get, "get"),
            (verbs.list, "list"),
            (verbs.patch, "patch"),
            (verbs.update, "update"),
            (verbs.watch, "watch"),
        ]
        .into_iter()
        .filter_map(|(has, name)| has.then_some(name))
        .collect()
    }

    /// Subresources that are objects, sorted by name. Those that need a connection to a node are not listed.
    pub fn subresource_rows(&self) -> Vec<SubresourceRow<'_>> {
        const CHANGE: &[&str] = &["get", "patch", "update"];
        const CREATE: &[&str] = &["create"];
        let own = |name, verbs| SubresourceRow {
            name,
            group: &self.group,
            version: &self.version,
            kind: &self.kind,
            type_name: self.type_name,
            verbs,
        };
        let other = |name, group, version, kind, type_name, verbs| SubresourceRow {
            name,
            group,
            version,
            kind,
            type_name,
            verbs,
        };
        let has = &self.subresources;
        [
            has.approval.then(|| own("approval", CHANGE)),
            has.binding.then(|| other("binding", "", "v1", "Binding", "core.v1.Binding", CREATE)),
            has.ephemeral_containers.then(|| own("ephemeralcontainers", CHANGE)),
            has.eviction.then(|| other("eviction", "policy", "v1", "Eviction", "policy.v1.Eviction", CREATE)),
            has.finalize.then(|| own("finalize", &["update"])),
            has.resize.then(|| own("resize", CHANGE)),
            has.scale.then(|| other("scale", "autoscaling", "v1", "Scale", "autoscaling.v1.Scale", CHANGE)),
            has.status.then(|| own("status", CHANGE)),
            has.token.then(|| {
                let type_name = "authentication.v1.TokenRequest";
                other("token", "authentication.k8s.io", "v1", "TokenRequest", type_name, CREATE)
            }),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

impl<'a> From<&'a Resource> for GroupResource<'a> {
    fn from(resource: &'a Resource) -> GroupResource<'a> {
        GroupResource::new(&resource.group, &resource.plural)
    }
}

impl<'a> From<&'a Resource> for GroupKind<'a> {
    fn from(resource: &'a Resource) -> GroupKind<'a> {
        GroupKind::new(&resource.group, &resource.kind)
    }
}

#[cfg(test)]
mod tests;
