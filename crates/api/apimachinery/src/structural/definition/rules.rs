//! The interface for checking `x-kubernetes-validations`, because this crate does not contain the expression language.

use crate::Value;
use crate::status::{FieldError, Path};
use crate::structural::Schema;

/// Checks the rules of definitions. crates/api/cel implements it.
pub trait Rules {
    /// Errors of all rules of a version's schema.
    fn schema(&self, site: RuleSite<'_>) -> Vec<FieldError>;

    /// Errors of a default value that violates the rules of its schema. `budget` is the remaining cost limit of the
    /// definition.
    fn default_value(
        &self,
        schema: &Schema,
        value: &Value,
        path: &Path<'_>,
        budget: &mut i64,
    ) -> Vec<FieldError>;
}

/// A schema with rules, and its context.
#[derive(Clone, Copy)]
pub struct RuleSite<'a> {
    pub schema: &'a Schema,
    /// Of `openAPIV3Schema`
    pub path: &'a Path<'a>,
    /// Errors found without evaluating rules. Rules of invalid nodes are not compiled.
    pub known: &'a [FieldError],
    /// The stored definition has the same schema, so its rules may exceed the cost limit.
    pub unchanged: bool,
}

/// Accepts all rules without a check.
pub struct NoRules;

impl Rules for NoRules {
    fn schema(&self, _: RuleSite<'_>) -> Vec<FieldError> {
        Vec::new()
    }

    fn default_value(&self, _: &Schema, _: &Value, _: &Path<'_>, _: &mut i64) -> Vec<FieldError> {
        Vec::new()
    }
}
