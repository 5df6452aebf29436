//! `messageExpression`: an expression that creates the error text.

use crate::program::{COST_MAX, Program};
use crate::value::{Failure, Value};

const SIZE_BYTES_MAX: usize = 5 * 1024;

/// The reason why there is no message.
pub(super) enum Fault {
    /// The rule's constant message is used instead.
    Ignored,
    /// No further rules are evaluated.
    Final(String),
}

pub(super) fn evaluate(
    program: &Program,
    source: &str,
    variables: &[Option<Value<'_>>],
    budget: &mut i64,
) -> Result<String, Fault> {
    let outcome = program.run(variables, COST_MAX);
    let cost = i64::try_from(outcome.cost).unwrap_or(i64::MAX);
    if cost > *budget {
        *budget = -1;
        let why = "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run";
        return Err(Fault::Final(why.to_owned()));
    }
    *budget -= cost;
    match outcome.value {
        Ok(Value::String(text)) => {
            let text = text.trim();
            let fine = !text.is_empty() && text.len() <= SIZE_BYTES_MAX && !text.contains('\n');
            if fine { Ok(text.to_owned()) } else { Err(Fault::Ignored) }
        }
        Err(Failure::CostLimit) => {
            *budget = -1;
            let source = apimachinery::status::quote(source);
            Err(Fault::Final(format!(
                "no further validation rules will be run due to call cost exceeds limit for messageExpression: {source}"
            )))
        }
        _ => Err(Fault::Ignored),
    }
}
