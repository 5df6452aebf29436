//! Expressions of policies: their variables, types and costs.

use std::sync::Arc;

use serde_json::{Value as Json, json};

use crate::policies::{COST_MAX, Exhausted, Expression, Inputs, Kind, Run, Variables, builtin};
use crate::value::authority::{Authorizer, Decision, Question};

/// Allows whatever has the verb `get`.
struct Readers;

impl Authorizer for Readers {
    fn decide(&self, question: &Question) -> Decision {
        Decision { allowed: question.verb == "get", reason: format!("{question:?}"), error: String::new() }
    }
}

fn request() -> Json {
    json!({
        "kind": {"group": "", "version": "v1", "kind": "Pod"}, "operation": "CREATE", "namespace": "shop",
        "userInfo": {"username": "jiang", "groups": ["dev"], "extra": {"a/b": ["c"]}}, "dryRun": false,
    })
}

/// Evaluates an expression with a budget.
fn run<T>(
    variables: &Variables,
    (source, kind): (&str, Kind),
    budget: i64,
    evaluate: impl for<'a> FnOnce(&mut Run<'a>, &'a Expression) -> T,
) -> T {
    let object = json!({"metadata": {"name": "a", "labels": {"x/y": "z"}}, "spec": {"replicas": 3}});
    let namespace = json!({"metadata": {"name": "shop", "labels": {"env": "prod"}}});
    let (request, params) = (request(), json!({"max": 2}));
    let about = Question { resource: "pods".to_owned(), namespace: "shop".to_owned(), ..Question::default() };
    let inputs = Inputs {
        object: Some(&object),
        old_object: None,
        namespace: Some(&namespace),
        request: Some(&request),
        params: Some(&params),
        authorizer: Some((Arc::new(Readers), about)),
    };
    let expression = variables.compile(source, kind);
    evaluate(&mut variables.run(&inputs, budget), &expression)
}

fn condition(variables: &Variables, source: &str) -> Result<bool, String> {
    run(variables, (source, Kind::Condition), COST_MAX, |run, expression| run.condition(expression)).unwrap()
}

#[test]
fn a_policy_sees_the_request_and_its_variables() {
    let variables = Variables::new(true)
        .with("replicas", "object.spec.replicas")
        .with("twice", "int(variables.replicas) * 2")
        .with("broken", "object.spec.nothing");
    for source in [
        "object.spec.replicas > params.max && oldObject == null",
        "request.operation == 'CREATE' && request.userInfo.extra['a/b'] == ['c'] && request.namespace == 'shop'",
        "namespaceObject.metadata.labels['env'] == 'prod'",
        "variables.twice == 6 && has(variables.twice) && variables.?twice.value() == 6",
        "true || variables.broken",
        "[1].all(variables, variables == 1)",
        "authorizer.group('').resource('pods').namespace('shop').check('get').allowed()",
        "authorizer.requestResource.check('get').reason().contains('pods')",
        "!authorizer.path('/healthz').check('put').allowed() && !authorizer.path('/x').check('get').errored()",
        "authorizer.serviceAccount('shop', 'robot').path('/x').check('get').reason().contains('robot')",
    ] {
        assert_eq!(condition(&variables, source), Ok(true), "{source}");
    }
    for (source, why) in [
        (
            "variables.broken == 1",
            "expression 'variables.broken == 1' resulted in error: composited variable \"broken\" fails to evaluate: no such key: nothing",
        ),
        (
            "variables.other == 1",
            "compilation error: compilation failed: ERROR: <input>:1:10: undefined field 'other'\n | variables.other == 1\n | .........^",
        ),
        (
            "authorizer.path(' ').check('get').allowed()",
            "expression 'authorizer.path(' ').check('get').allowed()' resulted in error: path must not be empty",
        ),
    ] {
        assert_eq!(condition(&variables, source), Err(why.to_owned()), "{source}");
    }
}

#[test]
fn an_expression_has_the_type_that_its_use_needs() {
    let variables = Variables::new(false);
    for (source, kind, why) in [
        ("object.spec.paused", Kind::Condition, "must evaluate to bool but got dyn"),
        ("1", Kind::Annotation, "must evaluate to one of [string null_type] but got int"),
        ("Object.spec{}", Kind::Configuration, "must evaluate to Object but got Object.spec"),
        ("[1]", Kind::Patch, "must evaluate to list(JSONPatch) but got list(int)"),
        (
            "params == null",
            Kind::Condition,
            "compilation failed: ERROR: <input>:1:1: undeclared reference to 'params' (in container '')\n | params == null\n | ^",
        ),
        (
            "[JSONPatch{op: 1}]",
            Kind::Patch,
            "compilation failed: ERROR: <input>:1:14: expected type of field 'op' is 'string' but provided type is 'int'\n | [JSONPatch{op: 1}]\n | .............^",
        ),
        (
            "Object{} == null",
            Kind::Condition,
            "compilation failed: ERROR: <input>:1:7: undeclared reference to 'Object' (in container '')\n | Object{} == null\n | ......^",
        ),
    ] {
        assert_eq!(variables.compile(source, kind).error(), Some(why), "{source}");
    }
    let message = variables.compile("string(authorizer.path('/').check('get').allowed())", Kind::Message);
    assert!(message.error().unwrap().contains("undeclared reference to 'authorizer'"));
}

#[test]
fn patches_become_json() {
    let variables = Variables::new(false).with("name", "object.metadata.name");
    let made = |source: &str, kind: Kind| {
        let made = run(&variables, (source, kind), COST_MAX, |run, expression| match kind {
            Kind::Patch => run.patch(expression),
            _ => run.configuration(expression),
        });
        made.unwrap()
    };
    let source = "Object{metadata: Object.metadata{labels: {'from': variables.name}}, spec: Object.spec{replicas: object.spec.replicas + 1, ?x: optional.none()}}";
    assert_eq!(
        made(source, Kind::Configuration),
        Ok(json!({"metadata": {"labels": {"from": "a"}}, "spec": {"replicas": 4}}))
    );
    assert_eq!(
        made("Object{spec: Object.status{}}", Kind::Configuration),
        Err("type mismatch: unexpected type name \"Object.status\", expected \"Object.spec\", which matches field name path from root Object type".to_owned())
    );
    let source = "[JSONPatch{op: 'add', path: '/metadata/labels/' + jsonpatch.escapeKey('a/b~c'), value: 'x'}, JSONPatch{op: 'remove', path: '/spec'}]";
    assert_eq!(
        made(source, Kind::Patch),
        Ok(json!([
            {"op": "add", "path": "/metadata/labels/a~1b~0c", "value": "x"}, {"op": "remove", "path": "/spec"},
        ]))
    );
}

#[test]
fn costs_of_all_expressions_and_variables_count_together() {
    let variables = Variables::new(false).with("asked", "authorizer.path('/a').check('get').allowed()");
    let twice = |budget| {
        run(&variables, ("variables.asked && variables.asked", Kind::Condition), budget, |run, expression| {
            (run.condition(expression), run.budget())
        })
    };
    let (value, left) = twice(400_000);
    assert!(value == Ok(Ok(true)) && (0..50_000).contains(&left), "a variable is evaluated once");
    assert_eq!(twice(300_000).0, Err(Exhausted));
    let chain = (1..300).fold(Variables::new(false).with("v0", "1"), |variables, index| {
        variables.with(&format!("v{index}"), &format!("variables.v{} + 1", index - 1))
    });
    assert_eq!(condition(&chain, "variables.v9 == 10"), Ok(true));
    assert!(condition(&chain, "variables.v299 == 300").unwrap_err().contains("nested too deeply"));
}

#[test]
fn types_of_objects_find_misspelt_fields() {
    let deployments = builtin("apps.v1.Deployment").unwrap();
    let variables = Variables::new(false).typed(&deployments, None);
    for (source, fits) in [
        ("object.spec.replicas > 1 && object.metadata.labels['a'] == 'b'", true),
        ("object.spec.template.spec.containers.all(c, c.image.startsWith('x/'))", true),
        ("object.spec.replicsa > 1", false),
        ("object.spec.replicas > 'a'", false),
    ] {
        assert_eq!(variables.compile(source, Kind::Anything).error().is_none(), fits, "{source}");
    }
}
