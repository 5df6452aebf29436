//! Errors of an expression, with their positions.

use std::fmt::Write as _;

/// Further issues of an expression are only counted.
const SHOWN_MAX: usize = 100;
/// Longer source lines are omitted.
const LINE_LENGTH_MAX: usize = 16_384;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// Offset in bytes; `None` if the issue concerns the whole expression
    pub at: Option<usize>,
    pub message: String,
}

impl Issue {
    pub(crate) fn new(at: usize, message: impl Into<String>) -> Issue {
        Issue { at: Some(at), message: message.into() }
    }
}

/// Issues with the lines that they are about:
/// ```text
/// ERROR: <input>:1:6: found no matching overload for '_>_' applied to '(string, int)'
///  | self > 5
///  | .....^
/// ```
pub fn display(source: &str, issues: &[Issue]) -> String {
    let mut sorted: Vec<&Issue> = issues.iter().collect();
    sorted.sort_by_key(|issue| issue.at);
    let mut texts: Vec<String> = sorted.iter().take(SHOWN_MAX).map(|issue| one(source, issue)).collect();
    if sorted.len() > SHOWN_MAX {
        texts.push(format!("{} more errors were truncated", sorted.len() - SHOWN_MAX));
    }
    texts.join("\n")
}

fn one(source: &str, issue: &Issue) -> String {
    let Some(at) = issue.at else { return format!("ERROR: <input>:-1:0: {}", issue.message) };
    if source.is_empty() {
        return format!("ERROR: <input>:1:0: {}", issue.message);
    }
    let before = source.get(..at).unwrap_or(source);
    let line_number = before.matches('\n').count() + 1;
    let start = before.rfind('\n').map_or(0, |end| end + 1);
    let column = before[start..].chars().count();
    let mut text = format!("ERROR: <input>:{line_number}:{}: {}", column + 1, issue.message);
    let line = source[start..].split('\n').next().unwrap_or_default().replace('\t', " ");
    if line.len() > LINE_LENGTH_MAX {
        return text;
    }
    let wide = |character: char| character.len_utf8() > 1;
    let mut marker: String =
        line.chars().take(column).map(|character| if wide(character) { '\u{ff0e}' } else { '.' }).collect();
    marker.push(if line.chars().nth(column).is_some_and(wide) { '\u{ff3e}' } else { '^' });
    _ = write!(text, "\n | {line}\n | {marker}");
    text
}
