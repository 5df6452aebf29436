//! The syntax tree of an expression.

use apimachinery::version::Release;

/// Number of an expression, used as an index for information about it.
pub(crate) type Id = usize;

/// The parts of the language that only some expressions have. Stored expressions run with the default, which has more
/// than kube-apiserver, so that all that was ever accepted keeps working.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dialect {
    /// `Object{…}`, `JSONPatch{…}`
    pub(crate) patches: bool,
    /// `cel.bind`
    pub(crate) bindings: bool,
    /// `quantity.sign()` besides `sign(quantity)`, and `existsOne` with one variable
    pub(crate) own_spellings: bool,
    /// Only the functions that this release of Kubernetes has
    pub(crate) oldest: Option<Release>,
}

impl Default for Dialect {
    fn default() -> Dialect {
        Dialect { patches: false, bindings: true, own_spellings: true, oldest: None }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Expr {
    pub(crate) id: Id,
    pub(crate) kind: Kind,
    /// Levels of nesting, including this one
    pub(crate) depth: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Literal(Literal),
    Ident(String),
    Select(Box<Expr>, String),
    /// `has(operand.field)`
    Test(Box<Expr>, String),
    Call(Call),
    List(Vec<Item>),
    Map(Vec<Entry>),
    Struct(Box<Structure>),
    Fold(Box<Fold>),
    /// `cel.bind(name, init, body)`, and the list of `sortBy`
    Bind(String, Box<Expr>, Box<Expr>),
    OptMap(Box<OptMap>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    Text(String),
    Bytes(Vec<u8>),
}

#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) function: String,
    pub(crate) target: Option<Box<Expr>>,
    pub(crate) args: Vec<Expr>,
}

#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: Expr,
    /// `?value`: omitted if the optional value is empty
    pub(crate) optional: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) key: Expr,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// `Object.spec{replicas: 3}`. Only patches of policies have types that can be built like this.
#[derive(Clone, Debug)]
pub(crate) struct Structure {
    pub(crate) name: String,
    pub(crate) members: Vec<Member>,
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: Id,
    pub(crate) name: String,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A loop over a list or map that accumulates a result.
#[derive(Clone, Debug)]
pub(crate) struct Fold {
    pub(crate) range: Expr,
    pub(crate) var: String,
    /// With two variables, the first one is the index or key.
    pub(crate) var2: Option<String>,
    pub(crate) init: Expr,
    /// The loop ends when this becomes false.
    pub(crate) condition: Expr,
    pub(crate) step: Expr,
    pub(crate) result: Expr,
}

/// `target.optMap(var, body)`, or `optFlatMap` when `flat`.
#[derive(Clone, Debug)]
pub(crate) struct OptMap {
    pub(crate) target: Expr,
    pub(crate) var: String,
    pub(crate) body: Expr,
    pub(crate) flat: bool,
}

/// The variable with the accumulated result. Expressions cannot use this name.
pub(crate) const GATHERED: &str = "@result";

impl Expr {
    pub(crate) fn children(&self) -> Vec<&Expr> {
        match &self.kind {
            Kind::Literal(_) | Kind::Ident(_) => Vec::new(),
            Kind::Struct(structure) => structure.members.iter().map(|member| &member.value).collect(),
            Kind::Select(operand, _) | Kind::Test(operand, _) => vec![operand],
            Kind::Call(call) => call.target.iter().map(|target| &**target).chain(&call.args).collect(),
            Kind::List(items) => items.iter().map(|item| &item.value).collect(),
            Kind::Map(entries) => entries.iter().flat_map(|entry| [&entry.key, &entry.value]).collect(),
            Kind::Fold(fold) => vec![&fold.range, &fold.init, &fold.condition, &fold.step, &fold.result],
            Kind::Bind(_, init, body) => vec![init, body],
            Kind::OptMap(map) => vec![&map.target, &map.body],
        }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match &self.kind {
            Kind::Literal(Literal::Text(text)) => Some(text),
            _ => None,
        }
    }

    /// `a.b.c` as a name.
    pub(crate) fn qualified_name(&self) -> Option<String> {
        match &self.kind {
            Kind::Ident(name) => Some(name.clone()),
            Kind::Select(operand, field) => Some(format!("{}.{field}", operand.qualified_name()?)),
            _ => None,
        }
    }
}
