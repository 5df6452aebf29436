//! Rules on objects.

use apimachinery::status::FieldError;
use apimachinery::structural::Schema;
use serde_json::{Value as Json, json};

use crate::rules::RuleSet;

fn with_rules(properties: Json, rules: Json) -> Schema {
    let spec = json!({ "type": "object", "properties": properties, "x-kubernetes-validations": rules });
    Schema::parse(&json!({ "type": "object", "properties": { "spec": spec } })).unwrap()
}

fn texts(errors: &[FieldError]) -> Vec<String> {
    errors.iter().map(FieldError::to_string).collect()
}

/// The errors of a rule about `spec` for a new object.
fn validate(properties: Json, rule: Json, spec: Json) -> Vec<String> {
    let schema = with_rules(properties, json!([rule]));
    texts(&RuleSet::new(&schema, true).unwrap().create(&schema, &json!({ "spec": spec })).errors)
}

#[test]
fn rules_refuse_with_their_messages() {
    let number = || json!({ "a": { "type": "integer" }, "b": { "type": "integer" } });
    let table = [
        (json!({ "rule": "self.a < self.b" }), json!({ "a": 1, "b": 2 }), ""),
        (
            json!({ "rule": "self.a < self.b" }),
            json!({ "a": 2, "b": 1 }),
            "spec: Invalid value: failed rule: self.a < self.b",
        ),
        (
            json!({ "rule": "self.a < self.b", "message": "too small" }),
            json!({ "a": 2, "b": 1 }),
            "spec: Invalid value: too small",
        ),
        (
            json!({ "rule": "self.a < self.b", "message": "m", "messageExpression": "'a is ' + string(self.a)" }),
            json!({ "a": 2, "b": 1 }),
            "spec: Invalid value: a is 2",
        ),
        (
            json!({ "rule": "self.a < self.b", "message": "m", "fieldPath": ".a", "reason": "FieldValueForbidden" }),
            json!({ "a": 2, "b": 1 }),
            "spec.a: Forbidden: m",
        ),
        (
            json!({ "rule": "self.a / self.b > 0" }),
            json!({ "a": 2, "b": 0 }),
            "spec: Invalid value: \"object\": division by zero evaluating rule: self.a / self.b > 0",
        ),
        (
            json!({ "rule": "self.a < self.b" }),
            json!({ "a": 2 }),
            "spec: Invalid value: \"object\": no such key: b evaluating rule: self.a < self.b",
        ),
        (json!({ "rule": "!has(self.b) || self.a < self.b" }), json!({ "a": 2 }), ""),
    ];
    for (rule, spec, message) in table {
        let found = validate(number(), rule.clone(), spec);
        let wanted: Vec<String> = (!message.is_empty()).then(|| message.to_owned()).into_iter().collect();
        assert_eq!(found, wanted, "{rule}");
    }
}

#[test]
fn values_are_seen_through_their_schema() {
    let table = [
        (
            json!({ "type": "string", "format": "date-time" }),
            json!("2024-01-01T00:00:00Z"),
            "self.v.getFullYear() == 2024",
        ),
        (json!({ "type": "string", "format": "duration" }), json!("1h"), "self.v > duration('30m')"),
        (json!({ "type": "string", "format": "byte" }), json!("YWI="), "self.v == b'ab'"),
        (json!({ "type": "number" }), json!(1), "self.v == 1.0 && type(self.v) == double"),
        (
            json!({ "x-kubernetes-int-or-string": true }),
            json!("50%"),
            "type(self.v) == string && self.v.endsWith('%')",
        ),
        (
            json!({ "type": "object", "additionalProperties": { "type": "string" } }),
            json!({ "a.b": "c" }),
            "self.v['a.b'] == 'c'",
        ),
        (
            json!({ "type": "object", "properties": { "a.b": { "type": "string" }, "namespace": { "type": "string" } } }),
            json!({ "a.b": "c", "namespace": "d" }),
            "self.v.a__dot__b == 'c' && self.v.__namespace__ == 'd'",
        ),
        (
            json!({ "type": "array", "x-kubernetes-list-type": "set", "items": { "type": "string" } }),
            json!(["a", "b"]),
            "self.v == ['b', 'a'] && (self.v + ['a', 'c']).size() == 3",
        ),
        (
            json!({
                "type": "array",
                "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["k"],
                "items": { "type": "object", "properties": { "k": { "type": "string" }, "if": { "type": "integer" } } },
            }),
            json!([{ "k": "a", "if": 1 }, { "k": "b" }]),
            "self.v + self.v == self.v && self.v[0].if == 1 && type(self.v[0].__if__) == int",
        ),
        (
            json!({ "type": "object", "nullable": true, "properties": { "x": { "type": "integer" } } }),
            json!(null),
            "!has(self.v)",
        ),
    ];
    for (schema, value, rule) in table {
        let found = validate(json!({ "v": schema }), json!({ "rule": rule }), json!({ "v": value }));
        assert_eq!(found, [""; 0], "{rule}");
    }
}

#[test]
fn rules_about_changes_run_when_there_is_one() {
    let schema = with_rules(
        json!({
            "color": { "type": "string", "x-kubernetes-validations": [{ "rule": "self == oldSelf", "message": "color is immutable" }] },
            "once": {
                "type": "string",
                "x-kubernetes-validations": [{ "rule": "!oldSelf.hasValue()", "optionalOldSelf": true, "message": "set once" }],
            },
        }),
        json!([]),
    );
    let rules = RuleSet::new(&schema, true).unwrap();
    let object = |color: &str| json!({ "spec": { "color": color } });
    assert_eq!(texts(&rules.create(&schema, &object("red")).errors), [""; 0]);
    assert_eq!(texts(&rules.update(&schema, &object("red"), &object("red")).errors), [""; 0]);
    let changed = rules.update(&schema, &object("green"), &object("red"));
    assert_eq!(texts(&changed.errors), ["spec.color: Invalid value: \"green\": color is immutable"]);
    let once = |text: &str| json!({ "spec": { "once": text } });
    assert_eq!(texts(&rules.create(&schema, &once("a")).errors), [""; 0]);
    assert_eq!(
        texts(&rules.update(&schema, &once("b"), &once("a")).errors),
        ["spec.once: Invalid value: \"b\": set once"]
    );
}

/// A new rule must not block updates of existing objects that violate it.
#[test]
fn refusals_of_what_did_not_change_are_warnings() {
    let schema = with_rules(
        json!({
            "items": {
                "type": "array",
                "x-kubernetes-list-type": "map",
                "x-kubernetes-list-map-keys": ["name"],
                "items": {
                    "type": "object",
                    "properties": { "name": { "type": "string" }, "size": { "type": "integer" } },
                    "x-kubernetes-validations": [{ "rule": "self.size > 0", "message": "too small" }],
                },
            },
            "other": { "type": "string" },
        }),
        json!([]),
    );
    let rules = RuleSet::new(&schema, true).unwrap();
    let old = json!({ "spec": { "items": [{ "name": "a", "size": 0 }] } });
    let new = json!({ "spec": { "items": [{ "name": "b", "size": 1 }, { "name": "a", "size": 0 }], "other": "x" } });
    let verdict = rules.update(&schema, &new, &old);
    assert_eq!(texts(&verdict.errors), [""; 0]);
    assert_eq!(verdict.warnings, ["spec.items[1]: Invalid value: too small"]);
    let worse = json!({ "spec": { "items": [{ "name": "a", "size": -1 }] } });
    assert_eq!(
        texts(&rules.update(&schema, &worse, &old).errors),
        ["spec.items[0]: Invalid value: too small"]
    );
}

#[test]
fn the_root_of_a_resource_has_a_name() {
    let schema = Schema::parse(&json!({
        "type": "object",
        "properties": { "spec": { "type": "object" } },
        "x-kubernetes-validations": [{ "rule": "self.metadata.name.startsWith('a') && self.kind == 'A'" }],
    }));
    let schema = schema.unwrap();
    let rules = RuleSet::new(&schema, true).unwrap();
    let object = |name: &str| json!({ "apiVersion": "v1", "kind": "A", "metadata": { "name": name } });
    assert_eq!(texts(&rules.create(&schema, &object("ab")).errors), [""; 0]);
    let why = "<nil>: Invalid value: failed rule: self.metadata.name.startsWith('a') && self.kind == 'A'";
    assert_eq!(texts(&rules.create(&schema, &object("b")).errors), [why]);
}

#[test]
fn a_slow_rule_is_cut_off_and_says_so() {
    let list = json!({ "list": { "type": "array", "items": { "type": "integer" } } });
    let rule = json!({ "rule": "self.list.all(a, self.list.all(b, self.list.all(c, a + b + c > 0)))" });
    let spec = json!({ "list": vec![1; 1000] });
    let found = validate(list, rule, spec);
    assert_eq!(found.len(), 1);
    assert!(
        found[0].contains("no further validation rules will be run due to call cost exceeds limit"),
        "{found:?}"
    );
}
