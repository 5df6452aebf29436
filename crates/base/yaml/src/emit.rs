//! Writes a tree as a Go program does: lists are not indented, texts are quoted only where they must be.
//!
//! Rules: `sigs.k8s.io/yaml/goyaml.v2` (encode.go, emitterc.go). Members keep their order.

use serde_json::{Map, Value};

use crate::scalar;

pub(crate) fn document(value: &Value) -> String {
    let mut out = String::new();
    node(value, 0, &mut out);
    out
}

/// The text so far ends where the node begins, at column `indent`. A node ends its last line.
fn node(value: &Value, indent: usize, out: &mut String) {
    match value {
        Value::Object(members) if !members.is_empty() => mapping(members, indent, out),
        Value::Array(items) if !items.is_empty() => sequence(items, indent, out),
        other => leaf(other, indent, out),
    }
}

fn pad(indent: usize, out: &mut String) {
    out.extend(std::iter::repeat_n(' ', indent));
}

fn mapping(members: &Map<String, Value>, indent: usize, out: &mut String) {
    for (index, (name, value)) in members.iter().enumerate() {
        if index > 0 {
            pad(indent, out);
        }
        out.push_str(&quoted(name));
        out.push(':');
        let inner = match value {
            Value::Object(members) if !members.is_empty() => indent + 2,
            Value::Array(items) if !items.is_empty() => indent,
            other => {
                out.push(' ');
                leaf(other, indent + 2, out);
                continue;
            }
        };
        out.push('\n');
        pad(inner, out);
        node(value, inner, out);
    }
}

fn sequence(items: &[Value], indent: usize, out: &mut String) {
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            pad(indent, out);
        }
        out.push_str("- ");
        node(item, indent + 2, out);
    }
}

/// Lines of a longer text begin at column `indent`.
fn leaf(value: &Value, indent: usize, out: &mut String) {
    match value {
        Value::String(text) if is_block(text) => {
            let end = match text.trim_end_matches('\n').len() {
                length if length == text.len() => "-",
                length if length + 1 == text.len() => "",
                _ => "+",
            };
            out.push('|');
            out.push_str(end);
            for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
                out.push('\n');
                if !line.is_empty() {
                    pad(indent, out);
                    out.push_str(line);
                }
            }
        }
        Value::String(text) => out.push_str(&quoted(text)),
        Value::Array(_) => out.push_str("[]"),
        Value::Object(_) => out.push_str("{}"),
        other => out.push_str(&other.to_string()),
    }
    out.push('\n');
}

/// Several lines that a reader gets back as they are.
fn is_block(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with([' ', '\n'])
        && !text.ends_with(' ')
        && !text.contains(" \n")
        && text.chars().all(|c| c == '\n' || is_printable(c))
}

/// A text on one line.
fn quoted(text: &str) -> String {
    if !text.chars().all(is_printable) || is_other_type(text) {
        return escaped(text);
    }
    if is_plain(text) { text.to_owned() } else { format!("'{}'", text.replace('\'', "''")) }
}

/// Whether readers would take the bare text for a number, a time or the like.
fn is_other_type(text: &str) -> bool {
    let all = |more: &[u8]| text.bytes().all(|byte| byte.is_ascii_digit() || more.contains(&byte));
    let begins_with_digit = text.starts_with(|first: char| first.is_ascii_digit() || "+-".contains(first));
    let is_sexagesimal = begins_with_digit && text.contains(':') && all(b"+-:._");
    let is_time = begins_with_digit && text.contains('-') && all(b"TtZz:+-. ");
    !scalar::is_text(text) || is_sexagesimal || is_time || text == "<<"
}

/// Whether nothing in the text means something to YAML.
fn is_plain(text: &str) -> bool {
    let begins_badly = match text.as_bytes() {
        [b'-' | b'?' | b':'] | [b'-' | b'?' | b':', b' ', ..] => true,
        [first, ..] => b"#,[]{}&*!|>'\"%@`".contains(first),
        [] => true,
    };
    let edges = text.starts_with(' ') || text.ends_with([' ', ':']);
    let markers = text.starts_with("---") || text.starts_with("...");
    !(begins_badly || edges || markers || text.contains(": ") || text.contains(" #"))
}

/// Without line breaks of any kind.
fn is_printable(c: char) -> bool {
    matches!(c, ' '..='~' | '\u{a0}'..='\u{2027}' | '\u{202a}'..='\u{fefe}' | '\u{ff00}'..='\u{fffd}' | '\u{10000}'..)
}

fn escaped(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if is_printable(c) => out.push(c),
            // All others are below U+10000.
            c => out.push_str(&format!("\\u{:04X}", u32::from(c))),
        }
    }
    out.push('"');
    out
}
