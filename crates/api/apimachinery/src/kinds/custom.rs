//! Kinds that CustomResourceDefinitions describe.
//!
//! An established definition gives one resource for each version that it serves, all of them stored in the form of one.
//! Names are those that the definition's status says are accepted. Schemas and columns are read when first needed, so
//! thousands of definitions cost little until they are used. Not here: validating a definition
//! (structural/definition.rs), conflicts of its names (the API server).

mod strategy;

use std::sync::{Arc, OnceLock};

use super::{Resource, Strategy, Subresources, Text, Verbs};
use crate::jsonpath::JsonPath;
use crate::structural::object::ScalePaths;
use crate::structural::{Schema, defaulting};
use crate::views::apiextensionsv1::{
    ConversionStrategyType, CustomResourceColumnDefinition, CustomResourceDefinition,
    CustomResourceDefinitionSpec, CustomResourceDefinitionVersion, ResourceScope,
};
use crate::views::metav1::{Condition, ConditionStatus};
use crate::views::{List, View};
use crate::{Object, Value, json};

/// What a definition says about one version of its kind.
#[derive(Debug)]
pub struct Custom {
    /// The CustomResourceDefinition in version v1, without schemas
    definition: Arc<Value>,
    /// The schemas of all versions, served or not: objects and field managers can be in any of them
    schemas: Arc<[VersionSchema]>,
    /// Index of this version in `spec.versions`
    version: usize,
    breadth: OnceLock<u64>,
    columns: OnceLock<Vec<PrinterColumn>>,
    pub scale: Option<ScalePaths>,
    /// Versions differ in more than their name: a webhook knows how
    pub converted_by_webhook: bool,
}

#[derive(Debug)]
struct VersionSchema {
    /// Text of `openAPIV3Schema`: its tree would be fifteen times as large, and is rarely needed
    text: Option<Box<str>>,
    parsed: OnceLock<Schema>,
}

impl VersionSchema {
    fn tree(&self) -> Option<Value> {
        serde_json::from_str(self.text.as_ref()?).ok()
    }
}

/// A column of `kubectl get` that a definition asks for.
#[derive(Debug)]
pub struct PrinterColumn {
    pub name: String,
    pub type_: String,
    pub format: String,
    pub description: String,
    pub priority: i32,
    /// None: the definition's path cannot be read, so the column stays empty
    pub path: Option<JsonPath>,
}

impl Custom {
    pub fn schema(&self) -> &Schema {
        self.schema_at(self.version)
    }

    /// The schema of any version of the kind, by its `apiVersion`. `None` if the definition does not list it.
    pub fn schema_of(&self, api_version: &str) -> Option<&Schema> {
        Some(self.schema_at(self.index_of(api_version)?))
    }

    /// `specReplicasPath` of any version of the kind that has a scale subresource.
    pub fn replicas_path_of(&self, api_version: &str) -> Option<&str> {
        let scale = self.spec().versions().get(self.index_of(api_version)?)?.subresources().scale();
        scale.option().map(|scale| scale.spec_replicas_path())
    }

    fn index_of(&self, api_version: &str) -> Option<usize> {
        let name = api_version.strip_prefix(self.spec().group())?.strip_prefix('/')?;
        self.spec().versions().iter().position(|version| version.name() == name)
    }

    fn schema_at(&self, index: usize) -> &Schema {
        let version = &self.schemas[index];
        version.parsed.get_or_init(|| {
            if self.spec().preserve_unknown_fields() {
                return Schema::anything();
            }
            let parsed = version.tree().and_then(|schema| Schema::parse(&schema).ok());
            let mut schema = parsed.unwrap_or_else(Schema::anything);
            schema.prune_defaults();
            schema
        })
    }

    /// An estimate of the steps for validating an object by its schema, in the worst case.
    pub fn work(&self, object: &Value) -> u64 {
        let breadth = *self.breadth.get_or_init(|| self.schema().breadth());
        breadth.saturating_mul(defaulting::size_bytes(object) as u64)
    }

    /// `openAPIV3Schema` as the definition has it.
    pub fn openapi_schema(&self) -> Option<Value> {
        self.schemas[self.version].tree()
    }

    /// Besides the name, which every table begins with.
    pub fn columns(&self) -> &[PrinterColumn] {
        self.columns.get_or_init(|| {
            let wanted = self.of_version().additional_printer_columns();
            if wanted.is_empty() { vec![age()] } else { wanted.iter().map(column).collect() }
        })
    }

    /// The warning for clients of a deprecated version.
    pub fn deprecation(&self) -> Option<String> {
        let version = self.of_version();
        if !version.deprecated() {
            return None;
        }
        if let Some(warning) = version.deprecation_warning() {
            return Some(warning.to_owned());
        }
        let spec = self.spec();
        let (group, kind, own) = (spec.group(), spec.names().kind(), version.name());
        let newer = spec
            .versions()
            .iter()
            .filter(|other| other.served() && !other.deprecated())
            .map(|other| other.name())
            .filter(|other| compare_versions(other, own).is_lt())
            .min_by(|a, b| compare_versions(a, b));
        let instead = newer.map(|newer| format!("; use {group}/{newer} {kind}")).unwrap_or_default();
        Some(format!("{group}/{own} {kind} is deprecated{instead}"))
    }

    /// `spec.conversion.webhook`: the address of the webhook, and the versions of ConversionReview that it accepts.
    pub fn conversion_webhook(&self) -> &Value {
        self.spec().conversion().webhook().json()
    }

    /// Name and uid of the definition, and what counts its changes: equal ones have equal schemas.
    pub fn identity(&self) -> String {
        let metadata = &self.definition["metadata"];
        format!("{} {} {}", metadata["name"], metadata["uid"], metadata["generation"])
    }

    /// The definition's name, such as `widgets.example.com`.
    pub fn definition_name(&self) -> &str {
        CustomResourceDefinition::of(&self.definition).metadata().name()
    }

    pub(super) fn is_established(&self) -> bool {
        has_condition(&self.definition, "Established")
    }

    fn spec(&self) -> CustomResourceDefinitionSpec<'_> {
        CustomResourceDefinition::of(&self.definition).spec()
    }

    fn of_version(&self) -> CustomResourceDefinitionVersion<'_> {
        View::of(&self.spec().versions().json()[self.version])
    }
}

/// The columns of a definition that names none.
fn age() -> PrinterColumn {
    PrinterColumn {
        name: "Age".to_owned(),
        type_: "date".to_owned(),
        format: String::new(),
        description: crate::printer::AGE.description.to_owned(),
        priority: 0,
        path: JsonPath::parse(".metadata.creationTimestamp").ok(),
    }
}

fn column(column: CustomResourceColumnDefinition<'_>) -> PrinterColumn {
    let path = column.json_path();
    let description = match column.description() {
        "" => format!("Custom resource definition column (in JSONPath format): {path}"),
        description => description.to_owned(),
    };
    PrinterColumn {
        name: column.name().to_owned(),
        type_: column.type_().to_owned(),
        format: column.format().to_owned(),
        description,
        priority: column.priority().try_into().unwrap_or(0),
        path: JsonPath::parse(path).ok(),
    }
}

/// Whether a condition of an object's status is true.
pub fn has_condition(object: &Value, type_: &str) -> bool {
    let conditions: List<'_, Condition<'_>> = List::of(&object["status"]["conditions"]);
    conditions
        .iter()
        .any(|condition| condition.type_() == type_ && condition.status_enum() == ConditionStatus::True)
}

/// A definition in version v1 without its schemas, of which only the texts are kept.
#[derive(Clone, Debug)]
pub struct Outline {
    /// Without schemas and managed fields
    pub value: Arc<Value>,
    /// Of each version
    schemas: Vec<Option<Box<str>>>,
}

impl Outline {
    /// `definition` is a compact text; what only a parser can read of it goes through one.
    pub fn read(definition: &[u8]) -> Option<Outline> {
        Outline::read_text(definition).or_else(|| {
            let definition: Value = serde_json::from_slice(definition).ok()?;
            Outline::read_text(definition.to_string().as_bytes())
        })
    }

    fn read_text(definition: &[u8]) -> Option<Outline> {
        let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).ok();
        let without = |text: &[u8], name: &str| match json::text::without(text, &[name]) {
            Some(rest) => parse(&rest),
            None => parse(text),
        };
        let mut outline = Object::new();
        let mut schemas = Vec::new();
        let mut members = json::text::members(definition, 0);
        for (name, value) in members.by_ref() {
            let value = &definition[value];
            let name = &definition[name];
            let value = match name {
                b"metadata" => without(value, "managedFields")?,
                b"spec" => {
                    let mut spec = without(value, "versions")?;
                    let versions = json::text::find(value, &["versions"]).unwrap_or(b"[]");
                    let mut outlines = Vec::new();
                    for version in json::text::items(versions, 0)? {
                        let version = &versions[version];
                        let schema = json::text::find(version, &["schema", "openAPIV3Schema"]);
                        schemas.push(schema.and_then(|schema| Some(str::from_utf8(schema).ok()?.into())));
                        outlines.push(without(version, "schema")?);
                    }
                    spec.as_object_mut()?.insert("versions".to_owned(), Value::Array(outlines));
                    spec
                }
                b"status" => parse(value)?,
                _ => continue,
            };
            outline.insert(str::from_utf8(name).ok()?.to_owned(), value);
        }
        members.end().filter(|_| outline.contains_key("spec"))?;
        Some(Outline { value: Arc::new(Value::Object(outline)), schemas })
    }
}

/// The resources that a definition adds: those of served versions, the newest first, and the stored form. None before
/// its names are accepted.
pub fn resources(definition: Outline) -> Option<Resources> {
    let Outline { value: outline, schemas } = definition;
    if !has_condition(&outline, "Established") && !has_condition(&outline, "NamesAccepted") {
        return None;
    }
    let versions = CustomResourceDefinition::of(&outline).spec().versions();
    let schemas: Arc<[VersionSchema]> =
        schemas.into_iter().map(|text| VersionSchema { text, parsed: OnceLock::new() }).collect();
    let make = |index: usize, stored: Option<&Arc<Resource>>| {
        resource(&outline, schemas.clone(), index, stored.cloned())
    };
    let at = versions.iter().position(|version| version.storage())?;
    let stored = Arc::new(make(at, None)?);
    let served = versions.iter().enumerate().filter(|(_, version)| version.served());
    let mut served: Vec<Arc<Resource>> =
        served
            .filter_map(|(index, _)| {
                if index == at { Some(stored.clone()) } else { make(index, Some(&stored)).map(Arc::new) }
            })
            .collect();
    served.sort_by(|a, b| compare_versions(&a.version, &b.version));
    Some(Resources { served, stored, ending: has_condition(&outline, "Terminating") })
}

/// What one definition adds to the catalog.
#[derive(Clone, Debug)]
pub struct Resources {
    pub served: Vec<Arc<Resource>>,
    pub stored: Arc<Resource>,
    /// The definition is being deleted: nothing is created any more
    pub ending: bool,
}

fn resource(
    definition: &Arc<Value>,
    schemas: Arc<[VersionSchema]>,
    index: usize,
    stored: Option<Arc<Resource>>,
) -> Option<Resource> {
    let view = CustomResourceDefinition::of(definition);
    let (spec, names) = (view.spec(), view.status().accepted_names());
    let version = spec.versions().get(index)?;
    let owned = |text: &str| Text::Owned(text.to_owned());
    let has_status = version.subresources().status().is_set();
    let scale = version.subresources().scale().option().map(|scale| ScalePaths {
        spec_replicas: scale.spec_replicas_path().to_owned(),
        status_replicas: scale.status_replicas_path().to_owned(),
        label_selector: scale.label_selector_path().filter(|path| !path.is_empty()).map(str::to_owned),
    });
    let selectable =
        version.selectable_fields().iter().map(|field| field.json_path().trim_start_matches('.'));
    let custom = Arc::new(Custom {
        definition: definition.clone(),
        schemas,
        version: index,
        breadth: OnceLock::new(),
        columns: OnceLock::new(),
        scale,
        converted_by_webhook: spec.conversion().strategy_enum() == ConversionStrategyType::Webhook,
    });
    Some(Resource {
        group: owned(spec.group()),
        version: owned(version.name()),
        kind: owned(names.kind()),
        list_kind: owned(names.list_kind()),
        plural: owned(names.plural()),
        singular: owned(names.singular()),
        short_names: names.short_names().iter().map(owned).collect(),
        categories: names.categories().iter().map(owned).collect(),
        namespaced: spec.scope_enum() == ResourceScope::Namespaced,
        type_name: "",
        release: crate::version::Release::DEFAULT,
        storage_prefix: Text::Owned(format!("{}/{}", spec.group(), names.plural())),
        strategies: strategy::strategies(&custom),
        stored,
        verbs: Verbs {
            create: true,
            get: true,
            list: true,
            watch: true,
            update: true,
            patch: true,
            delete: true,
            delete_collection: true,
        },
        subresources: Subresources {
            status: has_status,
            scale: custom.scale.is_some(),
            ..Subresources::default()
        },
        strategy: Strategy { generation: true, status_reset: has_status, ..Strategy::default() },
        selectable_fields: selectable.map(owned).collect(),
        custom: Some(custom),
    })
}

/// The order in which versions are preferred: `v10`, `v2`, `v1`, `v11beta2`, `v3beta1`, `v12alpha1`, then other names.
pub fn compare_versions(a: &str, b: &str) -> std::cmp::Ordering {
    match (rank(a), rank(b)) {
        (Some(a), Some(b)) => b.cmp(&a),
        (Some(_), None) => std::cmp::Ordering::Less,
        (None, Some(_)) => std::cmp::Ordering::Greater,
        (None, None) => a.cmp(b),
    }
}

/// Stability, major and minor of `v1`, `v1beta2`; None for other names.
fn rank(version: &str) -> Option<(u8, u64, u64)> {
    let rest = version.strip_prefix('v')?;
    let end = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let (major, rest) = rest.split_at(end);
    let number =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten();
    let (stability, minor) = match rest {
        "" => (2, 0),
        _ => match (rest.strip_prefix("beta"), rest.strip_prefix("alpha")) {
            (Some(minor), _) => (1, number(minor)?),
            (_, Some(minor)) => (0, number(minor)?),
            _ => return None,
        },
    };
    Some((stability, number(major)?, minor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn outline(definition: &Value) -> Outline {
        Outline::read(definition.to_string().as_bytes()).unwrap()
    }

    fn definition() -> Value {
        json!({
            "metadata": {"name": "widgets.example.com"},
            "spec": {
                "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Changed"},
                "versions": [
                    {"name": "v1alpha1", "served": true, "storage": false},
                    {"name": "v1beta1", "served": false, "storage": true, "subresources": {"status": {}}},
                    {"name": "v1", "served": true, "storage": false, "subresources": {"scale": {
                        "specReplicasPath": ".spec.n", "statusReplicasPath": ".status.n"}}},
                ],
            },
            "status": {
                "acceptedNames": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList",
                                  "shortNames": ["wd"]},
                "conditions": [{"type": "Established", "status": "True"}],
            },
        })
    }

    #[test]
    fn a_definition_gives_its_served_versions_and_one_stored_form() {
        let Resources { served, stored, .. } = resources(outline(&definition())).unwrap();
        let versions: Vec<&str> = served.iter().map(|resource| &*resource.version).collect();
        assert_eq!((versions, &*stored.version), (vec!["v1", "v1alpha1"], "v1beta1"));
        assert!(served.iter().all(|resource| Arc::ptr_eq(resource.stored(), &stored)));
        assert_eq!((&*served[0].kind, &*served[0].storage_prefix), ("Widget", "example.com/widgets"));
        assert!(served[0].subresources.scale && !served[0].subresources.status && stored.subresources.status);
    }

    #[test]
    fn each_version_has_its_schema() {
        let mut definition = definition();
        for (version, letter) in
            definition["spec"]["versions"].as_array_mut().unwrap().iter_mut().zip(["a", "b"])
        {
            version["schema"] = json!({"openAPIV3Schema": {"description": format!("\u{1f600}{letter}")}});
        }
        let text = definition.to_string();
        // Upstream's servers store line breaks, others escape characters.
        for text in [text.replace('\u{1f600}', "\\ud83d\\ude00"), text.clone() + "\n", text] {
            let Resources { served, stored, .. } =
                resources(Outline::read(text.as_bytes()).unwrap()).unwrap();
            let description = |resource: &Resource| {
                let schema = resource.custom.as_ref().unwrap().openapi_schema()?;
                Some(schema["description"].as_str()?.to_owned())
            };
            assert_eq!(description(&stored).unwrap(), "\u{1f600}b");
            let found: Vec<_> = served.iter().map(|resource| description(resource)).collect();
            assert_eq!(found, [None, Some("\u{1f600}a".to_owned())]);
        }
    }

    #[test]
    fn a_deprecated_version_names_a_newer_one() {
        let mut definition = definition();
        definition["spec"]["versions"][0]["deprecated"] = json!(true);
        let warnings = |definition: &Value| {
            let served = resources(outline(definition)).unwrap().served;
            served.iter().map(|resource| resource.custom.as_ref().unwrap().deprecation()).collect::<Vec<_>>()
        };
        let expected = "example.com/v1alpha1 Changed is deprecated; use example.com/v1 Changed";
        assert_eq!(warnings(&definition), [None, Some(expected.to_owned())]);
        definition["spec"]["versions"][0]["deprecationWarning"] = json!("go");
        assert_eq!(warnings(&definition), [None, Some("go".to_owned())]);
    }

    #[test]
    fn a_definition_that_is_not_established_gives_nothing() {
        let mut definition = definition();
        definition["status"]["conditions"][0]["status"] = json!("False");
        assert!(resources(outline(&definition)).is_none());
    }

    #[test]
    fn newer_and_more_stable_versions_come_first() {
        let mut versions = [
            "foo1",
            "v1",
            "v12alpha1",
            "v3beta1",
            "v10",
            "v11beta2",
            "v2",
            "v10beta3",
            "foo10",
            "v11alpha2",
            "v03",
        ];
        versions.sort_by(|a, b| compare_versions(a, b));
        assert_eq!(
            versions,
            [
                "v10",
                "v03",
                "v2",
                "v1",
                "v11beta2",
                "v10beta3",
                "v3beta1",
                "v12alpha1",
                "v11alpha2",
                "foo1",
                "foo10"
            ]
        );
    }
}
