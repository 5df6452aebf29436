//! Finds constants that fail in every run: lists of mixed types, invalid durations, and templates that do not match
//! their values. Expressions with such constants are refused.

use apimachinery::duration;
use apimachinery::pattern::Pattern;

use crate::ast::{Call, Entry, Expr, Id, Item, Kind, Literal};
use crate::checker::Checked;
use crate::issues::Issue;
use crate::library;
use crate::parser::Parsed;
use crate::types::Type;
use crate::value::{Timestamp, parse_timestamp};

pub(crate) fn check(parsed: &Parsed, checked: &Checked) -> Vec<Issue> {
    let mut walk = Walk { parsed, checked, issues: Vec::new() };
    walk.expr(&parsed.root, false);
    walk.issues
}

struct Walk<'a> {
    parsed: &'a Parsed,
    checked: &'a Checked,
    issues: Vec<Issue>,
}

impl Walk<'_> {
    fn issue(&mut self, id: Id, message: String) {
        self.issues.push(Issue::new(self.parsed.places[id], message));
    }

    /// `mixed`: lists and maps may contain several types, for example the arguments of a template.
    fn expr(&mut self, expr: &Expr, mut mixed: bool) {
        match &expr.kind {
            Kind::List(items) if !mixed => self.list(items),
            Kind::Map(entries) if !mixed => self.map(entries),
            Kind::Call(call) => {
                self.argument(call);
                if call.function == "format" {
                    mixed = true;
                    self.template(expr, call);
                }
            }
            _ => {}
        }
        expr.children().into_iter().for_each(|child| self.expr(child, mixed));
    }

    fn type_(&self, id: Id, optional: bool) -> Type {
        let type_ = &self.checked.types[id];
        if optional { type_.unwrap_optional().0.clone() } else { type_.clone() }
    }

    /// Checks that a value has the type of the first one.
    fn same(&mut self, id: Id, first: &Option<Type>, type_: &Type) -> bool {
        let Some(first) = first.as_ref().filter(|first| !first.is_same(type_)) else { return true };
        self.issue(id, format!("expected type '{first}' but found '{type_}'"));
        false
    }

    fn list(&mut self, items: &[Item]) {
        let mut first = None;
        for item in items {
            let type_ = self.type_(item.value.id, item.optional);
            if !self.same(item.value.id, &first, &type_) {
                return;
            }
            first.get_or_insert(type_);
        }
    }

    fn map(&mut self, entries: &[Entry]) {
        let (mut first_key, mut first_value) = (None, None);
        for entry in entries {
            let key = self.type_(entry.key.id, false);
            let value = self.type_(entry.value.id, entry.optional);
            self.same(entry.key.id, &first_key, &key);
            self.same(entry.value.id, &first_value, &value);
            first_key.get_or_insert(key);
            first_value.get_or_insert(value);
        }
    }

    fn argument(&mut self, call: &Call) {
        let Some(Expr { id, kind: Kind::Literal(literal), .. }) = call.args.first() else { return };
        let function = call.function.as_str();
        let fine = match (function, literal) {
            ("duration", Literal::Text(text)) => duration::parse(text).is_some(),
            ("timestamp", Literal::Text(text)) => parse_timestamp(text).is_some(),
            ("timestamp", Literal::Int(seconds)) => Timestamp::from_seconds(*seconds).is_some(),
            ("matches", Literal::Text(text)) => Pattern::new(text).is_ok(),
            _ => true,
        };
        if !fine {
            self.issue(*id, format!("invalid {function} argument"));
        }
    }

    /// `'…'.format([…])`
    fn template(&mut self, expr: &Expr, call: &Call) {
        let template = call.target.as_deref().and_then(Expr::as_text);
        let (Some(template), [Expr { kind: Kind::List(items), .. }]) = (template, call.args.as_slice())
        else {
            return;
        };
        let mut used = 0;
        let mut wrong = expr.id;
        let mut clause = |index: usize, letter: char, _: Option<usize>| {
            used = index + 1;
            let id = items[index].value.id;
            let found = match letter {
                's' => self.without_text(&items[index].value),
                letter => {
                    library::format_error(letter, self.checked.types[id].name(), false).map(|why| (id, why))
                }
            };
            match found {
                Some((id, why)) => {
                    wrong = id;
                    Err(why)
                }
                None => Ok(String::new()),
            }
        };
        let result = library::format_with(template, items.len(), &mut clause);
        match result {
            Err(why) => self.issue(wrong, why),
            Ok(_) if items.len() > used => {
                let given = items.len();
                let why =
                    format!("too many arguments supplied to string.format (expected {used}, got {given})");
                self.issue(expr.id, why);
            }
            Ok(_) => {}
        }
    }

    /// The first part of a value that cannot be converted to text.
    fn without_text(&self, value: &Expr) -> Option<(Id, String)> {
        if let Some(why) = library::format_error('s', self.checked.types[value.id].name(), false) {
            return Some((value.id, why));
        }
        match &value.kind {
            Kind::List(items) => items.iter().find_map(|item| self.without_text(&item.value)),
            Kind::Map(entries) => entries
                .iter()
                .find_map(|entry| self.without_text(&entry.key).or_else(|| self.without_text(&entry.value))),
            _ => None,
        }
    }
}
