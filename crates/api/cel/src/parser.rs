//! Parses tokens into a syntax tree.
//!
//! Parsing ends at the first error. Error texts are those of upstream's generated parser. `DEPTH_MAX` limits the
//! nesting during parsing and in the finished tree.

mod macros;

use crate::ast::{Call, Dialect, Entry, Expr, Id, Item, Kind, Literal, Member, Structure};
use crate::declare::is_reserved;
use crate::issues::Issue;
use crate::lexer::{Placed, Token, tokens};

/// Deepest nesting of an expression.
pub(crate) const DEPTH_MAX: usize = 250;
/// Longest expression, in characters.
const LENGTH_MAX: usize = 100_000;

const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ARGUMENT: &str = "{'[', '{', '(', ')', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ITEM: &str = "{'[', ']', '{', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ENTRY: &str = "{'[', '{', '}', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
/// Tokens that may follow an operand.
const OPERATORS: &[&str] =
    &["||", "&&", "<", "<=", ">=", ">", "==", "!=", "in", "+", "-", "*", "/", "%", "?", ".", "["];

/// A syntax tree, with the positions of its parts in the text.
#[derive(Debug)]
pub(crate) struct Parsed {
    pub(crate) root: Expr,
    /// Offset in bytes of each expression, by its id
    pub(crate) places: Vec<usize>,
}

pub(crate) fn parse(source: &str, dialect: Dialect) -> Result<Parsed, Issue> {
    let length = source.chars().count();
    if length > LENGTH_MAX {
        let message = format!("expression code point size exceeds limit: size: {length}, limit {LENGTH_MAX}");
        return Err(Issue { at: None, message });
    }
    let tokens = tokens(source)?;
    let mut parser =
        Parser { source, dialect, tokens, next: 0, nesting: 0, open: Vec::new(), places: Vec::new() };
    let root = parser.expr()?;
    match parser.peek().token {
        Token::End => Ok(Parsed { root, places: parser.places }),
        _ => {
            let Placed { at, end, .. } = *parser.peek();
            let word = if parser.tokens.len() == parser.next + 2 { "extraneous" } else { "mismatched" };
            let text = &source[at..end];
            Err(Issue::new(at, format!("Syntax error: {word} input '{text}' expecting <EOF>")))
        }
    }
}

pub(crate) struct Parser<'a> {
    source: &'a str,
    dialect: Dialect,
    /// The last token marks the end.
    tokens: Vec<Placed>,
    next: usize,
    nesting: usize,
    /// Tokens that may follow the enclosing expressions
    open: Vec<&'static [&'static str]>,
    places: Vec<usize>,
}

type Parse<T> = Result<T, Issue>;

impl Parser<'_> {
    fn peek(&self) -> &Placed {
        &self.tokens[self.next]
    }

    fn is(&self, sign: &str) -> bool {
        matches!(&self.peek().token, Token::Sign(next) if *next == sign)
    }

    /// If the next token is one of these signs, consumes it and returns its position.
    fn eat(&mut self, signs: &[&'static str]) -> Option<(&'static str, usize)> {
        let at = self.peek().at;
        let Token::Sign(sign) = self.peek().token else { return None };
        if !signs.contains(&sign) {
            return None;
        }
        self.next += 1;
        Some((sign, at))
    }

    /// The next token as shown in errors.
    fn shown(&self) -> (usize, &str) {
        let Placed { at, end, .. } = *self.peek();
        (at, if at == end { "<EOF>" } else { &self.source[at..end] })
    }

    /// The error for an unexpected token. If `fits` accepts the token after it, the error says that there is one token
    /// too many.
    fn wrong(&self, expecting: &str, fits: impl Fn(&Token) -> bool) -> Issue {
        let (at, text) = self.shown();
        let extra = self.tokens.get(self.next + 1).is_some_and(|after| fits(&after.token));
        let word = if extra { "extraneous" } else { "mismatched" };
        Issue::new(at, format!("Syntax error: {word} input '{text}' expecting {expecting}"))
    }

    /// The error for a point without a name after it.
    fn nameless(&self, point: usize) -> Issue {
        let Placed { at, end, .. } = *self.peek();
        Issue::new(at, format!("Syntax error: no viable alternative at input '{}'", &self.source[point..end]))
    }

    /// Whether the next token may follow this sign.
    fn may_follow(&self, sign: &str) -> bool {
        let next = &self.peek().token;
        match (sign, next, self.open.last()) {
            (":", next, _) => is_start(next),
            (_, Token::End, around) => around.is_none(),
            (_, Token::Sign(next), around) => {
                OPERATORS.contains(next) || around.is_some_and(|closing| closing.contains(next))
            }
            _ => false,
        }
    }

    /// Parses an expression up to the token `closing`.
    fn within<T>(
        &mut self,
        closing: &'static [&'static str],
        parse: impl FnOnce(&mut Self) -> Parse<T>,
    ) -> Parse<T> {
        self.open.push(closing);
        let parsed = parse(self);
        self.open.pop();
        parsed
    }

    fn expect(&mut self, sign: &'static str) -> Parse<usize> {
        if let Some((_, at)) = self.eat(&[sign]) {
            return Ok(at);
        }
        let is_sign = |token: &Token| *token == Token::Sign(sign);
        let extra = self.tokens.get(self.next + 1).is_some_and(|after| is_sign(&after.token));
        if !extra && self.may_follow(sign) {
            let (at, text) = self.shown();
            return Err(Issue::new(at, format!("Syntax error: missing '{sign}' at '{text}'")));
        }
        Err(self.wrong(&format!("'{sign}'"), is_sign))
    }

    pub(crate) fn id(&mut self, at: usize) -> Id {
        self.places.push(at);
        self.places.len() - 1
    }

    pub(crate) fn place(&self, id: Id) -> usize {
        self.places[id]
    }

    pub(crate) fn make(&mut self, at: usize, kind: Kind) -> Parse<Expr> {
        let mut expr = Expr { id: self.id(at), kind, depth: 1 };
        expr.depth += expr.children().into_iter().map(|child| child.depth).max().unwrap_or(0);
        if expr.depth > DEPTH_MAX {
            return Err(Issue { at: None, message: "max recursion depth exceeded".to_owned() });
        }
        Ok(expr)
    }

    pub(crate) fn call(&mut self, at: usize, function: &str, args: Vec<Expr>) -> Parse<Expr> {
        self.make(at, Kind::Call(Call { function: function.to_owned(), target: None, args }))
    }

    fn expr(&mut self) -> Parse<Expr> {
        self.nesting += 1;
        if self.nesting > DEPTH_MAX {
            let message = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(Issue { at: None, message });
        }
        let condition = self.either()?;
        let expr = match self.eat(&["?"]) {
            None => condition,
            Some((_, at)) => {
                let yes = self.within(&[":"], Parser::either)?;
                self.expect(":")?;
                let no = self.expr()?;
                self.call(at, "_?_:_", vec![condition, yes, no])?
            }
        };
        self.nesting -= 1;
        Ok(expr)
    }

    fn either(&mut self) -> Parse<Expr> {
        self.terms("||", "_||_", Parser::both)
    }

    fn both(&mut self) -> Parse<Expr> {
        self.terms("&&", "_&&_", Parser::relation)
    }

    /// Parses any number of terms, joined by one logical operator.
    fn terms(&mut self, sign: &'static str, name: &str, term: fn(&mut Self) -> Parse<Expr>) -> Parse<Expr> {
        let mut terms = vec![term(self)?];
        let mut place = None;
        while let Some((_, at)) = self.eat(&[sign]) {
            place.get_or_insert(at);
            terms.push(term(self)?);
        }
        match (place, terms.pop()) {
            (None, Some(only)) => Ok(only),
            (place, last) => {
                terms.extend(last);
                self.call(place.unwrap_or_default(), name, terms)
            }
        }
    }

    fn relation(&mut self) -> Parse<Expr> {
        const SIGNS: &[(&str, &str)] = &[
            ("<", "_<_"),
            ("<=", "_<=_"),
            (">=", "_>=_"),
            (">", "_>_"),
            ("==", "_==_"),
            ("!=", "_!=_"),
            ("in", "@in"),
        ];
        self.chain(SIGNS, Parser::sum)
    }

    fn sum(&mut self) -> Parse<Expr> {
        self.chain(&[("+", "_+_"), ("-", "_-_")], Parser::product)
    }

    fn product(&mut self) -> Parse<Expr> {
        self.chain(&[("*", "_*_"), ("/", "_/_"), ("%", "_%_")], Parser::unary)
    }

    fn chain(
        &mut self,
        signs: &[(&'static str, &str)],
        operand: fn(&mut Self) -> Parse<Expr>,
    ) -> Parse<Expr> {
        let known: Vec<&'static str> = signs.iter().map(|(sign, _)| *sign).collect();
        let mut left = operand(self)?;
        while let Some((sign, at)) = self.eat(&known) {
            let right = operand(self)?;
            let name = signs.iter().find(|(other, _)| *other == sign).map_or("", |(_, name)| name);
            left = self.call(at, name, vec![left, right])?;
        }
        Ok(left)
    }

    fn unary(&mut self) -> Parse<Expr> {
        let Some((sign, at)) = self.eat(&["!", "-"]) else { return self.member(None) };
        let sign = if sign == "!" { ["!", "!_"] } else { ["-", "-_"] };
        if sign[0] == "-" && self.is_number() {
            return self.member(Some(at));
        }
        let mut count = 1;
        while self.eat(&sign[..1]).is_some() {
            count += 1;
        }
        let operand = self.member(None)?;
        if count % 2 == 0 {
            return Ok(operand);
        }
        self.call(at, sign[1], vec![operand])
    }

    fn is_number(&self) -> bool {
        matches!(
            self.peek().token,
            Token::Literal(Literal::Int(_) | Literal::Double(_))
                | Token::MinusNeeded
                | Token::TooLarge("int" | "double")
        )
    }

    /// Parses an operand with the fields, calls and indexes after it. `minus` is the position of a sign before a
    /// number.
    fn member(&mut self, minus: Option<usize>) -> Parse<Expr> {
        let mut operand = self.primary(minus)?;
        loop {
            if let Some((_, at)) = self.eat(&["."]) {
                let optional = self.eat(&["?"]).is_some();
                let name_at = self.peek().at;
                let name = match &self.peek().token {
                    Token::Ident(name) => name.clone(),
                    Token::Quoted(_) => return Err(Issue::new(name_at, "unsupported syntax: '`'")),
                    Token::Literal(Literal::Bool(_) | Literal::Null) | Token::Sign("in") => {
                        return Err(self.wrong("IDENTIFIER", |after| matches!(after, Token::Ident(_))));
                    }
                    _ => return Err(self.nameless(at)),
                };
                self.next += 1;
                if optional {
                    let field = self.make(name_at, Kind::Literal(Literal::Text(name)))?;
                    operand = self.call(at, "_?._", vec![operand, field])?;
                } else if self.is("(") {
                    let at = self.expect("(")?;
                    let args = self.args()?;
                    operand = macros::member_call(self, at, &name, operand, args)?;
                } else {
                    operand = self.make(at, Kind::Select(Box::new(operand), name))?;
                }
            } else if let Some((_, at)) = self.eat(&["["]) {
                let function = if self.eat(&["?"]).is_some() { "_[?_]" } else { "_[_]" };
                let index = self.within(&["]"], Parser::expr)?;
                self.expect("]")?;
                operand = self.call(at, function, vec![operand, index])?;
            } else {
                return Ok(operand);
            }
        }
    }

    fn args(&mut self) -> Parse<Vec<Expr>> {
        let mut args = Vec::new();
        if self.eat(&[")"]).is_some() {
            return Ok(args);
        }
        if !is_start(&self.peek().token) {
            return Err(self.wrong(ARGUMENT, |after| is_start(after) || *after == Token::Sign(")")));
        }
        loop {
            args.push(self.within(&[")", ","], Parser::expr)?);
            if self.eat(&[","]).is_none() {
                self.expect(")")?;
                return Ok(args);
            }
        }
    }

    fn primary(&mut self, minus: Option<usize>) -> Parse<Expr> {
        let Placed { token, at, .. } = self.peek().clone();
        let place = minus.unwrap_or(at);
        match token {
            Token::Literal(literal) => {
                self.next += 1;
                let literal = match literal {
                    Literal::Int(number) if minus.is_some() => Literal::Int(-number),
                    Literal::Double(number) if minus.is_some() => Literal::Double(-number),
                    literal => literal,
                };
                self.make(place, Kind::Literal(literal))
            }
            Token::MinusNeeded if minus.is_some() => {
                self.next += 1;
                self.make(place, Kind::Literal(Literal::Int(i64::MIN)))
            }
            Token::MinusNeeded => Err(Issue::new(at, "invalid int literal")),
            Token::TooLarge(type_) => Err(Issue::new(place, format!("invalid {type_} literal"))),
            Token::Sign("(") => {
                self.next += 1;
                let inner = self.within(&[")"], Parser::expr)?;
                self.expect(")")?;
                Ok(inner)
            }
            Token::Sign("[") => self.list(),
            Token::Sign("{") => self.map(),
            Token::Sign(".") => {
                self.next += 1;
                self.name(".")
            }
            Token::Ident(_) => self.name(""),
            _ => Err(self.wrong(OPERAND, is_start)),
        }
    }

    /// Parses a variable, a call, or the name of a type to build.
    fn name(&mut self, dot: &str) -> Parse<Expr> {
        let at = self.peek().at;
        let Token::Ident(name) = self.peek().token.clone() else {
            return Err(self.nameless(self.tokens[self.next.saturating_sub(1)].at));
        };
        if is_reserved(&name) {
            return Err(Issue::new(at, format!("reserved identifier: {name}")));
        }
        self.next += 1;
        let name = format!("{dot}{name}");
        if self.is("(") {
            let at = self.expect("(")?;
            let args = self.args()?;
            return macros::call(self, at, &name, args);
        }
        match self.type_to_build(&name) {
            Some(type_name) => self.structure(type_name),
            None => self.make(at, Kind::Ident(name)),
        }
    }

    /// Parses the members of a value after the name of its type.
    fn structure(&mut self, name: String) -> Parse<Expr> {
        let at = self.expect("{")?;
        let mut members = Vec::new();
        while self.eat(&["}"]).is_none() {
            let optional = self.eat(&["?"]).is_some();
            let member = match &self.peek().token {
                Token::Ident(member) => member.clone(),
                Token::Quoted(_) => return Err(Issue::new(self.peek().at, "unsupported syntax: '`'")),
                _ => return Err(self.wrong("{'}', ',', '?', IDENTIFIER, ESC_IDENTIFIER}", |_| false)),
            };
            self.next += 1;
            let colon = self.expect(":")?;
            let id = self.id(colon);
            let value = self.within(&["}", ","], Parser::expr)?;
            members.push(Member { id, name: member, value, optional });
            if self.eat(&[","]).is_none() && !self.is("}") {
                return Err(self.wrong("{'}', ','}", |after| matches!(after, Token::Sign("}" | ","))));
            }
        }
        self.make(at, Kind::Struct(Box::new(Structure { name, members })))
    }

    /// Consumes the type name `a.b.C`, but only if a brace follows.
    fn type_to_build(&mut self, first: &str) -> Option<String> {
        let mut name = first.to_owned();
        let mut next = self.next;
        while let (Token::Sign("."), Some(Token::Ident(part))) =
            (&self.tokens[next].token, self.tokens.get(next + 1).map(|placed| &placed.token))
        {
            name = format!("{name}.{part}");
            next += 2;
        }
        if self.tokens[next].token != Token::Sign("{") {
            return None;
        }
        self.next = next;
        Some(name)
    }

    fn list(&mut self) -> Parse<Expr> {
        let at = self.expect("[")?;
        let mut items = Vec::new();
        if self.eat(&[","]).is_some() {
            self.expect("]")?;
            return self.make(at, Kind::List(items));
        }
        if !is_start(&self.peek().token) && !self.is("]") && !self.is("?") {
            return Err(
                self.wrong(ITEM, |after| is_start(after) || matches!(after, Token::Sign("]" | "," | "?")))
            );
        }
        while self.eat(&["]"]).is_none() {
            if !items.is_empty() && !is_start(&self.peek().token) && !self.is("?") {
                self.expect("]")?;
            }
            let optional = self.eat(&["?"]).is_some();
            items.push(Item { value: self.within(&["]", ","], Parser::expr)?, optional });
            if self.eat(&[","]).is_none() && !self.is("]") {
                return Err(self.wrong("{']', ','}", |after| matches!(after, Token::Sign("]" | ","))));
            }
        }
        self.make(at, Kind::List(items))
    }

    fn map(&mut self) -> Parse<Expr> {
        let at = self.expect("{")?;
        let mut entries = Vec::new();
        if !is_start(&self.peek().token) && !self.is("}") && !self.is("?") {
            return Err(
                self.wrong(ENTRY, |after| is_start(after) || matches!(after, Token::Sign("}" | "," | "?")))
            );
        }
        while self.eat(&["}"]).is_none() {
            let optional = self.eat(&["?"]).is_some();
            let key = self.within(&[":"], Parser::expr)?;
            self.expect(":")?;
            entries.push(Entry { key, value: self.within(&["}", ","], Parser::expr)?, optional });
            if self.eat(&[","]).is_none() && !self.is("}") {
                return Err(self.wrong("{'}', ','}", |after| matches!(after, Token::Sign("}" | ","))));
            }
        }
        self.make(at, Kind::Map(entries))
    }
}

/// Whether an expression can begin with this token.
fn is_start(token: &Token) -> bool {
    match token {
        Token::Sign(sign) => matches!(*sign, "[" | "{" | "(" | "." | "-" | "!"),
        Token::Quoted(_) | Token::End => false,
        _ => true,
    }
}
