//! Builds a tree from the parser's events: documents, aliases, merges, duplicate members.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use granit_parser::{Event, Marker, Parser, ScalarStyle, ScanError, Span, StrInput, Tag};
use serde_json::{Map, Value};

use crate::error::{DEPTH_MAX, DecodeError};
use crate::scalar;

/// Memory that the aliases of one document may add to its tree.
const ALIAS_BYTES_MAX: usize = 16 << 20;

/// Duplicate members that are reported for one document.
const DUPLICATES_MAX: usize = 100;

pub(crate) fn document(text: &str) -> Result<(Value, Vec<String>), DecodeError> {
    let mut composer = Composer {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        repeated: Vec::new(),
        alias_bytes: 0,
    };
    let mut read = Value::Null;
    loop {
        match composer.next()? {
            (Event::StreamEnd, _) => break,
            (Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd, _) => {}
            (event, span) => {
                let value = composer.node(event, &span, 0)?;
                if !read.is_null() && !value.is_null() {
                    let reason = "a second document begins here, but only one can be read; put it in a file of its own";
                    return Err(at(&span, reason));
                }
                if read.is_null() {
                    read = value;
                }
            }
        }
    }
    Ok((read, composer.repeated))
}

struct Composer<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Nodes with an anchor, and their size in memory.
    anchors: BTreeMap<usize, (Value, usize)>,
    /// A message for each duplicate member.
    repeated: Vec<String>,
    alias_bytes: usize,
}

impl<'a> Composer<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), DecodeError> {
        loop {
            match self.parser.next_event() {
                Some(Ok((Event::Comment(..), _))) => {}
                Some(read) => return read.map_err(|error| syntax(&error)),
                None => return Ok((Event::StreamEnd, Span::empty(Marker::default()))),
            }
        }
    }

    fn node(&mut self, event: Event<'a>, span: &Span, depth: usize) -> Result<Value, DecodeError> {
        let (anchor, value) = match event {
            Event::Alias(anchor) => return self.alias(anchor, span),
            Event::Scalar(text, style, anchor, tag) => {
                (anchor, scalar_of(&text, style, tag.as_deref(), span)?)
            }
            Event::SequenceStart(_, anchor, _) => (anchor, self.list(deeper(depth)?)?),
            Event::MappingStart(_, anchor, _) => (anchor, self.object(deeper(depth)?)?),
            _ => return Err(at(span, "a value is missing")),
        };
        if anchor != 0 {
            let size_bytes = size_bytes(&value);
            // The stored copy counts too.
            self.spend(size_bytes, span)?;
            self.anchors.insert(anchor, (value.clone(), size_bytes));
        }
        Ok(value)
    }

    fn alias(&mut self, anchor: usize, span: &Span) -> Result<Value, DecodeError> {
        let Some(size_bytes) = self.anchors.get(&anchor).map(|(_, size_bytes)| *size_bytes) else {
            return Err(at(span, "the value of an anchor contains itself"));
        };
        self.spend(size_bytes, span)?;
        Ok(self.anchors[&anchor].0.clone())
    }

    fn spend(&mut self, size_bytes: usize, span: &Span) -> Result<(), DecodeError> {
        self.alias_bytes = self.alias_bytes.saturating_add(size_bytes);
        if self.alias_bytes > ALIAS_BYTES_MAX {
            return Err(at(span, "document contains excessive aliasing"));
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Value, DecodeError> {
        let mut items = Vec::new();
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::SequenceEnd) {
                return Ok(Value::Array(items));
            }
            items.push(self.node(event, &span, depth)?);
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value, DecodeError> {
        let mut members = Map::new();
        // Members that came from a merge. Setting one of them again is not a duplicate.
        let mut merged = BTreeSet::new();
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::MappingEnd) {
                return Ok(Value::Object(members));
            }
            let merges = matches!(&event, Event::Scalar(text, ScalarStyle::Plain, _, _) if text == "<<");
            let key = self.node(event, &span, depth)?;
            let (event, value_span) = self.next()?;
            let value = self.node(event, &value_span, depth)?;
            if merges {
                merge(&mut members, &mut merged, value, &value_span)?;
                continue;
            }
            let name = scalar::name(key).map_err(|error| at(&span, error.to_string()))?;
            if members.contains_key(&name) && !merged.remove(&name) && self.repeated.len() < DUPLICATES_MAX {
                self.repeated
                    .push(format!("line {}: key {name:?} already set in map", value_span.start.line()));
            }
            members.insert(name, value);
        }
    }
}

/// Merges `<<: *defaults` or `<<: [*a, *b]`. Earlier sources of a list take precedence, and all of them override
/// members written before the merge, as in the Go library.
fn merge(
    members: &mut Map<String, Value>,
    merged: &mut BTreeSet<String>,
    value: Value,
    span: &Span,
) -> Result<(), DecodeError> {
    let sources = match value {
        Value::Array(sources) => sources,
        source => vec![source],
    };
    for source in sources.into_iter().rev() {
        let Value::Object(source) = source else {
            return Err(at(span, "map merge requires map or sequence of maps as the value"));
        };
        merged.extend(source.keys().filter(|name| !members.contains_key(*name)).cloned());
        members.extend(source);
    }
    Ok(())
}

fn scalar_of(text: &str, style: ScalarStyle, tag: Option<&Tag>, span: &Span) -> Result<Value, DecodeError> {
    let value = match tag {
        Some(tag) => scalar::tagged(tag, text),
        None if style == ScalarStyle::Plain => scalar::plain(text),
        None => return Ok(Value::String(text.to_owned())),
    };
    value.map_err(|error| at(span, error.to_string()))
}

fn deeper(depth: usize) -> Result<usize, DecodeError> {
    if depth >= DEPTH_MAX { Err(DecodeError::TooDeep) } else { Ok(depth + 1) }
}

/// Approximate size of a tree in memory.
fn size_bytes(value: &Value) -> usize {
    const NODE_BYTES: usize = 96;
    NODE_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(size_bytes).sum(),
            Value::Object(members) => {
                members.iter().map(|(name, value)| name.len() + size_bytes(value)).sum()
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        }
}

fn at(span: &Span, reason: impl Into<Cow<'static, str>>) -> DecodeError {
    DecodeError::Syntax { line: span.start.line(), reason: reason.into().into_owned() }
}

fn syntax(error: &ScanError) -> DecodeError {
    DecodeError::Syntax { line: error.marker().line(), reason: error.info() }
}
