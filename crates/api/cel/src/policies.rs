//! Expressions of admission policies and of match conditions.
//!
//! Expressions can use the request (`object`, `oldObject`, `request`, `namespaceObject`, `params`, `authorizer`) and
//! the variables of their policy. A variable is evaluated when an expression first uses it, and can only use earlier
//! ones.
//! ```
//! use cel::policies::{COST_MAX, Inputs, Kind, Variables};
//!
//! let variables = Variables::new(false).with("small", "object.size < 3");
//! let expression = variables.compile("variables.small", Kind::Condition);
//! let object = serde_json::json!({"size": 2});
//! let mut run = variables.run(&Inputs { object: Some(&object), ..Inputs::default() }, COST_MAX);
//! assert_eq!(run.condition(&expression), Ok(Ok(true)));
//! ```
//! Source: apiserver `pkg/admission/plugin/cel`. Not here: the consequences of a value.

mod declared;

use std::sync::Arc;

use apimachinery::Object;
use apimachinery::version::Release;
use serde_json::Value as Json;

use crate::declare::Declared;
use crate::eval::Scope;
use crate::library::patches;
use crate::parser::DEPTH_MAX;
use crate::program::{COST_MAX as CALL_COST_MAX, Environment, Program, ProgramError};
use crate::types::Type;
use crate::value::authority::{Authority, Authorizer, Question, Step};
use crate::value::{Failure, Value, misnamed, of_json, to_json};

pub use declared::{builtin, custom};

/// Cost limit for all expressions of one kind per request, which is roughly a second.
pub const COST_MAX: i64 = 10_000_000;
/// The limit for match conditions.
pub const CONDITIONS_COST_MAX: i64 = 2_500_000;

const EXHAUSTED: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The purpose of an expression, which determines its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Condition,
    /// The text of a refusal. It cannot use the authorizer.
    Message,
    /// The value of an audit annotation: a string or null
    Annotation,
    /// `Object{…}`
    Configuration,
    /// `[JSONPatch{…}]`
    Patch,
    Anything,
}

/// A compiled expression, or the reason why it does not compile.
#[derive(Debug)]
pub struct Expression {
    pub source: String,
    program: Result<Program, String>,
}

impl Expression {
    pub fn error(&self) -> Option<&str> {
        self.program.as_ref().err().map(String::as_str)
    }
}

/// The variables of a policy, and the types of the data that all its expressions can use.
#[derive(Debug)]
pub struct Variables {
    has_params: bool,
    are_new: bool,
    oldest: Option<Release>,
    object: Type,
    params: Type,
    composed: Vec<Composed>,
}

#[derive(Debug)]
struct Composed {
    name: String,
    type_: Type,
    /// Levels of nesting, including those of the variables that it uses
    depth: usize,
    program: Result<Program, String>,
}

/// The data of a request. Absent data is null.
#[derive(Clone, Default)]
pub struct Inputs<'a> {
    pub object: Option<&'a Json>,
    pub old_object: Option<&'a Json>,
    pub namespace: Option<&'a Json>,
    pub request: Option<&'a Json>,
    pub params: Option<&'a Json>,
    /// With the resource of the request
    pub authorizer: Option<(Arc<dyn Authorizer>, Question)>,
}

/// The remaining budget does not cover the remaining expressions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{EXHAUSTED}")]
pub struct Exhausted;

/// The inner error concerns a single expression.
pub type Outcome<T> = Result<Result<T, String>, Exhausted>;

/// Evaluates expressions of a policy for one request. Each variable is evaluated once, and all costs are added up.
pub struct Run<'a> {
    scope: Scope<'a>,
    budget: i64,
}

/// Number of variables that are always declared. Those of the policy follow.
const FIXED: usize = 8;

impl Variables {
    pub fn new(has_params: bool) -> Variables {
        Variables {
            has_params,
            are_new: false,
            oldest: None,
            object: Type::Dyn,
            params: Type::Dyn,
            composed: Vec::new(),
        }
    }

    /// For the validation of new expressions: refuses what kube-apiserver does not compile.
    #[must_use]
    pub fn for_new_expressions(self) -> Variables {
        Variables { are_new: true, ..self }
    }

    /// Refuses what this release of Kubernetes does not have.
    #[must_use]
    pub fn compatible_with(self, oldest: Release) -> Variables {
        Variables { oldest: Some(oldest), ..self }
    }

    /// Checks expressions with known types of the objects and parameters.
    pub fn typed(mut self, object: &Arc<Declared>, params: Option<&Arc<Declared>>) -> Variables {
        self.object = Declared::type_of(object);
        self.params = params.map_or(Type::Dyn, Declared::type_of);
        self
    }

    #[must_use]
    pub fn with(mut self, name: &str, source: &str) -> Variables {
        self.add(name, source);
        self
    }

    /// Adds a variable. Returns the error if it does not compile.
    pub fn add(&mut self, name: &str, source: &str) -> Option<&str> {
        let (program, depth) = self.program(source, Kind::Anything);
        let type_ = program.as_ref().map_or(Type::Dyn, |program| remembered(program.type_()));
        let at = self.composed.len();
        self.composed.push(Composed { name: name.to_owned(), type_, depth, program });
        self.composed[at].program.as_ref().err().map(String::as_str)
    }

    pub fn compile(&self, source: &str, kind: Kind) -> Expression {
        Expression { source: source.to_owned(), program: self.program(source, kind).0 }
    }

    /// The program, and its levels of nesting including those of all variables that it uses.
    fn program(&self, source: &str, kind: Kind) -> (Result<Program, String>, usize) {
        let program = match self.environment(kind).compile(source) {
            Ok(program) => program,
            Err(error @ (ProgramError::Compilation(_) | ProgramError::Instantiation(_))) => {
                return (Err(error.to_string()), 0);
            }
        };
        if let Some(why) = type_error(program.type_(), kind) {
            return (Err(why), 0);
        }
        let used = self.composed.iter().enumerate().filter(|(at, _)| program.uses(FIXED + at));
        let depth = program.depth() + used.map(|(_, variable)| variable.depth).max().unwrap_or(0);
        if depth > DEPTH_MAX {
            let why = format!("variables are nested too deeply: {depth} levels, limit {DEPTH_MAX}");
            return (Err(why), 0);
        }
        (Ok(program), depth)
    }

    fn environment(&self, kind: Kind) -> Environment {
        // A variable without a name keeps its index, and expressions cannot use it.
        let visible = |visible: bool, name: &'static str| if visible { name } else { "" };
        let asks = kind != Kind::Message;
        let names = self.composed.iter().map(|variable| (variable.name.clone(), variable.type_.clone()));
        let all = Declared::object("kubernetes.variables", names);
        let mut environment = Environment::new()
            .declare("object", self.object.clone())
            .declare("oldObject", self.object.clone())
            .declare("namespaceObject", declared::namespace())
            .declare("request", declared::request())
            .declare(visible(self.has_params, "params"), self.params.clone())
            .declare(visible(asks, "authorizer"), Type::Named("kubernetes.authorization.Authorizer"))
            .declare(
                visible(asks, "authorizer.requestResource"),
                Type::Named("kubernetes.authorization.ResourceCheck"),
            )
            .declare("variables", Type::Object(all));
        for variable in &self.composed {
            environment =
                environment.declare(&format!("variables.{}", variable.name), variable.type_.clone());
        }
        if self.are_new {
            environment = environment.for_new_expressions(false).compatible_with(self.oldest);
        }
        match kind {
            Kind::Configuration | Kind::Patch => environment.with_patches(),
            _ => environment,
        }
    }

    /// Begins an evaluation with this cost limit for all expressions and variables together.
    pub fn run<'a>(&'a self, inputs: &Inputs<'a>, budget: i64) -> Run<'a> {
        let data = |json: Option<&'a Json>| {
            Some(json.map_or(Value::Null, |json| of_json(json, None, false).unwrap_or(Value::Null)))
        };
        let authority = |question: Question, step| {
            let (authorizer, _) = inputs.authorizer.as_ref()?;
            let authorizer = Arc::clone(authorizer);
            Some(Value::Authority(Arc::new(Authority { authorizer, question, step })))
        };
        let about = inputs.authorizer.as_ref().map(|(_, question)| question.clone()).unwrap_or_default();
        let mut scope = Scope::new(vec![
            data(inputs.object),
            data(inputs.old_object),
            data(inputs.namespace),
            data(inputs.request),
            data(inputs.params),
            authority(Question::default(), Step::User),
            authority(about, Step::Resource),
            None,
        ]);
        for variable in &self.composed {
            scope.push(&variable.name, variable.program.as_ref().map(Program::plan).map_err(String::as_str));
        }
        Run { scope, budget }
    }
}

/// The type of a variable for later expressions.
fn remembered(type_: &Type) -> Type {
    match type_ {
        Type::Null
        | Type::Bool
        | Type::Int
        | Type::Uint
        | Type::Double
        | Type::String
        | Type::Bytes
        | Type::Timestamp
        | Type::Duration => type_.clone(),
        Type::List(item) => Type::list(remembered(item)),
        Type::Map(both) => Type::map(remembered(&both.0), remembered(&both.1)),
        _ => Type::Dyn,
    }
}

fn type_error(found: &Type, kind: Kind) -> Option<String> {
    let built = |name: &str| Type::Built(name.into());
    let wanted = match kind {
        Kind::Condition => vec![Type::Bool],
        Kind::Message => vec![Type::String],
        Kind::Annotation => vec![Type::String, Type::Null],
        Kind::Configuration => vec![built(patches::OBJECT)],
        Kind::Patch => vec![Type::list(built(patches::PATCH))],
        Kind::Anything => return None,
    };
    if wanted.iter().any(|wanted| wanted.is_same(found)) {
        return None;
    }
    let names: Vec<String> = wanted.iter().map(Type::in_full).collect();
    let found = found.in_full();
    Some(match names.as_slice() {
        [only] => format!("must evaluate to {only} but got {found}"),
        names => format!("must evaluate to one of [{}] but got {found}", names.join(" ")),
    })
}

impl<'a> Run<'a> {
    pub fn budget(&self) -> i64 {
        self.budget
    }

    fn value(&mut self, expression: &'a Expression) -> Outcome<Value<'a>> {
        let program = match &expression.program {
            Ok(program) => program,
            Err(why) => return Ok(Err(format!("compilation error: {why}"))),
        };
        let outcome = program.run_in(&mut self.scope, CALL_COST_MAX);
        let cost = outcome.cost.saturating_add(self.scope.take_spent());
        self.budget = self.budget.saturating_sub(i64::try_from(cost).unwrap_or(i64::MAX));
        if self.budget < 0 {
            return Err(Exhausted);
        }
        let why =
            |failure: Failure| format!("expression '{}' resulted in error: {failure}", expression.source);
        Ok(outcome.value.map_err(why))
    }

    pub fn condition(&mut self, expression: &'a Expression) -> Outcome<bool> {
        Ok(self.value(expression)?.map(|value| matches!(value, Value::Bool(true))))
    }

    /// `None` for null.
    pub fn text(&mut self, expression: &'a Expression) -> Outcome<Option<String>> {
        Ok(self.value(expression)?.map(|value| match value {
            Value::String(text) => Some(text.trim().to_owned()),
            _ => None,
        }))
    }

    /// The configuration to apply.
    pub fn configuration(&mut self, expression: &'a Expression) -> Outcome<Json> {
        Ok(self.value(expression)?.and_then(|value| {
            fits(&value)?;
            to_json(&value)
        }))
    }

    /// The operations of a JSON patch.
    pub fn patch(&mut self, expression: &'a Expression) -> Outcome<Json> {
        Ok(self.value(expression)?.and_then(|value| operations(&value)))
    }
}

/// Checks that each part of an object has the type required at its position.
fn fits(value: &Value<'_>) -> Result<(), String> {
    let mut found = Vec::new();
    if let Value::Struct(structure) = value {
        misnamed(value, &structure.name, &mut found);
    }
    if found.is_empty() { Ok(()) } else { Err(format!("type mismatch: {}", found.join("\n"))) }
}

fn operations(value: &Value<'_>) -> Result<Json, String> {
    let Value::List(list) = value else {
        return Err("type mismatch: JSONPatchType.expression should evaluate to array".to_owned());
    };
    let mut operations = Vec::with_capacity(list.len());
    for item in list.iter() {
        let item = item.map_err(|failure| failure.to_string())?;
        let Value::Struct(structure) = &item else {
            return Err(
                "type mismatch: JSONPatchType.expression should evaluate to array of JSONPatch".to_owned()
            );
        };
        let mut operation = Object::new();
        for name in ["op", "path", "from", "value"] {
            let Some(part) = structure.member(name) else { continue };
            fits(part)?;
            let part = to_json(part).map_err(|why| {
                format!("JSONPath valueExpression evaluated to a type that could not marshal to JSON: {why}")
            })?;
            if name != "from" || part != "" {
                operation.insert(name.to_owned(), part);
            }
        }
        for name in ["op", "path"] {
            operation.entry(name).or_insert_with(|| Json::from(""));
        }
        operations.push(Json::Object(operation));
    }
    Ok(Json::Array(operations))
}
