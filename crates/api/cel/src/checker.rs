//! Type checking: assigns a type to every part of an expression, and reports mismatches.

use std::sync::Arc;

use crate::ast::{Call, Dialect, Expr, Fold, GATHERED, Id, Kind, Literal, OptMap, Structure};
use crate::declare::Declared;
use crate::issues::Issue;
use crate::library::{self, Overload, patches};
use crate::parser::Parsed;
use crate::types::Type;
use crate::unify::{Bindings, instantiate, is_less_specific};

/// Checking stops after this many issues.
const ISSUES_MAX: usize = 200;

/// A variable that an expression may use.
#[derive(Clone, Debug)]
pub(crate) struct Variable {
    pub(crate) name: String,
    pub(crate) type_: Type,
    /// The known sizes of its parts
    pub(crate) declared: Option<Arc<Declared>>,
}

/// The results for all parts of an expression, indexed by their ids.
#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) types: Vec<Type>,
    /// The overloads that each call may run
    pub(crate) overloads: Vec<Vec<&'static Overload>>,
    /// Names of types, and fields that belong to a longer name
    pub(crate) names: Vec<Option<Name>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Name {
    Type(&'static str),
    /// A variable whose name contains points, such as `authorizer.requestResource`
    Variable(String),
    /// A member call whose target belongs to the name of the function: `sets.contains(a, b)`
    Function(String),
}

pub(crate) fn check(
    parsed: &Parsed,
    variables: &[Variable],
    dialect: Dialect,
) -> Result<Checked, Vec<Issue>> {
    let count = parsed.places.len();
    let checked = Checked {
        types: vec![Type::Error; count],
        overloads: vec![Vec::new(); count],
        names: vec![None; count],
    };
    let scope = variables.iter().map(|variable| (variable.name.clone(), variable.type_.clone())).collect();
    let (bindings, issues) = (Bindings::default(), Vec::new());
    let mut checker = Checker { parsed, dialect, checked, scope, bindings, issues };
    checker.expr(&parsed.root);
    if !checker.issues.is_empty() {
        return Err(checker.issues);
    }
    let Checker { mut checked, bindings, .. } = checker;
    for type_ in &mut checked.types {
        *type_ = bindings.resolve(type_, true);
    }
    Ok(checked)
}

struct Checker<'a> {
    parsed: &'a Parsed,
    dialect: Dialect,
    checked: Checked,
    /// The innermost variable comes last.
    scope: Vec<(String, Type)>,
    bindings: Bindings,
    issues: Vec<Issue>,
}

impl Checker<'_> {
    fn issue(&mut self, id: Id, message: String) {
        if self.issues.len() < ISSUES_MAX {
            self.issues.push(Issue::new(self.parsed.places[id], message));
        }
    }

    fn now(&self, type_: &Type) -> Type {
        self.bindings.resolve(type_, false)
    }

    fn undeclared(&mut self, id: Id, name: &str) -> Type {
        self.issue(id, format!("undeclared reference to '{name}' (in container '')"));
        Type::Error
    }

    fn expr(&mut self, expr: &Expr) -> Type {
        let type_ = match &expr.kind {
            Kind::Literal(literal) => of_literal(literal),
            Kind::Ident(name) => {
                let plain = name.strip_prefix('.').unwrap_or(name);
                match self.name(expr.id, plain) {
                    Some(type_) => type_,
                    None => self.undeclared(expr.id, name),
                }
            }
            Kind::Select(operand, field) => self.select(expr, operand, field),
            Kind::Test(operand, field) => {
                self.field(expr.id, operand, field);
                Type::Bool
            }
            Kind::Call(call) => self.call(expr, call),
            Kind::List(items) => {
                let mut joined = None;
                for item in items {
                    let type_ = self.element(&item.value, item.optional);
                    joined = Some(self.join(joined, type_));
                }
                Type::list(joined.unwrap_or_else(|| self.bindings.fresh()))
            }
            Kind::Map(entries) => {
                let (mut keys, mut values) = (None, None);
                for entry in entries {
                    let key = self.expr(&entry.key);
                    keys = Some(self.join(keys, key));
                    let value = self.element(&entry.value, entry.optional);
                    values = Some(self.join(values, value));
                }
                let key = keys.unwrap_or_else(|| self.bindings.fresh());
                Type::map(key, values.unwrap_or_else(|| self.bindings.fresh()))
            }
            Kind::Struct(structure) => self.structure(expr.id, structure),
            Kind::Fold(fold) => self.fold(fold),
            Kind::Bind(name, init, body) => {
                let type_ = self.expr(init);
                self.within(vec![(name.clone(), type_)], |checker| checker.expr(body))
            }
            Kind::OptMap(map) => self.opt_map(expr, map),
        };
        self.checked.types[expr.id] = type_.clone();
        type_
    }

    fn within<T>(&mut self, variables: Vec<(String, Type)>, run: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.scope.len();
        self.scope.extend(variables);
        let result = run(self);
        self.scope.truncate(before);
        result
    }

    /// The type of a variable, or the type that the name stands for.
    fn name(&mut self, id: Id, name: &str) -> Option<Type> {
        if let Some((_, type_)) = self.scope.iter().rev().find(|(known, _)| known == name) {
            return Some(type_.clone());
        }
        let (type_, name) = library::type_named(name)?;
        self.checked.names[id] = Some(Name::Type(name));
        Some(Type::type_of(type_))
    }

    fn select(&mut self, expr: &Expr, operand: &Expr, field: &str) -> Type {
        if let Some(name) = expr.qualified_name() {
            let plain = name.strip_prefix('.').unwrap_or(&name);
            if let Some(type_) = self.variable_with_points(plain) {
                self.checked.names[expr.id] = Some(Name::Variable(plain.to_owned()));
                return type_;
            }
            // `google.protobuf.Duration` is a single name.
            if library::type_named(&name).is_some()
                && let Some(type_) = self.name(expr.id, &name)
            {
                return type_;
            }
        }
        self.field(expr.id, operand, field)
    }

    /// A loop variable hides all longer names that begin with it.
    fn variable_with_points(&self, name: &str) -> Option<Type> {
        let at = self.scope.iter().rposition(|(known, _)| known == name)?;
        let (first, _) = name.split_once('.')?;
        let hidden = self.scope[at..].iter().any(|(later, _)| later == first);
        (!hidden).then(|| self.scope[at].1.clone())
    }

    fn structure(&mut self, id: Id, structure: &Structure) -> Type {
        let name = structure.name.strip_prefix('.').unwrap_or(&structure.name);
        if !self.dialect.patches || !patches::is_type(name) {
            if library::type_named(name).is_none() {
                return self.undeclared(id, &structure.name);
            }
            self.issue(id, format!("'{name}' is not a message type"));
            return Type::Error;
        }
        for member in &structure.members {
            let given = self.element(&member.value, member.optional);
            let Some(wanted) = patches::member(name, &member.name) else {
                self.issue(member.id, format!("undefined field '{}'", member.name));
                continue;
            };
            if !self.bindings.fits(&wanted, &given) {
                let given = self.now(&given);
                let why = format!(
                    "expected type of field '{}' is '{wanted}' but provided type is '{given}'",
                    member.name
                );
                self.issue(member.id, why);
            }
        }
        Type::Built(name.into())
    }

    fn overloads(&self, function: &str) -> Option<&'static [Overload]> {
        if library::is_newer(function, self.dialect.oldest) {
            return None;
        }
        library::overloads(function).filter(|_| self.dialect.patches || function != patches::ESCAPE)
    }

    fn field(&mut self, id: Id, operand: &Expr, field: &str) -> Type {
        let operand = self.expr(operand);
        let operand = self.now(&operand);
        let (target, optional) = operand.unwrap_optional();
        let found = match target {
            Type::Map(both) => both.1.clone(),
            Type::Object(declared) => match declared.field_or_word(field) {
                Some(field) => Declared::type_of(field),
                None => {
                    self.issue(id, format!("undefined field '{field}'"));
                    Type::Error
                }
            },
            Type::Unknown(_) => {
                self.bindings.fits(&Type::Dyn, target);
                Type::Dyn
            }
            Type::Dyn | Type::Error => Type::Dyn,
            other => {
                self.issue(id, format!("type '{other}' does not support field selection"));
                Type::Dyn
            }
        };
        if optional { Type::optional(found) } else { found }
    }

    /// The type of an item or value. After a `?` it must be optional.
    fn element(&mut self, value: &Expr, optional: bool) -> Type {
        let type_ = self.expr(value);
        if !optional {
            return type_;
        }
        let type_ = self.now(&type_);
        let (inner, was_optional) = type_.unwrap_optional();
        if !was_optional && !inner.is_dyn() {
            self.mismatch(value.id, &Type::optional(inner.clone()), inner);
        }
        inner.clone()
    }

    fn mismatch(&mut self, id: Id, expected: &Type, found: &Type) {
        let (expected, found) = (self.now(expected), self.now(found));
        self.issue(id, format!("expected type '{expected}' but found '{found}'"));
    }

    /// The common type of both. Mixed types give `dyn`.
    fn join(&mut self, before: Option<Type>, new: Type) -> Type {
        match before {
            None => new,
            Some(before) if !self.bindings.fits(&before, &new) => Type::Dyn,
            Some(before) if is_less_specific(&before, &new) => before,
            Some(_) => new,
        }
    }

    fn fold(&mut self, fold: &Fold) -> Type {
        let range = self.expr(&fold.range);
        let range = self.now(&range);
        let gathered = self.expr(&fold.init);
        let two = fold.var2.is_some();
        let (first, second) = match &range {
            Type::List(item) if two => (Type::Int, (**item).clone()),
            Type::List(item) => ((**item).clone(), Type::Dyn),
            Type::Map(both) => (both.0.clone(), both.1.clone()),
            Type::Dyn | Type::Error | Type::Unknown(_) => {
                self.bindings.fits(&Type::Dyn, &range);
                (Type::Dyn, Type::Dyn)
            }
            other => {
                let why = "cannot be range of a comprehension (must be list, map, or dynamic)";
                self.issue(fold.range.id, format!("expression of type '{other}' {why}"));
                (Type::Error, Type::Error)
            }
        };
        self.within(vec![(GATHERED.to_owned(), gathered.clone())], |checker| {
            let mut variables = vec![(fold.var.clone(), first)];
            variables.extend(fold.var2.clone().map(|name| (name, second)));
            checker.within(variables, |checker| {
                let condition = checker.expr(&fold.condition);
                checker.assert(fold.condition.id, &Type::Bool, &condition);
                let step = checker.expr(&fold.step);
                checker.assert(fold.step.id, &gathered, &step);
            });
            let result = checker.expr(&fold.result);
            checker.now(&result)
        })
    }

    fn assert(&mut self, id: Id, expected: &Type, found: &Type) {
        if !self.bindings.fits(expected, found) {
            self.mismatch(id, expected, found);
        }
    }

    fn opt_map(&mut self, expr: &Expr, map: &OptMap) -> Type {
        let target = self.expr(&map.target);
        let inner = self.bindings.fresh();
        if !self.bindings.fits(&target, &Type::optional(inner.clone())) {
            let target = self.now(&target);
            let why = format!("found no matching overload for 'hasValue' applied to '{target}.()'");
            self.issue(expr.id, why);
            return Type::Error;
        }
        let body = self.within(vec![(map.var.clone(), inner)], |checker| checker.expr(&map.body));
        if !map.flat {
            return Type::optional(body);
        }
        let any = Type::optional(self.bindings.fresh());
        if !self.bindings.fits(&body, &any) {
            let (body, any) = (self.now(&body), self.bindings.resolve(&any, true));
            let why = format!("found no matching overload for '_?_:_' applied to '(bool, {body}, {any})'");
            self.issue(expr.id, why);
        }
        body
    }

    fn call(&mut self, expr: &Expr, call: &Call) -> Type {
        let function = call.function.as_str();
        if function == "_?._" {
            let field = call.args[1].as_text().unwrap_or_default();
            self.checked.types[call.args[1].id] = Type::String;
            let found = self.field(expr.id, &call.args[0], field);
            let (inner, _) = found.unwrap_optional();
            return Type::optional(inner.clone());
        }
        let mut types: Vec<Type> = call.args.iter().map(|arg| self.expr(arg)).collect();
        let Some(target) = &call.target else {
            let plain = function.strip_prefix('.').unwrap_or(function);
            return match self.overloads(plain) {
                Some(overloads) => self.resolve(expr, call, plain, overloads, types, false),
                None => self.undeclared(expr.id, function),
            };
        };
        if let Some(prefix) = target.qualified_name() {
            let whole = format!("{}.{function}", prefix.strip_prefix('.').unwrap_or(&prefix));
            if let Some(overloads) = self.overloads(&whole) {
                self.checked.names[expr.id] = Some(Name::Function(whole.clone()));
                return self.resolve(expr, call, &whole, overloads, types, false);
            }
        }
        types.insert(0, self.expr(target));
        match self.overloads(function) {
            Some(overloads) => self.resolve(expr, call, function, overloads, types, true),
            None => self.undeclared(expr.id, function),
        }
    }

    fn resolve(
        &mut self,
        expr: &Expr,
        call: &Call,
        function: &str,
        overloads: &'static [Overload],
        args: Vec<Type>,
        member: bool,
    ) -> Type {
        if matches!(function, "_&&_" | "_||_") {
            for (arg, type_) in call.args.iter().zip(&args) {
                self.assert(arg.id, &Type::Bool, type_);
            }
            self.checked.overloads[expr.id] = vec![&overloads[0]];
            return Type::Bool;
        }
        let mut found: Option<Type> = None;
        for overload in overloads.iter().filter(|overload| overload.member == member) {
            if overload.args.len() != args.len()
                || overload.id == "member_sign" && !self.dialect.own_spellings
            {
                continue;
            }
            let mut letters: Vec<(char, Type)> = Vec::new();
            let bindings = &mut self.bindings;
            let mut of = |letter: char| match letters.iter().find(|(known, _)| *known == letter) {
                Some((_, type_)) => type_.clone(),
                None => {
                    let type_ = bindings.fresh();
                    letters.push((letter, type_.clone()));
                    type_
                }
            };
            let wanted: Vec<Type> = overload.args.iter().map(|type_| instantiate(type_, &mut of)).collect();
            let result = instantiate(&overload.result, &mut of);
            if !self.bindings.fit_all(args.iter().zip(&wanted)) {
                continue;
            }
            self.checked.overloads[expr.id].push(overload);
            let result = self.now(&result);
            found = Some(match found {
                None => result,
                Some(before) if before.is_dyn() || before.is_same(&result) => before,
                Some(_) => Type::Dyn,
            });
        }
        if let Some(found) = found {
            return found;
        }
        let mut texts = args.iter().map(|type_| self.bindings.resolve(type_, true).to_string());
        let target = if member { texts.next().map(|target| format!("{target}.")) } else { None };
        let signature = format!("{}({})", target.unwrap_or_default(), texts.collect::<Vec<_>>().join(", "));
        self.issue(expr.id, format!("found no matching overload for '{function}' applied to '{signature}'"));
        Type::Error
    }
}

fn of_literal(literal: &Literal) -> Type {
    match literal {
        Literal::Null => Type::Null,
        Literal::Bool(_) => Type::Bool,
        Literal::Int(_) => Type::Int,
        Literal::Uint(_) => Type::Uint,
        Literal::Double(_) => Type::Double,
        Literal::Text(_) => Type::String,
        Literal::Bytes(_) => Type::Bytes,
    }
}
