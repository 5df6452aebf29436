//! Strings and regular expressions. Positions count characters, not bytes.

mod format;

use apimachinery::pattern::Pattern;

pub(crate) use format::{verb_error as format_error, with as format_with};

use super::Implementation;
use crate::value::{Evaluated, Failure, List, Text, Value, equal};

/// No function creates a longer string.
const SIZE_BYTES_MAX: usize = 32 << 20;

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    Some(match function {
        "contains" => |args| two(args, |text, part| text.contains(part)),
        "startsWith" => |args| two(args, |text, part| text.starts_with(part)),
        "endsWith" => |args| two(args, |text, part| text.ends_with(part)),
        "matches" | "find" | "findAll" => return Some(pattern_function(function)),
        "charAt" => char_at,
        "indexOf" => |args| position(args, false),
        "lastIndexOf" => |args| position(args, true),
        "lowerAscii" => |args| one(args, |text| text.to_ascii_lowercase()),
        "upperAscii" => |args| one(args, |text| text.to_ascii_uppercase()),
        "strings.quote" => |args| one(args, quoted),
        "trim" => |args| match args {
            [Value::String(Text::Borrowed(text))] => Ok(Value::String(Text::Borrowed(text.trim()))),
            args => one(args, |text| text.trim().to_owned()),
        },
        "replace" => replace,
        "split" => split,
        "substring" => substring,
        "join" => join,
        "format" => format::format,
        _ => return None,
    })
}

fn one<'a>(args: &[Value<'a>], change: fn(&str) -> String) -> Evaluated<'a> {
    match args {
        [Value::String(text)] => Ok(Value::text(change(text))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

fn two<'a>(args: &[Value<'a>], predicate: fn(&str, &str) -> bool) -> Evaluated<'a> {
    match args {
        [Value::String(text), Value::String(part)] => Ok(Value::Bool(predicate(text, part))),
        _ => Err(Failure::NO_OVERLOAD),
    }
}

/// Adds double quotes and the escapes of the language.
fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for character in text.chars() {
        match character {
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{b}' => out.push_str("\\v"),
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            other => out.push(other),
        }
    }
    out.push('"');
    out
}

fn pattern_function(function: &str) -> Implementation {
    fn with<'a>(function: &str, args: &[Value<'a>]) -> Evaluated<'a> {
        let [_, Value::String(pattern), ..] = args else { return Err(Failure::NO_OVERLOAD) };
        let pattern = Pattern::new(pattern).map_err(|error| {
            let prefix = if function == "matches" { "" } else { "Illegal regex: " };
            Failure::new(format!("{prefix}{error}"))
        })?;
        with_pattern(function, &pattern, args)
    }
    match function {
        "matches" => |args| with("matches", args),
        "find" => |args| with("find", args),
        _ => |args| with("findAll", args),
    }
}

/// `matches`, `find` and `findAll` with a compiled pattern.
pub(crate) fn with_pattern<'a>(function: &str, pattern: &Pattern, args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::String(text), _, rest @ ..] = args else { return Err(Failure::NO_OVERLOAD) };
    match (function, rest) {
        ("matches", []) => Ok(Value::Bool(pattern.is_match(text))),
        ("find", []) => Ok(part(text, |text| pattern.find(text).unwrap_or_default())),
        ("findAll", []) => Ok(Value::list(parts(text, |text| pattern.find_all(text).collect()))),
        ("findAll", [Value::Int(most)]) => {
            let most = usize::try_from(*most).unwrap_or(usize::MAX);
            Ok(Value::list(parts(text, |text| pattern.find_all(text).take(most).collect())))
        }
        _ => Err(Failure::NO_OVERLOAD),
    }
}

/// A part of a string. It is not copied if the string belongs to an object.
fn part<'a>(text: &Text<'a>, cut: impl for<'t> Fn(&'t str) -> &'t str) -> Value<'a> {
    match text {
        Text::Borrowed(text) => Value::String(Text::Borrowed(cut(text))),
        Text::Shared(text) => Value::text(cut(text)),
    }
}

fn parts<'a>(text: &Text<'a>, cut: impl for<'t> Fn(&'t str) -> Vec<&'t str>) -> Vec<Value<'a>> {
    match text {
        Text::Borrowed(text) => {
            cut(text).into_iter().map(|part| Value::String(Text::Borrowed(part))).collect()
        }
        Text::Shared(text) => cut(text).into_iter().map(Value::text).collect(),
    }
}

fn out_of_range(index: i64) -> Failure {
    Failure::new(format!("index out of range: {index}"))
}

/// The offset in bytes of a character. The end is a valid position.
fn offset(text: &str, index: i64) -> Result<usize, Failure> {
    let wanted = usize::try_from(index).map_err(|_| out_of_range(index))?;
    let mut offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
    offsets.nth(wanted).ok_or_else(|| out_of_range(index))
}

fn char_at<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let [Value::String(text), Value::Int(index)] = args else { return Err(Failure::NO_OVERLOAD) };
    let at = offset(text, *index)?;
    Ok(Value::text(text[at..].chars().next().map(String::from).unwrap_or_default()))
}

fn substring<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let (text, start, end) = match args {
        [Value::String(text), Value::Int(start)] => (text, *start, None),
        [Value::String(text), Value::Int(start), Value::Int(end)] => (text, *start, Some(*end)),
        _ => return Err(Failure::NO_OVERLOAD),
    };
    if let Some(end) = end
        && start > end
    {
        return Err(Failure::new(format!("invalid substring range. start: {start}, end: {end}")));
    }
    let from = offset(text, start)?;
    let to = end.map_or(Ok(text.len()), |end| offset(text, end))?;
    Ok(part(text, |text| &text[from..to]))
}

/// The position of a part in a string or of an item in a list. -1 if there is none.
fn position<'a>(args: &[Value<'a>], last: bool) -> Evaluated<'a> {
    let found = match args {
        [Value::List(list), item] => return of_item(list, item, last),
        [Value::String(text), Value::String(part)] => {
            let found = if last { text.rfind(&**part) } else { text.find(&**part) };
            found.map(|at| text[..at].chars().count())
        }
        [Value::String(_), Value::String(part), Value::Int(from)] if part.is_empty() => {
            return Ok(Value::Int(*from));
        }
        [Value::String(text), Value::String(part), Value::Int(from)] => {
            if usize::try_from(*from).map_err(|_| out_of_range(*from))? >= text.chars().count() {
                return Ok(Value::Int(-1));
            }
            let at = offset(text, *from)?;
            if last {
                // A match may begin at this position and extend beyond it.
                let mut reach = text.len().min(at + part.len());
                while !text.is_char_boundary(reach) {
                    reach -= 1;
                }
                text[..reach].rfind(&**part).map(|at| text[..at].chars().count())
            } else {
                text[at..].find(&**part).map(|found| text[..at + found].chars().count())
            }
        }
        _ => return Err(Failure::NO_OVERLOAD),
    };
    Ok(Value::Int(found.map_or(-1, |found| i64::try_from(found).unwrap_or(i64::MAX))))
}

fn of_item<'a>(list: &List<'a>, wanted: &Value<'a>, last: bool) -> Evaluated<'a> {
    let mut found = -1;
    for (index, item) in list.iter().enumerate() {
        if equal(&item?, wanted)? {
            found = i64::try_from(index).unwrap_or(i64::MAX);
            if !last {
                break;
            }
        }
    }
    Ok(Value::Int(found))
}

fn replace<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let (text, old, new, most) = match args {
        [Value::String(text), Value::String(old), Value::String(new)] => (text, old, new, usize::MAX),
        [Value::String(text), Value::String(old), Value::String(new), Value::Int(most)] => {
            (text, old, new, usize::try_from(*most).unwrap_or(usize::MAX))
        }
        _ => return Err(Failure::NO_OVERLOAD),
    };
    let times = text.matches(&**old).take(most).count();
    if new.len().saturating_mul(times).saturating_add(text.len()) > SIZE_BYTES_MAX {
        return Err(Failure::CostLimit);
    }
    Ok(Value::text(text.replacen(&**old, new, most)))
}

fn split<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let (text, separator, most) = match args {
        [Value::String(text), Value::String(separator)] => (text, separator, -1),
        [Value::String(text), Value::String(separator), Value::Int(most)] => (text, separator, *most),
        _ => return Err(Failure::NO_OVERLOAD),
    };
    let most = usize::try_from(most).unwrap_or(usize::MAX);
    if most == 0 {
        return Ok(Value::list(Vec::new()));
    }
    let separator: &str = separator;
    if !separator.is_empty() {
        return Ok(Value::list(parts(text, |text| text.splitn(most, separator).collect())));
    }
    Ok(Value::list(parts(text, |text| {
        let mut rest = text;
        let mut characters = Vec::new();
        while let Some(next) = rest.chars().next() {
            let length = if characters.len() + 1 == most { rest.len() } else { next.len_utf8() };
            let (character, after) = rest.split_at(length);
            characters.push(character);
            rest = after;
        }
        characters
    })))
}

fn join<'a>(args: &[Value<'a>]) -> Evaluated<'a> {
    let (list, separator) = match args {
        [Value::List(list)] => (list, ""),
        [Value::List(list), Value::String(separator)] => (list, &**separator),
        _ => return Err(Failure::NO_OVERLOAD),
    };
    let mut joined = String::new();
    for (index, item) in list.iter().enumerate() {
        if index > 0 {
            joined.push_str(separator);
        }
        match item? {
            Value::String(text) => joined.push_str(&text),
            other => {
                let shown = crate::value::text::plain(&other);
                return Err(Failure::new(format!("join: invalid input: {shown}")));
            }
        }
        if joined.len() > SIZE_BYTES_MAX {
            return Err(Failure::CostLimit);
        }
    }
    Ok(Value::text(joined))
}
