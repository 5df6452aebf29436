//! Custom resources: effects of creating, changing and deleting a definition.

use serde_json::{Value, json};

use crate::client::{SOON, Server, names, start, start_on};
use crate::fake_etcd::FakeEtcd;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/shop.example/v1/namespaces/default/widgets";

pub(crate) fn definition(plural: &str, kind: &str) -> Value {
    let schema = json!({"type": "object", "properties": {
        "spec": {"type": "object", "properties": {
            "size": {"type": "integer", "minimum": 1, "default": 1},
            "color": {"type": "string", "x-kubernetes-validations": [{"rule": "self != 'blue'", "message": "not blue"}]},
        }},
        "status": {"type": "object", "properties": {"count": {"type": "integer"}}},
    }});
    let version = |name: &str, storage: bool| {
        json!({
            "name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema},
            "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.count"}},
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
            "selectableFields": [{"jsonPath": ".spec.color"}],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.shop.example")},
        "spec": {
            "group": "shop.example", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [version("v1", true), version("v1beta1", false)],
        },
    })
}

fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "shop.example/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

fn condition(definition: &Value, type_: &str) -> String {
    let conditions = definition["status"]["conditions"].as_array();
    let found = conditions.into_iter().flatten().find(|condition| condition["type"] == type_);
    found.map_or(String::new(), |found| found["status"].as_str().unwrap().to_owned())
}

/// Repeats the request until the response is as expected.
pub(crate) async fn until(server: &Server, path: &str, wanted: impl Fn(u16, &[u8]) -> bool) {
    let asked = async {
        loop {
            let answer = server.get(path).await;
            if wanted(answer.code, &answer.bytes) {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(SOON, asked).await.unwrap_or_else(|_| panic!("{path} is not as wanted"));
}

pub(crate) async fn define(server: &Server, definition: Value) {
    let name = definition["metadata"]["name"].as_str().unwrap().to_owned();
    let created = server.post(DEFINITIONS, &definition).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
    until(server, &format!("{DEFINITIONS}/{name}"), |_, bytes| {
        !condition(&serde_json::from_slice(bytes).unwrap(), "NamesAccepted").is_empty()
    })
    .await;
}

#[tokio::test]
async fn a_definition_is_served_in_all_its_versions_with_all_that_it_says() {
    let server = start().await;
    define(&server, definition("widgets", "Widget")).await;
    let created = server.post(WIDGETS, &widget("a", json!({"color": "red"}))).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
    assert_eq!(created.json()["spec"], json!({"color": "red", "size": 1}));
    let refused = server.post(WIDGETS, &widget("b", json!({"color": "blue"}))).await;
    assert_eq!(
        refused.error(),
        (
            422,
            "Widget.shop.example \"b\" is invalid: spec.color: Invalid value: \"blue\": not blue".to_owned()
        )
    );
    let older = server.get(&format!("{}/a", WIDGETS.replace("/v1/", "/v1beta1/"))).await.json();
    assert_eq!((&older["apiVersion"], &older["spec"]["size"]), (&json!("shop.example/v1beta1"), &json!(1)));
    let scaled =
        server.patch("merge", &format!("{WIDGETS}/a/scale"), &json!({"spec": {"replicas": 4}})).await;
    assert_eq!((scaled.code, &scaled.json()["spec"]["replicas"]), (200, &json!(4)));
    let status = server
        .patch("merge", &format!("{WIDGETS}/a/status"), &json!({"spec": {"size": 9}, "status": {"count": 2}}))
        .await
        .json();
    assert_eq!((&status["spec"]["size"], &status["status"]), (&json!(4), &json!({"count": 2})));
    assert_eq!(status["metadata"]["generation"], 2);
    for (selector, found) in [("red", vec!["a"]), ("green", vec![])] {
        let list = server.get(&format!("{WIDGETS}?fieldSelector=spec.color={selector}")).await.json();
        assert_eq!(names(&list), found);
    }
    let table = server
        .send("GET", WIDGETS, &[("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")], "")
        .await
        .json();
    assert_eq!(table["rows"][0]["cells"], json!(["a", 4]));
    let whole = widget("a", json!({}));
    assert_eq!(server.put(&format!("{WIDGETS}/a"), &whole).await.code, 422, "a PUT needs a resource version");
    assert_eq!(server.patch("strategic-merge", &format!("{WIDGETS}/a"), &json!({})).await.code, 415);
    let group = server.get("/apis/shop.example").await.json();
    assert_eq!(group["preferredVersion"]["version"], "v1");
    let openapi = server.get("/openapi/v3/apis/shop.example/v1").await.json();
    assert!(openapi["components"]["schemas"]["example.shop.v1.Widget"]["properties"]["spec"].is_object());
}

#[tokio::test]
async fn a_name_has_one_definition_whichever_server_decides() {
    let etcd = FakeEtcd::new();
    let servers = [start_on(etcd.clone()).await, start_on(etcd).await];
    for (index, plural) in ["widgets", "gadgets", "gizmos", "doodads"].into_iter().enumerate() {
        let created = servers[index % 2].post(DEFINITIONS, &definition(plural, "Widget")).await;
        assert_eq!(created.code, 201);
    }
    for server in &servers {
        until(server, DEFINITIONS, |_, bytes| {
            let list: Value = serde_json::from_slice(bytes).unwrap();
            let items = list["items"].as_array().unwrap();
            let accepted =
                |status: &str| items.iter().filter(|one| condition(one, "NamesAccepted") == status).count();
            (accepted("True"), accepted("False")) == (1, 3)
        })
        .await;
        let list = server.get(DEFINITIONS).await.json();
        let first =
            list["items"].as_array().unwrap().iter().find(|one| condition(one, "Established") == "True");
        assert_eq!(first.unwrap()["metadata"]["name"], "widgets.shop.example", "the first one has the name");
        assert_eq!(server.get(WIDGETS).await.code, 200);
    }
}

#[tokio::test]
async fn objects_are_there_before_their_definition_and_go_with_it() {
    let etcd = FakeEtcd::new();
    etcd.put(
        "/registry/shop.example/widgets/default/old",
        &widget("old", json!({"size": 3}))
            .to_string()
            .replace("{\"name\":\"old\"}", "{\"name\":\"old\",\"namespace\":\"default\"}"),
    );
    let server = start_on(etcd).await;
    assert_eq!(server.get(WIDGETS).await.code, 404);
    define(&server, definition("widgets", "Widget")).await;
    assert_eq!(names(&server.get(WIDGETS).await.json()), ["old"]);
    let mut held = widget("held", json!({}));
    held["metadata"]["finalizers"] = json!(["shop.example/wait"]);
    assert_eq!(server.post(WIDGETS, &held).await.code, 201);
    let mut events = server.watch(&format!("{WIDGETS}?watch=1&resourceVersion=0")).await;
    assert_eq!(events.briefs(2).await.len(), 2);
    let definition = format!("{DEFINITIONS}/widgets.shop.example");
    let deleted = server.delete(&definition).await.json();
    assert_eq!(condition(&deleted, "Terminating"), "True");
    until(&server, WIDGETS, |_, bytes| names(&serde_json::from_slice(bytes).unwrap()) == ["held"]).await;
    assert_eq!(
        server.post(WIDGETS, &widget("new", json!({}))).await.code,
        403,
        "nothing is created any more"
    );
    let released =
        server.patch("merge", &format!("{WIDGETS}/held"), &json!({"metadata": {"finalizers": null}})).await;
    assert_eq!(released.code, 200);
    until(&server, &definition, |code, _| code == 404).await;
    let gone = server.get(WIDGETS).await;
    assert_eq!((gone.code, gone.bytes.as_ref()), (404, b"404 page not found\n".as_slice()));
}
