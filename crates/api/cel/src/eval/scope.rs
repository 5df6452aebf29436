//! The variables of a run. A variable defined by an expression is evaluated when it is first read.

use apimachinery::status::quote;

use super::{COST_MAX, run};
use crate::plan::Node;
use crate::value::{Evaluated, Failure, Value};

/// Variables in the order of their declarations.
pub(crate) struct Scope<'a> {
    slots: Vec<Slot<'a>>,
    /// Cost of evaluating variables since the last call of `take`
    spent: u64,
}

enum Slot<'a> {
    Given(Option<Value<'a>>),
    /// Name and expression, or why it does not compile
    Open(&'a str, Result<&'a Node, &'a str>),
    Made(Evaluated<'a>),
}

impl<'a> Scope<'a> {
    pub(crate) fn new(values: Vec<Option<Value<'a>>>) -> Scope<'a> {
        Scope { slots: values.into_iter().map(Slot::Given).collect(), spent: 0 }
    }

    /// Adds a variable that may use all earlier ones.
    pub(crate) fn push(&mut self, name: &'a str, plan: Result<&'a Node, &'a str>) {
        self.slots.push(Slot::Open(name, plan));
    }

    pub(crate) fn take_spent(&mut self) -> u64 {
        std::mem::take(&mut self.spent)
    }

    pub(super) fn get(&mut self, at: usize) -> Evaluated<'a> {
        let (name, plan) = match self.slots.get(at) {
            Some(Slot::Given(Some(value))) => return Ok(value.clone()),
            Some(Slot::Made(made)) => return made.clone(),
            Some(Slot::Open(name, plan)) => (*name, *plan),
            Some(Slot::Given(None)) | None => return Err(Failure::new("no such attribute(s)")),
        };
        let made = match plan {
            Ok(plan) => {
                let (value, cost) = run(plan, self, COST_MAX);
                self.spent = self.spent.saturating_add(cost);
                let why =
                    |failure| format!("composited variable {} fails to evaluate: {failure}", quote(name));
                value.map_err(|failure| Failure::new(why(failure)))
            }
            Err(error) => {
                Err(Failure::new(format!("composited variable {} fails to compile: {error}", quote(name))))
            }
        };
        self.slots[at] = Slot::Made(made.clone());
        made
    }
}
