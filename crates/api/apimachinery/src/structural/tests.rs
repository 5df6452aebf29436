//! Schemas and objects as tables: what is pruned, filled in and refused, with upstream's texts.

use serde_json::{Value, json};

use super::definition::{self, NoRules};
use super::object::{self, ScalePaths};
use super::{Schema, defaulting, validate};
use crate::status::{FieldError, aggregate};

fn schema(value: Value) -> Schema {
    Schema::parse(&value).unwrap()
}

/// A definition that recordings of a real server are about.
fn widget() -> Value {
    json!({
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "required": ["size"],
                "properties": {
                    "at": { "type": "string", "format": "date-time" },
                    "color": { "type": "string", "default": "red", "enum": ["red", "green"] },
                    "free": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
                    "items": {
                        "type": "array",
                        "maxItems": 3,
                        "x-kubernetes-list-type": "map",
                        "x-kubernetes-list-map-keys": ["name"],
                        "items": {
                            "type": "object",
                            "required": ["name"],
                            "properties": {
                                "count": { "type": "integer", "default": 1 },
                                "name": { "type": "string" },
                            },
                        },
                    },
                    "map": { "type": "object", "additionalProperties": { "type": "string" } },
                    "minimum": { "type": "integer", "default": 1 },
                    "name": { "type": "string", "maxLength": 5, "pattern": "^[a-z]+$" },
                    "port": { "x-kubernetes-int-or-string": true },
                    "size": { "type": "integer", "minimum": 1, "maximum": 100 },
                    "tags": {
                        "type": "array",
                        "x-kubernetes-list-type": "set",
                        "items": { "type": "string" },
                    },
                },
            },
            "status": {
                "type": "object",
                "properties": { "count": { "type": "integer" }, "ready": { "type": "boolean" } },
            },
        },
    })
}

fn with_spec(spec: Value) -> Value {
    json!({ "apiVersion": "shop.example/v1", "kind": "Widget", "metadata": { "name": "a" }, "spec": spec })
}

fn texts(errors: &[FieldError]) -> Vec<String> {
    errors.iter().map(FieldError::to_string).collect()
}

#[test]
fn unknown_members_go_and_defaults_come() {
    let schema = schema(widget());
    let mut object = with_spec(json!({
        "size": 3, "port": "http", "free": { "any": [1, { "b": null }] },
        "items": [{ "name": "x", "y": 1 }], "unknown": 1, "color": null,
    }));
    let reasons = object::read(&schema, &mut object).unwrap();
    assert_eq!(reasons, ["unknown field \"spec.items[0].y\"", "unknown field \"spec.unknown\""]);
    object::complete(&schema, &mut object);
    let spec = json!({
        "size": 3, "port": "http", "free": { "any": [1, { "b": null }] },
        "items": [{ "name": "x", "count": 1 }], "color": "red", "minimum": 1,
    });
    assert_eq!(object["spec"], spec);
}

#[test]
fn metadata_is_read_by_its_own_type() {
    let schema = schema(widget());
    let mut object = json!({ "metadata": { "name": "a", "creationTimestamp": null, "color": 1 } });
    assert_eq!(object::read(&schema, &mut object).unwrap(), ["unknown field \"metadata.color\""]);
    assert_eq!(object, json!({ "metadata": { "name": "a" } }));
    let mut object = json!({ "metadata": { "name": 1 } });
    let error = object::read(&schema, &mut object).unwrap_err();
    let text = "json: cannot unmarshal number into Go struct field ObjectMeta.name of type string";
    assert_eq!(error.to_string(), text);
    let mut stored = json!({ "metadata": { "name": "a", "labels": 1 } });
    object::read_stored(&schema, &mut stored);
    assert_eq!(stored, json!({ "metadata": { "name": "a" } }));
}

#[test]
fn invalid_objects_are_refused_with_upstreams_texts() {
    let schema = schema(widget());
    let scale = ScalePaths {
        spec_replicas: ".spec.size".to_owned(),
        status_replicas: ".status.count".to_owned(),
        label_selector: None,
    };
    let blocked = "<nil>: Invalid value: null: some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
    let table = [
        (
            json!({ "size": 0 }),
            "spec.size: Invalid value: 0: spec.size in body should be greater than or equal to 1",
            false,
        ),
        (
            json!({ "size": "x" }),
            "[spec.size: Invalid value: \"string\": spec.size in body must be of type integer: \"string\", .spec.size: Invalid value: 0: .spec.size accessor error: x is of the type string, expected int64]",
            true,
        ),
        (
            json!({ "size": 1, "color": "blue" }),
            "spec.color: Unsupported value: \"blue\": supported values: \"red\", \"green\"",
            true,
        ),
        (
            json!({ "size": 1, "at": "yesterday" }),
            "spec.at: Invalid value: \"yesterday\": spec.at in body must be of type date-time: \"yesterday\"",
            true,
        ),
        (json!({ "size": 1, "tags": ["a", "a"] }), "spec.tags[1]: Duplicate value: \"a\"", false),
        (
            json!({ "size": 1, "items": [{ "name": "a" }, { "name": "a" }] }),
            "spec.items[1]: Duplicate value: {\"name\":\"a\"}",
            false,
        ),
        (
            json!({ "size": 1, "items": [{ "name": "a" }, { "name": "b" }, { "name": "c" }, { "name": "d" }] }),
            "spec.items: Too many: 4: must have at most 3 items",
            true,
        ),
        (
            json!({ "size": 1, "map": { "a": 1 } }),
            "spec.map.a: Invalid value: \"integer\": spec.map.a in body must be of type string: \"integer\"",
            true,
        ),
        (json!({}), "spec.size: Required value", true),
        (json!({ "size": 1, "name": "abcdef" }), "spec.name: Too long: may not be more than 5 bytes", true),
        (
            json!({ "size": 1, "name": "A" }),
            "spec.name: Invalid value: \"A\": spec.name in body should match '^[a-z]+$'",
            false,
        ),
        (
            json!({ "size": 1, "port": true }),
            "spec.port: Invalid value: \"boolean\": spec.port in body must be of type integer,string: \"boolean\"",
            true,
        ),
        (
            json!({ "size": 101 }),
            "spec.size: Invalid value: 101: spec.size in body should be less than or equal to 100",
            false,
        ),
    ];
    for (spec, message, blocks) in table {
        let errors = object::create(&schema, Some(&scale), &with_spec(spec.clone()));
        assert_eq!(aggregate(&errors), message, "{spec}");
        assert_eq!(
            object::blocks_rules(&errors).map(|error| error.to_string()),
            blocks.then(|| blocked.into())
        );
    }
}

#[test]
fn every_keyword_validates() {
    let long = "spec";
    let table = [
        (
            json!({ "type": "integer", "multipleOf": 5 }),
            json!(7),
            "Invalid value: 7: v in body should be a multiple of 5",
        ),
        (
            json!({ "type": "number", "maximum": 1.5 }),
            json!(1.75),
            "Invalid value: 1.75: v in body should be less than or equal to 1.5",
        ),
        (
            json!({ "type": "integer", "minimum": 3, "exclusiveMinimum": true }),
            json!(3),
            "Invalid value: 3: v in body should be greater than 3",
        ),
        (
            json!({ "type": "string", "minLength": 6 }),
            json!(long),
            "Invalid value: \"spec\": v in body should be at least 6 chars long",
        ),
        (
            json!({ "type": "array", "minItems": 1, "items": { "type": "string" } }),
            json!([]),
            "Invalid value: 0: v in body should have at least 1 items",
        ),
        (
            json!({ "type": "array", "uniqueItems": true, "items": { "type": "integer" } }),
            json!([1, 1]),
            "Invalid value: \"\": v in body shouldn't contain duplicates",
        ),
        (
            json!({ "type": "object", "minProperties": 1 }),
            json!({}),
            "Invalid value: 0: v in body should have at least 1 properties",
        ),
        (
            json!({ "type": "object", "maxProperties": 1, "additionalProperties": { "type": "integer" } }),
            json!({ "a": 1, "b": 2 }),
            "Too many: 2: must have at most 1 item",
        ),
        (
            json!({ "type": "string" }),
            json!(null),
            "Invalid value: \"null\": v in body must be of type string: \"null\"",
        ),
        (json!({ "type": "string", "nullable": true }), json!(null), ""),
        (json!({ "type": "number" }), json!(1), ""),
        (json!({ "type": "integer" }), json!(1.0), ""),
        (
            json!({ "type": "string", "format": "ipv4" }),
            json!("1.2.3"),
            "Invalid value: \"1.2.3\": v in body must be of type ipv4: \"1.2.3\"",
        ),
        (json!({ "type": "string", "format": "colour" }), json!("x"), ""),
    ];
    for (keywords, value, message) in table {
        let schema = schema(json!({ "type": "object", "properties": { "v": keywords.clone() } }));
        let errors = validate::validate(&schema, &json!({ "v": value }), None, None);
        let wanted: Vec<String> =
            (!message.is_empty()).then(|| format!("v: {message}")).into_iter().collect();
        assert_eq!(texts(&errors), wanted, "{keywords}");
    }
}

#[test]
fn combinations_name_no_field() {
    let schema = schema(json!({
        "type": "object",
        "properties": { "a": { "type": "string" }, "b": { "type": "string" } },
        "oneOf": [{ "required": ["a"] }, { "required": ["b"] }],
    }));
    let validate = |value: Value| texts(&validate::validate(&schema, &value, None, None));
    assert_eq!(validate(json!({ "a": "" })), [""; 0]);
    let both = "<nil>: Invalid value: \"\": \"\" must validate one and only one schema (oneOf). Found 2 valid alternatives";
    assert_eq!(validate(json!({ "a": "", "b": "" })), [both]);
    let none =
        "<nil>: Invalid value: \"\": \"\" must validate one and only one schema (oneOf). Found none valid";
    assert_eq!(validate(json!({})), [none, "a: Required value"]);
}

/// A schema that became stricter does not lock objects that were fine before.
#[test]
fn what_was_invalid_and_did_not_change_is_accepted() {
    let schema = schema(widget());
    let old = with_spec(json!({ "size": 500, "color": "blue", "items": [{ "name": "a", "count": "x" }] }));
    let mut new = old.clone();
    new["spec"]["minimum"] = json!(2);
    assert_eq!(texts(&object::update(&schema, None, &new, &old)), [""; 0]);
    new["spec"]["items"] = json!([{ "name": "b" }, { "name": "a", "count": "x" }]);
    assert_eq!(texts(&object::update(&schema, None, &new, &old)), [""; 0]);
    new["spec"]["size"] = json!(501);
    let why = "spec.size: Invalid value: 501: spec.size in body should be less than or equal to 100";
    assert_eq!(texts(&object::update(&schema, None, &new, &old)), [why]);
}

#[test]
fn embedded_resources_have_metadata_of_their_own() {
    let schema = schema(json!({
        "type": "object",
        "properties": { "template": {
            "type": "object",
            "x-kubernetes-embedded-resource": true,
            "x-kubernetes-preserve-unknown-fields": true,
        } },
    }));
    let mut object =
        json!({ "template": { "kind": "Pod", "metadata": { "name": "a", "x": 1 }, "spec": {} } });
    assert_eq!(object::read(&schema, &mut object).unwrap(), ["unknown field \"template.metadata.x\""]);
    let errors = object::create(&schema, None, &object);
    assert_eq!(texts(&errors), ["template.apiVersion: Required value"]);
    let mut wrong = json!({ "template": { "kind": 1 } });
    let error = object::read(&schema, &mut wrong).unwrap_err();
    assert_eq!(error.to_string(), "template.kind: Invalid value: 1: must be a string");
}

fn definition(version: Value) -> Value {
    let mut definition = json!({
        "metadata": { "name": "as.shop.example" },
        "spec": {
            "group": "shop.example",
            "scope": "Namespaced",
            "names": { "kind": "A", "plural": "as" },
            "versions": [{ "name": "v1", "served": true, "storage": true }],
        },
    });
    for (name, value) in version.as_object().unwrap() {
        definition["spec"]["versions"][0][name] = value.clone();
    }
    definition::complete(&mut definition);
    definition
}

fn with_properties(properties: Value) -> Value {
    definition(json!({ "schema": { "openAPIV3Schema": { "type": "object", "properties": properties } } }))
}

#[test]
fn definitions_are_completed() {
    let definition = with_properties(json!({}));
    let names = json!({ "kind": "A", "plural": "as", "singular": "a", "listKind": "AList" });
    assert_eq!(definition["spec"]["names"], names);
    assert_eq!(definition["spec"]["conversion"], json!({ "strategy": "None" }));
    assert_eq!(definition["status"]["storedVersions"], json!(["v1"]));
    assert_eq!(texts(&definition::create(&definition, &NoRules)), [""; 0]);
}

#[test]
fn wrong_definitions_are_refused_with_upstreams_texts() {
    const AT: &str = "spec.validation.openAPIV3Schema";
    let table = [
        (definition(json!({})), "spec.versions[0].schema.openAPIV3Schema: Required value".to_owned()),
        (
            with_properties(json!({ "a": { "type": "integer", "default": "x" } })),
            format!(
                "{AT}.properties[a].default: Invalid value: \"string\":  in body must be of type integer: \"string\""
            ),
        ),
        (
            with_properties(json!({ "a": {} })),
            format!("{AT}.properties[a].type: Required value: must not be empty for specified object fields"),
        ),
        (
            with_properties(json!({ "a": { "type": "array" } })),
            format!("{AT}.properties[a].items: Required value: must be specified"),
        ),
        (
            with_properties(json!({ "a": { "type": "string", "pattern": "(" } })),
            format!(
                "{AT}.properties[a].pattern: Invalid value: \"(\": must be a valid regular expression, but isn't: error parsing regexp: missing closing ): `(`"
            ),
        ),
        (
            with_properties(
                json!({ "a": { "type": "array", "uniqueItems": true, "items": { "type": "string" } } }),
            ),
            format!(
                "{AT}.properties[a].uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic"
            ),
        ),
        (
            with_properties(json!({ "a": { "type": "object", "default": { "b": 1 } } })),
            format!("{AT}.properties[a].default: Invalid value: {{\"b\":1}}: must not have unknown fields"),
        ),
        (
            with_properties(json!({ "a": { "type": "string", "anyOf": [{ "type": "string" }] } })),
            format!("{AT}.properties[a].anyOf[0].type: Forbidden: must be empty to be structural"),
        ),
        (
            with_properties(json!({ "a": {
                "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
                "items": { "type": "object", "properties": { "k": { "type": "string" } } },
            } })),
            format!(
                "{AT}.properties[a].items.properties[k].default: Required value: this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property"
            ),
        ),
        (
            with_properties(
                json!({ "metadata": { "type": "object", "properties": { "labels": { "type": "object" } } } }),
            ),
            format!(
                "{AT}.properties[metadata]: Forbidden: must not specify anything other than name and generateName, but metadata is implicitly specified"
            ),
        ),
        (
            with_properties(
                json!({ "a": { "type": "string", "x-kubernetes-validations": [{ "message": "m" }] } }),
            ),
            format!(
                "{AT}.properties[a].x-kubernetes-validations[0].rule: Required value: rule is not specified"
            ),
        ),
    ];
    for (definition, message) in table {
        assert_eq!(aggregate(&definition::create(&definition, &NoRules)), message);
    }
    let mut wrong = with_properties(json!({}));
    wrong["metadata"]["name"] = json!("wrong");
    let why = "metadata.name: Invalid value: \"wrong\": must be spec.names.plural+\".\"+spec.group";
    assert_eq!(texts(&definition::create(&wrong, &NoRules)), [why]);
}

#[test]
fn definitions_keep_what_objects_depend_on() {
    let mut old = with_properties(json!({}));
    old["status"]["conditions"] = json!([{ "type": "Established", "status": "True" }]);
    let mut new = old.clone();
    new["spec"]["scope"] = json!("Cluster");
    assert_eq!(
        texts(&definition::update(&new, &old, &NoRules)),
        ["spec.scope: Invalid value: \"Cluster\": field is immutable"]
    );
    let mut new = old.clone();
    new["spec"]["versions"][0]["name"] = json!("v2");
    let errors = texts(&definition::update(&new, &old, &NoRules));
    assert!(errors[0].contains("must have the storage version v2"), "{errors:?}");
    assert!(errors[1].contains("v1 was previously a storage version"), "{errors:?}");
}

#[test]
fn fields_are_found_by_path() {
    let schema = schema(widget());
    let table = [
        (".spec.size", true, Ok("spec.size")),
        (".spec['size']", true, Ok("spec.size")),
        (".spec.map['a.b']", true, Ok("spec.map[a.b]")),
        (".spec['size']", false, Err("array notation is not allowed")),
        (".spec.none", true, Err("does not refer to a valid field")),
        ("spec", true, Err("expected [ or . but got: spec")),
        (".spec.", true, Err("unexpected end of JSON path")),
    ];
    for (path, brackets, wanted) in table {
        let found = schema.field_path(path, brackets).map(|(name, _)| name);
        assert_eq!(found, wanted.map(str::to_owned).map_err(str::to_owned), "{path}");
    }
}

#[test]
fn a_schema_that_is_made_to_be_slow_is_stopped() {
    let validate = |steps: u64, items: Value, value: Value| {
        let schema = Schema::parse(&json!({"type": "array", "items": items})).unwrap();
        let errors = validate::validate_in(steps, &schema, &value, None, None);
        errors.iter().map(|error| error.detail.clone()).collect::<Vec<_>>().join(" ")
    };
    let choices: Vec<String> = (0..1000).map(|number| format!("choice-{number}")).collect();
    let alternatives: Vec<Value> = (0..100).map(|number| json!({"minimum": 1000 - number})).collect();
    for (items, value) in [
        (json!({"type": "string", "enum": choices}), json!(vec!["choice-999"; 500])),
        (json!({"type": "integer", "anyOf": alternatives}), json!(vec![950; 1000])),
        (
            json!({"type": "string", "pattern": "^([a-z]|[b-z0-9]){1,1000}$"}),
            json!(vec!["a".repeat(900); 10]),
        ),
    ] {
        assert_eq!(validate(u64::MAX, items.clone(), value.clone()), "");
        let why = validate(20_000, items, value);
        assert!(why.starts_with("validation was stopped"), "{why}");
    }
}

#[test]
fn defaults_do_not_make_an_object_any_size() {
    let item =
        json!({"type": "object", "properties": {"a": {"type": "string", "default": "x".repeat(100_000)}}});
    let schema = Schema::parse(&json!({"type": "array", "items": item})).unwrap();
    let mut value = json!(vec![json!({}); 1000]);
    defaulting::apply(&schema, &mut value);
    let filled = value.as_array().unwrap().iter().filter(|item| item["a"].is_string()).count();
    assert!((100..200).contains(&filled), "{filled}");
}
