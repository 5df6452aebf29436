//! What a definition of a custom resource brings along: schemas, patterns, rules, answers of its conversion webhook.

use std::sync::LazyLock;

use apimachinery::conversion::Review;
use apimachinery::structural::{Schema, definition, object};
use apimachinery::{Value, pattern::Pattern};
use cel::rules::{DefinitionRules, RuleSet};
use cel::{Environment, Type};
use serde_json::json;

use super::{Decoder, Target};

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::parse(&schema()).unwrap_or_default());

pub(super) fn targets() -> Vec<Target> {
    // A compiled regular expression takes up to ten megabytes.
    let base =
        Target { is_text: true, allocation_bytes: 64 << 20, allocation_factor: 4096, ..Target::default() };
    vec![
        Target {
            name: "definition of a custom resource",
            samples: || vec![wrapped(&schema()).to_string().into_bytes()],
            decoder: Decoder::Judges(|input| {
                let Ok((mut definition, _)) = apimachinery::json::decode(input) else { return false };
                definition::complete(&mut definition);
                definition::create(&definition, &DefinitionRules).is_empty()
            }),
            ..base.clone()
        },
        Target {
            name: "schema of a custom resource",
            samples: || vec![schema().to_string().into_bytes()],
            decoder: Decoder::Judges(|input| {
                let Ok((schema, _)) = apimachinery::json::decode(input) else { return false };
                let Ok(schema) = Schema::parse(&schema) else { return false };
                judge(&schema, sample());
                true
            }),
            ..base.clone()
        },
        Target {
            name: "custom resource",
            samples: || vec![sample().to_string().into_bytes()],
            decoder: Decoder::Judges(|input| {
                let Ok((object, _)) = apimachinery::json::decode(input) else { return false };
                judge(&SCHEMA, object)
            }),
            ..base.clone()
        },
        Target {
            name: "answer of a conversion webhook",
            samples: || {
                let answer = |version: &str| {
                    json!({
                        "apiVersion": format!("apiextensions.k8s.io/{version}"), "kind": "ConversionReview",
                        "response": {"uid": "u", "result": {"status": "Success"}, "convertedObjects": [converted()]},
                    })
                };
                [answer("v1"), answer("v1beta1")].map(|answer| answer.to_string().into_bytes()).into()
            },
            decoder: Decoder::Judges(|input| {
                let Ok(answer) = serde_json::from_slice::<Value>(input) else { return false };
                let original = sample();
                let read = |version: &str| {
                    let originals = &[&original];
                    Review { version, uid: "u", to: "shop.example/v2", originals }.read(answer.clone()).ok()
                };
                let Some(objects) = read("v1").or_else(|| read("v1beta1")) else { return false };
                for mut object in objects {
                    for field in ["name", "namespace", "uid", "resourceVersion"] {
                        assert_eq!(
                            object["metadata"][field], original["metadata"][field],
                            "{field} was changed"
                        );
                    }
                    object::read_stored(&SCHEMA, &mut object);
                }
                true
            }),
            ..base.clone()
        },
        Target {
            name: "expression",
            samples: || {
                let texts = [
                    "a.spec.list.all(x, x.size() < 10 && x.matches('^[a-z]+$')) ? [1, 2].map(i, i * 2) : [{'k': 3}.k]",
                    "cel.bind(x, quantity('1Gi').add(5), x.compareTo(quantity('2')) > -1)",
                    "a.transformList(k, v, '%s-%d'.format([k, 1])).join(',').replace('a', 'b', 1).split('-')[?0].orValue('')",
                    "timestamp('2024-01-01T00:00:00Z') + duration('1h') > timestamp(0) && ip('::1').family() == 6",
                ];
                texts.map(|text| text.as_bytes().to_vec()).into()
            },
            decoder: Decoder::Judges(|input| {
                let Ok(source) = std::str::from_utf8(input) else { return false };
                let Ok(program) = Environment::new().declare("a", Type::Dyn).compile(source) else {
                    return false;
                };
                let object = sample();
                let value = cel::value::of_json(&object, None, false).ok();
                program.run(&[value], cel::program::COST_MAX / 10).value.is_ok()
            }),
            ..base.clone()
        },
        Target {
            name: "pattern",
            samples: || vec![b"^(?i)[a-z\\d]{1,63}(\\.[^x-z]+?)*$|\\pL\\b".to_vec()],
            decoder: Decoder::Judges(|input| {
                let Ok(text) = std::str::from_utf8(input) else { return false };
                Pattern::new(text)
                    .is_ok_and(|pattern| pattern.is_match("some-name.example") || !text.is_empty())
            }),
            ..base
        },
    ]
}

/// Everything that happens to an object on its way in and when it is changed.
fn judge(schema: &Schema, mut new: Value) -> bool {
    if object::read(schema, &mut new).is_err() {
        return false;
    }
    object::complete(schema, &mut new);
    let old = sample();
    let errors = object::create(schema, None, &new);
    let changed = object::update(schema, None, &new, &old);
    if let Some(rules) = RuleSet::new(schema, true) {
        drop((rules.create(schema, &new), rules.update(schema, &new, &old)));
    }
    errors.is_empty() && changed.is_empty()
}

/// The sample in another version.
fn converted() -> Value {
    let mut object = sample();
    object["apiVersion"] = json!("shop.example/v2");
    object["metadata"]["labels"] = json!({"a": "b"});
    object
}

fn sample() -> Value {
    json!({
        "apiVersion": "shop.example/v1",
        "kind": "Order",
        "metadata": { "name": "a", "namespace": "default", "uid": "u", "resourceVersion": "1" },
        "spec": { "size": 3, "name": "abc", "list": ["a", "b"], "items": [{ "key": "x", "value": "50%" }], "map": { "a": 1.5 } },
    })
}

fn schema() -> Value {
    json!({
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "required": ["name"],
                "properties": {
                    "size": { "type": "integer", "minimum": 1, "multipleOf": 1, "default": 2 },
                    "name": { "type": "string", "pattern": "^[a-z]+$", "maxLength": 20, "enum": ["abc", "abd"] },
                    "list": {
                        "type": "array", "maxItems": 5, "x-kubernetes-list-type": "set",
                        "items": { "type": "string", "maxLength": 9, "format": "hostname" },
                    },
                    "items": {
                        "type": "array", "maxItems": 5, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["key"],
                        "items": {
                            "type": "object", "required": ["key"],
                            "properties": {
                                "key": { "type": "string", "maxLength": 5 },
                                "value": { "x-kubernetes-int-or-string": true, "anyOf": [{ "type": "integer" }, { "type": "string" }] },
                            },
                        },
                    },
                    "map": { "type": "object", "maxProperties": 3, "additionalProperties": { "type": "number", "nullable": true } },
                    "any": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
                },
                "x-kubernetes-validations": [{
                    "rule": "self.size > 0 && self.list.all(x, x != self.name)",
                    "messageExpression": "'%d is too small'.format([self.size])",
                    "fieldPath": ".size",
                }],
            },
        },
    })
}

/// The schema in the definition that it belongs to.
fn wrapped(schema: &Value) -> Value {
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": "orders.shop.example" },
        "spec": {
            "group": "shop.example",
            "scope": "Namespaced",
            "names": { "plural": "orders", "kind": "Order" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
        },
    })
}
