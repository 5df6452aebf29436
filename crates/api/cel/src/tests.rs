//! Tables of expressions with their values, errors and costs.

mod costs;
mod definitions;
mod language;
mod objects;
mod policies;

use crate::program::{COST_MAX, Environment};
use crate::value::{Failure, equal};

/// The value or the error of an expression without variables.
fn evaluate(source: &str) -> Result<String, String> {
    let program = Environment::new().compile(source).map_err(|error| error.to_string())?;
    let outcome = program.run(&[], COST_MAX);
    outcome.value.map(|value| format!("{value:?}")).map_err(|failure| failure.to_string())
}

/// Whether two expressions have the same value of the same type.
fn same(a: &str, b: &str) -> Result<bool, String> {
    let environment = Environment::new();
    let compile = |source: &str| environment.compile(source).map_err(|error| error.to_string());
    let (a, b) = (compile(a)?, compile(b)?);
    let text = |failure: Failure| failure.to_string();
    let a = a.run(&[], COST_MAX).value.map_err(text)?;
    let b = b.run(&[], COST_MAX).value.map_err(text)?;
    Ok(a.type_name() == b.type_name() && equal(&a, &b).unwrap_or(false))
}
