//! Ownership of parts of a custom resource, according to its schema.
//!
//! Preserved fields without a schema are owned by their form: maps by member, lists as a whole. Source: kube-openapi
//! `pkg/schemaconv`.

use super::shape::Shape;
use crate::Value;
use crate::schema::ListType;
use crate::structural::{Additional, Schema, Type};

/// A value of a custom resource.
#[derive(Clone, Copy)]
pub(super) struct Custom<'s> {
    schema: &'s Schema,
    /// Undeclared members are kept at all levels.
    preserves: bool,
    /// Always has `apiVersion`, `kind` and `metadata`.
    pub(super) resource: bool,
}

impl<'s> Custom<'s> {
    pub(super) fn root(schema: &'s Schema) -> Custom<'s> {
        Custom { schema, preserves: schema.preserve_unknown, resource: true }
    }

    fn below(self, schema: &'s Schema) -> Custom<'s> {
        Custom { schema, preserves: self.preserves || schema.preserve_unknown, resource: schema.embedded }
    }

    pub(super) fn shape(self) -> Shape<'s> {
        match (self.schema.type_, self.schema.list_type, &self.schema.items) {
            (None, ..) => Shape::Free,
            (Some(Type::Object), ..) if !self.schema.atomic_map => Shape::Custom(self),
            (Some(Type::Array), Some(ListType::Set), _) => Shape::Set,
            (Some(Type::Array), Some(ListType::Map), Some(items)) => {
                Shape::CustomKeyed(self.below(items), self.schema.list_map_keys())
            }
            _ => Shape::Leaf,
        }
    }

    pub(super) fn declares(self, name: &str) -> bool {
        self.schema.property(name).is_some()
    }

    pub(super) fn member(self, name: &str) -> Option<Shape<'s>> {
        if let Some(member) = self.child(name) {
            return Some(member.shape());
        }
        let free = match &self.schema.additional {
            Some(Additional::Any(allowed)) => *allowed,
            _ => self.preserves || self.schema.properties().len() == 0,
        };
        free.then_some(Shape::Free)
    }

    pub(super) fn child(self, name: &str) -> Option<Custom<'s>> {
        self.schema.member(name).map(|member| self.below(member))
    }

    pub(super) fn items(self) -> Option<Custom<'s>> {
        self.schema.items.as_ref().map(|items| self.below(items))
    }

    /// `None` if values of several types are allowed.
    pub(super) fn type_(self) -> Option<Type> {
        self.schema.type_.filter(|_| !self.schema.int_or_string)
    }

    /// The value of a key field in items that omit it.
    pub(super) fn default(self, key: &str) -> Option<Value> {
        self.schema.property(key)?.default_value().cloned()
    }
}
