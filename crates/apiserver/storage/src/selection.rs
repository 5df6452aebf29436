//! Label and field selectors of a list, a watch or a deletecollection.
//!
//! Both selectors are evaluated on the stored form, so that all versions of a kind behave alike, and on its text, so
//! that no tree is created for objects that do not match. The selectable fields of a built-in kind are read once for
//! each record.
//! Not here: the syntax of selectors (apimachinery).

use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

use apimachinery::json;
use apimachinery::kinds::Resource;
use apimachinery::selector::{FieldSelector, LabelSelector, Operator};
use apimachinery::status::Status;

use crate::conversion::view_record;
use crate::item;
use crate::record::{Record, Selectable};
use crate::watch_cache::Scope;

const NODE: &str = "spec.nodeName";

pub struct Selection {
    labels: LabelSelector,
    fields: FieldSelector,
    selects_all: bool,
}

/// Ends each of a record's selectable values. No UTF-8 text has this byte.
const SEPARATOR: u8 = 0xff;

impl Selectable {
    fn of(stored: &Resource, record: &Record) -> Selectable {
        let record = record.open();
        // Finding `spec` and `status` passes most of the text, so each is found once.
        let (spec, status) = (OnceCell::new(), OnceCell::new());
        let find = |path: &[&str]| match path {
            ["spec", rest @ ..] => json::text::find((*spec.get_or_init(|| record.find(&["spec"])))?, rest),
            ["status", rest @ ..] => {
                json::text::find((*status.get_or_init(|| record.find(&["status"])))?, rest)
            }
            _ => record.find(path),
        };

        let mut values = Vec::new();
        for field in stored.selectable_fields.iter() {
            let value = field_text(field, &find);
            values.extend_from_slice(value.as_bytes());
            values.push(SEPARATOR);
        }
        Selectable { values: values.into() }
    }

    fn value(&self, stored: &Resource, field: &str) -> Option<&str> {
        let index = stored.selectable_fields.iter().position(|known| known == field)?;
        std::str::from_utf8(self.values.split(|byte| *byte == SEPARATOR).nth(index)?).ok()
    }
}

impl Selection {
    pub fn parse(resource: &Arc<Resource>, labels: &str, fields: &str) -> Result<Selection, Status> {
        let unreadable = |error: &dyn std::fmt::Display| Status::bad_request(error.to_string());
        let labels = LabelSelector::parse(labels).map_err(|error| unreadable(&error))?;
        let fields = FieldSelector::parse(fields).map_err(|error| unreadable(&error))?;
        let (is_custom, selectable) = (resource.custom.is_some(), &resource.selectable_fields);
        for requirement in fields.requirements() {
            let field = requirement.field.as_str();
            let known = field == "metadata.name"
                || field == "metadata.namespace"
                    && (resource.namespaced || is_custom || selectable.is_empty())
                || selectable.iter().any(|known| known == field);
            if !known {
                let why = match selectable.is_empty() && !is_custom {
                    true => format!(
                        "\"{field}\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\""
                    ),
                    false => (resource.options().unknown_selector)(field),
                };
                return Err(Status::bad_request(why));
            }
        }
        let selects_all = labels.is_empty() && fields.requirements().is_empty();
        Ok(Selection { labels, fields, selects_all })
    }

    /// Whether there is no selector.
    pub fn selects_all(&self) -> bool {
        self.selects_all
    }

    /// The only name that can match, if the selector contains one.
    pub fn name(&self) -> Option<&str> {
        self.fields.exact("metadata.name")
    }

    /// The only node whose pods can match, if the selector contains one.
    pub fn node(&self) -> Option<&str> {
        self.fields.exact(NODE).filter(|node| !node.is_empty())
    }

    /// Custom objects are evaluated in the version of `resource`, which defines the selectable fields, others in the
    /// stored version.
    pub fn selects(&self, resource: &Arc<Resource>, record: &Arc<Record>) -> bool {
        if self.selects_all {
            return true;
        }
        if resource.custom.is_some() {
            let record = view_record(resource, record);
            return self.matches_labels(&record) && self.fields.matches(|field| field_of(&record, field));
        }

        let stored = resource.stored();
        let selectable = || record.selectable.get_or_init(|| Selectable::of(stored, record));
        let value = |field: &str| {
            let field = stored_field(field);
            let known = if field.starts_with("metadata.") { None } else { selectable().value(stored, field) };
            known.map_or_else(|| Cow::Owned(field_of(record, field)), Cow::Borrowed)
        };
        self.matches_labels(record) && self.fields.matches(value)
    }

    fn matches_labels(&self, record: &Record) -> bool {
        self.labels.is_empty() || self.labels.matches(|key| label(record.labels(), key))
    }

    /// The narrowest part of the resource to which all matching objects belong. `namespace` is that of the path.
    #[doc(hidden)]
    pub fn scope(&self, resource: &Resource, namespace: &str) -> Option<Scope> {
        if let Some(node) = self.indexed_node(resource) {
            return Some(Scope::Node(node.into()));
        }

        let namespace = match namespace {
            "" if resource.namespaced => {
                self.fields.exact("metadata.namespace").filter(|name| !name.is_empty())
            }
            namespace => Some(namespace),
        };
        if let Some((namespace, name)) = namespace.zip(self.name()) {
            return Some(Scope::Item(item(namespace, name).into()));
        }

        // A webhook that converts a custom object may change its labels.
        let is_converted = crate::conversion::webhook(resource).is_some();
        let namespace = namespace.unwrap_or_default();
        match required_label(&self.labels).filter(|_| !is_converted) {
            Some((key, value)) => Some(Scope::Label(format!("{namespace}\"{key}\":\"{value}\"").into())),
            None => (!namespace.is_empty()).then(|| Scope::Namespace(namespace.into())),
        }
    }

    /// The namespace to which the path or, as upstream, the field selector limits a list. Empty if there is none.
    pub(crate) fn listed_namespace<'a>(&'a self, resource: &Resource, namespace: &'a str) -> &'a str {
        match namespace {
            "" if resource.namespaced => self.fields.exact("metadata.namespace").unwrap_or_default(),
            namespace => namespace,
        }
    }

    /// The node, if the cache can find its objects without reading the others.
    #[doc(hidden)]
    pub fn indexed_node(&self, resource: &Resource) -> Option<&str> {
        self.node().filter(|_| resource.options().indexed_by_node)
    }
}

/// Of the labels that must have one value, the one whose value is the longest: names are longer than roles.
#[doc(hidden)]
pub fn required_label(labels: &LabelSelector) -> Option<(&str, &str)> {
    let exact = labels.requirements().iter().filter_map(|requirement| {
        let [value] = requirement.values() else { return None };
        let is_required =
            matches!(requirement.operator(), Operator::Equals | Operator::DoubleEquals | Operator::In);
        is_required.then(|| (requirement.key(), value.as_str()))
    });
    exact.max_by_key(|(_, value)| value.len())
}

/// Keys and values of labels contain no characters that JSON escapes.
fn label<'a>(labels: &'a [u8], key: &str) -> Option<&'a str> {
    let mut members = json::text::members(labels, 0);
    let (_, value) = members.find(|(name, _)| &labels[name.clone()] == key.as_bytes())?;
    std::str::from_utf8(&labels[value]).ok()?.strip_prefix('"')?.strip_suffix('"')
}

/// Events are stored as core events, whose newer version has different names for some fields.
fn stored_field(field: &str) -> &str {
    match field {
        "regarding.kind" => "involvedObject.kind",
        "regarding.namespace" => "involvedObject.namespace",
        "regarding.name" => "involvedObject.name",
        "regarding.uid" => "involvedObject.uid",
        "regarding.apiVersion" => "involvedObject.apiVersion",
        "regarding.resourceVersion" => "involvedObject.resourceVersion",
        "regarding.fieldPath" => "involvedObject.fieldPath",
        "reportingController" => "reportingComponent",
        other => other,
    }
}

/// Gives the text of the value at a path.
type Find<'a, 'record> = &'a dyn Fn(&[&str]) -> Option<&'record [u8]>;

/// A field as text; an absent one has the zero value of its type.
fn field_text(field: &str, find: Find<'_, '_>) -> String {
    let path = match field {
        "name" => "metadata.name",
        "spec.host" => "spec.nodeName",
        "status.successful" => "status.succeeded",
        "source" => "source.component",
        other => other,
    };
    if let Some(found) = scalar(path, find) {
        return found;
    }
    match field {
        "spec.unschedulable" | "spec.hostNetwork" => "false".to_owned(),
        "status.replicas" | "status.successful" => "0".to_owned(),
        "source" => scalar("reportingComponent", find).unwrap_or_default(),
        _ => String::new(),
    }
}

fn field_of(record: &Record, field: &str) -> String {
    let opened = record.open();
    field_text(field, &|path| opened.find(path))
}

fn scalar(path: &str, find: Find<'_, '_>) -> Option<String> {
    let found = find(&path.split('.').collect::<Vec<_>>())?;
    match found.first()? {
        b'"' => serde_json::from_slice(found).ok(),
        b'{' | b'[' | b'n' => None,
        _ => String::from_utf8(found.to_vec()).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::Encoded;
    use serde_json::json;

    fn pods() -> &'static Arc<Resource> {
        apimachinery::kinds::find("", "v1", "pods").unwrap()
    }

    #[test]
    fn a_label_narrows_the_scope_only_if_it_must_have_one_value() {
        for (namespace, labels, expected) in [
            ("", "tier=db,app in (billing)", Some(Scope::Label(r#""app":"billing""#.into()))),
            ("shop", "app==web", Some(Scope::Label(r#"shop"app":"web""#.into()))),
            ("shop", "app in (a,b),tier!=db", Some(Scope::Namespace("shop".into()))),
            ("", "app notin (a),tier", None),
        ] {
            assert_eq!(
                Selection::parse(pods(), labels, "").unwrap().scope(pods(), namespace),
                expected,
                "{labels}"
            );
        }
    }

    #[test]
    fn fields_are_compared_as_text_and_absent_ones_as_zero() {
        let pod = json!({"metadata": {"name": "a", "namespace": "d", "labels": {"app": "x"}}, "spec": {"nodeName": "n1"}});
        let pod = Arc::new(Record::new(&Encoded::of(&pod), 1));
        for (labels, fields, expected) in [
            ("", "", true),
            ("app=x", "", true),
            ("app!=x", "", false),
            ("", "spec.nodeName=n1", true),
            ("", "spec.nodeName!=n1", false),
            ("", "status.phase=", true),
            ("", "status.phase!=Running,metadata.name=a", true),
            ("", "spec.hostNetwork=false", true),
        ] {
            let selection = Selection::parse(pods(), labels, fields).unwrap();
            assert_eq!(selection.selects(pods(), &pod), expected, "{labels} {fields}");
        }
    }

    #[test]
    fn an_unknown_field_is_a_bad_request() {
        let status = Selection::parse(pods(), "", "spec.nothing=1").err().unwrap();
        assert_eq!((status.code, status.message.as_str()), (400, "field label not supported: spec.nothing"));
        assert_eq!(Selection::parse(pods(), "a==b==c", "").err().unwrap().code, 400);
    }
}
