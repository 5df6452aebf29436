//! Compiles and runs expressions.
//!
//! ```
//! use cel::{Environment, Type, Value};
//!
//! let environment = Environment::new().declare("object", Type::Dyn);
//! let program = environment.compile("object.size() > 2").unwrap();
//! let outcome = program.run(&[Some(Value::text("four"))], cel::program::COST_MAX);
//! assert!(matches!(outcome.value, Ok(Value::Bool(true))));
//! ```

use std::sync::Arc;

use apimachinery::version::Release;

use crate::ast::Dialect;
use crate::checker::{self, Variable};
use crate::cost::{self, CostRange};
use crate::declare::Declared;
pub use crate::eval::COST_MAX;
use crate::eval::Scope;
use crate::issues;
use crate::literals;
use crate::parser;
use crate::plan::{self, Node};
use crate::types::Type;
pub use crate::value::Failure;
use crate::value::{Evaluated, Value};

/// The variables that expressions may use.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    variables: Vec<Variable>,
    dialect: Dialect,
}

/// Why an expression cannot run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProgramError {
    /// Issues with their positions
    #[error("compilation failed: {0}")]
    Compilation(String),
    #[error("program instantiation failed: {0}")]
    Instantiation(String),
}

/// An expression that was checked for an environment.
#[derive(Debug)]
pub struct Program {
    node: Node,
    type_: Type,
    cost: CostRange,
    /// Levels of nesting
    depth: usize,
    /// For each variable of the environment, whether the expression uses it
    uses: Vec<bool>,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome<'a> {
    pub value: Evaluated<'a>,
    pub cost: u64,
}

impl Environment {
    pub fn new() -> Environment {
        Environment::default()
    }

    /// Adds a variable. The type of a `Type::Dyn` is determined at run time.
    pub fn declare(mut self, name: &str, type_: Type) -> Environment {
        self.variables.push(Variable { name: name.to_owned(), type_, declared: None });
        self
    }

    /// Adds a variable with a schema. Its value may also be absent.
    pub fn declare_data(mut self, name: &str, declared: &Arc<Declared>, optional: bool) -> Environment {
        let type_ = Declared::type_of(declared);
        let type_ = if optional { Type::optional(type_) } else { type_ };
        self.variables.push(Variable { name: name.to_owned(), type_, declared: Some(Arc::clone(declared)) });
        self
    }

    /// Lets expressions build patches: `Object.spec{…}`, `JSONPatch{…}`.
    pub(crate) fn with_patches(self) -> Environment {
        Environment { dialect: Dialect { patches: true, ..self.dialect }, ..self }
    }

    /// For new expressions: refuses what kube-apiserver does not compile. `bindings` keeps `cel.bind`.
    pub(crate) fn for_new_expressions(self, bindings: bool) -> Environment {
        Environment { dialect: Dialect { bindings, own_spellings: false, ..self.dialect }, ..self }
    }

    pub(crate) fn compatible_with(self, oldest: Option<Release>) -> Environment {
        Environment { dialect: Dialect { oldest, ..self.dialect }, ..self }
    }

    /// Parses, checks and plans an expression, and estimates its cost.
    pub fn compile(&self, source: &str) -> Result<Program, ProgramError> {
        let refused = |found: &[issues::Issue]| ProgramError::Compilation(issues::display(source, found));
        let parsed = parser::parse(source, self.dialect).map_err(|issue| refused(&[issue]))?;
        let checked =
            checker::check(&parsed, &self.variables, self.dialect).map_err(|found| refused(&found))?;
        let literals = literals::check(&parsed, &checked);
        if !literals.is_empty() {
            return Err(refused(&literals));
        }
        let node =
            plan::plan(&parsed.root, &checked, &self.variables).map_err(ProgramError::Instantiation)?;
        let mut uses = vec![false; self.variables.len()];
        node.visit_globals(&mut |at| {
            if let Some(used) = uses.get_mut(at) {
                *used = true;
            }
        });
        let type_ = checked.types[parsed.root.id].clone();
        let cost = cost::estimate(&parsed, &checked, &self.variables);
        Ok(Program { node, type_, cost, depth: parsed.root.depth, uses })
    }
}

impl Program {
    pub fn type_(&self) -> &Type {
        &self.type_
    }

    /// The lowest and highest cost of a run, for all values allowed by the declarations.
    pub fn cost(&self) -> CostRange {
        self.cost
    }

    /// Whether the expression uses the variable with this index.
    pub fn uses(&self, variable: usize) -> bool {
        self.uses.get(variable).copied().unwrap_or(false)
    }

    pub(crate) fn depth(&self) -> usize {
        self.depth
    }

    /// Runs with the values of the variables in the order of their declarations.
    pub fn run<'a>(&'a self, variables: &[Option<Value<'a>>], cost_max: u64) -> Outcome<'a> {
        self.run_in(&mut Scope::new(variables.to_vec()), cost_max)
    }

    /// Runs with variables that may be defined by expressions.
    pub(crate) fn run_in<'a>(&'a self, scope: &mut Scope<'a>, cost_max: u64) -> Outcome<'a> {
        let (value, cost) = crate::eval::run(&self.node, scope, cost_max);
        Outcome { value, cost }
    }

    pub(crate) fn plan(&self) -> &Node {
        &self.node
    }
}
