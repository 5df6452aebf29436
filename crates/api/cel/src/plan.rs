//! Converts a checked expression to an executable plan: variables become indexes, calls become functions, and constant
//! patterns are compiled.

use std::sync::Arc;

use apimachinery::pattern::Pattern;

use crate::ast::{Call, Expr, Fold, GATHERED, Kind, Literal, OptMap, Structure};
use crate::checker::{Checked, Name, Variable};
use crate::library::{self, Implementation};
use crate::value::{BuiltMap, Map, Value};

/// One step of a plan.
#[derive(Debug)]
pub(crate) enum Node {
    Constant(Value<'static>),
    /// A declared variable, by its index
    Global(usize),
    /// A variable of a loop or binding, counted from the outermost one
    Local(usize),
    /// With `optional`, a missing field gives an empty optional instead of an error
    Select {
        operand: Box<Node>,
        field: Arc<str>,
        optional: bool,
    },
    Test {
        operand: Box<Node>,
        field: Arc<str>,
    },
    Index {
        operand: Box<Node>,
        index: Box<Node>,
        optional: bool,
    },
    And(Vec<Node>),
    Or(Vec<Node>),
    If(Box<[Node; 3]>),
    Equal {
        sides: Box<[Node; 2]>,
        negated: bool,
    },
    /// Treats errors as true.
    NotStrictlyFalse(Box<Node>),
    /// `a.or(b)` and, with `unwraps`, `a.orValue(b)`
    Otherwise {
        sides: Box<[Node; 2]>,
        unwraps: bool,
    },
    Call(Box<CallNode>),
    List(Vec<(Node, bool)>),
    Map(Vec<(Node, Node, bool)>),
    Struct(Box<StructNode>),
    Fold(Box<FoldNode>),
    Bind(Box<[Node; 2]>),
    OptMap {
        target: Box<Node>,
        body: Box<Node>,
        flat: bool,
    },
}

#[derive(Debug)]
pub(crate) struct CallNode {
    pub(crate) function: String,
    /// Empty if several overloads are possible
    pub(crate) overload: &'static str,
    pub(crate) run: Implementation,
    pub(crate) args: Vec<Node>,
    /// The first argument is the accumulated value of a loop. Nothing else uses it, so it is extended in place.
    pub(crate) grows: bool,
    /// The compiled pattern, if it is constant
    pub(crate) pattern: Option<Pattern>,
}

#[derive(Debug)]
pub(crate) struct StructNode {
    pub(crate) name: Arc<str>,
    /// Name, value, and whether the value is an optional that may be empty.
    pub(crate) members: Vec<(Arc<str>, Node, bool)>,
}

#[derive(Debug)]
pub(crate) struct FoldNode {
    pub(crate) range: Node,
    pub(crate) two: bool,
    pub(crate) init: Node,
    pub(crate) condition: Node,
    pub(crate) step: Node,
    pub(crate) result: Node,
}

impl Node {
    fn constant(&self) -> Option<Value<'static>> {
        match self {
            Node::Constant(value) => Some(value.clone()),
            _ => None,
        }
    }

    fn children(&self) -> Vec<&Node> {
        match self {
            Node::Constant(_) | Node::Global(_) | Node::Local(_) => Vec::new(),
            Node::Select { operand, .. } | Node::Test { operand, .. } | Node::NotStrictlyFalse(operand) => {
                vec![operand]
            }
            Node::Index { operand, index, .. } => vec![operand, index],
            Node::And(terms) | Node::Or(terms) => terms.iter().collect(),
            Node::If(parts) => parts.iter().collect(),
            Node::Equal { sides, .. } | Node::Otherwise { sides, .. } | Node::Bind(sides) => {
                sides.iter().collect()
            }
            Node::Call(call) => call.args.iter().collect(),
            Node::List(items) => items.iter().map(|(item, _)| item).collect(),
            Node::Map(entries) => entries.iter().flat_map(|(key, value, _)| [key, value]).collect(),
            Node::Struct(structure) => structure.members.iter().map(|(_, value, _)| value).collect(),
            Node::Fold(fold) => vec![&fold.range, &fold.init, &fold.condition, &fold.step, &fold.result],
            Node::OptMap { target, body, .. } => vec![target, body],
        }
    }

    pub(crate) fn visit_globals(&self, see: &mut dyn FnMut(usize)) {
        if let Node::Global(at) = self {
            see(*at);
        }
        self.children().into_iter().for_each(|child| child.visit_globals(see));
    }
}

/// The error is that of an invalid constant pattern.
pub(crate) fn plan(root: &Expr, checked: &Checked, variables: &[Variable]) -> Result<Node, String> {
    Planner { checked, variables, locals: Vec::new() }.node(root)
}

struct Planner<'a> {
    checked: &'a Checked,
    variables: &'a [Variable],
    locals: Vec<String>,
}

type Planned = Result<Node, String>;

impl Planner<'_> {
    fn boxed(&mut self, expr: &Expr) -> Result<Box<Node>, String> {
        self.node(expr).map(Box::new)
    }

    fn pair(&mut self, a: &Expr, b: &Expr) -> Result<Box<[Node; 2]>, String> {
        Ok(Box::new([self.node(a)?, self.node(b)?]))
    }

    fn node(&mut self, expr: &Expr) -> Planned {
        match &self.checked.names[expr.id] {
            Some(Name::Type(name)) => return Ok(Node::Constant(Value::Type(name))),
            Some(Name::Variable(name)) => return Ok(self.variable(name)),
            Some(Name::Function(_)) | None => {}
        }
        Ok(match &expr.kind {
            Kind::Literal(literal) => Node::Constant(constant(literal)),
            Kind::Ident(name) => self.variable(name),
            Kind::Select(operand, field) => {
                Node::Select { operand: self.boxed(operand)?, field: field.as_str().into(), optional: false }
            }
            // Declared variables always exist.
            Kind::Test(operand, field) if self.whole(operand, field).is_some() => {
                Node::Constant(Value::Bool(true))
            }
            Kind::Test(operand, field) => {
                Node::Test { operand: self.boxed(operand)?, field: field.as_str().into() }
            }
            Kind::Call(call) => self.call(expr, call)?,
            Kind::List(items) => {
                let items = items.iter().map(|item| Ok((self.node(&item.value)?, item.optional)));
                let items = items.collect::<Result<Vec<_>, String>>()?;
                match items.iter().map(|(item, optional)| item.constant().filter(|_| !optional)).collect() {
                    Some(values) => Node::Constant(Value::list(values)),
                    None => Node::List(items),
                }
            }
            Kind::Map(entries) => {
                let entries = entries
                    .iter()
                    .map(|entry| Ok((self.node(&entry.key)?, self.node(&entry.value)?, entry.optional)));
                let entries = entries.collect::<Result<Vec<_>, String>>()?;
                match constant_map(&entries) {
                    Some(map) => Node::Constant(Value::Map(Map::Built(Arc::new(map)))),
                    None => Node::Map(entries),
                }
            }
            Kind::Struct(structure) => self.structure(structure)?,
            Kind::Fold(fold) => self.fold(fold)?,
            Kind::Bind(name, init, body) => {
                let init = self.node(init)?;
                let body = self.within(&[name], |planner| planner.node(body))?;
                Node::Bind(Box::new([init, body]))
            }
            Kind::OptMap(map) => {
                let OptMap { target, var, body, flat } = &**map;
                let target = self.boxed(target)?;
                Node::OptMap {
                    target,
                    body: self.within(&[var], |planner| planner.boxed(body))?,
                    flat: *flat,
                }
            }
        })
    }

    fn within<T>(&mut self, names: &[&String], run: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.locals.len();
        self.locals.extend(names.iter().map(|name| (*name).clone()));
        let result = run(self);
        self.locals.truncate(before);
        result
    }

    fn variable(&self, name: &str) -> Node {
        let plain = name.strip_prefix('.').unwrap_or(name);
        if let Some(slot) = self.locals.iter().rposition(|local| local == plain) {
            return Node::Local(slot);
        }
        let global = self.variables.iter().position(|variable| variable.name == plain);
        // The type checker has found the variable.
        Node::Global(global.unwrap_or(usize::MAX))
    }

    /// A variable whose name contains points, for `operand.field`.
    fn whole(&self, operand: &Expr, field: &str) -> Option<Node> {
        let name = format!("{}.{field}", operand.qualified_name()?);
        let name = name.strip_prefix('.').unwrap_or(&name);
        let (first, _) = name.split_once('.')?;
        let hidden = self.locals.iter().any(|local| local == first);
        let declared = self.variables.iter().any(|variable| variable.name == name);
        (declared && !hidden).then(|| self.variable(name))
    }

    fn structure(&mut self, structure: &Structure) -> Planned {
        let name = structure.name.strip_prefix('.').unwrap_or(&structure.name).into();
        let members = structure
            .members
            .iter()
            .map(|member| Ok((member.name.as_str().into(), self.node(&member.value)?, member.optional)));
        let members = members.collect::<Result<Vec<_>, String>>()?;
        Ok(Node::Struct(Box::new(StructNode { name, members })))
    }

    fn fold(&mut self, fold: &Fold) -> Planned {
        let (range, init) = (self.node(&fold.range)?, self.node(&fold.init)?);
        let gathered = GATHERED.to_owned();
        let mut names = vec![&gathered, &fold.var];
        names.extend(&fold.var2);
        let (condition, step) = self.within(&names, |planner| {
            Ok::<_, String>((planner.node(&fold.condition)?, planner.node(&fold.step)?))
        })?;
        let result = self.within(&names[..1], |planner| planner.node(&fold.result))?;
        let two = fold.var2.is_some();
        Ok(Node::Fold(Box::new(FoldNode { range, two, init, condition, step, result })))
    }

    fn call(&mut self, expr: &Expr, call: &Call) -> Planned {
        let named = match &self.checked.names[expr.id] {
            Some(Name::Function(name)) => Some(name.clone()),
            _ => None,
        };
        let target = call.target.as_deref().filter(|_| named.is_none());
        let function =
            named.unwrap_or_else(|| call.function.strip_prefix('.').unwrap_or(&call.function).to_owned());
        match (function.as_str(), target, call.args.as_slice()) {
            ("_&&_", ..) => return Ok(Node::And(self.nodes(&call.args)?)),
            ("_||_", ..) => return Ok(Node::Or(self.nodes(&call.args)?)),
            ("_?_:_", _, [condition, yes, no]) => {
                return Ok(Node::If(Box::new([self.node(condition)?, self.node(yes)?, self.node(no)?])));
            }
            ("_==_" | "_!=_", _, [a, b]) => {
                return Ok(Node::Equal { sides: self.pair(a, b)?, negated: function == "_!=_" });
            }
            ("@not_strictly_false", _, [value]) => return Ok(Node::NotStrictlyFalse(self.boxed(value)?)),
            ("_[_]" | "_[?_]", _, [operand, index]) => {
                let optional = function == "_[?_]";
                return Ok(Node::Index {
                    operand: self.boxed(operand)?,
                    index: self.boxed(index)?,
                    optional,
                });
            }
            ("_?._", _, [operand, field]) => {
                let field = field.as_text().unwrap_or_default();
                if let (Some(variable), Some(run)) =
                    (self.whole(operand, field), library::implementation("optional.of"))
                {
                    let function = "optional.of".to_owned();
                    let args = vec![variable];
                    let call = CallNode {
                        function,
                        overload: "optional_of",
                        run,
                        args,
                        grows: false,
                        pattern: None,
                    };
                    return Ok(Node::Call(Box::new(call)));
                }
                let field = field.into();
                return Ok(Node::Select { operand: self.boxed(operand)?, field, optional: true });
            }
            ("or" | "orValue", Some(target), [other]) => {
                return Ok(Node::Otherwise {
                    sides: self.pair(target, other)?,
                    unwraps: function == "orValue",
                });
            }
            _ => {}
        }
        let grows = matches!(function.as_str(), "_+_" | "cel.@mapInsert")
            && matches!(call.args.first().map(|arg| &arg.kind), Some(Kind::Ident(name)) if name == GATHERED);
        let pattern = call.args.get(usize::from(target.is_none())).and_then(Expr::as_text);
        let pattern = pattern.filter(|_| matches!(function.as_str(), "matches" | "find" | "findAll"));
        let pattern = pattern.map(Pattern::new).transpose().map_err(|error| error.to_string())?;
        let mut args = Vec::with_capacity(call.args.len() + 1);
        if let Some(target) = target {
            args.push(self.node(target)?);
        }
        args.extend(self.nodes(&call.args)?);
        let overload = match self.checked.overloads[expr.id].as_slice() {
            _ if function == "@in" && matches!(args.get(1), Some(Node::Constant(Value::List(_)))) => {
                "in_constant"
            }
            [only] => only.id,
            _ => "",
        };
        let run = library::implementation(overload).or_else(|| library::implementation(&function));
        let run = run.ok_or_else(|| format!("no such overload: {function}"))?;
        if let (true, [Node::Constant(value)]) = (CONVERSIONS.contains(&function.as_str()), args.as_slice()) {
            let converted = run(std::slice::from_ref(value)).map_err(|failure| failure.to_string())?;
            return Ok(Node::Constant(converted));
        }
        Ok(Node::Call(Box::new(CallNode { function, overload, run, args, grows, pattern })))
    }

    fn nodes(&mut self, exprs: &[Expr]) -> Result<Vec<Node>, String> {
        exprs.iter().map(|expr| self.node(expr)).collect()
    }
}

/// Conversions of constants happen only once, and cost nothing in a run.
const CONVERSIONS: &[&str] =
    &["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

fn constant_map(entries: &[(Node, Node, bool)]) -> Option<BuiltMap<'static>> {
    let mut map = BuiltMap::default();
    for (key, value, optional) in entries {
        map.set(key.constant()?, value.constant().filter(|_| !optional)?).ok()?;
    }
    Some(map)
}

fn constant(literal: &Literal) -> Value<'static> {
    match literal {
        Literal::Null => Value::Null,
        Literal::Bool(value) => Value::Bool(*value),
        Literal::Int(number) => Value::Int(*number),
        Literal::Uint(number) => Value::Uint(*number),
        Literal::Double(number) => Value::Double(*number),
        Literal::Text(text) => Value::text(text.as_str()),
        Literal::Bytes(bytes) => Value::Bytes(bytes.as_slice().into()),
    }
}
