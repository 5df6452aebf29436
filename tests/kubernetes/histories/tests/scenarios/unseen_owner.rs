//! The garbage collector deletes the dependents of a custom object, however late it learns of the object's kind.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use apiserver::User;
use futures_util::FutureExt as _;
use histories::{on_virtual_time, start_servers};
use http::{Request, Response, Uri};
use kubeclient::{Body, Client, DeleteOptions, LocalService, Transport, full_body};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::start_controllers;

/// The answer of a server that does not know the kind yet, if it is another one than usual.
type OutdatedAnswer = fn(&Uri) -> Option<(u16, &'static str)>;

#[test]
fn discovery_may_lag_behind_the_definition() -> Result<()> {
    let no_groups: OutdatedAnswer = |uri| (uri.path() == "/apis").then_some((200, r#"{"groups": []}"#));
    on_virtual_time(1_800_000_000, 1, move || delete_an_owner_while(no_groups))
}

#[test]
fn the_owner_may_be_gone_before_its_kind_is_watched() -> Result<()> {
    let no_watch: OutdatedAnswer =
        |uri| uri.path().ends_with("/v1/widgets").then_some((404, r#"{"kind": "Status", "code": 404}"#));
    on_virtual_time(1_800_000_000, 1, move || delete_an_owner_while(no_watch))
}

async fn delete_an_owner_while(outdated: OutdatedAnswer) -> Result<()> {
    let stop = CancellationToken::new();
    let (_store, server) = start_servers(&stop).await?;
    let direct = server.local(User::new("admin", &["system:masters", "system:authenticated"]));
    let lags = Arc::new(AtomicBool::new(false));
    let lagging = lagging(direct.clone(), lags.clone(), outdated);
    start_controllers(
        "garbage-collector-controller",
        Client::new(Transport::local(lagging), "controllers"),
        stop,
    )
    .await?;

    lags.store(true, Ordering::Relaxed);
    let client = Client::new(Transport::local(direct), "test");
    let version = json!({"name": "v1", "served": true, "storage": true,
        "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com",
        "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}});
    client.api("apiextensions.k8s.io", "v1", "customresourcedefinitions").create(&definition).await?;
    sleep(Duration::from_secs(1)).await;
    let widgets = client.api("example.com", "v1", "widgets").namespace("default");
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}});
    let uid = widgets.create(&widget).await?["metadata"]["uid"].take();
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "a", "uid": uid});
    let maps = client.api("", "v1", "configmaps").namespace("default");
    maps.create(&json!({"metadata": {"name": "a", "ownerReferences": [owner]}})).await?;
    sleep(Duration::from_secs(40)).await;
    ensure!(maps.get_opt("a").await?.is_some(), "the dependent was deleted before its owner");

    widgets.delete("a", &DeleteOptions::default()).await?;
    lags.store(false, Ordering::Relaxed);
    sleep(Duration::from_secs(90)).await;
    ensure!(maps.get_opt("a").await?.is_none(), "the dependent has outlived its owner");
    Ok(())
}

/// The API server as the controllers see it.
fn lagging(server: LocalService, lags: Arc<AtomicBool>, outdated: OutdatedAnswer) -> LocalService {
    LocalService::new(tower::service_fn(move |request: Request<Body>| {
        match outdated(request.uri()).filter(|_| lags.load(Ordering::Relaxed)) {
            Some((code, text)) => {
                async move { Ok(Response::builder().status(code).body(full_body(text.to_owned()))?) }.boxed()
            }
            None => server.clone().oneshot(request).boxed(),
        }
    }))
}
