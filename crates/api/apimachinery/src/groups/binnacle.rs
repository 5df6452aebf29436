//! Our own group, `scheduling.binnacle.dev`.

mod decision;

pub(crate) use decision::DecisionStrategy;
