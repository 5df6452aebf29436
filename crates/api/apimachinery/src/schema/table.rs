//! Reads the text of the table: types at the start of a line, their fields indented by one space.
//!
//! `None` means that the text is wrong, which only a broken build can cause.

use std::collections::BTreeMap;

use super::{Field, Kind, ListType, Message, Part, Type};

/// Finds the types of a table: name, and all lines of the type.
pub(super) fn split(text: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let mut rest = text;
    std::iter::from_fn(move || {
        while rest.starts_with('#') {
            rest = rest.split_once('\n').map_or("", |(_, after)| after);
        }
        if rest.is_empty() {
            return None;
        }
        let mut end = rest.find('\n').map_or(rest.len(), |end| end + 1);
        while rest.get(end..).is_some_and(|after| after.starts_with(' ')) {
            end += rest.get(end..)?.find('\n').map_or(rest.len() - end, |line_end| line_end + 1);
        }
        let (lines, after) = rest.split_at(end);
        rest = after;
        let name = lines.split([' ', '\n']).next()?;
        Some((name, lines))
    })
}

/// Parses one type from its lines in several tables; `resolve` gives the table's own copy of a type's name.
pub(super) fn parse(
    texts: &[&'static str],
    is_union: bool,
    resolve: impl Fn(&str) -> Option<&'static str>,
) -> Option<Type> {
    let mut head = texts.first()?.lines().next()?.split(' ');
    let name = head.next()?;
    let atomic = head.next() == Some("atomic");
    // By the name of the field: its line, and whether a later table has added it
    let mut rows = BTreeMap::new();
    for (index, text) in texts.iter().enumerate() {
        for row in text.lines().skip(1) {
            match (row.trim_start().split_once(' '), is_union) {
                (Some((field, _)), true) => _ = rows.entry(field).or_insert((row, index > 0)),
                (Some((field, _)), false) => _ = rows.insert(field, (row, index > 0)),
                (None, true) => {}
                (None, false) => _ = rows.remove(row.trim_start()),
            }
        }
    }
    let marked = |word: &str| {
        let rows = rows.iter().filter(|(_, (row, _))| row.split(' ').skip(3).any(|each| each == word));
        rows.map(|(field, _)| *field).collect()
    };
    let (granular, replaced) = (marked("granular"), marked("replace"));
    let mut fields = Vec::new();
    for (row, is_added) in rows.values() {
        let mut field = field(row, name, &resolve)?;
        field.pointer |= is_union && *is_added && matches!(field.kind, Kind::Ref(_));
        fields.push(field);
    }
    let mut message = Message::default();
    for (index, field) in fields.iter().enumerate().filter(|(_, field)| field.tag != 0) {
        place(&mut message, &field.inside, field.tag, index)?;
    }
    let always =
        fields.iter().enumerate().filter(|(_, field)| field.is_always_written()).map(|(index, _)| index);
    let always = always.collect();
    Some(Type { name, fields, atomic, granular, replaced, message, always })
}

fn place(message: &mut Message, inside: &[u32], tag: u32, index: usize) -> Option<()> {
    let number = inside.first().copied().unwrap_or(tag);
    let position = match message.parts.binary_search_by_key(&number, |(number, _)| *number) {
        Ok(position) => position,
        Err(position) => {
            let part =
                if inside.is_empty() { Part::Field(index) } else { Part::Embedded(Message::default()) };
            message.parts.insert(position, (number, part));
            position
        }
    };
    match (&mut message.parts.get_mut(position)?.1, inside) {
        (Part::Field(_), []) => Some(()),
        (Part::Embedded(inner), [_, deeper @ ..]) => place(inner, deeper, tag, index),
        // One number cannot be both.
        _ => None,
    }
}

fn field(row: &'static str, owner: &str, resolve: &impl Fn(&str) -> Option<&'static str>) -> Option<Field> {
    let mut words = row.strip_prefix(' ')?.split(' ');
    let mut field = Field {
        name: words.next()?,
        kind: kind(words.next()?, owner, resolve)?,
        tag: words.next()?.parse().ok()?,
        required: false,
        pointer: false,
        keep_empty: false,
        omit_zero: false,
        list_type: None,
        list_map_keys: Vec::new(),
        merge_key: None,
        patch_merge: false,
        patch_retain_keys: false,
        atomic: false,
        inside: Vec::new(),
    };
    for word in words {
        match word.split_once('=') {
            None => match word {
                "!" => field.required = true,
                "*" => field.pointer = true,
                "+" => field.keep_empty = true,
                "0" => field.omit_zero = true,
                "patch" => field.patch_merge = true,
                "retain" => field.patch_retain_keys = true,
                "atomic" => field.atomic = true,
                "granular" | "replace" => {}
                _ => return None,
            },
            Some(("list", "atomic")) => field.list_type = Some(ListType::Atomic),
            Some(("list", "set")) => field.list_type = Some(ListType::Set),
            Some(("list", "map")) => field.list_type = Some(ListType::Map),
            Some(("keys", keys)) => field.list_map_keys = keys.split(',').collect(),
            Some(("merge", key)) => field.merge_key = Some(key),
            Some(("in", path)) => {
                field.inside = path.split('.').map(|tag| tag.parse().ok()).collect::<Option<_>>()?
            }
            Some(_) => return None,
        }
    }
    Some(field)
}

fn kind(word: &str, owner: &str, resolve: &impl Fn(&str) -> Option<&'static str>) -> Option<Kind> {
    Some(match word {
        "s" => Kind::String,
        "b" => Kind::Bool,
        "i" => Kind::Int32,
        "l" => Kind::Int64,
        "d" => Kind::Double,
        "B" => Kind::Bytes,
        "q" => Kind::Quantity,
        "I" => Kind::IntOrString,
        "t" => Kind::Time,
        "u" => Kind::MicroTime,
        "R" => Kind::Raw,
        "J" => Kind::Json,
        "F" => Kind::FieldsV1,
        "Ja" => Kind::SchemaOrArray,
        "Jb" => Kind::SchemaOrBool,
        "Js" => Kind::SchemaOrStrings,
        _ => {
            if let Some(item) = word.strip_prefix('[') {
                Kind::Array(Box::new(kind(item, owner, resolve)?))
            } else if let Some(value) = word.strip_prefix('{') {
                Kind::Map(Box::new(kind(value, owner, resolve)?))
            } else if word.starts_with('.') {
                let (package, _) = owner.rsplit_once('.')?;
                Kind::Ref(resolve(&format!("{package}{word}"))?)
            } else {
                Kind::Ref(resolve(word)?)
            }
        }
    })
}
