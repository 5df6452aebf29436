//! Generates the typed views (src/views.rs) from the table of kinds (docs/internals/formats.md, "Table of kinds").
//!
//! Each type of the table becomes one struct for reading, one for writing, and a cursor for validation. All three have
//! one method for each field.

#[path = "build/enums.rs"]
mod enums;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{self, Write as _};
use std::path::Path;
use std::{env, fs};

const TABLES: [&str; 3] = ["schema/kubernetes-1.36.tbl", "schema/extra.tbl", "schema/kubernetes-1.37.tbl"];
const OBJECT_META: &str = "meta.v1.ObjectMeta";

/// Package, a type, and a type whose fields the first one has too, so that both can share rules. Go embeds a struct in
/// most of these cases.
const SUPERSETS: &[(&str, &str, &str)] = &[
    ("admissionregistration.v1", "MutatingWebhook", ".ValidatingWebhook"),
    ("admissionregistration.v1", "NamedRuleWithOperations", ".RuleWithOperations"),
    ("core.v1", "AzureFilePersistentVolumeSource", ".AzureFileVolumeSource"),
    ("core.v1", "ConfigMapEnvSource", ".SecretEnvSource"),
    ("core.v1", "ConfigMapKeySelector", ".SecretKeySelector"),
    ("core.v1", "ConfigMapProjection", ".SecretProjection"),
    ("core.v1", "EphemeralContainer", ".Container"),
    ("core.v1", "FlexPersistentVolumeSource", ".FlexVolumeSource"),
    ("core.v1", "GlusterfsPersistentVolumeSource", ".GlusterfsVolumeSource"),
    ("core.v1", "HostIP", ".PodIP"),
    ("core.v1", "ISCSIPersistentVolumeSource", ".ISCSIVolumeSource"),
    ("core.v1", "ObjectReference", ".SecretReference"),
    ("core.v1", "PodAntiAffinity", ".PodAffinity"),
    ("core.v1", "RBDPersistentVolumeSource", ".RBDVolumeSource"),
    ("core.v1", "ScaleIOPersistentVolumeSource", ".ScaleIOVolumeSource"),
    ("core.v1", "StorageOSPersistentVolumeSource", ".StorageOSVolumeSource"),
    ("core.v1", "TypedObjectReference", ".TypedLocalObjectReference"),
    ("flowcontrol.v1", "PriorityLevelConfigurationCondition", ".FlowSchemaCondition"),
    ("networking.v1", "IngressClassParametersReference", "core.v1.TypedLocalObjectReference"),
    ("rbac.v1", "ClusterRoleBinding", ".RoleBinding"),
];

/// The fields of each type, by package and name: `core.v1`, `Pod`.
type Packages<'t> = BTreeMap<&'t str, BTreeMap<&'t str, Vec<Field<'t>>>>;

struct Field<'t> {
    /// In JSON
    name: &'t str,
    /// As in the table: `s`, `[.Container`, `{q`
    kind: &'t str,
    pointer: bool,
    keep_empty: bool,
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=schema");
    let table = TABLES.iter().map(fs::read_to_string).collect::<Result<String, _>>()?;
    let enumerations = fs::read_to_string("schema/enums.tbl")?;
    let mut code = String::new();
    let packages = parse(&table)?;
    for (package, types) in &packages {
        writeln!(
            code,
            "/// The types of `{package}`.
             #[allow(clippy::should_implement_trait, clippy::wrong_self_convention)] // fields have upstream's names
             pub mod {} {{ use super::*;",
            module(package)
        )?;
        for (name, fields) in types {
            write_reader(&mut code, package, name, fields)?;
            write_writer(&mut code, package, name, fields)?;
            write_cursor(&mut code, name, fields)?;
        }
        for (_, name, subset) in SUPERSETS.iter().filter(|row| row.0 == *package) {
            write_superset(&mut code, &packages, package, name, subset)?;
        }
        enums::write(&mut code, &enumerations, &packages, package)?;
        writeln!(code, "}}")?;
    }
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("views.rs"), code)?)
}

fn parse(table: &str) -> Result<Packages<'_>, Box<dyn Error>> {
    let mut packages = Packages::new();
    let mut current = ("", "");
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let field = match words[..] {
            ["", name, kind, _, ref marks @ ..] => {
                Some(Field { name, kind, pointer: marks.contains(&"*"), keep_empty: marks.contains(&"+") })
            }
            // A release has removed the field.
            ["", _] => continue,
            _ => {
                current = words[0].rsplit_once('.').ok_or_else(|| format!("invalid line: {line}"))?;
                None
            }
        };
        let fields = packages.entry(current.0).or_default().entry(current.1).or_default();
        let field = field.filter(|field| fields.iter().all(|known| known.name != field.name));
        fields.extend(field);
    }
    Ok(packages)
}

fn write_reader(code: &mut String, package: &str, name: &str, fields: &[Field<'_>]) -> fmt::Result {
    writeln!(
        code,
        "#[derive(Clone, Copy)] pub struct {name}<'a>(&'a Value);
         impl<'a> View<'a> for {name}<'a> {{
             #[inline] fn of(value: &'a Value) -> Self {{ Self(value) }}
             #[inline] fn json(self) -> &'a Value {{ self.0 }}
             #[inline] fn schema_kind() -> Kind {{ Kind::Ref(\"{package}.{name}\") }}
         }}
         impl<'a> {name}<'a> {{"
    )?;
    for field in fields {
        let (result, body) = match (field.kind, scalar(field.kind)) {
            (OBJECT_META, _) if field.name == "metadata" => ("Meta<'a>".into(), "meta::of(self.0)".into()),
            (_, Some(scalar)) if field.pointer => {
                (format!("Option<{scalar}>"), format!("read::optional(self.0, {:?})", field.name))
            }
            _ => (reader(field.kind), format!("read::field(self.0, {:?})", field.name)),
        };
        writeln!(code, "#[inline] pub fn {}(self) -> {result} {{ {body} }}", method(field.name))?;
    }
    writeln!(code, "}}")
}

fn write_writer(code: &mut String, package: &str, name: &str, fields: &[Field<'_>]) -> fmt::Result {
    writeln!(
        code,
        "/// Changes a `{package}.{name}`.
         pub struct {name}Mut<'a>(Place<'a>);
         impl ReadAs for {name}Mut<'_> {{ type View<'b> = {name}<'b>; }}
         impl<'a> ViewMut<'a> for {name}Mut<'a> {{
             #[inline] fn at(place: Place<'a>) -> Self {{ Self(place) }}
             #[inline] fn place(&mut self) -> &mut Place<'a> {{ &mut self.0 }}
         }}
         impl {name}Mut<'_> {{"
    )?;
    for field in fields {
        let (result, body) = match (field.kind, scalar(field.kind)) {
            (OBJECT_META, _) if field.name == "metadata" => {
                ("MetaMut<'_>".into(), "meta::of_mut(self.0.object())".into())
            }
            (_, Some(_)) if !field.pointer => {
                let unset = if field.keep_empty { "Zero" } else { "OmittedZero" };
                let body = format!("ScalarMut::new(self.0.field({:?}), write::Unset::{unset})", field.name);
                (writer(field.kind), body)
            }
            _ => (writer(field.kind), format!("ViewMut::at(self.0.field({:?}))", field.name)),
        };
        writeln!(code, "#[inline] pub fn {}(&mut self) -> {result} {{ {body} }}", method(field.name))?;
    }
    writeln!(code, "}}")
}

fn write_cursor(code: &mut String, name: &str, fields: &[Field<'_>]) -> fmt::Result {
    let is_metadata = |field: &Field<'_>| field.kind == OBJECT_META;
    if name.ends_with("List") {
        return Ok(());
    }
    if fields.iter().any(is_metadata) {
        writeln!(code, "impl<'a> Writable<'a> for {name}<'a> {{ type Mut = {name}Mut<'a>; }}")?;
    }
    writeln!(
        code,
        "#[allow(dead_code)] pub(crate) type {name}At<'a> = At<'a, {name}<'a>>;
         #[allow(dead_code)] impl<'a> At<'a, {name}<'a>> {{"
    )?;
    for field in fields {
        let view = match scalar(field.kind) {
            Some(scalar) if field.pointer => format!("Option<{scalar}>"),
            _ => reader(field.kind),
        };
        let (method, name) = (method(field.name), field.name);
        writeln!(
            code,
            "#[inline] pub(crate) fn {method}(self) -> At<'a, {view}> {{ self.descend({name:?}) }}"
        )?;
    }
    writeln!(code, "}}")
}

fn write_superset(
    code: &mut String,
    packages: &Packages<'_>,
    package: &str,
    name: &str,
    subset: &str,
) -> Result<(), Box<dyn Error>> {
    let ((other_package, other), path) = subset.rsplit_once('.').zip(path(subset)).ok_or(subset)?;
    let wanted = &packages[if other_package.is_empty() { package } else { other_package }][other];
    let has = |wanted: &Field<'_>| packages[package][name].iter().any(|field| field.name == wanted.name);
    if let Some(missing) = wanted.iter().find(|field| !has(field)) {
        return Err(format!("{name} lacks the field {} of {other}", missing.name).into());
    }
    Ok(writeln!(
        code,
        "impl<'a> From<{name}<'a>> for {path}<'a> {{ fn from(view: {name}<'a>) -> Self {{ View::of(view.0) }} }}
         impl<'a> From<{name}Mut<'a>> for {path}Mut<'a> {{
             fn from(view: {name}Mut<'a>) -> Self {{ ViewMut::at(view.0) }}
         }}"
    )?)
}

fn scalar(kind: &str) -> Option<&'static str> {
    match kind {
        "s" | "B" => Some("&'a str"),
        "b" => Some("bool"),
        "i" | "l" => Some("i64"),
        "d" => Some("f64"),
        _ => None,
    }
}

/// The type that reads a value of this kind.
fn reader(kind: &str) -> String {
    match (kind, kind.split_at(1), scalar(kind)) {
        (_, _, Some(scalar)) => scalar.into(),
        (_, ("[", item), _) => format!("super::List<'a, {}>", reader(item)),
        (_, ("{", item), _) => format!("super::Map<'a, {}>", reader(item)),
        ("q", ..) => "super::Quantity<'a>".into(),
        ("I", ..) => "super::IntOrString<'a>".into(),
        ("t" | "u", ..) => "super::Time<'a>".into(),
        _ => path(kind).map_or("&'a Value".into(), |path| format!("{path}<'a>")),
    }
}

/// The type that changes a value of this kind.
fn writer(kind: &str) -> String {
    match (kind, kind.split_at(1), scalar(kind)) {
        ("s" | "B", ..) => "ScalarMut<'_, String>".into(),
        (_, _, Some(scalar)) => format!("ScalarMut<'_, {scalar}>"),
        (_, ("[", item), _) => format!("super::ListMut<'_, {}>", writer(item)),
        (_, ("{", item), _) => format!("super::MapMut<'_, {}>", writer(item)),
        _ => path(kind).map_or("Place<'_>".into(), |path| format!("{path}Mut<'_>")),
    }
}

/// `Container` for `.Container`, `metav1::Condition` for `meta.v1.Condition`.
fn path(kind: &str) -> Option<String> {
    match kind.rsplit_once('.')? {
        ("", name) => Some(name.into()),
        (package, name) => Some(format!("{}::{name}", module(package))),
    }
}

/// `corev1`, as Go programs import it.
fn module(package: &str) -> String {
    package.replace('.', "")
}

/// `pod_cidrs` for `podCIDRs`, `open_api_v3_schema` for `openAPIV3Schema`, `type_` for `type`.
fn method(field: &str) -> String {
    let field = field.trim_start_matches('$').replace("APIV3", "ApiV3").replace('-', "_");
    let letters: Vec<char> = field.chars().collect();
    let mut name = String::new();
    for (index, letter) in letters.iter().enumerate() {
        let follows_word = index > 0 && !letters[index - 1].is_ascii_uppercase();
        let rest = &letters[index + 1..];
        let ends_acronym = index > 0 && rest != ['s'] && rest.first().is_some_and(char::is_ascii_lowercase);
        if letter.is_ascii_uppercase() && (follows_word || ends_acronym) {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    if ["continue", "enum", "ref", "type"].contains(&name.as_str()) {
        name.push('_');
    }
    name
}
