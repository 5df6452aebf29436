//! Macros, which are calls that the parser replaces by other expressions: `has`, loops, bindings.

use super::Parser;
use crate::ast::{Call, Expr, Fold, GATHERED, Item, Kind, Literal, OptMap};
use crate::issues::Issue;

type Parse<T> = Result<T, Issue>;

/// `name(args)`
pub(crate) fn call(parser: &mut Parser<'_>, at: usize, name: &str, mut args: Vec<Expr>) -> Parse<Expr> {
    if name != "has" || args.len() != 1 {
        return parser.call(at, name, args);
    }
    match args.remove(0) {
        Expr { kind: Kind::Select(operand, field), .. } => parser.make(at, Kind::Test(operand, field)),
        other => Err(Issue::new(parser.place(other.id), "invalid argument to has() macro")),
    }
}

/// `target.name(args)`
pub(crate) fn member_call(
    parser: &mut Parser<'_>,
    at: usize,
    name: &str,
    target: Expr,
    args: Vec<Expr>,
) -> Parse<Expr> {
    let is_cel = parser.dialect.bindings && matches!(&target.kind, Kind::Ident(name) if name == "cel");
    let mut expander = Expander { parser, at };
    match (name, args.len()) {
        ("all" | "exists" | "exists_one", 2 | 3) | ("existsOne", 3) => {
            expander.quantifier(name, target, args)
        }
        ("existsOne", 2) if expander.parser.dialect.own_spellings => expander.quantifier(name, target, args),
        ("map", 2 | 3) => expander.map(target, args),
        ("filter", 2) => expander.filter(target, args),
        ("transformList" | "transformMap" | "transformMapEntry", 3 | 4) => {
            expander.transform(name, target, args)
        }
        ("optMap" | "optFlatMap", 2) => {
            let flat = name == "optFlatMap";
            let (var, mut rest) =
                expander.named(args, &format!("{name}() variable name must be a simple identifier"))?;
            let body = rest.remove(0);
            expander.make(Kind::OptMap(Box::new(OptMap { target, var, body, flat })))
        }
        ("bind", 3) if is_cel => {
            let (var, mut rest) =
                expander.named(args, "cel.bind() variable names must be simple identifiers")?;
            let (init, body) = (rest.remove(0), rest.remove(0));
            expander.make(Kind::Bind(var, Box::new(init), Box::new(body)))
        }
        ("sortBy", 2) if !crate::library::is_newer(name, expander.parser.dialect.oldest) => {
            expander.sort_by(target, args)
        }
        _ => {
            let call = Call { function: name.to_owned(), target: Some(Box::new(target)), args };
            expander.make(Kind::Call(call))
        }
    }
}

/// Builds the replacement at the position of the macro.
struct Expander<'a, 'b> {
    parser: &'a mut Parser<'b>,
    at: usize,
}

const NO_IDENTIFIER: &str = "argument is not an identifier";
const NO_SIMPLE_NAME: &str = "argument must be a simple name";

impl Expander<'_, '_> {
    fn make(&mut self, kind: Kind) -> Parse<Expr> {
        self.parser.make(self.at, kind)
    }

    fn call(&mut self, function: &str, args: Vec<Expr>) -> Parse<Expr> {
        self.parser.call(self.at, function, args)
    }

    fn literal(&mut self, literal: Literal) -> Parse<Expr> {
        self.make(Kind::Literal(literal))
    }

    fn gathered(&mut self) -> Parse<Expr> {
        self.make(Kind::Ident(GATHERED.to_owned()))
    }

    /// The first argument as a variable name, and the other arguments.
    fn named(&mut self, mut args: Vec<Expr>, why: &str) -> Parse<(String, Vec<Expr>)> {
        let first = args.remove(0);
        let at = self.parser.place(first.id);
        match first.kind {
            Kind::Ident(name) if name == "__result__" => {
                Err(Issue::new(at, "iteration variable overwrites accumulator variable"))
            }
            Kind::Ident(name) => Ok((name, args)),
            _ => Err(Issue::new(at, why)),
        }
    }

    /// One or two variable names, and the other arguments.
    fn variables(
        &mut self,
        args: Vec<Expr>,
        two: bool,
        why: &str,
    ) -> Parse<(String, Option<String>, Vec<Expr>)> {
        let (var, rest) = self.named(args, why)?;
        if !two {
            return Ok((var, None, rest));
        }
        let at = self.parser.place(rest[0].id);
        let (var2, rest) = self.named(rest, why)?;
        if var == var2 {
            return Err(Issue::new(at, format!("duplicate variable name: {var}")));
        }
        Ok((var, Some(var2), rest))
    }

    fn quantifier(&mut self, name: &str, range: Expr, args: Vec<Expr>) -> Parse<Expr> {
        let two = args.len() == 3;
        let (var, var2, mut rest) = self.variables(args, two, NO_SIMPLE_NAME)?;
        let predicate = rest.remove(0);
        let before = self.gathered()?;
        let watched = self.gathered()?;
        let (init, condition, step, result) = match name {
            "all" => {
                let condition = self.call("@not_strictly_false", vec![watched])?;
                let step = self.call("_&&_", vec![before, predicate])?;
                (Literal::Bool(true), condition, step, self.gathered()?)
            }
            "exists" => {
                let not_yet = self.call("!_", vec![watched])?;
                let condition = self.call("@not_strictly_false", vec![not_yet])?;
                let step = self.call("_||_", vec![before, predicate])?;
                (Literal::Bool(false), condition, step, self.gathered()?)
            }
            _ => {
                let one = self.literal(Literal::Int(1))?;
                let more = self.call("_+_", vec![before, one])?;
                let step = self.call("_?_:_", vec![predicate, more, watched])?;
                let (count, one) = (self.gathered()?, self.literal(Literal::Int(1))?);
                let result = self.call("_==_", vec![count, one])?;
                (Literal::Int(0), self.literal(Literal::Bool(true))?, step, result)
            }
        };
        let init = self.literal(init)?;
        self.make(Kind::Fold(Box::new(Fold { range, var, var2, init, condition, step, result })))
    }

    fn map(&mut self, range: Expr, args: Vec<Expr>) -> Parse<Expr> {
        let (var, _, mut rest) = self.variables(args, false, NO_IDENTIFIER)?;
        let value = rest.pop();
        self.gather_list(range, var, None, rest.pop(), value)
    }

    fn filter(&mut self, range: Expr, args: Vec<Expr>) -> Parse<Expr> {
        let (var, _, mut rest) = self.variables(args, false, NO_IDENTIFIER)?;
        let value = self.make(Kind::Ident(var.clone()))?;
        self.gather_list(range, var, None, rest.pop(), Some(value))
    }

    fn gather_list(
        &mut self,
        range: Expr,
        var: String,
        var2: Option<String>,
        filter: Option<Expr>,
        value: Option<Expr>,
    ) -> Parse<Expr> {
        let items = value.into_iter().map(|value| Item { value, optional: false }).collect();
        let (before, new) = (self.gathered()?, self.make(Kind::List(items))?);
        let step = self.call("_+_", vec![before, new])?;
        let init = self.make(Kind::List(Vec::new()))?;
        self.gather(range, var, var2, init, filter, step)
    }

    fn gather(
        &mut self,
        range: Expr,
        var: String,
        var2: Option<String>,
        init: Expr,
        filter: Option<Expr>,
        mut step: Expr,
    ) -> Parse<Expr> {
        if let Some(filter) = filter {
            let unchanged = self.gathered()?;
            step = self.call("_?_:_", vec![filter, step, unchanged])?;
        }
        let (condition, result) = (self.literal(Literal::Bool(true))?, self.gathered()?);
        self.make(Kind::Fold(Box::new(Fold { range, var, var2, init, condition, step, result })))
    }

    fn transform(&mut self, name: &str, range: Expr, args: Vec<Expr>) -> Parse<Expr> {
        let (var, var2, mut rest) = self.variables(args, true, NO_SIMPLE_NAME)?;
        let (value, filter) = (rest.pop(), rest.pop());
        if name == "transformList" {
            return self.gather_list(range, var, var2, filter, value);
        }
        let mut args = vec![self.gathered()?];
        if name == "transformMap" {
            args.push(self.make(Kind::Ident(var.clone()))?);
        }
        args.extend(value);
        let step = self.call("cel.@mapInsert", args)?;
        let init = self.make(Kind::Map(Vec::new()))?;
        self.gather(range, var, var2, init, filter, step)
    }

    /// Computes the key of each item once, then sorts the items by key.
    fn sort_by(&mut self, target: Expr, args: Vec<Expr>) -> Parse<Expr> {
        const INPUT: &str = "@__sortBy_input__";
        if matches!(target.kind, Kind::Literal(_) | Kind::Map(_) | Kind::Struct(_)) {
            let why =
                "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
            return Err(Issue::new(self.parser.place(target.id), why));
        }
        let (range, list) =
            (self.make(Kind::Ident(INPUT.to_owned()))?, self.make(Kind::Ident(INPUT.to_owned()))?);
        let keys = self.map(range, args)?;
        let sorted = Call {
            function: "@sortByAssociatedKeys".to_owned(),
            target: Some(Box::new(list)),
            args: vec![keys],
        };
        let sorted = self.make(Kind::Call(sorted))?;
        self.make(Kind::Bind(INPUT.to_owned(), Box::new(target), Box::new(sorted)))
    }
}
