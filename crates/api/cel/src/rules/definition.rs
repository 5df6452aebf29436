//! Checks the rules of a definition before it is stored: they must compile, and their cost must be limited for all
//! objects that the schema allows. Source: apiextensions `pkg/apis/apiextensions/validation`.

use std::sync::Arc;

use apimachinery::status::{FieldError, Path};
use apimachinery::structural::definition::{RuleSite, Rules};
use apimachinery::structural::{ListType, Rule, Schema, Type};
use apimachinery::version::Release;
use serde_json::{Value as Json, json};

use super::RuleSet;
use super::compile::{Compiled, compile};
use crate::declare::{Declared, declare, escape};
use crate::program::Environment;

/// Cost limit of one rule for all its values in an object.
const RULE_COST_MAX: u64 = 10_000_000;
/// Cost limit of all rules of a version.
const DEFINITION_COST_MAX: u64 = 100_000_000;
const REQUEST_SIZE_BYTES_MAX: u64 = 3 << 20;

/// Checks rules of definitions by compiling them.
pub struct DefinitionRules;

/// The same, and the rules of a changed schema may use only what this release of Kubernetes has.
pub struct CompatibleRules(pub Release);

impl Rules for DefinitionRules {
    fn schema(&self, site: RuleSite<'_>) -> Vec<FieldError> {
        CompatibleRules(Release::DEFAULT).schema(site)
    }

    fn default_value(
        &self,
        schema: &Schema,
        value: &Json,
        path: &Path<'_>,
        budget: &mut i64,
    ) -> Vec<FieldError> {
        CompatibleRules(Release::DEFAULT).default_value(schema, value, path, budget)
    }
}

impl Rules for CompatibleRules {
    fn schema(&self, site: RuleSite<'_>) -> Vec<FieldError> {
        let oldest = (!site.unchanged).then_some(self.0);
        let mut walk = Walk { site, oldest, errors: Vec::new(), total: 0, costly: Vec::new() };
        let root =
            Around { count: Some(1), declared: None, fixed: None, resource: true, scope: Scope::Outside };
        walk.node(site.schema, site.path, root);
        if walk.total > DEFINITION_COST_MAX {
            walk.costly.sort_by_key(|(_, cost)| std::cmp::Reverse(*cost));
            for (path, _) in walk.costly.iter().take(4) {
                let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
                walk.errors.push(FieldError::forbidden(&Path::new(path), why));
            }
            let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
            walk.errors
                .push(FieldError::forbidden(site.path, too_costly(what, walk.total, DEFINITION_COST_MAX)));
        }
        walk.errors
    }

    fn default_value(
        &self,
        schema: &Schema,
        value: &Json,
        path: &Path<'_>,
        budget: &mut i64,
    ) -> Vec<FieldError> {
        let Some(rules) = RuleSet::new(schema, schema.embedded) else { return Vec::new() };
        let mut left = *budget;
        let kept = rules.validate(schema, value, Some((value, false)), Some(path), &mut left);
        if !kept.errors.is_empty() {
            *budget = left;
            return kept.errors;
        }
        // The value must also be valid as a new value.
        let new = rules.validate(schema, value, None, Some(path), budget);
        *budget = left.min(*budget);
        new.errors
    }
}

/// Information about the enclosing nodes.
#[derive(Clone)]
struct Around {
    /// The highest number of occurrences of the node. `None` if only the size of a request limits it
    count: Option<u64>,
    declared: Option<Arc<Declared>>,
    /// The enclosing node below which old values cannot be identified
    fixed: Option<String>,
    resource: bool,
    scope: Scope,
}

/// Whether a node or one above it has rules.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Outside,
    Inside,
    /// A node from the first rule down has no type that expressions can see
    Untyped,
}

struct Walk<'a> {
    site: RuleSite<'a>,
    oldest: Option<Release>,
    errors: Vec<FieldError>,
    total: u64,
    /// Rules with a large part of the total cost
    costly: Vec<(String, u64)>,
}

impl Walk<'_> {
    fn node(&mut self, schema: &Schema, path: &Path<'_>, around: Around) {
        if !schema.has_rules() {
            return;
        }
        let is_inside = around.scope != Scope::Outside || !schema.rules().is_empty();
        let declared = match around.declared.clone() {
            None if is_inside && around.scope != Scope::Untyped => {
                declare(schema, around.resource, "selfType")
            }
            declared => declared,
        };
        let scope = match (is_inside, &declared) {
            (false, _) => Scope::Outside,
            (true, Some(_)) => Scope::Inside,
            (true, None) => Scope::Untyped,
        };
        let elements = declared.as_ref().and_then(|declared| declared.elements()).cloned();
        let count = around.count.zip(elements_max(schema)).map(|(count, each)| count.saturating_mul(each));
        let below = |schema: &Schema, declared: Option<Arc<Declared>>| Around {
            count,
            declared,
            fixed: around.fixed.clone(),
            resource: schema.embedded,
            scope,
        };
        if let Some(values) = schema.additional_values() {
            self.node(values, &path.child("additionalProperties"), below(values, elements.clone()));
        }
        for (name, property) in schema.properties() {
            let known = declared.as_ref().and_then(|declared| declared.field(&escape(name)?)).cloned();
            self.node(property, &path.child("properties").key(name), below(property, known));
        }
        if let Some(items) = &schema.items {
            let mut below = below(items, elements);
            if schema.list_type != Some(ListType::Map) {
                below.fixed.get_or_insert_with(|| path.to_string());
            }
            self.node(items, &path.child("items"), below);
        }
        let at = path.to_string();
        if schema.rules().is_empty() || self.site.known.iter().any(|error| error.field.starts_with(&at)) {
            return;
        }
        let rules = path.child("x-kubernetes-validations");
        let Some(declared) = declared else {
            let why = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";
            return self.errors.push(FieldError::internal(&rules, why));
        };
        let size = u64::try_from(declared.size_bytes_min).unwrap_or(0);
        let count = around.count.unwrap_or(REQUEST_SIZE_BYTES_MAX / (size + 1));
        let environment = Environment::new().for_new_expressions(false).compatible_with(self.oldest);
        for (index, rule) in compile(schema, &declared, &environment).iter().enumerate() {
            self.rule(rule, count, &rules.index(index), around.fixed.as_deref());
        }
    }

    fn rule(&mut self, compiled: &Compiled, count: u64, path: &Path<'_>, fixed: Option<&str>) {
        let at = path.child("rule");
        match &compiled.program {
            Ok(program) => self.cost("estimated rule cost", program.cost().max.saturating_mul(count), &at),
            Err(why) => self.errors.push(FieldError::invalid(&at, as_go(&compiled.rule), why.as_str())),
        }
        let message = path.child("messageExpression");
        if let Some(why) = &compiled.message_error {
            self.errors.push(FieldError::invalid(&message, as_go(&compiled.rule), why.as_str()));
        }
        if let Some(program) = &compiled.message_program {
            self.cost("estimated messageExpression cost", program.cost().max, &message);
        }
        if compiled.uses_old {
            if let Some(fixed) = fixed {
                let why = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {fixed}"
                );
                self.errors.push(FieldError::invalid(&at, compiled.rule.rule.as_str(), why));
            }
        } else if let Some(given) = compiled.rule.optional_old_self {
            let why = "may not be set if oldSelf is not used in rule";
            self.errors.push(FieldError::invalid(&path.child("optionalOldSelf"), given, why));
        }
    }

    fn cost(&mut self, what: &str, cost: u64, path: &Path<'_>) {
        if !self.site.unchanged && cost > RULE_COST_MAX {
            self.errors.push(FieldError::forbidden(path, too_costly(what, cost, RULE_COST_MAX)));
        }
        self.total = self.total.saturating_add(cost);
        if cost >= DEFINITION_COST_MAX / 100 {
            self.costly.push((path.to_string(), cost));
        }
    }
}

/// The highest number of values of a child per value of the schema. `None` if it is not limited.
fn elements_max(schema: &Schema) -> Option<u64> {
    let checks = schema.checks();
    let most = match schema.type_ {
        Some(Type::Object) if schema.additional.is_some() => checks?.max_properties?,
        Some(Type::Array) => checks?.max_items?,
        _ => 1,
    };
    Some(u64::try_from(most).unwrap_or(0))
}

fn too_costly(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        factor if factor > 100.0 => "more than 100x".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

/// A rule as upstream shows it in errors, with the field names of its internal type.
fn as_go(rule: &Rule) -> Json {
    json!({
        "Rule": rule.rule,
        "Message": rule.message,
        "MessageExpression": rule.message_expression,
        "Reason": rule.reason,
        "FieldPath": rule.field_path,
        "OptionalOldSelf": rule.optional_old_self,
    })
}
