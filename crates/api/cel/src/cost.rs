//! Estimates the highest cost of an expression before it runs.
//!
//! Sizes come from the schema (`maxItems`, `maxLength` …) or from the size limit of requests. The API server accepts or
//! refuses definitions by these numbers, so they are equal to upstream's. Source: cel-go `checker/cost.go`, kubernetes
//! `pkg/cel/library/cost.go`. Not here: costs of a running expression (eval).

mod calls;

use std::sync::Arc;

use crate::ast::{Call, Expr, Fold, GATHERED, Id, Kind, Literal, OptMap};
use crate::checker::{Checked, Name, Variable};
use crate::declare::Declared;
use crate::parser::Parsed;
use crate::types::Type;

/// The lower and upper bound of a cost or size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CostRange {
    pub min: u64,
    pub max: u64,
}

impl CostRange {
    pub(crate) const UNKNOWN: CostRange = CostRange { min: 0, max: u64::MAX };

    pub(crate) const fn fixed(value: u64) -> CostRange {
        CostRange { min: value, max: value }
    }

    pub(crate) fn plus(self, other: CostRange) -> CostRange {
        CostRange { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    pub(crate) fn times(self, other: CostRange) -> CostRange {
        CostRange { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }

    /// Multiplies both bounds by the factor and rounds up.
    pub(crate) fn scaled(self, factor: f64) -> CostRange {
        let scale = |value: u64| (value as f64 * factor).ceil() as u64;
        CostRange { min: scale(self.min), max: scale(self.max) }
    }

    pub(crate) fn union(self, other: CostRange) -> CostRange {
        CostRange { min: self.min.min(other.min), max: self.max.max(other.max) }
    }
}

const ONE: CostRange = CostRange::fixed(1);
const LIST: CostRange = CostRange::fixed(10);
/// Cost of a request to the authorizer. It is so high that an expression can make only two.
pub(crate) const CHECK_COST: u64 = 350_000;

/// Sizes of the keys and values in a list or map.
#[derive(Clone, Copy, Debug)]
struct Inside {
    key: CostRange,
    value: CostRange,
}

impl Inside {
    fn union(a: Option<Inside>, b: Option<Inside>) -> Option<Inside> {
        let (a, b) = (a?, b?);
        Some(Inside { key: a.key.union(b.key), value: a.value.union(b.value) })
    }
}

/// The schema position of a value.
#[derive(Clone, Debug, Default)]
enum Place {
    /// The value was computed.
    #[default]
    Nowhere,
    At(Arc<Declared>),
    /// A part of an object that the schema does not describe.
    Undeclared,
}

impl Place {
    fn declared(&self) -> Option<&Arc<Declared>> {
        match self {
            Place::At(declared) => Some(declared),
            _ => None,
        }
    }
}

/// The known size of an expression's value.
#[derive(Clone, Debug, Default)]
struct Known {
    place: Place,
    size: Option<CostRange>,
    inside: Option<Inside>,
}

pub(crate) fn estimate(parsed: &Parsed, checked: &Checked, variables: &[Variable]) -> CostRange {
    let known = vec![Known::default(); parsed.places.len()];
    let scope = variables
        .iter()
        .map(|variable| {
            let place = variable.declared.clone().map_or(Place::Undeclared, Place::At);
            (variable.name.clone(), Known { place, ..Known::default() })
        })
        .collect();
    let root = variables.first().and_then(|variable| variable.declared.clone());
    Estimator { checked, known, scope, root: root.map_or(Place::Undeclared, Place::At) }.cost(&parsed.root)
}

struct Estimator<'a> {
    checked: &'a Checked,
    known: Vec<Known>,
    /// The innermost variable comes last.
    scope: Vec<(String, Known)>,
    /// Upstream drops the first step of a path, because it expects it to be `self`. Paths of computed values and of
    /// type names have only one step, so they get the size of `self`.
    root: Place,
}

impl Estimator<'_> {
    fn type_(&self, id: Id) -> &Type {
        &self.checked.types[id]
    }

    fn cost(&mut self, expr: &Expr) -> CostRange {
        match &expr.kind {
            Kind::Literal(_) => CostRange::fixed(0),
            Kind::Ident(name) => {
                let name = name.strip_prefix('.').unwrap_or(name);
                if let Some((_, known)) = self.scope.iter().rev().find(|(known, _)| known == name) {
                    self.known[expr.id] = known.clone();
                } else {
                    self.known[expr.id].place = self.root.clone();
                }
                ONE
            }
            Kind::Select(..) if self.checked.names[expr.id].is_some() => {
                self.known[expr.id].place = self.root.clone();
                ONE
            }
            Kind::Select(operand, field) => {
                let cost = self.cost(operand);
                let is_part = matches!(self.type_(operand.id), Type::Map(_) | Type::Object(_));
                self.known[expr.id].place = self.part(operand.id, |declared| {
                    let attribute =
                        || declared.elements().filter(|value| value.name == crate::declare::ATTRIBUTE);
                    declared.field(field).or_else(attribute).cloned()
                });
                if is_part { cost.plus(ONE) } else { cost }
            }
            Kind::Test(operand, _) => self.cost(operand),
            Kind::Call(call) => self.call(expr, call),
            Kind::List(items) => {
                let mut cost = LIST;
                let mut value = CostRange { min: u64::MAX, max: 0 };
                for item in items {
                    cost = cost.plus(self.cost(&item.value));
                    value = value.union(self.size(&item.value));
                }
                if items.is_empty() {
                    value.min = 0;
                }
                self.known[expr.id].inside = Some(Inside { key: ONE, value });
                cost
            }
            Kind::Map(entries) => {
                let mut cost = CostRange::fixed(30);
                let nothing = CostRange { min: if entries.is_empty() { 0 } else { u64::MAX }, max: 0 };
                let mut inside = Inside { key: nothing, value: nothing };
                for entry in entries {
                    cost = cost.plus(self.cost(&entry.key)).plus(self.cost(&entry.value));
                    inside.key = inside.key.union(self.size(&entry.key));
                    inside.value = inside.value.union(self.size(&entry.value));
                }
                self.known[expr.id].inside = Some(inside);
                cost
            }
            Kind::Struct(structure) => {
                let members = structure.members.iter();
                members.fold(CostRange::fixed(40), |cost, member| cost.plus(self.cost(&member.value)))
            }
            Kind::Fold(fold) => self.fold(expr, fold),
            Kind::Bind(name, init, body) => {
                let cost = LIST.plus(self.cost(init));
                let bound = self.variable(init);
                let cost = cost.plus(self.within(name, bound, |estimator| estimator.cost(body)));
                self.copy(expr.id, body);
                cost
            }
            Kind::OptMap(map) => self.opt_map(map),
        }
    }

    fn within<T>(&mut self, name: &str, known: Known, run: impl FnOnce(&mut Self) -> T) -> T {
        self.scope.push((name.to_owned(), known));
        let result = run(self);
        self.scope.pop();
        result
    }

    /// The size of a variable with the value of this expression.
    fn variable(&mut self, init: &Expr) -> Known {
        Known { size: self.try_size(init), ..self.known[init.id].clone() }
    }

    fn copy(&mut self, id: Id, from: &Expr) {
        self.known[id].size = self.try_size(from);
        self.known[id].inside = self.known[from.id].inside;
    }

    fn part(&self, of: Id, find: impl FnOnce(&Declared) -> Option<Arc<Declared>>) -> Place {
        match &self.known[of].place {
            Place::Nowhere => self.root.clone(),
            Place::At(declared) => find(declared).map_or(Place::Undeclared, Place::At),
            Place::Undeclared => Place::Undeclared,
        }
    }

    /// `target.optMap(name, body)` evaluates the target twice.
    fn opt_map(&mut self, map: &OptMap) -> CostRange {
        let target = self.cost(&map.target).plus(ONE);
        let body = self.within(&map.var, Known::default(), |estimator| estimator.cost(&map.body));
        let some = LIST.plus(target).plus(body);
        let some = if map.flat { some } else { some.plus(ONE) };
        target.plus(some.union(ONE))
    }

    fn fold(&mut self, expr: &Expr, fold: &Fold) -> CostRange {
        let mut cost = self.cost(&fold.range).plus(self.cost(&fold.init));
        let gathered = self.variable(&fold.init);
        let range = self.known[fold.range.id].clone();
        let elements = self.part(fold.range.id, |declared| declared.elements().cloned());
        let is_list = matches!(self.type_(fold.range.id), Type::List(_));
        // Keys of a declared map have no size of their own, and indexes have no declared size.
        let key_size =
            if range.place.declared().is_some() && !is_list { Some(CostRange::fixed(0)) } else { None };
        let key_size = key_size.or(range.inside.map(|inside| inside.key));
        let place = self.part(fold.range.id, |_| None);
        let key = Known { place, size: key_size, inside: None };
        let value = Known { place: elements, size: range.inside.map(|inside| inside.value), inside: None };
        let variables = match &fold.var2 {
            Some(var2) => vec![(fold.var.clone(), key), (var2.clone(), value)],
            None if is_list => vec![(fold.var.clone(), value)],
            None => vec![(fold.var.clone(), key)],
        };
        self.scope.push((GATHERED.to_owned(), gathered));
        let outside = self.scope.len();
        self.scope.extend(variables);
        let turn = self.cost(&fold.condition).plus(self.cost(&fold.step));
        self.scope.truncate(outside);
        cost = cost.plus(self.cost(&fold.result));
        self.scope.pop();
        let turns = self.size(&fold.range);
        match &fold.init.kind {
            Kind::Literal(_) => self.known[expr.id].size = self.try_size(&fold.init),
            Kind::List(_) | Kind::Map(_) => {
                self.known[expr.id].size = Some(turns);
                self.known[expr.id].inside = self.known[fold.step.id].inside;
            }
            _ => {}
        }
        cost.plus(turns.times(turn))
    }

    fn size(&mut self, expr: &Expr) -> CostRange {
        self.try_size(expr).unwrap_or(CostRange::UNKNOWN)
    }

    fn try_size(&mut self, expr: &Expr) -> Option<CostRange> {
        let known = &self.known[expr.id];
        let computed = known.size.filter(|_| !matches!(expr.kind, Kind::Ident(_)));
        let size = computed
            .or_else(|| of_constant(expr))
            .or_else(|| known.place.declared().map(|declared| of_declared(declared)));
        let size = size.or_else(|| self.type_(expr.id).is_scalar().then_some(ONE));
        size.or(known.size)
    }

    fn call(&mut self, expr: &Expr, call: &Call) -> CostRange {
        let target = call
            .target
            .as_deref()
            .filter(|_| !matches!(self.checked.names[expr.id], Some(Name::Function(_))));
        if call.function == "dyn" && target.is_none() {
            let cost = self.cost(&call.args[0]).plus(ONE);
            self.copy(expr.id, &call.args[0]);
            return cost;
        }
        if call.function == "_?._" {
            return self.cost(&call.args[0]).plus(ONE);
        }
        let args: Vec<CostRange> = call.args.iter().map(|arg| self.cost(arg)).collect();
        let target_cost = target.map_or(CostRange::fixed(0), |target| self.cost(target));
        let overloads = &self.checked.overloads[expr.id];
        let function = match &self.checked.names[expr.id] {
            Some(Name::Function(name)) => name.as_str(),
            _ => call.function.as_str(),
        };
        let mut total: Option<CostRange> = None;
        let mut size: Option<CostRange> = None;
        for overload in overloads {
            let estimate = self.overload(expr, function, overload.id, target, &call.args, &args);
            total = Some(total.map_or(estimate.cost, |total| total.union(estimate.cost)));
            size = match (size, estimate.size) {
                (Some(size), Some(other)) => Some(size.union(other)),
                (size, other) => size.or(other),
            };
            if overload.id.starts_with("index_") {
                size = self.known[call.args[0].id].inside.map(|inside| inside.value);
                self.known[expr.id].place =
                    self.part(call.args[0].id, |declared| declared.elements().cloned());
            }
        }
        self.known[expr.id].size = size;
        target_cost.plus(total.unwrap_or(CostRange::fixed(0)))
    }
}

fn of_declared(declared: &Declared) -> CostRange {
    CostRange { min: 0, max: u64::try_from(declared.elements_max).unwrap_or(0) }
}

/// The size of a constant, or of a list or map literal.
fn of_constant(expr: &Expr) -> Option<CostRange> {
    let size = match &expr.kind {
        Kind::Literal(Literal::Text(text)) => text.chars().count(),
        Kind::Literal(Literal::Bytes(bytes)) => bytes.len(),
        Kind::Literal(_) => 1,
        Kind::List(items) => items.len(),
        Kind::Map(entries) => entries.len(),
        _ => return None,
    };
    Some(CostRange::fixed(size as u64))
}
