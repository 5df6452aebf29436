//! Types of the data that expressions of a policy can use. The request and its namespace always have types; objects
//! only for type checking.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::schema::{Kind, Schema};
use apimachinery::structural;

use crate::declare::{Declared, Shape, declare, escape};
use crate::types::Type;

fn object(name: &str, fields: &[(&str, Type)]) -> Type {
    let fields = fields.iter().map(|(name, type_)| ((*name).to_owned(), type_.clone()));
    Type::Object(Declared::object(name, fields))
}

/// `request`: an AdmissionRequest without its objects.
pub(super) fn request() -> Type {
    let text = || Type::String;
    let texts = || Type::list(Type::String);
    let kind =
        object("kubernetes.GroupVersionKind", &[("group", text()), ("version", text()), ("kind", text())]);
    let resource = object(
        "kubernetes.GroupVersionResource",
        &[("group", text()), ("version", text()), ("resource", text())],
    );
    let user = object(
        "kubernetes.UserInfo",
        &[
            ("username", text()),
            ("uid", text()),
            ("groups", texts()),
            ("extra", Type::map(Type::String, texts())),
        ],
    );
    object(
        "kubernetes.AdmissionRequest",
        &[
            ("kind", kind.clone()),
            ("resource", resource.clone()),
            ("subResource", text()),
            ("requestKind", kind),
            ("requestResource", resource),
            ("requestSubResource", text()),
            ("name", text()),
            ("namespace", text()),
            ("operation", text()),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

pub(super) fn namespace() -> Type {
    let text = || Type::String;
    let texts = || Type::list(Type::String);
    let labels = || Type::map(Type::String, Type::String);
    let condition = object(
        "kubernetes.NamespaceCondition",
        &[
            ("status", text()),
            ("type", text()),
            ("lastTransitionTime", Type::Timestamp),
            ("message", text()),
            ("reason", text()),
        ],
    );
    let metadata = object(
        "kubernetes.NamespaceMetadata",
        &[
            ("name", text()),
            ("generateName", text()),
            ("namespace", text()),
            ("labels", labels()),
            ("annotations", labels()),
            ("UID", text()),
            ("creationTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("deletionTimestamp", Type::Timestamp),
            ("generation", Type::Int),
            ("resourceVersion", text()),
            ("finalizers", texts()),
        ],
    );
    let spec = object("kubernetes.NamespaceSpec", &[("finalizers", texts())]);
    let status =
        object("kubernetes.NamespaceStatus", &[("conditions", Type::list(condition)), ("phase", text())]);
    object("kubernetes.Namespace", &[("metadata", metadata), ("spec", spec), ("status", status)])
}

/// Objects of a built-in type, such as `apps.v1.Deployment`.
pub fn builtin(type_name: &str) -> Option<Arc<Declared>> {
    Schema::with_type(type_name).type_(type_name)?;
    match of_builtin(type_name, &mut Vec::new()) {
        Type::Object(declared) => Some(declared),
        _ => None,
    }
}

/// `around` contains the enclosing types. A recursive type becomes `dyn`.
fn of_builtin(type_name: &str, around: &mut Vec<String>) -> Type {
    let Some(type_) = Schema::with_type(type_name).type_(type_name) else { return Type::Dyn };
    if around.iter().any(|outer| outer == type_name) {
        return Type::Dyn;
    }
    around.push(type_name.to_owned());
    let fields: Vec<(String, Type)> =
        type_.fields.iter().map(|field| (field.name.to_owned(), of_kind(&field.kind, around))).collect();
    around.pop();
    Type::Object(Declared::object(type_name, fields))
}

fn of_kind(kind: &Kind, around: &mut Vec<String>) -> Type {
    match kind {
        Kind::String => Type::String,
        Kind::Bool => Type::Bool,
        Kind::Int32 | Kind::Int64 => Type::Int,
        Kind::Double => Type::Double,
        Kind::Bytes => Type::Bytes,
        Kind::Time | Kind::MicroTime => Type::Timestamp,
        Kind::Ref(name) => of_builtin(name, around),
        Kind::Array(item) => Type::list(of_kind(item, around)),
        Kind::Map(value) => Type::map(Type::String, of_kind(value, around)),
        Kind::Quantity
        | Kind::IntOrString
        | Kind::Raw
        | Kind::Json
        | Kind::FieldsV1
        | Kind::SchemaOrArray
        | Kind::SchemaOrBool
        | Kind::SchemaOrStrings => Type::Dyn,
    }
}

/// Objects of a custom resource. Their metadata has the same type as for all objects.
pub fn custom(schema: &structural::Schema, kind: &str) -> Option<Arc<Declared>> {
    let declared = declare(schema, true, kind)?;
    let Shape::Object(fields) = &declared.shape else { return Some(declared) };
    let mut fields: BTreeMap<String, Arc<Declared>> = fields.clone();
    for (name, property) in schema.properties() {
        // Expressions can use every field of an object that accepts unknown fields.
        if property.preserve_unknown && property.properties().len() == 0 {
            fields.extend(escape(name).map(|name| (name, Declared::of_type(Type::Dyn))));
        }
    }
    fields.extend(builtin("meta.v1.ObjectMeta").map(|metadata| ("metadata".to_owned(), metadata)));
    Some(Arc::new(Declared { shape: Shape::Object(fields), ..Declared::clone(&declared) }))
}
