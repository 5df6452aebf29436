//! A breadth-first search through all states of a small model of a protocol rule.
//!
//! Invariants: the search visits every reachable state, or fails; an error is reported with a shortest path to it. A
//! model describes the rule, not the code: if the rule changes, the model must change too. Each model is also
//! searched with the rule broken. The search must find that error, which proves that the model is large enough. Not
//! here: the models (tests/).

use std::collections::HashSet;
use std::fmt::{self, Debug, Write as _};
use std::hash::Hash;

/// A state machine to search.
pub trait Model {
    type State: Clone + Eq + Hash;
    type Step: Clone + Debug;

    fn initial(&self) -> Self::State;
    /// All possible next steps, with the states that they lead to.
    fn steps(&self, state: &Self::State) -> Vec<(Self::Step, Self::State)>;
    /// Returns one representative for all states that differ only in the names of members.
    fn canonical(&self, state: &Self::State) -> Self::State {
        state.clone()
    }
    /// The violated invariant, if any.
    fn broken(&self, state: &Self::State) -> Option<&'static str>;
}

/// A state that violates an invariant, and the steps that lead to it.
#[derive(Debug)]
pub struct Found {
    pub what: &'static str,
    pub steps: Vec<String>,
}

impl fmt::Display for Found {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.what.to_owned();
        for step in &self.steps {
            write!(text, "\n  {step}")?;
        }
        formatter.write_str(&text)
    }
}

/// A state, with the index of its predecessor and the step from there.
type Reached<S, T> = (S, Option<(usize, T)>);

/// Returns the number of states, or the first invalid one.
///
/// Panics at more than `states_max` states, because the model is then larger than intended.
pub fn search<M: Model>(model: &M, states_max: usize) -> Result<usize, Found> {
    let first = model.initial();
    let mut known = HashSet::from([model.canonical(&first)]);
    let mut reached: Vec<Reached<M::State, M::Step>> = vec![(first, None)];
    let mut next = 0;
    while let Some((state, _)) = reached.get(next) {
        if let Some(what) = model.broken(state) {
            return Err(Found { what, steps: way(&reached, next) });
        }
        for (step, state) in model.steps(&state.clone()) {
            if known.insert(model.canonical(&state)) {
                reached.push((state, Some((next, step))));
            }
        }
        assert!(reached.len() <= states_max, "more than {states_max} states");
        next += 1;
    }
    Ok(reached.len())
}

/// Fails if the model violates its invariant.
#[expect(clippy::print_stdout, reason = "tests call it")]
pub fn check<M: Model + Debug>(model: &M, states_max: usize) {
    match search(model, states_max) {
        Ok(states) => println!("{model:?}: {states} states"),
        Err(found) => panic!("{model:?}: {found}"),
    }
}

/// Fails if the search does not find the error of a model whose rule is broken.
#[expect(clippy::print_stdout, reason = "tests call it")]
pub fn check_finds<M: Model + Debug>(broken: &M, states_max: usize) {
    match search(broken, states_max) {
        Ok(states) => panic!("{broken:?} was not found in {states} states"),
        Err(found) => println!("{broken:?}: {found}"),
    }
}

fn way<S, T: Debug>(reached: &[Reached<S, T>], mut at: usize) -> Vec<String> {
    let mut steps = Vec::new();
    while let Some((_, Some((before, step)))) = reached.get(at) {
        steps.push(format!("{step:?}"));
        at = *before;
    }
    steps.reverse();
    steps
}
