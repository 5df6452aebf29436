//! Compiled rules, in a tree like the schema that contains only nodes with rules.

use std::sync::Arc;

use apimachinery::structural::{Rule, Schema};

use crate::declare::{Declared, declare, escape};
use crate::program::{Environment, Program, ProgramError};
use crate::types::Type;

/// The rules of a node and of the nodes below it.
#[derive(Debug, Default)]
pub(super) struct Site {
    pub(super) rules: Vec<Compiled>,
    /// The node has rules, but no type that expressions can see
    pub(super) lacks_type: bool,
    pub(super) resource: bool,
    pub(super) items: Option<Box<Site>>,
    pub(super) values: Option<Box<Site>>,
    /// Sorted by name
    properties: Vec<(Box<str>, Site)>,
}

impl Site {
    pub(super) fn property(&self, name: &str) -> Option<&Site> {
        let at = self.properties.binary_search_by(|(known, _)| (**known).cmp(name)).ok()?;
        Some(&self.properties[at].1)
    }
}

#[derive(Debug)]
pub(super) struct Compiled {
    pub(super) rule: Rule,
    /// The error is the text for the definition.
    pub(super) program: Result<Program, String>,
    pub(super) uses_old: bool,
    pub(super) optional_old: bool,
    pub(super) message_program: Option<Program>,
    pub(super) message_error: Option<String>,
    /// Path of the error, relative to the value
    pub(super) field: String,
}

impl Compiled {
    /// The rule as shown in errors about the rule.
    pub(super) fn shown(&self) -> &str {
        if self.rule.message.is_empty() { self.rule.rule.trim() } else { self.rule.message.trim() }
    }

    pub(super) fn message(&self) -> String {
        match self.rule.message.as_str() {
            "" => format!("failed rule: {}", self.shown()),
            message => message.trim().to_owned(),
        }
    }
}

pub(super) fn site(schema: &Schema, resource: bool) -> Option<Site> {
    schema.has_rules().then(|| node(schema, resource, declare(schema, resource, "selfType").as_ref()))?
}

/// As upstream, the rules of a field that expressions cannot see do not run.
fn node(schema: &Schema, resource: bool, declared: Option<&Arc<Declared>>) -> Option<Site> {
    if !schema.has_rules() {
        return None;
    }
    let elements = declared.and_then(|declared| declared.elements());
    let below = |schema: &Schema| node(schema, schema.embedded, elements).map(Box::new);
    let properties = schema.properties().filter_map(|(name, property)| {
        let known = match escape(name) {
            Some(name) => declared?.field(&name)?.clone(),
            None => declare(property, property.embedded, "selfType")?,
        };
        Some((Box::from(name), node(property, property.embedded, Some(&known))?))
    });
    Some(Site {
        resource,
        rules: declared.map_or_else(Vec::new, |declared| compile(schema, declared, &Environment::new())),
        lacks_type: declared.is_none() && !schema.rules().is_empty(),
        items: schema.items.as_deref().and_then(below),
        values: schema.additional_values().and_then(below),
        properties: properties.collect(),
    })
}

/// Compiles the rules of one node.
pub(super) fn compile(schema: &Schema, declared: &Arc<Declared>, base: &Environment) -> Vec<Compiled> {
    let rules = schema.rules().iter().filter(|rule| !rule.rule.trim().is_empty());
    rules.map(|rule| one(schema, rule, declared, base.clone())).collect()
}

fn one(schema: &Schema, rule: &Rule, declared: &Arc<Declared>, base: Environment) -> Compiled {
    let optional_old = rule.optional_old_self == Some(true);
    let environment =
        base.declare_data("self", declared, false).declare_data("oldSelf", declared, optional_old);
    let program = match environment.compile(&rule.rule) {
        Ok(program) if matches!(program.type_(), Type::Bool) => Ok(program),
        Ok(_) => Err("cel expression must evaluate to a bool".to_owned()),
        Err(error) => Err(error.to_string()),
    };
    let mut compiled = Compiled {
        rule: rule.clone(),
        uses_old: program.as_ref().is_ok_and(|program| program.uses(1)),
        program,
        optional_old,
        message_program: None,
        message_error: None,
        field: schema.field_path(&rule.field_path, true).map(|(field, _)| field).unwrap_or_default(),
    };
    if compiled.program.is_err() || rule.message_expression.is_empty() {
        return compiled;
    }
    match environment.compile(&rule.message_expression) {
        Ok(program) if matches!(program.type_(), Type::String) => compiled.message_program = Some(program),
        Ok(_) => compiled.message_error = Some("messageExpression must evaluate to a string".to_owned()),
        Err(ProgramError::Compilation(why)) => {
            compiled.message_error = Some(format!("messageExpression compilation failed: {why}"));
        }
        Err(ProgramError::Instantiation(why)) => {
            compiled.message_error = Some(format!("messageExpression instantiation failed: {why}"));
        }
    }
    compiled
}
