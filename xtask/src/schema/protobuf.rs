//! Reads message fields and their tags from the files `generated.proto` of Kubernetes' Go modules.
//!
//! The files have a fixed layout (one field a line, no nested messages), so they are read line by line; an unknown
//! layout is an error. Names are compared in lower case without punctuation, because JSON spells some differently.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

struct Field {
    tag: u32,
    /// Label and type: `optional message`, `repeated string`
    declared: String,
    /// Folded name of the message, if it is one
    message: Option<String>,
}

/// The position of a JSON field in the message.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) tag: u32,
    /// Tags of the enclosing embedded messages, outermost first
    pub(super) inside: Vec<u32>,
}

pub(super) struct Messages(BTreeMap<String, BTreeMap<String, Field>>);

impl Messages {
    pub(super) fn read(folders: &[PathBuf]) -> Result<Messages> {
        let mut messages = Messages(BTreeMap::new());
        for folder in folders {
            messages.read_folder(folder)?;
        }
        Ok(messages)
    }

    fn read_folder(&mut self, folder: &Path) -> Result<()> {
        for entry in std::fs::read_dir(folder).with_context(|| folder.display().to_string())? {
            let path = entry?.path();
            if path.is_dir() {
                self.read_folder(&path)?;
            } else if path.ends_with("generated.proto") {
                let text = std::fs::read_to_string(&path)?;
                self.read_file(&text).with_context(|| path.display().to_string())?;
            }
        }
        Ok(())
    }

    fn read_file(&mut self, text: &str) -> Result<()> {
        let mut package = "";
        let mut current = None;
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with("//")) {
            if let Some(name) = line.strip_prefix("package ") {
                package = name.trim_end_matches(';');
            } else if let Some(name) = line.strip_prefix("message ") {
                let key = folded_name(&format!("{package}.{}", name.trim_end_matches(" {")));
                current = Some(self.0.entry(key).or_default());
            } else if line == "}" {
                current = None;
            } else if let Some(fields) = &mut current {
                let (name, field) =
                    parse_field(line, package).with_context(|| format!("not a field: {line}"))?;
                fields.insert(name, field);
            }
        }
        Ok(())
    }

    /// Positions of all fields of a message, including those of embedded messages. `inlined` maps folded type names to
    /// the structs that Go inlines in JSON and that protobuf nests.
    pub(super) fn tags(
        &self,
        name: &str,
        inlined: &BTreeMap<String, Vec<String>>,
    ) -> Option<BTreeMap<String, Place>> {
        let fields = self.0.get(&name.to_ascii_lowercase())?;
        let embedded_types = inlined.get(&name.to_ascii_lowercase()).map_or(&[][..], Vec::as_slice);
        let mut places = BTreeMap::new();
        for field in fields.values().filter(|field| field.declared == "optional message") {
            let Some(embedded) = &field.message else { continue };
            if !embedded_types.contains(embedded) {
                continue;
            }
            for (inner, place) in self.tags(embedded, inlined)? {
                let inside = std::iter::once(field.tag).chain(place.inside).collect();
                places.insert(inner, Place { tag: place.tag, inside });
            }
        }
        for (field_name, field) in fields {
            places.insert(field_name.clone(), Place { tag: field.tag, inside: Vec::new() });
        }
        Some(places)
    }

    /// An OpenAPI property for a field of a message without a definition.
    pub(super) fn property(&self, name: &str, field: &str) -> Result<Value> {
        let field = self
            .0
            .get(&name.to_ascii_lowercase())
            .and_then(|fields| fields.get(field))
            .context("no such field")?;
        let reference =
            || json!({"$ref": format!("/{}", original(field.message.as_deref().unwrap_or_default()))});
        Ok(match field.declared.as_str() {
            "optional string" => json!({"type": "string"}),
            "repeated string" => json!({"type": "array", "items": {"type": "string"}}),
            "optional bool" => json!({"type": "boolean"}),
            "optional int64" => json!({"type": "integer", "format": "int64"}),
            "optional message" => reference(),
            "repeated message" => json!({"type": "array", "items": reference()}),
            other => bail!("no property for {other}"),
        })
    }
}

/// Original names of the few messages used by types without a definition.
fn original(folded: &str) -> &'static str {
    match folded {
        "meta.v1.objectmeta" => "meta.v1.ObjectMeta",
        "meta.v1.listmeta" => "meta.v1.ListMeta",
        "meta.v1.partialobjectmetadata" => "meta.v1.PartialObjectMetadata",
        _ => "",
    }
}

/// Reads `optional TYPE NAME = TAG;`, the same with `repeated`, or `map<KEY, VALUE> NAME = TAG;`.
fn parse_field(line: &str, package: &str) -> Option<(String, Field)> {
    let (declaration, tag) = line.strip_suffix(';')?.rsplit_once(" = ")?;
    let (declared, name) = declaration.rsplit_once(' ')?;
    let (label, type_name) = declared.split_once(' ')?;
    // Messages begin with a capital letter, or with a dot if they are of another package.
    let is_message = type_name.starts_with(|first: char| first == '.' || first.is_ascii_uppercase());
    let message = (is_message && !label.starts_with("map<")).then(|| match type_name.strip_prefix('.') {
        Some(full_name) => folded_name(full_name),
        None => folded_name(&format!("{package}.{type_name}")),
    });
    let declared = format!("{label} {}", if is_message { "message" } else { type_name });
    Some((super::fold(name), Field { tag: tag.parse().ok()?, declared, message }))
}

fn folded_name(full_name: &str) -> String {
    super::short_name(full_name).to_ascii_lowercase()
}
