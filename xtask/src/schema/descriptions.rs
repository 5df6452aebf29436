//! Writes the descriptions of Kubernetes' types and fields, in the format of crates/api/openapi/src/descriptions.rs.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde_json::Value;

use super::used;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// `api/openapi-spec/swagger.json` of the Go module k8s.io/kubernetes. Of several releases, the first that
    /// describes a field counts
    #[arg(long, required = true, num_args = 1..)]
    definitions: Vec<PathBuf>,
    /// Where to write the descriptions
    #[arg(long)]
    out: PathBuf,
}

const HEADER: &str =
    "# From api/openapi-spec/swagger.json of Kubernetes. Copyright The Kubernetes Authors, Apache-2.0.
# Written by `cargo run -p xtask -- descriptions`, not by hand.
";

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut types = BTreeMap::<String, BTreeMap<String, Value>>::new();
    for path in &arguments.definitions {
        let document: Value = serde_json::from_slice(&std::fs::read(path).context("definitions")?)?;
        let definitions = document["definitions"].as_object().context("the document has no definitions")?;
        for (name, definition) in used(definitions) {
            let known = types.entry(name.clone()).or_default();
            let fields = definition["properties"].as_object().into_iter().flatten();
            for (field, schema) in [(&String::new(), definition)].into_iter().chain(fields) {
                if let Some(description) = schema.get("description") {
                    known.entry(field.clone()).or_insert_with(|| description.clone());
                }
            }
        }
    }
    let mut text = HEADER.to_owned();
    for (name, fields) in types {
        writeln!(text, "{name}")?;
        for (field, description) in fields {
            writeln!(text, " {field} {description}")?;
        }
    }
    Ok(std::fs::write(&arguments.out, text)?)
}
