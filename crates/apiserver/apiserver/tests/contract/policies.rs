//! Admission policies as tables: a policy, a request, and the response.

use serde_json::{Value, json};

use crate::client::{Answer, Server, start};
use crate::custom::until;

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn merged(mut base: Value, more: &Value) -> Value {
    base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    base
}

fn constraints(group: &str, version: &str, resource: &str) -> Value {
    json!({"resourceRules": [{
        "apiGroups": [group], "apiVersions": [version], "operations": ["CREATE", "UPDATE"], "resources": [resource]}]})
}

/// A policy about ConfigMaps and a binding for those with its name as their label.
async fn install(server: &Server, kind: &str, name: &str, policy: &Value, binding: &Value) {
    let spec = merged(json!({"matchConstraints": constraints("", "v1", "configmaps")}), policy);
    let labelled = json!({"objectSelector": {"matchLabels": {"case": name}}});
    let mut bound = merged(json!({"policyName": name, "matchResources": labelled}), binding);
    if kind == "validating" && bound["validationActions"].is_null() {
        bound["validationActions"] = json!(["Deny"]);
    }
    for (plural, spec) in [("policies", spec), ("policybindings", bound)] {
        let path = format!("{GROUP}/{kind}admission{plural}");
        let created = server.post(&path, &json!({"metadata": {"name": name}, "spec": spec})).await;
        assert_eq!(created.code, 201, "{name} {:?}", created.bytes);
    }
}

async fn send(server: &Server, case: &str, data: Value) -> Answer {
    server.post(MAPS, &json!({"metadata": {"name": case, "labels": {"case": case}}, "data": data})).await
}

fn rule(expression: &str) -> Value {
    json!({"validations": [{"expression": expression}]})
}

#[tokio::test]
async fn what_validating_policies_answer() {
    let server = start().await;
    let limits = json!({"metadata": {"name": "limits", "labels": {"kind": "limits"}}, "data": {"max": "2"}});
    assert_eq!(server.post(MAPS, &limits).await.code, 201);
    let maps = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    let limited = merged(rule("size(object.data) <= int(params.data.max)"), &json!({"paramKind": maps}));
    let by = |reference: Value| json!({ "paramRef": reference });
    let many = json!({"a": "1", "b": "2", "c": "3"});
    for (case, policy, binding, data, code, why) in [
        (
            "plain",
            rule("size(object.data) < 3"),
            json!({}),
            many.clone(),
            422,
            "failed expression: size(object.data) < 3",
        ),
        ("fits", rule("size(object.data) < 3"), json!({}), json!({"a": "1"}), 201, ""),
        (
            "reason",
            json!({"validations": [{"expression": "false", "reason": "Forbidden", "message": "never"}]}),
            json!({}),
            json!({}),
            403,
            "never",
        ),
        (
            "composed",
            json!({
                "variables": [{"name": "count", "expression": "size(object.data)"}],
                "validations": [{"expression": "variables.count < 3", "messageExpression": "'%d are too many'.format([variables.count])"}],
            }),
            json!({}),
            many.clone(),
            422,
            "3 are too many",
        ),
        (
            "named",
            limited.clone(),
            by(json!({"name": "limits", "parameterNotFoundAction": "Deny"})),
            many.clone(),
            422,
            "failed expression: ",
        ),
        (
            "selected",
            limited.clone(),
            by(json!({"selector": {"matchLabels": {"kind": "limits"}}, "parameterNotFoundAction": "Deny"})),
            many.clone(),
            422,
            "failed expression: ",
        ),
        (
            "absent",
            limited.clone(),
            by(json!({"name": "nothing", "parameterNotFoundAction": "Deny"})),
            json!({}),
            422,
            "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction",
        ),
        (
            "excused",
            limited,
            by(json!({"name": "nothing", "parameterNotFoundAction": "Allow"})),
            many,
            201,
            "",
        ),
        (
            "condition",
            merged(
                rule("false"),
                &json!({"matchConditions": [{"name": "other", "expression": "request.userInfo.username != 'tester'"}]}),
            ),
            json!({}),
            json!({}),
            201,
            "",
        ),
        (
            "broken",
            rule("object.data.nothing == '1'"),
            json!({}),
            json!({"a": "1"}),
            422,
            "expression 'object.data.nothing == '1'' resulted in error: no such key: nothing",
        ),
        (
            "ignored",
            merged(rule("object.data.nothing == '1'"), &json!({"failurePolicy": "Ignore"})),
            json!({}),
            json!({"a": "1"}),
            201,
            "",
        ),
        (
            "namespace",
            rule("namespaceObject.metadata.name != 'default'"),
            json!({}),
            json!({}),
            422,
            "failed expression: ",
        ),
        (
            "authorizer",
            rule("!authorizer.requestResource.check('delete').allowed()"),
            json!({}),
            json!({}),
            422,
            "failed expression: ",
        ),
        (
            "excluded",
            merged(
                rule("false"),
                &json!({"matchConstraints": merged(constraints("", "v1", "configmaps"), &json!({
                "excludeResourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["configmaps"], "resourceNames": ["excluded"]}]}))}),
            ),
            json!({}),
            json!({}),
            201,
            "",
        ),
    ] {
        install(&server, "validating", case, &policy, &binding).await;
        let answer = send(&server, case, data).await;
        assert_eq!(answer.code, code, "{case} {:?}", answer.bytes);
        if code != 201 {
            let start = format!(
                "configmaps \"{case}\" is forbidden: ValidatingAdmissionPolicy '{case}' with binding '{case}' denied request: {why}"
            );
            let message = answer.error().1;
            assert!(message.starts_with(&start), "{message}");
        }
    }
    install(
        &server,
        "validating",
        "warned",
        &rule("false"),
        &json!({"validationActions": ["Warn", "Audit"]}),
    )
    .await;
    let warned = send(&server, "warned", json!({})).await;
    let warning = "299 - \"Validation failed for ValidatingAdmissionPolicy 'warned' with binding 'warned': failed expression: false\"";
    assert_eq!((warned.code, warned.headers["warning"].to_str().unwrap()), (201, warning));
}

#[tokio::test]
async fn what_mutating_policies_make() {
    let server = start().await;
    let apply = |expression: &str| json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
    let patch = |expression: &str| json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}});
    let with = |mutations: Value, again: &str| json!({"reinvocationPolicy": again, "mutations": mutations});
    for (case, mutations, code, expected) in [
        (
            "applied",
            json!([apply("Object{data: {'by': request.userInfo.username}}")]),
            201,
            json!({"k": "v", "by": "tester"}),
        ),
        (
            "patched",
            json!([
                patch(
                    "[JSONPatch{op: 'test', path: '/data/k', value: 'v'}, JSONPatch{op: 'replace', path: '/data/k', value: 'w'}]"
                ),
                patch(
                    "[JSONPatch{op: 'test', path: '/data/k', value: 'v'}, JSONPatch{op: 'remove', path: '/data/k'}]"
                ),
            ]),
            201,
            json!({"k": "w"}),
        ),
        (
            "broken",
            json!([apply("Object{data: {'by': object.data.nothing}}")]),
            403,
            json!(
                "policy 'broken' with binding 'broken' denied request: expression 'Object{data: {'by': object.data.nothing}}' resulted in error: no such key: nothing"
            ),
        ),
    ] {
        install(&server, "mutating", case, &with(mutations, "Never"), &json!({})).await;
        let answer = send(&server, case, json!({"k": "v"})).await;
        assert_eq!(answer.code, code, "{case} {:?}", answer.bytes);
        let body = answer.json();
        assert_eq!(if code == 201 { &body["data"] } else { &body["message"] }, &expected, "{case}");
    }
    // Policies run in the order of their names. The first one requests reinvocation after the second one's change.
    let labelled = json!({"matchResources": {"objectSelector": {"matchLabels": {"case": "both"}}}});
    let count = apply("Object{data: {'count': string(size(object.data))}}");
    install(&server, "mutating", "x-first", &with(json!([count]), "IfNeeded"), &labelled).await;
    install(
        &server,
        "mutating",
        "y-second",
        &with(json!([apply("Object{data: {'more': '1'}}")]), "Never"),
        &labelled,
    )
    .await;
    assert_eq!(
        send(&server, "both", json!({"k": "v"})).await.json()["data"],
        json!({"k": "v", "count": "3", "more": "1"})
    );
}

#[tokio::test]
async fn a_policy_is_checked_when_it_is_written_and_against_its_kinds_afterwards() {
    let server = start().await;
    let path = format!("{GROUP}/validatingadmissionpolicies");
    let policy = |name: &str, expression: &str| json!({"metadata": {"name": name}, "spec": merged(json!({"matchConstraints": constraints("apps", "v1", "deployments")}), &rule(expression))});
    let refused = server.post(&path, &policy("broken", "object.")).await;
    assert_eq!(
        refused.error(),
        (
            422,
            "ValidatingAdmissionPolicy.admissionregistration.k8s.io \"broken\" is invalid: spec.validations[0].expression: Invalid value: \"object.\": compilation failed: ERROR: <input>:1:8: Syntax error: no viable alternative at input '.'\n | object.\n | .......^".to_owned()
        )
    );
    assert_eq!(server.post(&path, &policy("odd", "object.spec.replicsa > 1")).await.code, 201);
    let warned = |_: u16, bytes: &[u8]| {
        let policy: Value = serde_json::from_slice(bytes).unwrap();
        let warning = policy["status"]["typeChecking"]["expressionWarnings"][0]["warning"].as_str();
        warning.is_some_and(|warning| {
            warning.starts_with("apps/v1, Kind=Deployment: ERROR: <input>:1:12: undefined field 'replicsa'")
        })
    };
    until(&server, &format!("{path}/odd"), warned).await;
}

#[tokio::test]
async fn a_policy_about_one_version_holds_for_the_others() {
    let server = start().await;
    let about = json!({"matchConstraints": constraints("autoscaling", "v1", "horizontalpodautoscalers")});
    let policy = merged(
        rule("object.spec.targetCPUUtilizationPercentage < 50 && request.requestKind.version == 'v2'"),
        &about,
    );
    install(&server, "validating", "busy", &policy, &json!({})).await;
    let scaler = json!({
        "metadata": {"name": "a", "labels": {"case": "busy"}},
        "spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"},
            "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 80}}}]},
    });
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    assert_eq!(server.post(path, &scaler).await.code, 422);
    let mut idle = scaler.clone();
    idle["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"] = json!(20);
    assert_eq!(server.post(path, &idle).await.code, 201);
}

#[tokio::test]
async fn an_eviction_is_judged_and_the_writes_behind_it_are_not() {
    let server = start().await;
    let pods = "/api/v1/namespaces/default/pods";
    for name in ["a", "b"] {
        let made = server.post(pods, &crate::writes::pod(name)).await;
        assert_eq!(made.code, 201, "{:?}", made.bytes);
    }
    let all = |operation: &str, resource: &str| json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": [operation], "resources": [resource]});
    // Nobody may delete pods or write their status; evictions need a reason.
    for (name, rules, expression) in [
        ("writes", json!([all("DELETE", "pods"), all("UPDATE", "pods/status")]), "false"),
        (
            "evictions",
            json!([all("CREATE", "pods/eviction")]),
            "has(object.metadata.annotations) && 'why' in object.metadata.annotations",
        ),
    ] {
        let policy = merged(rule(expression), &json!({"matchConstraints": {"resourceRules": rules}}));
        install(&server, "validating", name, &policy, &json!({"matchResources": null})).await;
    }
    assert_eq!(server.delete(&format!("{pods}/a")).await.code, 422);
    let evict = |annotations: Value| {
        let metadata = json!({"name": "a", "annotations": annotations});
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata});
        let server = &server;
        async move { server.post(&format!("{pods}/a/eviction"), &eviction).await }
    };
    assert_eq!(evict(json!({})).await.code, 422);
    let gone = evict(json!({"why": "maintenance"})).await;
    assert_eq!(gone.code, 201, "{:?}", gone.bytes);
    assert_eq!(server.get(&format!("{pods}/a")).await.code, 404);
}
