//! Objects and field managers in other versions than that of the request or of the storage.

use std::sync::Arc;

use futures_util::FutureExt;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::applies::apply;
use crate::client::{Server, start};
use crate::custom::{define, until};
use crate::hook::{Hook, allow};
use crate::others::{Authority, text};

const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/cars.shop.example";
const V1: &str = "/apis/shop.example/v1/cars";
const V2: &str = "/apis/shop.example/v2/cars";

/// Renames `colour` and `count` of v1 to `paint` and `number` of v2, and back.
async fn convert(request: Request<Incoming>) -> Response<apiserver::Body> {
    let review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
    let to = &review["request"]["desiredAPIVersion"];
    let mut objects = review["request"]["objects"].as_array().unwrap().clone();
    for object in &mut objects {
        object["apiVersion"] = to.clone();
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { continue };
        for (v1, v2) in [("colour", "paint"), ("count", "number")] {
            let (from, to) = if to == "shop.example/v2" { (v1, v2) } else { (v2, v1) };
            if let Some(value) = spec.remove(from) {
                spec.insert(to.to_owned(), value);
            }
        }
    }
    let response = json!({"uid": review["request"]["uid"], "result": {"status": "Success"}, "convertedObjects": objects});
    text(
        200,
        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response}).to_string(),
    )
}

/// Cars stored in v1. `doors` has a default in v1 only, `seats` in v2 only.
async fn start_with_cars(by_webhook: bool) -> Server {
    let server = start().await;
    let version = |name: &str, colour: &str, count: &str, defaulted: &str| {
        let (text, number) = (json!({"type": "string"}), json!({"type": "integer"}));
        let mut fields = json!({colour: text, count: number, "doors": number, "seats": number,
            "extras": {"type": "object", "additionalProperties": text}});
        fields[defaulted]["default"] = json!(4);
        let scale =
            json!({"specReplicasPath": format!(".spec.{count}"), "statusReplicasPath": ".status.ready"});
        json!({"name": name, "served": true, "storage": name == "v1", "subresources": {"status": {}, "scale": scale},
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {
                "spec": {"type": "object", "properties": fields},
                "status": {"type": "object", "properties": {"ready": number}}}}}})
    };
    let mut definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "cars.shop.example"},
        "spec": {"group": "shop.example", "scope": "Cluster", "names": {"plural": "cars", "kind": "Car"},
            "versions": [version("v1", "colour", "count", "doors"), version("v2", "paint", "number", "seats")]}});
    if by_webhook {
        let authority = Authority::new();
        let address = authority.serve("127.0.0.1", Arc::new(|request| convert(request).boxed())).await;
        let client = json!({"url": format!("https://{address}/"), "caBundle": authority.bundle()});
        definition["spec"]["conversion"] = json!({"strategy": "Webhook",
            "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": client}});
    }
    define(&server, definition).await;
    server
}

/// Sets fields below `spec.versions`, and waits until the server uses them.
async fn redefine(server: &Server, changes: &[(&str, Value)]) {
    let operation = |(path, value): &(&str, Value)| json!({"op": "add", "path": format!("/spec/versions/{path}"), "value": value});
    let mut operations: Vec<Value> = changes.iter().map(operation).collect();
    operations.push(operation(&("1/selectableFields", json!([{"jsonPath": ".spec.doors"}]))));
    let patched = server.patch("json", DEFINITION, &json!(operations)).await;
    assert_eq!(patched.code, 200, "{:?}", patched.bytes);
    until(server, &format!("{V2}?fieldSelector=spec.doors%3D4"), |code, _| code == 200).await;
}

fn car(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("shop.example/{version}"), "kind": "Car", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn a_new_storage_version_loses_no_field_on_any_path() {
    for is_still_served in [true, false] {
        let server = start_with_cars(true).await;
        for name in ["apply", "delete", "patch", "scale", "status"] {
            assert_eq!(
                server.post(V1, &car("v1", name, json!({"colour": "red", "count": 1}))).await.code,
                201
            );
        }
        let served = ("0/served", json!(is_still_served));
        redefine(&server, &[("0/storage", json!(false)), ("1/storage", json!(true)), served]).await;
        let converted = json!({"paint": "red", "number": 1, "doors": 4});
        assert_eq!(server.get(&format!("{V2}/patch")).await.json()["spec"], converted);
        assert_eq!(server.get(V2).await.json()["items"][0]["spec"], converted);
        let mut events = server.watch(&format!("{V2}?watch=1")).await;
        assert_eq!(events.next().await.unwrap()["object"]["spec"], converted);

        let (path, colour) = if is_still_served { (V1, "colour") } else { (V2, "paint") };
        let version = if is_still_served { "v1" } else { "v2" };
        assert_eq!(server.get(&format!("{path}/patch")).await.json()["spec"][colour], "red");
        let label = json!({"metadata": {"labels": {"a": "b"}}});
        let answers = [
            apply(&server, &format!("{path}/apply"), "other", &car(version, "apply", json!({"seats": 2})))
                .await,
            server.patch("merge", &format!("{path}/patch"), &label).await,
            server.patch("merge", &format!("{path}/status/status"), &json!({"status": {"ready": 1}})).await,
            server.post(path, &car(version, "new", json!({colour: "red"}))).await,
        ];
        for answer in answers {
            assert_eq!(answer.json()["spec"][colour], "red", "{:?}", answer.bytes);
        }
        let scaled =
            server.patch("merge", &format!("{path}/scale/scale"), &json!({"spec": {"replicas": 2}})).await;
        assert_eq!(scaled.json()["spec"]["replicas"], 2);
        for name in ["apply", "patch", "scale", "status", "new"] {
            let stored = server.etcd.value(&format!("/registry/shop.example/cars/{name}")).unwrap().0;
            let stored: Value = serde_json::from_str(&stored).unwrap();
            assert_eq!(
                (&stored["apiVersion"], &stored["spec"]["paint"]),
                (&json!("shop.example/v2"), &json!("red"))
            );
        }

        let hook = Hook::start(|_| allow()).await;
        let rule = json!({"apiGroups": ["shop.example"], "apiVersions": [version], "resources": ["cars"],
            "operations": ["DELETE"]});
        let webhooks = json!({"metadata": {"name": "a"}, "webhooks": [{"name": "a.shop.example", "rules": [rule],
            "clientConfig": hook.client_config(), "sideEffects": "None", "admissionReviewVersions": ["v1"]}]});
        let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
        assert_eq!(server.post(configurations, &webhooks).await.code, 201);
        assert_eq!(server.delete(&format!("{V2}/delete")).await.code, 200);
        assert_eq!(hook.asked()[0]["oldObject"]["spec"][colour], "red");
    }
}

#[tokio::test]
async fn without_a_webhook_the_stored_version_prunes_and_defaults() {
    let server = start_with_cars(false).await;
    server.post(V1, &car("v1", "a", json!({"colour": "red"}))).await;
    let created = server.post(V2, &car("v2", "b", json!({"paint": "red"}))).await;
    assert_eq!(created.json()["spec"], json!({"seats": 4, "doors": 4}));
    assert!(!server.etcd.value("/registry/shop.example/cars/b").unwrap().0.contains("red"));
    redefine(&server, &[("0/storage", json!(false)), ("1/storage", json!(true))]).await;
    assert_eq!(server.get(&format!("{V1}/a")).await.json()["spec"], json!({"colour": "red", "doors": 4}));
    assert_eq!(server.get(&format!("{V2}/a")).await.json()["spec"], json!({"doors": 4}));
}

#[tokio::test]
async fn managers_own_fields_in_their_own_versions() {
    let server = start_with_cars(true).await;
    let (v1, v2) = (format!("{V1}/a"), format!("{V2}/a"));
    apply(&server, &v1, "old", &car("v1", "a", json!({"colour": "red", "count": 1}))).await;
    let blue = car("v2", "a", json!({"paint": "blue"}));
    let conflict = r#"Apply failed with 1 conflict: conflict with "old": .spec.colour"#;
    assert_eq!(apply(&server, &v2, "new", &blue).await.error(), (409, conflict.to_owned()));
    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"}, "spec": {"replicas": 2}});
    assert_eq!(apply(&server, &format!("{v2}/scale"), "new", &scale).await.code, 409);

    // An update takes the field over, so the first manager no longer removes it.
    server.patch("merge", &format!("{v2}?fieldManager=editor"), &json!({"spec": {"paint": "green"}})).await;
    let applied = apply(&server, &v2, "old", &car("v2", "a", json!({"doors": 2}))).await;
    assert_eq!(applied.json()["spec"], json!({"paint": "green", "doors": 2, "seats": 4}));
    let red = apply(&server, &v1, "old", &car("v1", "a", json!({"colour": "red"}))).await;
    assert!(red.error().1.ends_with(r#""editor" using shop.example/v2: .spec.paint"#), "{:?}", red.bytes);
}

#[tokio::test]
async fn the_owner_of_a_key_owns_a_map_that_has_become_atomic() {
    let server = start_with_cars(false).await;
    let path = format!("{V1}/a");
    let extra = |key: &str, value: &str| car("v1", "a", json!({"extras": {key: value}}));
    for manager in ["a", "b"] {
        assert!(apply(&server, &path, manager, &extra(manager, "1")).await.code < 300);
    }
    let map_type = "0/schema/openAPIV3Schema/properties/spec/properties/extras/x-kubernetes-map-type";
    redefine(&server, &[(map_type, json!("atomic"))]).await;
    let conflict = r#"Apply failed with 1 conflict: conflict with "b": .spec.extras"#;
    assert_eq!(apply(&server, &path, "a", &extra("a", "2")).await.error(), (409, conflict.to_owned()));
}

#[tokio::test]
async fn the_versions_of_an_autoscaler_conflict_with_each_other() {
    let server = start().await;
    let path =
        |version: &str| format!("/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers/a");
    let autoscaler = |version: &str, field: &str, value: Value| {
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"});
        json!({"apiVersion": format!("autoscaling/{version}"), "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "a"}, "spec": {"scaleTargetRef": target, "maxReplicas": 3, field: value}})
    };
    let first = autoscaler("v1", "targetCPUUtilizationPercentage", json!(50));
    assert_eq!(apply(&server, &path("v1"), "old", &first).await.code, 201);
    let target = json!({"type": "Utilization", "averageUtilization": 60});
    let second = autoscaler(
        "v2",
        "metrics",
        json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]),
    );
    let refused = apply(&server, &path("v2"), "new", &second).await.error();
    assert!(refused.1.ends_with(r#""old": .spec.targetCPUUtilizationPercentage"#), "{refused:?}");
    let change = json!({"spec": {"targetCPUUtilizationPercentage": 70}});
    server.patch("merge", &format!("{}?fieldManager=editor", path("v1")), &change).await;
    let refused = apply(&server, &path("v2"), "new", &second).await.error();
    assert!(refused.1.contains(r#""editor" using autoscaling/v1"#), "{refused:?}");
}
