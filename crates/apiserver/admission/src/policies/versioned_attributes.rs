//! A request from the perspective of policies and webhooks, in each version that they match.
//!
//! For a scale subresource they see the Scale instead of the workload; for other created subresources, the body.
//! Source: apiserver `pkg/admission/conversion.go`, `pkg/admission/plugin/webhook/request`.

use std::sync::{Arc, OnceLock};

use apimachinery::kinds::Resource;
use apimachinery::rest::scale;
use apimachinery::schema::Schema;
use apimachinery::status::{GroupKind, Status};
use apimachinery::structural::object::ReadError;
use apimachinery::views::ViewMut;
use apimachinery::views::metav1::{CreateOptionsMut, DeleteOptionsMut};
use apimachinery::{Object as Members, Value, defaults, json, managed_fields, meta};
use apirequest::options::{FieldValidation, Propagation};
use serde_json::json;
use storage::conversion;
use storage::object::Object;
use storage::resources::NAMESPACES;

use super::connect_options;
use crate::{Attributes, Operation};

pub(crate) struct VersionedAttributes<'a> {
    pub(crate) attributes: &'a Attributes<'a>,
    /// The version of the objects that are passed in.
    form: &'a Arc<Resource>,
    /// The namespace of the object or of the request.
    namespace: Option<Arc<Object>>,
    equivalents: OnceLock<Vec<Arc<Resource>>>,
}

impl<'a> VersionedAttributes<'a> {
    pub(crate) async fn new(
        attributes: &'a Attributes<'a>,
        form: &'a Arc<Resource>,
    ) -> Result<VersionedAttributes<'a>, Status> {
        let equivalents = OnceLock::new();
        let mut versioned = VersionedAttributes { attributes, form, namespace: None, equivalents };
        let name = versioned.namespace_name();
        let is_new = versioned.is_namespace() && attributes.operation == Operation::Create;
        if !name.is_empty() && !is_new {
            versioned.namespace = attributes.look_up(NAMESPACES, name).await?;
        }
        Ok(versioned)
    }

    /// The resource in the request's path.
    pub(crate) fn resource(&self) -> &'a Arc<Resource> {
        self.attributes.resource
    }

    pub(crate) fn subresource(&self) -> &'a str {
        self.attributes.subresource
    }

    pub(crate) fn is_namespace(&self) -> bool {
        self.attributes.is_about(NAMESPACES)
    }

    /// A namespace belongs to itself.
    pub(crate) fn namespace_name(&self) -> &'a str {
        if self.is_namespace() { self.attributes.name } else { self.attributes.namespace }
    }

    pub(crate) fn namespace(&self) -> Result<&Arc<Object>, Status> {
        let missing = || Status::not_found(NAMESPACES.into(), self.namespace_name());
        self.namespace.as_ref().ok_or_else(missing)
    }

    /// `namespaceObject` of expressions; absent for namespaces themselves.
    pub(crate) fn namespace_object(&self) -> Option<Arc<Value>> {
        self.namespace.as_ref().filter(|_| !self.is_namespace()).map(|namespace| namespace.value().clone())
    }

    pub(crate) fn operation(&self) -> &'static str {
        match self.attributes.operation {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }

    /// Whether the object is the body of a subresource, which is not part of the stored object.
    pub(crate) fn is_body(&self) -> bool {
        matches!(self.attributes.operation, Operation::Create | Operation::Connect)
            && !self.subresource().is_empty()
    }

    fn is_scale(&self) -> bool {
        self.subresource() == "scale"
    }

    /// Other resources with the same stored objects.
    pub(crate) fn equivalents(&self) -> &[Arc<Resource>] {
        self.equivalents.get_or_init(|| {
            let own = self.resource();
            let catalog = self.attributes.cacher().catalog();
            let others = catalog.resources().iter().filter(|other| {
                other.storage_prefix == own.storage_prefix
                    && !other.strategy.review
                    && (&other.group, &other.version) != (&own.group, &own.version)
            });
            others.cloned().collect()
        })
    }

    /// Converts an object that was passed in to the version `to`.
    pub(crate) async fn object(&self, value: &Value, to: &Arc<Resource>) -> Result<Value, Status> {
        if self.is_body() {
            return Ok(value.clone());
        }
        let mut shown = self.converted(value.clone(), self.form, to).await?;
        managed_fields::unfold(&mut shown);
        Ok(self.presented(shown, to))
    }

    /// The object before an update or delete, in the version `to`.
    pub(crate) async fn old(&self, to: &Arc<Resource>) -> Result<Option<Value>, Status> {
        let Some(old) = self.attributes.old else { return Ok(None) };
        let object = Arc::new(Object::unsaved(old.clone(), 0));
        let requested = Value::clone(
            self.attributes.cacher().show(self.attributes.validated_as(), &object).await?.value(),
        );
        let mut shown = self.converted(requested, self.attributes.validated_as(), to).await?;
        managed_fields::unfold(&mut shown);
        Ok(Some(self.presented(shown, to)))
    }

    /// Converts the result of `object` back after a change.
    pub(crate) async fn write_back(
        &self,
        changed: Value,
        from: &Arc<Resource>,
        value: &mut Value,
    ) -> Result<(), Status> {
        if self.is_body() {
            *value = changed;
            return Ok(());
        }
        let mut whole = changed;
        if self.is_scale() {
            let workload = self.converted(value.clone(), self.form, from).await?;
            whole = scale::apply(from, &workload, &whole).map_err(|errors| {
                Status::invalid(GroupKind::new("autoscaling", "Scale"), self.attributes.name, &errors)
            })?;
        }
        // Upstream has encoded and decoded the object, which forgets what was empty.
        *self.attributes.empty_fields.lock() = json::RemovedFields::default();
        keep_identity(&mut whole, value, self.attributes.operation);
        *value = self.converted(whole, from, self.form).await?;
        managed_fields::fold(value);
        Ok(())
    }

    fn presented(&self, mut value: Value, resource: &Resource) -> Value {
        if self.is_scale() {
            return scale::of(resource, &value);
        }
        meta::of_mut(&mut value).set_type(&resource.api_version(), &resource.kind);
        value
    }

    async fn converted(
        &self,
        value: Value,
        from: &Arc<Resource>,
        to: &Arc<Resource>,
    ) -> Result<Value, Status> {
        if (&from.group, &from.version) == (&to.group, &to.version) {
            return Ok(value);
        }
        conversion::between(self.attributes.cacher().webhooks(), from, to, value).await
    }

    /// Group, version and kind of the object that is passed on.
    pub(crate) fn kind_of(&self, resource: &Resource) -> [String; 3] {
        if self.attributes.operation == Operation::Connect
            && let Some(kind) = connect_options::kind_of(resource, self.subresource())
        {
            return kind;
        }
        let rows = resource.subresource_rows();
        let row = rows.iter().find(|row| row.name == self.subresource());
        let (group, version, kind) = match row {
            Some(row) => (row.group, row.version, row.kind),
            None => (&*resource.group, &*resource.version, &*resource.kind),
        };
        [group, version, kind].map(str::to_owned)
    }

    /// The type of that object in the built-in schema; empty for custom kinds.
    pub(crate) fn type_name(&self, resource: &Resource) -> &'static str {
        let rows = resource.subresource_rows();
        rows.iter().find(|row| row.name == self.subresource()).map_or(resource.type_name, |row| row.type_name)
    }

    /// An AdmissionRequest without `uid` and objects. `matched` is the resource for which a rule matched.
    pub(crate) fn request(&self, matched: &Resource, object: Option<&Value>) -> Members {
        let attributes = self.attributes;
        let kind = |resource: &Resource| {
            let [group, version, kind] = self.kind_of(resource);
            json!({"group": group, "version": version, "kind": kind})
        };
        let group_version_resource = |resource: &Resource| json!({"group": resource.group, "version": resource.version, "resource": resource.plural});
        // A name that the server will generate is not known yet.
        let name = match (self.attributes.operation, object) {
            (Operation::Create, Some(object)) if !self.is_body() => meta::of(object).name(),
            _ => self.attributes.name,
        };
        let subresource = self.subresource();
        let fields = [
            ("kind", kind(matched)),
            ("resource", group_version_resource(matched)),
            ("subResource", json!(subresource)),
            ("requestKind", kind(self.resource())),
            ("requestResource", group_version_resource(self.resource())),
            ("requestSubResource", json!(subresource)),
            ("name", json!(name)),
            ("namespace", json!(self.namespace_name())),
            ("operation", json!(self.operation())),
            ("userInfo", apirequest::user::user_info(attributes.caller)),
            ("dryRun", json!(attributes.options.dry_run)),
            ("options", self.options()),
        ];
        let present = fields.into_iter().filter(|(_, value)| *value != "");
        present.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    fn options(&self) -> Value {
        let options = &self.attributes.options;
        let kind = match self.attributes.operation {
            Operation::Create => "CreateOptions",
            Operation::Update => "UpdateOptions",
            Operation::Delete => "DeleteOptions",
            Operation::Connect => return Value::Null,
        };
        let mut shown = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
        // The options of all three operations have `dryRun`; UpdateOptions have the fields of CreateOptions.
        let mut write = CreateOptionsMut::of(&mut shown);
        if options.dry_run {
            write.dry_run().push("All");
        }
        if let Some(delete) = &options.delete {
            let mut sent = DeleteOptionsMut::of(&mut shown);
            sent.preconditions().uid().set_json(json!(delete.precondition_uid));
            sent.preconditions().resource_version().set_json(json!(delete.precondition_resource_version));
            sent.grace_period_seconds().set_json(json!(delete.grace_period_s));
            sent.orphan_dependents().set_json(json!(delete.orphan_dependents));
            sent.propagation_policy().set_json(json!(delete.propagation.map(
                |propagation| match propagation {
                    Propagation::Orphan => "Orphan",
                    Propagation::Background => "Background",
                    Propagation::Foreground => "Foreground",
                }
            )));
            return shown;
        }
        write.field_manager().set(options.field_manager.as_str());
        write.field_validation().set(match options.field_validation {
            FieldValidation::Ignore => "Ignore",
            FieldValidation::Warn => "Warn",
            FieldValidation::Strict => "Strict",
        });
        shown
    }
}

/// Processes a patched object like one from a client: removes unknown fields and sets defaults. `type_name` is empty
/// for custom kinds. Returns the errors of strict decoding.
pub(crate) fn prune_and_default(
    resource: &Resource,
    type_name: &'static str,
    value: &mut Value,
) -> Result<Vec<String>, ReadError> {
    if type_name.is_empty() {
        let unknown = resource.read(value)?;
        defaults::apply(resource, value);
        return Ok(unknown);
    }
    let unknown = json::prune(Schema::builtin(), type_name, value)?;
    defaults::apply_type(type_name, value);
    Ok(unknown)
}

/// Restores the identity and the creation and deletion times, which only the server sets. A new object may be renamed.
fn keep_identity(changed: &mut Value, before: &Value, operation: Operation) {
    const FIELDS: &[&str] = &[
        "namespace",
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ];
    let before = meta::of(before);
    let mut changed = meta::of_mut(changed);
    for field in FIELDS.iter().chain((operation != Operation::Create).then_some(&"name")) {
        if changed.view().field(field) != before.field(field) {
            changed.set(field, before.field(field).cloned());
        }
    }
}
