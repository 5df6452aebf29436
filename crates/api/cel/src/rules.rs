//! `x-kubernetes-validations`: compiles the rules of a schema once, and evaluates them on each write.
//!
//! A rule uses its value as `self` and, on an update, the previous value as `oldSelf`. There are cost limits for each
//! rule and for each object. If a rule refuses a value that the write did not change, it only causes a warning. Not
//! here: the other keywords of a schema (apimachinery::structural), whether rules can be evaluated on an object
//! (`structural::object::blocks_rules`).

mod compile;
mod definition;
mod message;

use apimachinery::status::{FieldError, FieldErrorKind, Path};
use apimachinery::structural::correlation::{Correlated, OldItems};
use apimachinery::structural::{Schema, Type};
use serde_json::Value as Json;

use crate::program::COST_MAX;
use crate::value::{Failure, Value, of_json};
use compile::{Compiled, Site};
pub use definition::{CompatibleRules, DefinitionRules};

/// Cost limit of all rules for one object, which is roughly a second.
pub const OBJECT_COST_MAX: i64 = 10_000_000;

/// The rules of one version of a definition.
#[derive(Debug)]
pub struct RuleSet {
    root: Site,
}

/// The results of all rules for a write.
#[derive(Debug, Default, PartialEq)]
pub struct Verdict {
    pub errors: Vec<FieldError>,
    /// Errors of values that did not change
    pub warnings: Vec<String>,
}

impl RuleSet {
    /// Compiles all rules of a schema. `None` if there are none. `resource` is true for the schema of whole objects. A
    /// rule that does not compile refuses every object.
    pub fn new(schema: &Schema, resource: bool) -> Option<RuleSet> {
        compile::site(schema, resource).map(|root| RuleSet { root })
    }

    /// Checks a new object. `schema` must be the schema of the rules.
    pub fn create(&self, schema: &Schema, new: &Json) -> Verdict {
        let mut budget = OBJECT_COST_MAX;
        self.validate(schema, new, None, None, &mut budget)
    }

    /// Checks an object that replaces `old`.
    pub fn update(&self, schema: &Schema, new: &Json, old: &Json) -> Verdict {
        let mut budget = OBJECT_COST_MAX;
        self.validate(schema, new, Some((old, true)), None, &mut budget)
    }

    /// Checks a value of the schema. Errors of values that equal the old ones become warnings. A negative `budget`
    /// afterwards means that the limit was exceeded.
    pub(crate) fn validate(
        &self,
        schema: &Schema,
        new: &Json,
        old: Option<(&Json, bool)>,
        path: Option<&Path<'_>>,
        budget: &mut i64,
    ) -> Verdict {
        let correlated = old.filter(|(_, excuses)| *excuses).map(|(old, _)| Correlated { schema, new, old });
        let before = Before { value: old.map(|(old, _)| old), current: correlated, parent: None };
        let mut run = Run { verdict: Verdict::default(), budget };
        run.value(&self.root, schema, new, before, path);
        run.verdict
    }
}

/// The known values before the write.
#[derive(Clone, Copy, Default)]
struct Before<'a> {
    value: Option<&'a Json>,
    /// The old value, if it can be identified
    current: Option<Correlated<'a>>,
    /// Otherwise the nearest enclosing old value
    parent: Option<Correlated<'a>>,
}

impl<'a> Before<'a> {
    fn excuses(self) -> bool {
        self.current.or(self.parent).is_some_and(Correlated::unchanged)
    }

    fn below(self, value: Option<&'a Json>, current: Option<Correlated<'a>>) -> Before<'a> {
        match self.current {
            Some(parent) => Before { value, current, parent: Some(parent) },
            None => Before { value, ..self },
        }
    }

    fn member(self, name: &str) -> Before<'a> {
        let value = self.value.and_then(|old| old.get(name));
        // Objects are converted between versions, so their type may differ from that of the old object.
        if self.parent.is_none() && matches!(name, "apiVersion" | "kind") {
            return Before { value, current: None, parent: None };
        }
        self.below(value, self.current.and_then(|current| current.member(name)))
    }
}

struct Run<'b> {
    verdict: Verdict,
    budget: &'b mut i64,
}

fn field(path: Option<&Path<'_>>, below: &str) -> String {
    match (path, below) {
        (None, "") => "<nil>".to_owned(),
        (None, below) => below.to_owned(),
        (Some(path), "") => path.to_string(),
        (Some(path), below) => format!("{path}.{below}"),
    }
}

impl Run<'_> {
    fn value(
        &mut self,
        site: &Site,
        schema: &Schema,
        new: &Json,
        before: Before<'_>,
        path: Option<&Path<'_>>,
    ) {
        if new.is_null() || *self.budget < 0 {
            return;
        }
        self.rules(site, schema, new, before, path);
        match new {
            Json::Array(items) => {
                let (Some(site), Some(item_schema)) = (&site.items, &schema.items) else { return };
                let old = OldItems::new(schema, before.value);
                let root = Path::new("");
                let correlated = before.current.map_or_else(Vec::new, Correlated::items);
                for (index, item) in items.iter().enumerate() {
                    let before = before.below(old.of(item), correlated.get(index).copied().flatten());
                    let at = path.unwrap_or(&root).index(index);
                    self.value(site, item_schema, item, before, Some(&at));
                }
            }
            Json::Object(members) => {
                for (name, value) in members {
                    let (site, member) = match (site.property(name), schema.property(name)) {
                        (Some(site), Some(member)) => (site, member),
                        (None, Some(_)) => continue,
                        _ => match (&site.values, schema.additional_values()) {
                            (Some(site), Some(member)) => (&**site, member),
                            _ => continue,
                        },
                    };
                    let at = match path {
                        None => Path::new(name),
                        Some(path) if schema.property(name).is_some() => path.child(name),
                        Some(path) => path.key(name),
                    };
                    self.value(site, member, value, before.member(name), Some(&at));
                }
            }
            _ => {}
        }
    }

    fn rules(
        &mut self,
        site: &Site,
        schema: &Schema,
        new: &Json,
        before: Before<'_>,
        path: Option<&Path<'_>>,
    ) {
        const EXHAUSTED: &str =
            "validation failed due to running out of cost budget, no further validation rules will be run";
        if site.rules.is_empty() && !site.lacks_type {
            return;
        }
        let type_ = schema.type_.map_or("", Type::name);
        let refuse = |why: String| FieldError {
            kind: FieldErrorKind::Invalid,
            field: field(path, ""),
            bad_value: Some(Json::from(type_)),
            detail: why,
        };
        if site.lacks_type {
            let why =
                "rule compiler initialization error: failed to convert to declType for CEL validation rules";
            return self.verdict.errors.push(refuse(why.to_owned()));
        }
        if *self.budget <= 0 {
            *self.budget = -1;
            return self.verdict.errors.push(refuse(EXHAUSTED.to_owned()));
        }
        let me = of_json(new, Some(schema), site.resource);
        let old =
            before.value.filter(|old| !old.is_null()).map(|old| of_json(old, Some(schema), site.resource));
        for rule in &site.rules {
            let program = match &rule.program {
                Ok(program) => program,
                Err(error) => {
                    self.verdict.errors.push(refuse(format!("rule compile error: {error}")));
                    continue;
                }
            };
            // A rule that compares with the old value does not apply to new values.
            if rule.uses_old && old.is_none() && !rule.optional_old {
                continue;
            }
            let variables = match variables(&me, old.as_ref(), rule) {
                Ok(variables) => variables,
                Err(failure) => {
                    let why = format!("{failure} evaluating rule: {}", rule.shown());
                    self.verdict.errors.push(refuse(why));
                    continue;
                }
            };
            let outcome = program.run(&variables, COST_MAX);
            let cost = i64::try_from(outcome.cost).unwrap_or(i64::MAX);
            if cost > *self.budget {
                *self.budget = -1;
                return self.verdict.errors.push(refuse(EXHAUSTED.to_owned()));
            }
            *self.budget -= cost;
            match outcome.value {
                Ok(Value::Bool(true)) => {}
                Ok(_) => {
                    // As upstream, a message gets the old value itself, also where its type is an optional.
                    let variables = [variables[0].clone(), old.clone().and_then(Result::ok)];
                    let error = self.refusal(rule, &variables, type_, new, path);
                    self.refused(rule, before, error);
                    if *self.budget < 0 {
                        return;
                    }
                }
                Err(Failure::CostLimit) => {
                    *self.budget = -1;
                    let why = format!(
                        "'{}': no further validation rules will be run due to call cost exceeds limit for rule: {}",
                        Failure::CostLimit,
                        rule.shown()
                    );
                    return self.verdict.errors.push(refuse(why));
                }
                Err(failure) if failure.to_string().starts_with("no such overload") => {
                    let why = "call arguments did not match a supported operator, function or macro signature for rule";
                    self.verdict.errors.push(refuse(format!("'{failure}': {why}: {}", rule.shown())));
                }
                Err(failure) => {
                    let why = format!("{failure} evaluating rule: {}", rule.shown());
                    self.verdict.errors.push(refuse(why));
                }
            }
        }
    }

    fn refused(&mut self, rule: &Compiled, before: Before<'_>, error: FieldError) {
        if !rule.uses_old && before.excuses() {
            self.verdict.warnings.push(error.to_string());
        } else {
            self.verdict.errors.push(error);
        }
    }

    /// The error for a rule that returned false.
    fn refusal(
        &mut self,
        rule: &Compiled,
        variables: &[Option<Value<'_>>],
        type_: &str,
        new: &Json,
        path: Option<&Path<'_>>,
    ) -> FieldError {
        let field = field(path, &rule.field);
        let message = rule
            .message_program
            .as_ref()
            .map(|program| message::evaluate(program, &rule.rule.message_expression, variables, self.budget));
        let detail = match message {
            Some(Ok(message)) => message,
            Some(Err(message::Fault::Final(why))) => {
                let bad_value = Some(Json::from(type_));
                return FieldError { kind: FieldErrorKind::Invalid, field, bad_value, detail: why };
            }
            Some(Err(message::Fault::Ignored)) | None => rule.message(),
        };
        let kind = match rule.rule.reason.as_deref() {
            Some("FieldValueForbidden") => FieldErrorKind::Forbidden,
            Some("FieldValueRequired") => FieldErrorKind::Required,
            Some("FieldValueDuplicate") => FieldErrorKind::Duplicate,
            _ => FieldErrorKind::Invalid,
        };
        // Errors do not show whole objects and lists.
        let bad_value = (!matches!(type_, "object" | "array")).then(|| new.clone());
        let detail = if kind == FieldErrorKind::Duplicate { String::new() } else { detail };
        FieldError { kind, field, bad_value, detail }
    }
}

type Variables<'a> = [Option<Value<'a>>; 2];

/// `self` and `oldSelf`, which may be an optional.
fn variables<'a>(
    me: &Result<Value<'a>, Failure>,
    old: Option<&Result<Value<'a>, Failure>>,
    rule: &Compiled,
) -> Result<Variables<'a>, Failure> {
    let old = old.cloned().transpose()?;
    let old = if rule.optional_old { Some(old.map_or(Value::NONE, Value::some)) } else { old };
    Ok([Some(me.clone()?), old])
}
