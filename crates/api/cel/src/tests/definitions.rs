//! Rules of definitions. The error texts were recorded from a real server.

use apimachinery::status::{FieldError, aggregate};
use apimachinery::structural::{Schema, definition};
use serde_json::{Value as Json, json};

use crate::rules::{DefinitionRules, RuleSet};

fn with_properties(properties: Json) -> Json {
    let mut new = json!({
        "metadata": { "name": "as.shop.example" },
        "spec": {
            "group": "shop.example",
            "scope": "Namespaced",
            "names": { "kind": "A", "plural": "as" },
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": { "openAPIV3Schema": { "type": "object", "properties": properties } },
            }],
        },
    });
    definition::complete(&mut new);
    new
}

fn validate(properties: Json) -> Vec<FieldError> {
    definition::create(&with_properties(properties), &DefinitionRules)
}

#[test]
fn rules_that_do_not_compile_are_refused() {
    const AT: &str = "spec.validation.openAPIV3Schema.properties[a].x-kubernetes-validations[0]";
    let shown = |rule: &str, message: &str| {
        format!(
            r#"{{"Rule":"{rule}","Message":"","MessageExpression":"{message}","Reason":null,"FieldPath":"","OptionalOldSelf":null}}"#
        )
    };
    let table = [
        (
            json!({ "type": "string", "x-kubernetes-validations": [{ "rule": "self > 5" }] }),
            format!(
                "{AT}.rule: Invalid value: {}: compilation failed: ERROR: <input>:1:6: found no matching overload for '_>_' applied to '(string, int)'\n | self > 5\n | .....^",
                shown("self \\u003e 5", "")
            ),
        ),
        (
            json!({ "type": "object", "x-kubernetes-validations": [{ "rule": "self.b == 1" }] }),
            format!(
                "{AT}.rule: Invalid value: {}: compilation failed: ERROR: <input>:1:5: undefined field 'b'\n | self.b == 1\n | ....^",
                shown("self.b == 1", "")
            ),
        ),
        (
            json!({ "type": "string", "x-kubernetes-validations": [{ "rule": "self" }] }),
            format!("{AT}.rule: Invalid value: {}: cel expression must evaluate to a bool", shown("self", "")),
        ),
        (
            json!({ "type": "string", "maxLength": 10, "x-kubernetes-validations": [{ "rule": "self != 'x'", "messageExpression": "1" }] }),
            format!(
                "{AT}.messageExpression: Invalid value: {}: messageExpression must evaluate to a string",
                shown("self != 'x'", "1")
            ),
        ),
        (
            json!({ "type": "array", "maxItems": 3, "items": { "type": "string", "maxLength": 3, "x-kubernetes-validations": [{ "rule": "self == oldSelf" }] } }),
            "spec.validation.openAPIV3Schema.properties[a].items.x-kubernetes-validations[0].rule: Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema within spec.validation.openAPIV3Schema.properties[a]".to_owned(),
        ),
        (
            json!({ "type": "integer", "default": 1, "x-kubernetes-validations": [{ "rule": "self > 1", "message": "more" }] }),
            "spec.validation.openAPIV3Schema.properties[a].default: Invalid value: 1: more".to_owned(),
        ),
    ];
    for (schema, message) in table {
        assert_eq!(aggregate(&validate(json!({ "a": schema.clone() }))), message, "{schema}");
    }
}

#[test]
fn rules_that_could_cost_too_much_are_refused() {
    let list = |most: Option<u64>| {
        let mut list = json!({
            "type": "array",
            "items": { "type": "string", "maxLength": 10 },
            "x-kubernetes-validations": [{ "rule": "self.all(a, self.all(b, a != b))" }],
        });
        if let Some(most) = most {
            list["maxItems"] = json!(most);
        }
        json!({ "a": list })
    };
    assert_eq!(aggregate(&validate(list(Some(100)))), "[]");
    let why = validate(list(None));
    let wanted = "spec.validation.openAPIV3Schema.properties[a].x-kubernetes-validations[0].rule: Forbidden: estimated rule cost exceeds budget by factor of more than 100x (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)";
    assert_eq!(why[0].to_string(), wanted);
}

#[test]
fn a_stored_rule_that_upstream_does_not_compile_keeps_working() {
    let rule = "cel.bind(amount, quantity(self), amount.sign() == 1)";
    let property =
        json!({ "type": "string", "maxLength": 9, "x-kubernetes-validations": [{ "rule": rule }] });
    let old = with_properties(json!({ "a": property }));
    assert!(aggregate(&definition::create(&old, &DefinitionRules)).contains("undeclared reference to 'cel'"));
    let new = with_properties(json!({ "a": property, "b": { "type": "string" } }));
    assert_eq!(definition::update(&new, &old, &DefinitionRules), []);
    let schema = Schema::parse(&property).unwrap();
    let rules = RuleSet::new(&schema, false).unwrap();
    assert_eq!(["1", "-1"].map(|text| rules.create(&schema, &json!(text)).errors.len()), [0, 1]);
}
