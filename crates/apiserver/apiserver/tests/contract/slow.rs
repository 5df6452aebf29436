//! Definitions that are made to be slow: the server refuses them, or delays only the requests that use them.
//!
//! Not here: costs of rules (crates/api/cel), the limit of validation (crates/api/apimachinery).

use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::client::start;
use crate::conversions::{self, V1, V2, rope};
use crate::custom::{define, definition};
use crate::hook::{Hook, Reply};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn with_spec(spec: Value) -> Value {
    let mut definition = definition("widgets", "Widget");
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["slow"] = spec.clone();
    }
    definition
}

#[tokio::test]
async fn a_schema_that_takes_long_to_compile_is_refused() {
    let server = start().await;
    let pattern = json!({"type": "string", "pattern": "^\\pL{1,200}$"});
    let fields = |count: usize| {
        let fields: Map<String, Value> =
            (0..count).map(|index| (format!("field{index}"), pattern.clone())).collect();
        with_spec(json!({"type": "object", "properties": fields}))
    };
    let refused = server.post(DEFINITIONS, &fields(300)).await;
    assert_eq!(refused.code, 422);
    assert!(refused.error().1.contains("the patterns of all schemas together are too large"));
    assert_eq!(server.post(DEFINITIONS, &fields(1)).await.code, 201);
    let deep = (0..200).fold(json!({"type": "string"}), |inner, _| json!({"type": "array", "items": inner}));
    assert_eq!(server.post(DEFINITIONS, &with_spec(deep)).await.code, 400);
}

#[tokio::test]
async fn a_conversion_without_an_answer_ends_and_delays_no_other_request() {
    let server = start().await;
    let hook = Hook::start(|_| Reply::Never).await;
    define(&server, conversions::definition(hook.client_config())).await;
    assert_eq!(server.post(V1, &rope("v1", "a", json!({"cm": 1}))).await.code, 201);
    let others = async {
        while hook.asked().is_empty() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(server.get(V1).await.code, 200);
        assert_eq!(server.post(V1, &rope("v1", "b", json!({"cm": 2}))).await.code, 201);
        assert_eq!(server.get("/api/v1/namespaces").await.code, 200);
    };
    tokio::select! {
        answer = server.get(V2) => panic!("{:?}", answer.bytes),
        () = others => {}
    }
    // The clock jumps while all requests wait.
    tokio::time::pause();
    let (code, why) = server.get(V2).await.error();
    assert_eq!(code, 500);
    assert!(why.starts_with("conversion webhook for shop.example/v1, Kind=Rope failed: "), "{why}");
}
