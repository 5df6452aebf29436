//! Compares and extends stored sets of fields (the JSON text of `fieldsV1`) without parsing them completely.
//!
//! Most updates change a few of an object's many fields. Invariant: the results are the same as with parsed sets. The
//! functions return `None` for texts with unsorted steps, which other servers may have written; callers then parse
//! them.

use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Range;
use std::vec::IntoIter;

use super::path::Step;
use super::set::{FieldSet, write_step};
use crate::json::text::{Members, members};

/// A step in the text. Most are plain field names, which can be compared without parsing.
enum Name<'t> {
    Member(&'t str),
    Other(Step),
}

impl<'t> Name<'t> {
    /// `place` is the range of the name without its quotes.
    fn read(text: &'t str, place: &Range<usize>) -> Option<Name<'t>> {
        let plain = &text[place.clone()];
        if let Some(member) = plain.strip_prefix("f:").filter(|member| !member.contains('\\')) {
            return Some(Name::Member(member));
        }
        let name: String = serde_json::from_str(&text[place.start - 1..place.end + 1]).ok()?;
        Step::decode(&name).map(Name::Other)
    }

    fn order(&self, step: &Step) -> Ordering {
        match (self, step) {
            (Name::Member(name), Step::Field(other)) => (*name).cmp(other.as_str()),
            // Field names sort before all other steps.
            (Name::Member(_), _) => Ordering::Less,
            (Name::Other(own), other) => own.cmp(other),
        }
    }

    fn is_before(&self, next: &Name<'_>) -> bool {
        match (self, next) {
            (Name::Member(name), Name::Member(next)) => name < next,
            (own, Name::Other(next)) => own.order(next) == Ordering::Less,
            (Name::Other(own), next) => next.order(own) == Ordering::Greater,
        }
    }
}

/// A step below a node that is in the text, in the set, or in both.
enum Row<'s> {
    /// Range of the member, from the quote before its name to the end of its value
    Stored(Range<usize>),
    /// Range of the member, and start of its value
    Both(Range<usize>, usize, &'s Step),
    New(&'s Step),
}

/// Merges the sorted steps of a node's text and of a set.
struct Rows<'t, 's> {
    text: &'t str,
    stored: Members<'t>,
    new: Peekable<IntoIter<&'s Step>>,
    rows: Vec<Row<'s>>,
    /// Whether the node itself is a member of the stored set
    is_field: bool,
}

impl<'t, 's> Rows<'t, 's> {
    fn read(text: &'t str, start: usize, set: &'s FieldSet) -> Option<Rows<'t, 's>> {
        let (stored, new) = (members(text.as_bytes(), start), set.steps().into_iter().peekable());
        let mut rows = Rows { text, stored, new, rows: Vec::new(), is_field: false };
        rows.merge()?;
        Some(rows)
    }

    fn merge(&mut self) -> Option<()> {
        let mut last: Option<Name<'t>> = None;
        let mut is_empty = true;
        for (place, value) in self.stored.by_ref() {
            is_empty = false;
            if &self.text[place.clone()] == "." {
                self.is_field = true;
                continue;
            }
            let name = Name::read(self.text, &place)?;
            if last.is_some_and(|last| !last.is_before(&name)) {
                return None;
            }
            while let Some(step) = self.new.next_if(|step| name.order(step) == Ordering::Greater) {
                self.rows.push(Row::New(step));
            }
            let member = place.start - 1..value.end;
            self.rows.push(match self.new.next_if(|step| name.order(step) == Ordering::Equal) {
                Some(step) => Row::Both(member, value.start, step),
                None => Row::Stored(member),
            });
            last = Some(name);
        }
        self.stored.end()?;
        self.is_field |= is_empty;
        self.rows.extend(self.new.by_ref().map(Row::New));
        Some(())
    }
}

/// Whether the stored set and `set` have a common member.
pub(super) fn meets(text: &str, set: &FieldSet) -> Option<bool> {
    meets_at(text, 0, set, false)
}

/// `is_sought`: whether the node itself is a member of `set`.
fn meets_at(text: &str, start: usize, set: &FieldSet, is_sought: bool) -> Option<bool> {
    let none = FieldSet::default();
    let Rows { rows, is_field, .. } = Rows::read(text, start, set)?;
    if is_sought && is_field {
        return Some(true);
    }
    for row in rows {
        if let Row::Both(_, value, step) = row
            && meets_at(text, value, set.children.get(step).unwrap_or(&none), set.members.contains(step))?
        {
            return Some(true);
        }
    }
    Some(false)
}

/// The stored set with the members of `set` added.
pub(super) fn with(text: &str, set: &FieldSet) -> Option<String> {
    let mut out = String::with_capacity(text.len() + 128);
    write(text, 0, set, None, &mut out)?;
    Some(out)
}

/// `becomes_field`: whether the node itself is a member of `set`; `None` for the root.
fn write(
    text: &str,
    start: usize,
    set: &FieldSet,
    becomes_field: Option<bool>,
    out: &mut String,
) -> Option<()> {
    let none = FieldSet::default();
    let Rows { rows, is_field, .. } = Rows::read(text, start, set)?;
    out.push('{');
    if !rows.is_empty() && becomes_field.is_some_and(|becomes| becomes || is_field) {
        out.push_str("\".\":{}");
    }
    for row in rows {
        if !out.ends_with('{') {
            out.push(',');
        }
        match row {
            Row::Stored(member) => out.push_str(&text[member]),
            Row::Both(member, value, step) => {
                out.push_str(&text[member.start..value]);
                let below = set.children.get(step).unwrap_or(&none);
                write(text, value, below, Some(set.members.contains(step)), out)?;
            }
            Row::New(step) => {
                write_step(out, step);
                set.children.get(step).unwrap_or(&none).write(set.members.contains(step), out);
            }
        }
    }
    out.push('}');
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn set(value: &Value) -> FieldSet {
        FieldSet::from_value(value)
    }

    #[test]
    fn answers_are_those_of_decoded_sets() {
        let stored = [
            json!({}),
            json!({"f:a": {}, "f:c": {".": {}, "f:x": {}}}),
            json!({"f:a": {"f:b": {}}, "f:l": {"k:{\"name\":\"x\"}": {".": {}, "f:name": {}}, "v:3": {}}}),
            json!({"f:l": {"k:{\"name\":\"a\"}": {}, "k:{\"name\":\"x\"}": {"f:image": {}}}, "f:z\"é": {}}),
        ];
        for text in &stored {
            for more in &stored {
                let (whole, more) = (set(text), set(more));
                let text = text.to_string();
                let both = more.clone().union(&whole);
                assert_eq!(with(&text, &more), Some(both.to_text()), "{text} {}", more.to_text());
                assert_eq!(
                    meets(&text, &more),
                    Some(!whole.intersection(&more).is_empty()),
                    "{text} {}",
                    more.to_text()
                );
            }
        }
    }

    #[test]
    fn texts_in_another_order_must_be_decoded() {
        let more = set(&json!({"f:b": {}}));
        for text in
            [r#"{"f:c":{},"f:a":{}}"#, r#"{"v:1":{},"f:a":{}}"#, r#"{"f:b":null}"#, r#"{"q:a":{}}"#, "[]"]
        {
            assert_eq!(with(text, &more), None, "{text}");
        }
    }
}
