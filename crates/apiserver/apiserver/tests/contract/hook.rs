//! A webhook on loopback whose responses a test sets.

use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt;
use http::Request;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::others::{Authority, Handler, text};

/// The response of the webhook.
pub(crate) enum Reply {
    /// The `response` of a review; the uid is added
    Review(Value),
    /// Any text
    Body(String),
    Never,
}

pub(crate) struct Hook {
    port: u16,
    bundle: String,
    asked: Arc<Mutex<Vec<Value>>>,
}

impl Hook {
    pub(crate) async fn start(answer: impl Fn(&Value) -> Reply + Send + Sync + 'static) -> Hook {
        let authority = Authority::new();
        let (answer, asked) = (Arc::new(answer), Arc::new(Mutex::new(Vec::new())));
        let log = asked.clone();
        let handler: Handler = Arc::new(move |request: Request<Incoming>| {
            let (answer, log) = (answer.clone(), log.clone());
            async move {
                let body = request.into_body().collect().await.unwrap().to_bytes();
                let review: Value = serde_json::from_slice(&body).unwrap();
                let reply = answer(&review["request"]);
                log.lock().unwrap().push(review.clone());
                match reply {
                    Reply::Never => std::future::pending().await,
                    Reply::Body(body) => text(200, body),
                    Reply::Review(response) => text(200, reviewed(&review, response)),
                }
            }
            .boxed()
        });
        let port = authority.serve("127.0.0.1", handler).await.port();
        Hook { port, bundle: authority.bundle(), asked }
    }

    pub(crate) fn client_config(&self) -> Value {
        // As in envtest, with two slashes.
        json!({"url": format!("https://127.0.0.1:{}//review", self.port), "caBundle": self.bundle})
    }

    /// The requests of all reviews since the last call.
    pub(crate) fn asked(&self) -> Vec<Value> {
        std::mem::take(&mut *self.asked.lock().unwrap())
            .into_iter()
            .map(|mut one| one["request"].take())
            .collect()
    }
}

fn reviewed(review: &Value, mut response: Value) -> String {
    if response["uid"].is_null() {
        response["uid"] = review["request"]["uid"].clone();
    }
    json!({"kind": review["kind"], "apiVersion": review["apiVersion"], "response": response}).to_string()
}

/// A response with a patch.
pub(crate) fn patch(operations: &Value) -> Reply {
    let patch = STANDARD.encode(operations.to_string());
    Reply::Review(json!({"allowed": true, "patchType": "JSONPatch", "patch": patch}))
}

pub(crate) fn allow() -> Reply {
    Reply::Review(json!({"allowed": true}))
}
