//! Reads YAML as Go programs do, into a JSON tree, and writes trees as YAML.
//!
//! Manifests, kubeconfigs and `etcd.conf.yml` are written for Go programs, which read them with `sigs.k8s.io/yaml`, a
//! YAML 1.1 parser: `0644` is octal, `yes` and `on` are true, `420.0` is the integer 420. All files and request
//! bodies are read with `decode`, so that the same text means the same everywhere.
//!
//! Invariants: memory is bounded by the input plus `ALIAS_BYTES_MAX` for expanded aliases. Nesting is bounded.
//! Differences to Go: empty documents are skipped, and a second document with content is an error, where Go ignores
//! it.

mod compose;
mod emit;
mod encoding;
mod error;
mod scalar;

use serde_json::Value;

pub use encoding::{BrokenText, text};
pub use error::{DEPTH_MAX, DecodeError};

/// Parses the only document in `bytes`, YAML or JSON, encoded as UTF-8 or UTF-16. Of a duplicate member the last
/// value counts, and the second result has a message such as `line 3: key "b" already set in map` for each.
pub fn decode(bytes: &[u8]) -> Result<(Value, Vec<String>), DecodeError> {
    compose::document(&text(bytes)?)
}

/// Writes a tree as YAML, as kubectl does. Strings that a Go program would read as a number or boolean are quoted.
pub fn encode(value: &Value) -> String {
    emit::document(value)
}

#[cfg(test)]
mod tests;
