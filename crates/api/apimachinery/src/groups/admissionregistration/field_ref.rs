//! The syntax of `fieldRef` in a warning about a policy's expression: an action in a JSONPath template of client-go.
//!
//! It allows more than the paths that can be followed (jsonpath.rs), such as words and numbers.

use crate::views::Cursor;

/// These end a name.
const SEPARATORS: &[char] = &[' ', '\t', '\r', '\n', '.', ',', '[', ']', '$', '@', '{', '}'];

#[derive(Debug, thiserror::Error)]
enum SyntaxError {
    #[error("unclosed action")]
    LineBreak,
    #[error("unterminated {0}")]
    Unterminated(&'static str),
    #[error("invalid array index {0}")]
    Index(String),
    #[error("cannot parse number {0}")]
    Number(String),
    #[error("unrecognized character in action: U+{:04X} '{}'", u32::from(*.0), .0)]
    Character(char),
}

pub(super) fn validate(at: &Cursor<'_>) {
    let text = at.text().trim();
    if text.is_empty() {
        at.required("");
    } else if let Err(why) = steps(text) {
        at.invalid_as(text, format!("invalid JSONPath: {why}"));
    }
}

fn steps(mut text: &str) -> Result<(), SyntaxError> {
    while let Some(first) = text.chars().next() {
        let rest = &text[first.len_utf8()..];
        let closed_by = |end: char, what| rest.split_once(end).ok_or(SyntaxError::Unterminated(what));
        text = match first {
            // What follows the action is plain text.
            '}' => break,
            '\n' | '\r' => return Err(SyntaxError::LineBreak),
            ' ' | '@' | '$' => rest,
            '"' | '\'' => closed_by(first, "quoted string")?.1,
            '[' if rest.starts_with("?(") => {
                rest.split_once(")]").ok_or(SyntaxError::Unterminated("filter"))?.1
            }
            '[' => {
                let (indexes, rest) = closed_by(']', "array")?;
                indexes.split(',').try_for_each(|one| index(one.trim_matches(' ')))?;
                rest
            }
            '+' | '-' | '0'..='9' => {
                let after = rest.trim_start_matches(|letter: char| letter == '.' || letter.is_ascii_digit());
                let number = &text[..text.len() - after.len()];
                number.parse::<f64>().map_err(|_| SyntaxError::Number(number.to_owned()))?;
                after
            }
            _ if matches!(first, '.' | '_') || first.is_alphanumeric() => {
                rest.trim_start_matches(|letter| !SEPARATORS.contains(&letter))
            }
            other => return Err(SyntaxError::Character(other)),
        };
    }
    Ok(())
}

/// `*`, `'key'`, or up to three numbers between colons.
fn index(text: &str) -> Result<(), SyntaxError> {
    let is_key = text.len() > 1 && text.starts_with('\'') && text.ends_with('\'');
    let is_slice = text.split(':').count() <= 3
        && text.split(':').all(|number| number.is_empty() || number.parse::<i64>().is_ok());
    if text == "*" || is_key || is_slice { Ok(()) } else { Err(SyntaxError::Index(text.to_owned())) }
}
