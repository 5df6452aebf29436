//! Paths in definitions that refer to fields: `.spec.size`, `.spec['my field']`.

use std::sync::LazyLock;

use super::Schema;

/// Of the values of `additionalProperties: true`.
static UNTYPED: LazyLock<Schema> = LazyLock::new(Schema::default);

impl Schema {
    /// Resolves a path. Returns it in the notation of errors (`spec.size`, `labels[app]`), with the schema of the
    /// field. `brackets` allows the notation with quotes.
    pub fn field_path(&self, path: &str, brackets: bool) -> Result<(String, &Schema), String> {
        const END: &str = "unexpected end of JSON path";
        let mut schema = self;
        let mut found = String::new();
        let mut rest = path;
        while !rest.is_empty() {
            let name = match token(&mut rest) {
                "." => match token(&mut rest) {
                    "" => return Err(END.to_owned()),
                    name => name.to_owned(),
                },
                "[" if !brackets => return Err("array notation is not allowed".to_owned()),
                "[" => {
                    let quoted = token(&mut rest);
                    if quoted.is_empty() {
                        return Err(END.to_owned());
                    }
                    let inner = quoted.strip_prefix('\'').and_then(|inner| inner.strip_suffix('\''));
                    let Some(inner) = inner else {
                        return Err(format!("expected single quoted string but got {quoted}"));
                    };
                    let name = unescape(inner)?;
                    match token(&mut rest) {
                        "]" => name,
                        "" => return Err(END.to_owned()),
                        other => return Err(format!("expected ] but got {other}")),
                    }
                }
                other => return Err(format!("expected [ or . but got: {other}")),
            };
            schema = if schema.properties.is_empty() {
                found.push_str(&format!("[{name}]"));
                schema.additional.as_ref().map(|_| schema.additional_values().unwrap_or(&UNTYPED))
            } else {
                found.push_str(if found.is_empty() { "" } else { "." });
                found.push_str(&name);
                schema.property(&name)
            }
            .ok_or("does not refer to a valid field")?;
        }
        Ok((found, schema))
    }
}

/// The next point, bracket, quoted text or name; empty at the end.
fn token<'a>(rest: &mut &'a str) -> &'a str {
    let length = match rest.as_bytes() {
        [b'.' | b'[' | b']', ..] => 1,
        [b'\'', quoted @ ..] => {
            let mut before = b'\'';
            let end = quoted
                .iter()
                .position(|byte| std::mem::replace(&mut before, *byte) != b'\\' && *byte == b'\'');
            end.map_or(rest.len(), |end| end + 2)
        }
        _ => rest.find(['.', '[', ']']).unwrap_or(rest.len()),
    };
    let (token, after) = rest.split_at(length);
    *rest = after;
    token
}

fn unescape(text: &str) -> Result<String, String> {
    let mut out = String::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            out.push(character);
            continue;
        }
        out.push(match characters.next() {
            Some('a') => '\u{7}',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\u{b}',
            Some(same @ ('\'' | '\\')) => same,
            other => {
                let shown = other.map(String::from).unwrap_or_default();
                return Err(format!("invalid string literal: invalid escape char \\{shown}"));
            }
        });
    }
    Ok(out)
}
