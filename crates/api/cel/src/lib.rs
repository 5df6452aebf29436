//! The Common Expression Language as Kubernetes uses it.
//!
//! An expression goes through these steps: it is parsed (`parser`); its types are checked (`checker`); its cost is
//! estimated for the largest objects that the schema allows (`cost`); it runs as a plan, with a limit on its real cost
//! (`eval`). `rules` does this for `x-kubernetes-validations` of custom resources, `policies` for the expressions of
//! admission policies. Error texts and costs are equal to upstream's, because definitions are accepted or refused by
//! them.
//!
//! Invariants: expressions, and so all recursive functions, are at most `parser::DEPTH_MAX` levels deep. No expression
//! runs beyond its cost limit. Pure: no clock, no network; only time zones are read from the system. Source: cel-go,
//! kubernetes `pkg/cel`. Not here: the choice of policies for a request, and the authorizer.

mod ast;
mod checker;
mod cost;
pub mod declare;
pub mod devices;
mod eval;
pub mod issues;
mod lexer;
mod library;
mod literals;
mod parser;
mod plan;
pub mod policies;
pub mod program;
pub mod rules;
mod types;
mod unify;
pub mod value;

pub use cost::CostRange;
pub use program::{Environment, Failure, Outcome, Program, ProgramError};
pub use types::Type;
pub use value::Value;

#[cfg(test)]
mod tests;
