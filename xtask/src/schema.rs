//! Writes the table of built-in Kubernetes types (docs/internals/formats.md, "Table of kinds").
//!
//! It combines three published sources. The OpenAPI definitions have names, types, required fields and merge rules of
//! lists. The protobuf sources have tags. Go's types show which fields are pointers, and which are written when empty.
//! The same inputs give the same bytes. A field that is missing in one source is an error, so that an update of
//! Kubernetes cannot lose fields silently.

pub(crate) mod descriptions;
pub(crate) mod enums;
mod protobuf;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use protobuf::Messages;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// `api/openapi-spec/swagger.json` of the Go module k8s.io/kubernetes
    #[arg(long)]
    definitions: PathBuf,
    /// Folders of the Go modules with the types of the same version; their `generated.proto` files are read
    #[arg(long, required = true, num_args = 1..)]
    protobuf: Vec<PathBuf>,
    /// Output of `go run . presence` in xtask/go
    #[arg(long)]
    presence: PathBuf,
    /// Version that the table describes, such as 1.36
    #[arg(long)]
    version: String,
    /// The table of the release before. Then only what differs from it is written
    #[arg(long)]
    after: Option<PathBuf>,
    /// Where to write the table
    #[arg(long)]
    out: PathBuf,
}

/// Option and metadata types that clients send or request, and that the OpenAPI definitions omit.
const WITHOUT_DEFINITION: &[&str] = &[
    "meta.v1.CreateOptions",
    "meta.v1.GetOptions",
    "meta.v1.ListOptions",
    "meta.v1.PartialObjectMetadata",
    "meta.v1.PartialObjectMetadataList",
    "meta.v1.PatchOptions",
    "meta.v1.UpdateOptions",
];

/// The facts about one JSON field from Go's types.
#[derive(Clone, Copy, Default)]
struct Presence {
    pointer: bool,
    keep_empty: bool,
    omit_zero: bool,
}

/// Both maps have type names in lower case as keys.
#[derive(Default)]
struct PresenceFacts {
    fields: BTreeMap<String, BTreeMap<String, Presence>>,
    inlined: BTreeMap<String, Vec<String>>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let definitions: Value =
        serde_json::from_slice(&std::fs::read(&arguments.definitions).context("definitions")?)?;
    let definitions = definitions["definitions"].as_object().context("the document has no definitions")?;
    let messages = Messages::read(&arguments.protobuf)?;
    let presence = read_presence(&std::fs::read_to_string(&arguments.presence).context("presence")?)?;

    let mut types = BTreeMap::new();
    for (full_name, definition) in used(definitions) {
        let name = short_name(full_name);
        // The Go program covers all types used by stable objects. Other types are not served.
        let reached = definition["properties"].is_null() || presence.knows(&name);
        if scalar(&name).is_none() && reached {
            types.insert(name.clone(), type_lines(&name, definition, &messages, &presence)?);
        }
    }
    for name in WITHOUT_DEFINITION {
        types.insert(
            (*name).to_owned(),
            type_lines(name, &undefined(name, &messages, &presence)?, &messages, &presence)?,
        );
    }
    check_references(&types)?;

    let mut subject = "Built-in types of";
    if let Some(path) = &arguments.after {
        let before = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        types = changes(&before, types);
        subject = "Changes of the built-in types in";
    }
    let mut text = format!(
        "# {subject} Kubernetes {}. Written by `cargo run -p xtask -- schema`, not by hand.\n# Format: docs/internals/formats.md, \"Table of kinds\".\n",
        arguments.version
    );
    for lines in types.values() {
        text.push_str(lines);
    }
    std::fs::write(&arguments.out, &text).with_context(|| arguments.out.display().to_string())?;
    eprintln!("{} types, {} bytes", types.len(), text.len());
    Ok(())
}

/// The definitions of stable versions, and every definition that one of them refers to.
fn used(definitions: &serde_json::Map<String, Value>) -> BTreeMap<&String, &Value> {
    let mut waiting: Vec<_> = definitions.iter().filter(|(name, _)| is_stable(&short_name(name))).collect();
    let mut found = BTreeMap::new();
    while let Some((name, definition)) = waiting.pop() {
        if found.insert(name, definition).is_some() {
            continue;
        }
        let properties = definition["properties"].as_object().into_iter().flat_map(|all| all.values());
        let references = properties
            .flat_map(|each| [each, &each["items"], &each["additionalProperties"]])
            .filter_map(|each| each["$ref"].as_str()?.rsplit('/').next());
        waiting.extend(references.filter_map(|name| definitions.get_key_value(name)));
    }
    found
}

/// The new types, and of the others the lines that differ from those in the table `before`.
fn changes(before: &str, types: BTreeMap<String, String>) -> BTreeMap<String, String> {
    fn first_word(line: &str) -> &str {
        line.split_whitespace().next().unwrap_or_default()
    }
    let (mut known, mut current) = (BTreeMap::<&str, Vec<&str>>::new(), "");
    for line in before.lines().filter(|line| !line.starts_with('#')) {
        if !line.starts_with(' ') {
            current = first_word(line);
        }
        known.entry(current).or_default().push(line);
    }
    let of_type = |(name, text): (String, String)| {
        let Some(old) = known.get(name.as_str()) else { return Some((name, text)) };
        let new: Vec<&str> = text.lines().collect();
        let mut lines = format!("{}\n", new[0]);
        lines.extend(new[1..].iter().filter(|line| !old.contains(line)).map(|line| format!("{line}\n")));
        let is_gone = |field: &&str| !new.iter().any(|line| first_word(line) == *field);
        lines.extend(
            old[1..].iter().map(|line| first_word(line)).filter(is_gone).map(|field| format!(" {field}\n")),
        );
        (new != *old).then_some((name, lines))
    };
    types.into_iter().filter_map(of_type).collect()
}

fn read_presence(text: &str) -> Result<PresenceFacts> {
    let mut facts = PresenceFacts::default();
    for line in text.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            [owner, embedded, "inline"] => {
                facts
                    .inlined
                    .entry(owner.to_ascii_lowercase())
                    .or_default()
                    .push(embedded.to_ascii_lowercase());
            }
            [owner, field, pointer, empty] => {
                let presence = Presence {
                    pointer: pointer == "pointer",
                    keep_empty: empty == "keep",
                    omit_zero: empty == "omitzero",
                };
                facts
                    .fields
                    .entry(owner.to_ascii_lowercase())
                    .or_default()
                    .insert(field.to_owned(), presence);
            }
            _ => bail!("presence line not understood: {line}"),
        }
    }
    Ok(facts)
}

impl PresenceFacts {
    fn knows(&self, type_name: &str) -> bool {
        let type_name = type_name.to_ascii_lowercase();
        self.fields.contains_key(&type_name) || self.inlined.contains_key(&type_name)
    }

    /// Searches the type and the structs that it inlines.
    fn of(&self, type_name: &str, field: &str) -> Option<Presence> {
        let type_name = type_name.to_ascii_lowercase();
        if let Some(presence) = self.fields.get(&type_name).and_then(|fields| fields.get(field)) {
            return Some(*presence);
        }
        self.inlined.get(&type_name)?.iter().find_map(|embedded| self.of(embedded, field))
    }
}

/// Shortens `io.k8s.api.core.v1.Pod` to `core.v1.Pod`, the last three parts.
fn short_name(full_name: &str) -> String {
    let parts: Vec<&str> = full_name.rsplitn(4, '.').collect();
    parts.iter().take(3).rev().copied().collect::<Vec<_>>().join(".")
}

/// Stable versions only: `v1`, `v2`, not `v1beta1`.
fn is_stable(name: &str) -> bool {
    let version = name.split('.').nth(1).unwrap_or_default();
    version.strip_prefix('v').is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The letter of a type that has its own JSON form.
fn scalar(name: &str) -> Option<&'static str> {
    Some(match name {
        "api.resource.Quantity" => "q",
        "util.intstr.IntOrString" => "I",
        "meta.v1.Time" => "t",
        "meta.v1.MicroTime" => "u",
        "pkg.runtime.RawExtension" => "R",
        "meta.v1.FieldsV1" => "F",
        "meta.v1.Patch" => "R",
        "apiextensions.v1.JSON" => "J",
        "apiextensions.v1.JSONSchemaPropsOrArray" => "Ja",
        "apiextensions.v1.JSONSchemaPropsOrBool" => "Jb",
        "apiextensions.v1.JSONSchemaPropsOrStringArray" => "Js",
        _ => return None,
    })
}

fn type_lines(
    name: &str,
    definition: &Value,
    messages: &Messages,
    presence: &PresenceFacts,
) -> Result<String> {
    let mut lines = name.to_owned();
    if definition["x-kubernetes-map-type"] == "atomic" {
        lines.push_str(" atomic");
    }
    lines.push('\n');
    let required: BTreeSet<&str> =
        definition["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let tags =
        messages.tags(name, &presence.inlined).with_context(|| format!("no protobuf message for {name}"))?;
    let none = serde_json::Map::new();
    for (field, property) in definition["properties"].as_object().unwrap_or(&none) {
        let place = tags.get(&fold(field));
        // Go does not encode these two fields in the message. All others need a tag.
        let outside = place.is_none() && matches!(field.as_str(), "apiVersion" | "kind");
        if place.is_none() && !outside {
            bail!("{name}.{field} has no protobuf tag");
        }
        let facts = if outside {
            Presence::default()
        } else {
            presence.of(name, field).with_context(|| format!("{name}.{field}: no presence"))?
        };
        let tag = place.map_or(0, |place| place.tag);
        write!(lines, " {field} {} {tag}", kind(property, name)?)?;
        flags(&mut lines, property, required.contains(field.as_str()), facts)?;
        if let Some(place) = place.filter(|place| !place.inside.is_empty()) {
            let path: Vec<String> = place.inside.iter().map(u32::to_string).collect();
            write!(lines, " in={}", path.join("."))?;
        }
        lines.push('\n');
    }
    Ok(lines)
}

fn flags(lines: &mut String, property: &Value, required: bool, presence: Presence) -> Result<()> {
    for (set, word) in
        [(required, " !"), (presence.pointer, " *"), (presence.keep_empty, " +"), (presence.omit_zero, " 0")]
    {
        if set {
            lines.push_str(word);
        }
    }
    if let Some(list_type) = property["x-kubernetes-list-type"].as_str() {
        write!(lines, " list={list_type}")?;
    }
    if let Some(keys) = property["x-kubernetes-list-map-keys"].as_array() {
        let keys: Vec<&str> = keys.iter().filter_map(Value::as_str).collect();
        write!(lines, " keys={}", keys.join(","))?;
    }
    if let Some(key) = property["x-kubernetes-patch-merge-key"].as_str() {
        write!(lines, " merge={key}")?;
    }
    for strategy in property["x-kubernetes-patch-strategy"].as_str().unwrap_or_default().split(',') {
        match strategy {
            "" => {}
            "replace" => lines.push_str(" replace"),
            "merge" => lines.push_str(" patch"),
            "retainKeys" => lines.push_str(" retain"),
            other => bail!("unknown patch strategy {other}"),
        }
    }
    match property["x-kubernetes-map-type"].as_str() {
        Some("atomic") => lines.push_str(" atomic"),
        // For a map, that is the default.
        Some("granular") if property["additionalProperties"].is_null() => lines.push_str(" granular"),
        _ => {}
    }
    Ok(())
}

/// The kind of a property: a letter or a type name (`.X` for the same group version), after `[` for a list and `{` for
/// a map.
fn kind(property: &Value, owner: &str) -> Result<String> {
    if let Some(reference) = property["$ref"].as_str() {
        let name = short_name(reference.rsplit('/').next().unwrap_or_default());
        return Ok(scalar(&name).map_or_else(|| relative(&name, owner), str::to_owned));
    }
    let declared = property["type"].as_str().unwrap_or_default();
    Ok(match (declared, property["format"].as_str()) {
        ("string", None) => "s".to_owned(),
        ("string", Some("byte")) => "B".to_owned(),
        ("boolean", _) => "b".to_owned(),
        ("integer", Some("int32")) => "i".to_owned(),
        ("integer", Some("int64")) => "l".to_owned(),
        ("number", _) => "d".to_owned(),
        ("array", _) => format!("[{}", kind(&property["items"], owner)?),
        ("object", _) if property["additionalProperties"].is_object() => {
            format!("{{{}", kind(&property["additionalProperties"], owner)?)
        }
        (other, format) => bail!("{owner}: property of type {other:?} {format:?}"),
    })
}

fn relative(name: &str, owner: &str) -> String {
    let place = |name: &str| name.rsplit_once('.').map(|(place, _)| place.to_owned());
    match name.rsplit_once('.') {
        Some((_, last)) if place(name) == place(owner) => format!(".{last}"),
        _ => name.to_owned(),
    }
}

/// Makes a definition from the protobuf message, with the JSON names of Go's types.
fn undefined(name: &str, messages: &Messages, presence: &PresenceFacts) -> Result<Value> {
    let names =
        presence.fields.get(&name.to_ascii_lowercase()).with_context(|| format!("no presence for {name}"))?;
    let mut properties = serde_json::Map::new();
    properties.insert("apiVersion".into(), serde_json::json!({"type": "string"}));
    properties.insert("kind".into(), serde_json::json!({"type": "string"}));
    for field in names.keys() {
        let property = messages.property(name, &fold(field)).with_context(|| format!("{name}.{field}"))?;
        properties.insert(field.clone(), property);
    }
    Ok(serde_json::json!({ "properties": properties }))
}

/// Checks that the table contains every type used by a field.
fn check_references(types: &BTreeMap<String, String>) -> Result<()> {
    for (name, lines) in types {
        for line in lines.lines().skip(1) {
            let kind = line.split(' ').nth(2).unwrap_or_default().trim_start_matches(['[', '{']);
            if kind.contains('.') {
                let target = match kind.strip_prefix('.') {
                    Some(last) => format!("{}.{last}", name.rsplit_once('.').map_or("", |(place, _)| place)),
                    None => kind.to_owned(),
                };
                if !types.contains_key(&target) {
                    bail!("{name}: {line}: {target} is not in the table");
                }
            }
        }
    }
    Ok(())
}

/// Gives the same key for the names in JSON, in Go and in protobuf.
fn fold(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_lowercase()).collect()
}
