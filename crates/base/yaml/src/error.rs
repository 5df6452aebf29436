//! Why a document is refused.

/// Deepest nesting of objects and lists.
pub const DEPTH_MAX: usize = 100;

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("error converting YAML to JSON: yaml: line {line}: {reason}")]
    Syntax { line: usize, reason: String },
    #[error("error converting YAML to JSON: yaml: {0}")]
    Encoding(String),
    #[error("exceeded max depth of {DEPTH_MAX}")]
    TooDeep,
}
