//! Custom resources with a conversion webhook.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::FutureExt;
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::client::{Server, names, start};
use crate::custom::define;
use crate::others::{Authority, text};

pub(crate) const V1: &str = "/apis/shop.example/v1/namespaces/default/ropes";
pub(crate) const V2: &str = "/apis/shop.example/v2/namespaces/default/ropes";

/// Version v1 has `spec.cm: 5`, version v2 `spec.length: "5cm"`.
pub(crate) fn definition(webhook: Value) -> Value {
    let version = |name: &str, field: &str, type_: &str| {
        let spec = json!({"type": "object", "required": [field], "properties": {field: {"type": type_}}});
        json!({
            "name": name, "served": true, "storage": name == "v1", "subresources": {"status": {}},
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "ropes.shop.example"},
        "spec": {
            "group": "shop.example", "scope": "Namespaced", "names": {"plural": "ropes", "kind": "Rope"},
            "versions": [version("v1", "cm", "integer"), version("v2", "length", "string")],
            "conversion": {"strategy": "Webhook", "webhook": {
                "conversionReviewVersions": ["v7", "v1"], "clientConfig": webhook,
            }},
        },
    })
}

/// Answers a ConversionReview. A rope of 13 cm cannot be converted.
pub(crate) async fn convert(request: Request<Incoming>) -> Response<apiserver::Body> {
    let review: Value = serde_json::from_slice(&request.collect().await.unwrap().to_bytes()).unwrap();
    let to = review["request"]["desiredAPIVersion"].as_str().unwrap().to_owned();
    let mut objects = review["request"]["objects"].as_array().unwrap().clone();
    let mut result = json!({"status": "Success"});
    for object in &mut objects {
        assert_ne!(object["apiVersion"], to.as_str());
        if object["spec"]["cm"] == 13 {
            result = json!({"status": "Failed", "message": "unlucky"});
        }
        let spec = match object["spec"]["length"].as_str() {
            Some(length) => json!({"cm": length.trim_end_matches("cm").parse::<i64>().unwrap()}),
            None => json!({"length": format!("{}cm", object["spec"]["cm"])}),
        };
        object["spec"] = spec;
        object["apiVersion"] = json!(to);
        object["metadata"]["generation"] = json!(99);
    }
    let response = json!({"uid": review["request"]["uid"], "result": result, "convertedObjects": objects});
    let review = json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
    text(200, review.to_string())
}

async fn start_with_webhook() -> (Server, Arc<AtomicUsize>) {
    let server = start().await;
    let authority = Authority::new();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();
    let handler = Arc::new(move |request| {
        counted.fetch_add(1, Ordering::SeqCst);
        convert(request).boxed()
    });
    let address = authority.serve("127.0.0.1", handler).await;
    let webhook = json!({"url": format!("https://{address}/convert"), "caBundle": authority.bundle()});
    define(&server, definition(webhook)).await;
    (server, calls)
}

pub(crate) fn rope(version: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("shop.example/{version}"), "kind": "Rope", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn objects_are_read_and_written_in_every_version() {
    let (server, calls) = start_with_webhook().await;
    let created = server.post(V2, &rope("v2", "a", json!({"length": "5cm"}))).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
    assert_eq!(created.json()["spec"], json!({"length": "5cm"}));
    let stored = server.etcd.value("/registry/shop.example/ropes/default/a").unwrap().0;
    let stored: Value = serde_json::from_str(&stored).unwrap();
    assert_eq!((&stored["apiVersion"], &stored["spec"]), (&json!("shop.example/v1"), &json!({"cm": 5})));
    assert_eq!(stored["metadata"]["generation"], 1);

    for name in ["b", "c"] {
        assert_eq!(server.post(V1, &rope("v1", name, json!({"cm": 7}))).await.code, 201);
    }
    let before = calls.load(Ordering::SeqCst);
    for _ in 0..2 {
        let list = server.get(V2).await.json();
        assert_eq!(names(&list), ["a", "b", "c"]);
        assert_eq!(list["items"][2]["spec"], json!({"length": "7cm"}));
    }
    assert_eq!(calls.load(Ordering::SeqCst) - before, 1, "one call for all, and none for what is known");

    let patched = server.patch("merge", &format!("{V2}/b"), &json!({"spec": {"length": "8cm"}})).await.json();
    assert_eq!((&patched["spec"]["length"], &patched["metadata"]["generation"]), (&json!("8cm"), &json!(2)));
    assert_eq!(server.get(&format!("{V1}/b")).await.json()["spec"], json!({"cm": 8}));
    let refused = server.patch("merge", &format!("{V2}/b"), &json!({"spec": {"length": 8}})).await;
    assert_eq!(refused.code, 422, "judged by the schema of the client's version: {:?}", refused.bytes);
}

#[tokio::test]
async fn a_watch_shows_its_own_version() {
    let (server, _) = start_with_webhook().await;
    server.post(V1, &rope("v1", "a", json!({"cm": 1}))).await;
    let mut events = server.watch(&format!("{V2}?watch=1")).await;
    server.patch("merge", &format!("{V1}/a"), &json!({"spec": {"cm": 2}})).await;
    server.delete(&format!("{V1}/a")).await;
    for (kind, length) in [("ADDED", "1cm"), ("MODIFIED", "2cm"), ("DELETED", "2cm")] {
        let event = events.next().await.unwrap();
        assert_eq!((&event["type"], &event["object"]["spec"]), (&json!(kind), &json!({"length": length})));
        assert_eq!(event["object"]["apiVersion"], "shop.example/v2");
    }
}

#[tokio::test]
async fn a_failing_webhook_is_named_and_hinders_only_other_versions() {
    let (server, _) = start_with_webhook().await;
    assert_eq!(server.post(V1, &rope("v1", "a", json!({"cm": 13}))).await.code, 201);
    let expected = (500, "conversion webhook for shop.example/v1, Kind=Rope failed: unlucky".to_owned());
    assert_eq!(server.get(V2).await.error(), expected);
    assert_eq!(server.get(&format!("{V2}/a")).await.error(), expected);
    assert_eq!(server.delete(&format!("{V2}/a")).await.error(), expected);
    assert_eq!(server.get(V1).await.code, 200, "the object is still there");
    assert_eq!(server.delete(&format!("{V1}/a")).await.code, 200);
    assert_eq!(server.get(V2).await.code, 200);
}
