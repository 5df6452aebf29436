//! OpenAPI documents in the formats that clients request.

use crate::client::start;
use crate::custom::{define, definition, until};

const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
const V3_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3@v1.0+protobuf";

#[tokio::test]
async fn a_definition_is_in_both_versions_of_the_documents() {
    let server = start().await;
    let before = server.get("/openapi/v2").await;
    assert!(before.json()["definitions"]["io.k8s.api.core.v1.Pod"].is_object());
    let address = async || {
        let root = server.get("/openapi/v3").await.json();
        root["paths"]["apis/shop.example/v1"]["serverRelativeURL"].as_str().map(str::to_owned)
    };
    assert_eq!(address().await, None);

    define(&server, definition("widgets", "Widget")).await;
    until(&server, "/openapi/v3/apis/shop.example/v1", |code, _| code == 200).await;
    let url = address().await.unwrap();
    let third = server.get(&url).await;
    assert_eq!(third.headers["cache-control"], "public, immutable, max-age=31536000");
    let widget = &third.json()["components"]["schemas"]["example.shop.v1.Widget"];
    assert_eq!(widget["properties"]["spec"]["properties"]["size"]["minimum"], 1);
    let second = server.get("/openapi/v2").await;
    assert_ne!(second.headers["etag"], before.headers["etag"]);
    let widget = &second.json()["definitions"]["example.shop.v1.Widget"];
    assert_eq!(widget["properties"]["spec"]["properties"]["size"]["type"], "integer");

    define(&server, definition("gadgets", "Gadget")).await;
    until(&server, "/openapi/v3/apis/shop.example/v1", |_, bytes| {
        String::from_utf8_lossy(bytes).contains("example.shop.v1.Gadget")
    })
    .await;
    assert_ne!(address().await.unwrap(), url, "a changed document has another address");
}

#[tokio::test]
async fn go_clients_get_protobuf_under_a_media_type_that_they_can_parse() {
    let server = start().await;
    for (path, accept) in [("/openapi/v2", V2_PROTOBUF), ("/openapi/v3/api/v1", V3_PROTOBUF)] {
        let answer = server.send("GET", path, &[("accept", accept)], "").await;
        assert_eq!(answer.headers["content-type"], accept.replace('@', "."), "{path}");
        assert!(answer.bytes.windows(22).any(|window| window == b"io.k8s.api.core.v1.Pod"), "{path}");
        let known = answer.headers["etag"].to_str().unwrap().to_owned();
        let again = server.send("GET", path, &[("accept", accept), ("if-none-match", &known)], "").await;
        assert_eq!(again.code, 304, "{path}");
        assert_eq!(server.send("GET", path, &[("accept", "text/html")], "").await.code, 406, "{path}");
    }
}
