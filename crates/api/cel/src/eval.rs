//! Evaluates a plan.
//!
//! The cost of each step is counted before the step runs, so no step can exceed the limit. `&&` and `||` have a value
//! if one side decides the result, even if the other side fails. Source of costs: cel-go `interpreter/runtimecost.go`.

mod price;
mod scope;

use std::sync::Arc;

use apimachinery::pattern::Pattern;

use crate::plan::{CallNode, FoldNode, Node, StructNode};
use crate::value::{Evaluated, Failure, List, Map, Structure, Value, equal, is_comparable};
use price::price;
pub(crate) use scope::Scope;

/// Cost limit of one run, which is roughly a tenth of a second.
pub const COST_MAX: u64 = 1_000_000;
const LIST_COST: u64 = 10;
const MAP_COST: u64 = 30;
const STRUCT_COST: u64 = 40;

/// Evaluates a plan with these variables. Returns the value and its cost.
pub(crate) fn run<'a>(node: &'a Node, scope: &mut Scope<'a>, cost_max: u64) -> (Evaluated<'a>, u64) {
    let mut run = Run { scope, locals: Vec::new(), cost: 0, cost_max };
    let result = run.eval(node);
    (result, run.cost)
}

struct Run<'a, 'v> {
    scope: &'v mut Scope<'a>,
    /// Values of loop variables and bindings. An error is kept until the variable is used.
    locals: Vec<Evaluated<'a>>,
    cost: u64,
    cost_max: u64,
}

impl<'a> Run<'a, '_> {
    fn pay(&mut self, cost: u64) -> Result<(), Failure> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.cost_max { Err(Failure::CostLimit) } else { Ok(()) }
    }

    fn eval(&mut self, node: &'a Node) -> Evaluated<'a> {
        match node {
            Node::Constant(value) => Ok(value.clone()),
            Node::Global(_) | Node::Local(_) => {
                self.pay(1)?;
                self.read(node)
            }
            Node::Select { operand, field, optional } => {
                let operand = self.base(operand)?;
                let key = Value::text(Arc::clone(field));
                self.part(operand, &key, *optional)
            }
            Node::Test { operand, field } => {
                let operand = self.base(operand)?;
                test(&operand, field)
            }
            Node::Index { operand, index, optional } => {
                let operand = self.base(operand)?;
                let index = self.read(index)?;
                self.part(operand, &index, *optional)
            }
            Node::And(terms) => self.decide(terms, false),
            Node::Or(terms) => self.decide(terms, true),
            Node::If(parts) => match self.eval(&parts[0])? {
                Value::Bool(true) => self.read(&parts[1]),
                Value::Bool(false) => self.read(&parts[2]),
                _ => Err(Failure::NO_OVERLOAD),
            },
            Node::Equal { sides, negated } => {
                let sides = [self.eval(&sides[0])?, self.eval(&sides[1])?];
                self.pay(price("_==_", "equals", &sides))?;
                let same = if is_comparable(&sides) {
                    equal(&sides[0], &sides[1])
                } else {
                    Err(Failure::NO_OVERLOAD)
                };
                // What cannot be compared is not equal.
                Ok(Value::Bool(if *negated { same != Ok(true) } else { same? }))
            }
            Node::NotStrictlyFalse(value) => {
                let value = self.eval(value);
                self.pay(1)?;
                match value {
                    Ok(Value::Bool(value)) => Ok(Value::Bool(value)),
                    Err(Failure::CostLimit) => Err(Failure::CostLimit),
                    _ => Ok(Value::Bool(true)),
                }
            }
            Node::Otherwise { sides, unwraps } => match self.eval(&sides[0])? {
                Value::Optional(Some(value)) if *unwraps => Ok((*value).clone()),
                Value::Optional(Some(value)) => Ok(Value::Optional(Some(value))),
                Value::Optional(None) => self.eval(&sides[1]),
                other => Ok(other),
            },
            Node::Call(call) => self.call(call),
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Struct(structure) => self.structure(structure),
            Node::Fold(fold) => self.fold(fold),
            Node::Bind(parts) => {
                let value = self.eval(&parts[0]);
                self.bound(value, &parts[1])
            }
            Node::OptMap { target, body, flat } => self.opt_map(target, body, *flat),
        }
    }

    /// Upstream asks whether the target has a value, and then evaluates the target again.
    fn opt_map(&mut self, target: &'a Node, body: &'a Node, flat: bool) -> Evaluated<'a> {
        let before = self.cost;
        let Value::Optional(value) = self.eval(target)? else { return Err(Failure::NO_OVERLOAD) };
        let Some(value) = value else { return self.pay(2).map(|()| Value::NONE) };
        self.pay(self.cost.saturating_sub(before) + 2 + u64::from(!flat))?;
        let result = self.bound(Ok((*value).clone()), body)?;
        Ok(if flat { result } else { Value::some(result) })
    }

    /// As a branch or an index, a variable costs nothing. Its fields and items do.
    fn read(&mut self, node: &'a Node) -> Evaluated<'a> {
        match node {
            Node::Global(at) => self.scope.get(*at),
            Node::Local(slot) => self.locals[*slot].clone(),
            Node::Select { .. } | Node::Index { .. } => {
                let value = self.eval(node);
                self.cost = self.cost.saturating_sub(1);
                value
            }
            node => self.eval(node),
        }
    }

    /// The operand of a field access or index. It costs one step unless it is part of a variable.
    fn base(&mut self, node: &'a Node) -> Evaluated<'a> {
        let is_part = matches!(
            node,
            Node::Global(_) | Node::Local(_) | Node::Select { .. } | Node::Index { .. } | Node::Test { .. }
        );
        if !is_part {
            self.pay(1)?;
        }
        self.eval(node)
    }

    fn bound(&mut self, value: Evaluated<'a>, body: &'a Node) -> Evaluated<'a> {
        if matches!(value, Err(Failure::CostLimit)) {
            return value;
        }
        self.locals.push(value);
        let result = self.eval(body);
        self.locals.pop();
        result
    }

    /// `&&` ends at the first false, `||` at the first true. An error is returned only if no term decides the result.
    fn decide(&mut self, terms: &'a [Node], decisive: bool) -> Evaluated<'a> {
        let mut error = None;
        for term in terms {
            let failure = match self.eval(term) {
                Ok(Value::Bool(value)) if value == decisive => return Ok(Value::Bool(decisive)),
                Ok(Value::Bool(_)) => continue,
                Ok(_) => Failure::NO_OVERLOAD,
                Err(Failure::CostLimit) => return Err(Failure::CostLimit),
                Err(failure) => failure,
            };
            error.get_or_insert(failure);
        }
        error.map_or(Ok(Value::Bool(!decisive)), Err)
    }

    /// A field, item or member. With `optional`, or in an optional value, a missing one is no error.
    fn part(&mut self, operand: Value<'a>, key: &Value<'a>, optional: bool) -> Evaluated<'a> {
        let (operand, was_optional) = match operand {
            Value::Optional(None) => return Ok(Value::NONE),
            Value::Optional(Some(inner)) => ((*inner).clone(), true),
            operand => (operand, false),
        };
        let found = lookup(&operand, key);
        let optional = optional || was_optional;
        self.pay(u64::from(!optional || matches!(found, Ok(Some(_)))))?;
        match (found?, optional) {
            (Some(value), false) => Ok(value),
            (Some(value), true) => Ok(Value::some(value)),
            (None, true) => Ok(Value::NONE),
            (None, false) => {
                let what =
                    if matches!(operand, Value::List(_)) { "index out of bounds" } else { "no such key" };
                Err(Failure::new(format!("{what}: {}", crate::value::text::plain(key))))
            }
        }
    }

    fn call(&mut self, call: &'a CallNode) -> Evaluated<'a> {
        let mut args = Vec::with_capacity(call.args.len());
        if call.grows {
            return self.grow(call);
        }
        for arg in &call.args {
            args.push(self.eval(arg)?);
        }
        self.pay(price(&call.function, call.overload, &args))?;
        if let Some(pattern) = &call.pattern {
            return crate::library::with_pattern(&call.function, pattern, &args);
        }
        if let ("matches" | "find" | "findAll", Some(Value::String(pattern))) = (&*call.function, args.get(1))
        {
            self.pay(Pattern::weight(pattern) / 20)?;
        }
        (call.run)(&args).map_err(|failure| match failure == Failure::NO_OVERLOAD {
            true => no_overload(&call.function, &args),
            false => failure,
        })
    }

    /// Moves the accumulated value of a loop into the call that extends it, to avoid a copy.
    fn grow(&mut self, call: &'a CallNode) -> Evaluated<'a> {
        let mut args = vec![Value::Null];
        for arg in &call.args[1..] {
            args.push(self.eval(arg)?);
        }
        self.pay(2)?;
        let Node::Local(slot) = &call.args[0] else { return Err(Failure::NO_OVERLOAD) };
        let gathered = std::mem::replace(&mut self.locals[*slot], Ok(Value::Null))?;
        match (gathered, args.as_slice()) {
            (Value::List(List::Built(mut items)), [_, Value::List(new)]) => {
                let items_mut = Arc::make_mut(&mut items);
                for item in new.iter() {
                    items_mut.push(item?);
                }
                Ok(Value::List(List::Built(items)))
            }
            (Value::Map(Map::Built(mut map)), [_, key, value]) => {
                Arc::make_mut(&mut map).insert(key.clone(), value.clone())?;
                Ok(Value::Map(Map::Built(map)))
            }
            (Value::Map(Map::Built(mut map)), [_, Value::Map(new)]) => {
                for key in new.keys() {
                    let value = new.get(&key)?.unwrap_or(Value::Null);
                    Arc::make_mut(&mut map).insert(key, value)?;
                }
                Ok(Value::Map(Map::Built(map)))
            }
            (gathered, _) => {
                args[0] = gathered;
                (call.run)(&args)
            }
        }
    }

    fn list(&mut self, items: &'a [(Node, bool)]) -> Evaluated<'a> {
        let mut values = Vec::with_capacity(items.len());
        for (item, optional) in items {
            match (self.eval(item)?, optional) {
                (value, false) => values.push(value),
                (Value::Optional(value), true) => values.extend(value.map(|value| (*value).clone())),
                (_, true) => {
                    return Err(Failure::new(
                        "cannot initialize optional list element from non-optional value",
                    ));
                }
            }
        }
        self.pay(LIST_COST)?;
        Ok(Value::list(values))
    }

    fn map(&mut self, entries: &'a [(Node, Node, bool)]) -> Evaluated<'a> {
        let mut map = crate::value::BuiltMap::default();
        for (key, value, optional) in entries {
            let key = self.eval(key)?;
            match (self.eval(value)?, optional) {
                (value, false) => map.set(key, value)?,
                (Value::Optional(None), true) => {}
                (Value::Optional(Some(value)), true) => map.set(key, (*value).clone())?,
                (_, true) => {
                    return Err(Failure::new("cannot initialize optional entry from non-optional value"));
                }
            }
        }
        self.pay(MAP_COST)?;
        Ok(Value::Map(Map::Built(Arc::new(map))))
    }

    fn structure(&mut self, structure: &'a StructNode) -> Evaluated<'a> {
        let mut members = Vec::with_capacity(structure.members.len());
        for (name, value, optional) in &structure.members {
            match (self.eval(value)?, optional) {
                (value, false) => members.push((Arc::clone(name), value)),
                (Value::Optional(value), true) => {
                    members.extend(value.map(|value| (Arc::clone(name), (*value).clone())));
                }
                (_, true) => {
                    return Err(Failure::new("cannot initialize optional entry from non-optional value"));
                }
            }
        }
        self.pay(STRUCT_COST)?;
        Ok(Value::Struct(Arc::new(Structure { name: Arc::clone(&structure.name), members })))
    }

    fn fold(&mut self, fold: &'a FoldNode) -> Evaluated<'a> {
        let range = self.eval(&fold.range)?;
        let init = self.eval(&fold.init);
        let slot = self.locals.len();
        self.locals.push(init);
        let looped = self.walk(fold, &range, slot);
        self.locals.truncate(slot + 1);
        let result = looped.and_then(|()| self.eval(&fold.result));
        self.locals.truncate(slot);
        result
    }

    fn walk(&mut self, fold: &'a FoldNode, range: &Value<'a>, slot: usize) -> Result<(), Failure> {
        match range {
            Value::List(list) => {
                for (index, item) in list.iter().enumerate() {
                    let index = Value::Int(i64::try_from(index).unwrap_or(i64::MAX));
                    let variables = if fold.two { [Some(Ok(index)), Some(item)] } else { [Some(item), None] };
                    if !self.turn(fold, variables, slot)? {
                        break;
                    }
                }
            }
            Value::Map(map) => {
                for key in map.keys() {
                    let value = if fold.two { Some(Ok(map.get(&key)?.unwrap_or(Value::Null))) } else { None };
                    if !self.turn(fold, [Some(Ok(key)), value], slot)? {
                        break;
                    }
                }
            }
            _ => return Err(Failure::NO_OVERLOAD),
        }
        Ok(())
    }

    /// One iteration of a loop. Returns false to end the loop.
    fn turn(
        &mut self,
        fold: &'a FoldNode,
        variables: [Option<Evaluated<'a>>; 2],
        slot: usize,
    ) -> Result<bool, Failure> {
        // A loop continues after an error only if its condition uses the accumulated value.
        let endless = matches!(fold.condition, Node::Constant(_));
        if endless && self.locals[slot].is_err() {
            return Ok(false);
        }
        self.locals.truncate(slot + 1);
        self.locals.extend(variables.into_iter().flatten());
        match self.eval(&fold.condition) {
            Ok(Value::Bool(false)) => return Ok(false),
            Err(Failure::CostLimit) => return Err(Failure::CostLimit),
            _ => {}
        }
        let gathered = self.eval(&fold.step);
        if matches!(gathered, Err(Failure::CostLimit)) {
            return Err(Failure::CostLimit);
        }
        self.locals[slot] = gathered;
        Ok(true)
    }
}

fn lookup<'a>(operand: &Value<'a>, key: &Value<'a>) -> Result<Option<Value<'a>>, Failure> {
    match operand {
        Value::Map(map) => map.get(key),
        Value::List(list) => {
            let index = match key {
                Value::Int(index) => usize::try_from(*index).ok(),
                Value::Uint(index) => usize::try_from(*index).ok(),
                Value::Double(index) if index.fract() == 0.0 && (0.0..9e15).contains(index) => {
                    Some(*index as usize)
                }
                Value::Double(index) => {
                    return Err(Failure::new(format!("unsupported index value {index} in list")));
                }
                _ => {
                    return Err(Failure::new(format!(
                        "unsupported index type '{}' in list",
                        key.type_name()
                    )));
                }
            };
            index.and_then(|index| list.get(index)).transpose()
        }
        Value::Struct(structure) => match key {
            Value::String(name) => Ok(structure.member(name).cloned()),
            _ => Err(Failure::NO_OVERLOAD),
        },
        _ => Ok(None),
    }
}

/// The error for arguments of other types than a function has. Upstream's text depends on how it binds the function.
fn no_overload(function: &str, args: &[Value<'_>]) -> Failure {
    use Value::{Bool, Bytes, Double, Duration, Int, List, String, Timestamp, Uint};
    let first = args.first().unwrap_or(&Value::Null);
    let is_number = matches!(first, Double(_) | Int(_) | Uint(_));
    let is_nameless = match function {
        "@in" | "!_" | "contains" | "startsWith" | "endsWith" | "containsIP" => true,
        "_<_" | "_<=_" | "_>_" | "_>=_" => is_number || matches!(first, Bool(_) | Bytes(_)),
        "_+_" => is_number || matches!(first, Bytes(_) | List(_)),
        "_-_" | "_*_" | "_/_" => is_number,
        "_%_" => matches!(first, Int(_) | Uint(_)),
        "-_" | "size" | "matches" | "sort" | "@sortByAssociatedKeys" => false,
        _ => {
            let types: Vec<&str> = args.iter().map(Value::type_name).collect();
            return Failure::new(format!("no such overload: {function}({})", types.join(", ")));
        }
    };
    if is_nameless || matches!(first, String(_) | Duration(_) | Timestamp(_)) {
        return Failure::NO_OVERLOAD;
    }
    Failure::new(format!("no such overload: {function}"))
}

/// `has(operand.field)`
fn test<'a>(operand: &Value<'a>, field: &Arc<str>) -> Evaluated<'a> {
    match operand {
        Value::Optional(Some(inner)) => test(inner, field),
        other => Ok(Value::Bool(lookup(other, &Value::text(Arc::clone(field)))?.is_some())),
    }
}
