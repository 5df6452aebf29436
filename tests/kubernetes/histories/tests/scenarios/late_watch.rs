//! A ReplicaSet gets no more pods than it asks for, however late the controllers see the ones that they have made.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use apimachinery::version::Release;
use apiserver::User;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use histories::{on_virtual_time, start_servers, start_servers_of};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use kubeclient::{Body, Client, LocalService, Transport, full_body};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::start_controllers;

const REPLICAS: usize = 20;

/// What the watches of one resource do.
#[derive(Clone, Copy, PartialEq)]
enum Watches {
    Deliver,
    Hold,
    /// They cannot be resumed, and a new list brings one pod per second.
    Expire,
}

#[test]
fn a_watch_that_is_held_back_causes_no_surplus() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || hold_back_then(Watches::Deliver))
}

#[test]
fn a_slow_list_after_an_expired_watch_causes_no_surplus() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || hold_back_then(Watches::Expire))
}

async fn hold_back_then(afterwards: Watches) -> Result<()> {
    let stop = CancellationToken::new();
    let (_store, server) = start_servers(&stop).await?;
    let direct = server.local(User::new("admin", &["system:masters", "system:authenticated"]));
    let (watches, created) = (watch::Sender::new(Watches::Deliver), Arc::new(AtomicUsize::new(0)));
    let disturbed = disturbed(direct.clone(), "/pods", watches.subscribe(), created.clone());
    start_controllers("replicaset-controller", Client::new(Transport::local(disturbed), "controllers"), stop)
        .await?;

    watches.send_replace(Watches::Hold);
    let labels = json!({"app": "web"});
    let pod = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let spec = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels}, "template": pod});
    let sets =
        Client::new(Transport::local(direct), "test").api("apps", "v1", "replicasets").namespace("default");
    sets.create(&json!({"metadata": {"name": "web"}, "spec": spec})).await?;
    sleep(Duration::from_secs(400)).await;
    ensure!(sets.get("web").await?["status"]["replicas"] == 0, "the watch was not held back");

    watches.send_replace(afterwards);
    sleep(Duration::from_secs(200)).await;
    ensure!(sets.get("web").await?["status"]["replicas"] == REPLICAS, "the controller has not caught up");
    let created = created.load(Ordering::Relaxed);
    ensure!(created == REPLICAS, "{created} pods were created");
    Ok(())
}

#[test]
fn from_1_37_on_a_node_is_lost_only_if_the_server_has_no_newer_lease() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || async {
        let stop = CancellationToken::new();
        let (_store, server) = start_servers_of(Release(37), &stop).await?;
        let direct = server.local(User::new("admin", &["system:masters", "system:authenticated"]));
        let client = Client::new(Transport::local(direct.clone()), "test");
        let nodes = client.api("", "v1", "nodes");
        let leases = client.api("coordination.k8s.io", "v1", "leases").namespace("kube-node-lease");
        let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
        nodes.create(&json!({"metadata": {"name": "a"}, "status": ready})).await?;
        let watches = watch::Sender::new(Watches::Deliver);
        let disturbed = disturbed(direct, "/v1/leases", watches.subscribe(), Arc::default());
        start_controllers("nodelifecycle", Client::new(Transport::local(disturbed), "controllers"), stop)
            .await?;
        let mut lease = leases.create(&json!({"metadata": {"name": "a"}})).await?;
        sleep(Duration::from_secs(1)).await;

        watches.send_replace(Watches::Hold);
        for second in 10..20 {
            lease["spec"]["renewTime"] = json!(format!("2027-01-15T08:00:{second}.000000Z"));
            lease = leases.update(&lease).await?;
            sleep(Duration::from_secs(10)).await;
        }
        assert_eq!(nodes.get("a").await?["status"]["conditions"][0]["status"], "True");

        watches.send_replace(Watches::Deliver);
        sleep(Duration::from_secs(100)).await;
        assert_eq!(nodes.get("a").await?["status"]["conditions"][0]["status"], "Unknown");
        Ok(())
    })
}

/// The API server as the controllers see it. Counts the objects of `resource` that they create.
fn disturbed(
    server: LocalService,
    resource: &'static str,
    watches: watch::Receiver<Watches>,
    created: Arc<AtomicUsize>,
) -> LocalService {
    LocalService::new(tower::service_fn(move |request: Request<Body>| {
        let (server, watches) = (server.clone(), watches.clone());
        let is_disturbed = request.uri().path().ends_with(resource);
        created.fetch_add(usize::from(is_disturbed && request.method() == Method::POST), Ordering::Relaxed);
        let asks = |option: &str| request.uri().query().is_some_and(|query| query.contains(option));
        let (is_watch, lists) = (is_disturbed && asks("watch=true"), asks("sendInitialEvents=true"));
        let has_expired = *watches.borrow() == Watches::Expire;
        // Boxed here, because the compiler cannot prove inside an async block that the call is `Send`.
        let sent = server.oneshot(request).boxed();
        async move {
            if is_watch && has_expired && !lists {
                let status = json!({"kind": "Status", "status": "Failure", "reason": "Expired", "code": 410});
                return Ok(Response::builder().status(410).body(full_body(status.to_string()))?);
            }
            let response = sent.await?;
            Ok(match is_watch {
                true if has_expired => response.map(line_by_line),
                true => response.map(|body| only_while_delivered(body, watches)),
                false => response,
            })
        }
    }))
}

fn only_while_delivered(body: Body, watches: watch::Receiver<Watches>) -> Body {
    let frames = body.into_data_stream().and_then(move |data| {
        let mut watches = watches.clone();
        async move {
            watches.wait_for(|watches| *watches == Watches::Deliver).await?;
            Ok(Frame::data(data))
        }
    });
    StreamBody::new(frames).boxed_unsync()
}

fn line_by_line(body: Body) -> Body {
    let lines = body.into_data_stream().map_ok(|data| {
        let lines: Vec<_> =
            data.split_inclusive(|byte| *byte == b'\n').map(|line| data.slice_ref(line)).collect();
        stream::iter(lines).then(|line| async {
            sleep(Duration::from_secs(1)).await;
            Ok(Frame::data(line))
        })
    });
    StreamBody::new(lines.try_flatten()).boxed_unsync()
}
