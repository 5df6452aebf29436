//! What clients of an API server do, and what it gave: rates, latencies and CPU time per operation.
//!
//! Invariants: clients are a closed loop, and every answer is read to its end; one that is no success ends the run.
//! All pods lie in one namespace and name a scheduler that does not exist, so that no scheduler changes them.
//! Not here: starting servers (plane.rs).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use kubeclient::{Transport, full_body};
use serde_json::Value;
use tokio::task::JoinSet;
use tower::ServiceExt as _;

use crate::histogram::Histogram;
use crate::machine;
use crate::plane::Plane;

/// Requests of all clients go over so many connections.
const CONNECTIONS: usize = 6;
/// How long watches may take to begin.
const WATCHES_BEGIN: Duration = Duration::from_secs(1);
/// Patches wait while the watches have this many changes still to receive: an API server ends a watch that is too
/// slow.
const BEHIND_MAX: u64 = 64;
const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Create,
    Get,
    List,
    Patch,
    Watch,
    Delete,
}

impl Load {
    /// In the order in which they run.
    pub(crate) const ALL: [Load; 6] =
        [Load::Create, Load::Get, Load::List, Load::Patch, Load::Watch, Load::Delete];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Load::Create => "create",
            Load::Get => "get",
            Load::List => "list of all pods",
            Load::Patch => "patch",
            Load::Watch => "delivery to a watch",
            Load::Delete => "delete",
        }
    }
}

/// How much is asked.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) clients: u64,
    pub(crate) watchers: u64,
    /// Created at first; all other loads meet them.
    pub(crate) pods: u64,
    /// How long each load lasts, except creating the pods.
    pub(crate) window: Duration,
}

/// What one load gave.
#[derive(Clone)]
pub(crate) struct Measured {
    pub(crate) operations: u64,
    /// Of the requests; deliveries to watches have none.
    pub(crate) latencies: Histogram,
    pub(crate) window: Duration,
    pub(crate) server_cpu: Duration,
    pub(crate) generator_cpu: Duration,
}

/// The administrator's connections to one server.
pub(crate) struct Api {
    connections: Vec<Transport>,
    pods: String,
}

struct Sent {
    method: Method,
    path: String,
    body: Option<(&'static str, String)>,
}

impl Api {
    /// Makes the namespace.
    pub(crate) async fn open(plane: &Plane) -> anyhow::Result<Rc<Api>> {
        let connect = |_| Transport::connect(plane.endpoint.clone());
        let connections = (0..CONNECTIONS).map(connect).collect::<Result<Vec<_>, _>>()?;
        let api = Api { connections, pods: "/api/v1/namespaces/bench/pods".to_owned() };
        let namespace = r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"bench"}}"#;
        api.send(0, Sent::new(Method::POST, "/api/v1/namespaces", JSON, namespace)).await?;
        // A controller makes it, if there is one. Pods need it.
        let account = r#"{"apiVersion":"v1","kind":"ServiceAccount","metadata":{"name":"default"}}"#;
        let account = Sent::new(Method::POST, "/api/v1/namespaces/bench/serviceaccounts", JSON, account);
        match api.ask(0, account, false).await? {
            (status, _) if status.is_success() || status == StatusCode::CONFLICT => Ok(Rc::new(api)),
            (status, text) => bail!("creating the service account: {status}: {text}"),
        }
    }

    async fn send(&self, client: u64, sent: Sent) -> anyhow::Result<()> {
        let (method, path) = (sent.method.clone(), sent.path.clone());
        let (status, text) = self.ask(client, sent, false).await?;
        ensure!(status.is_success(), "{method} {path}: {status}: {text}");
        Ok(())
    }

    /// One request. The text of a success is kept only on demand.
    async fn ask(&self, client: u64, sent: Sent, keeps: bool) -> anyhow::Result<(StatusCode, String)> {
        let mut request = Request::builder().method(sent.method).uri(sent.path);
        request = request.header("accept", JSON).header("user-agent", "bench/1");
        let mut text = Bytes::new();
        if let Some((media_type, body)) = sent.body {
            request = request.header("content-type", media_type);
            text = Bytes::from(body);
        }
        let answer = self.connection(client).oneshot(request.body(full_body(text))?).await?;
        let (parts, mut body) = answer.into_parts();
        let mut kept = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| anyhow::anyhow!("an answer broke off: {error}"))?;
            if let Some(piece) = frame.data_ref().filter(|_| keeps || !parts.status.is_success()) {
                kept.extend_from_slice(piece);
            }
        }
        Ok((parts.status, String::from_utf8_lossy(&kept).into_owned()))
    }

    fn connection(&self, client: u64) -> Transport {
        self.connections[client as usize % CONNECTIONS].clone()
    }

    /// The present resource version.
    async fn version(&self) -> anyhow::Result<String> {
        let (_, text) = self.ask(0, Sent::bare(Method::GET, format!("{}?limit=1", self.pods)), true).await?;
        let list: Value = serde_json::from_str(&text)?;
        let version = list["metadata"]["resourceVersion"].as_str();
        version.map(str::to_owned).with_context(|| format!("a list without a version: {text}"))
    }

    /// Counts the changes of all pods. An API server may end a watch at any time, for example because the client is
    /// slow; as client libraries do, a new watch then continues after the last event.
    async fn watch(&self, watcher: u64, version: &str, delivered: &Cell<u64>) -> anyhow::Result<()> {
        let mut lines = Lines::default();
        let mut version = version.to_owned();
        loop {
            let path = format!("{}?watch=true&resourceVersion={version}", self.pods);
            let request = Request::get(path).header("accept", JSON);
            let answer = self.connection(watcher).oneshot(request.body(full_body(Bytes::new()))?).await?;
            ensure!(answer.status().is_success(), "a watch was refused: {}", answer.status());
            let mut body = answer.into_body();
            while let Some(frame) = body.frame().await {
                let frame = frame.map_err(|error| anyhow::anyhow!("a watch broke off: {error}"))?;
                let ends = frame.data_ref().map_or(0, |piece| lines.read(piece));
                delivered.set(delivered.get() + ends);
            }
            let last = String::from_utf8_lossy(&lines.last);
            ensure!(!last.starts_with(r#"{"type":"ERROR""#), "the server ended a watch: {last}");
            if let Some(seen) = version_of(&last) {
                version = seen.to_owned();
            }
            lines.begun.clear();
        }
    }

    fn creation(&self, number: u64) -> Sent {
        Sent::new(Method::POST, &self.pods, JSON, &pod(number))
    }

    /// Each load has a label of its own: a patch that changes nothing is no event.
    fn patch(&self, label: &str, number: u64, pods: u64) -> Sent {
        let change = format!(r#"{{"metadata":{{"labels":{{"{label}":"{number}"}}}}}}"#);
        Sent::new(Method::PATCH, &self.path(number % pods), MERGE_PATCH, &change)
    }

    fn path(&self, number: u64) -> String {
        format!("{}/pod-{number}", self.pods)
    }
}

impl Sent {
    fn new(method: Method, path: &str, media_type: &'static str, body: &str) -> Sent {
        Sent { method, path: path.to_owned(), body: Some((media_type, body.to_owned())) }
    }

    fn bare(method: Method, path: String) -> Sent {
        Sent { method, path, body: None }
    }
}

/// Splits a watch into its events; each ends with a line break, and has none inside.
#[derive(Default)]
struct Lines {
    begun: Vec<u8>,
    last: Vec<u8>,
}

impl Lines {
    /// The number of events that end in this piece.
    fn read(&mut self, mut piece: &[u8]) -> u64 {
        let mut ends = 0;
        while let Some(end) = piece.iter().position(|byte| *byte == b'\n') {
            self.begun.extend_from_slice(&piece[..end]);
            std::mem::swap(&mut self.begun, &mut self.last);
            self.begun.clear();
            piece = &piece[end + 1..];
            ends += 1;
        }
        self.begun.extend_from_slice(piece);
        ends
    }
}

/// The `resourceVersion` of an event's object.
fn version_of(event: &str) -> Option<&str> {
    let (_, rest) = event.split_once(r#""resourceVersion":""#)?;
    rest.split('"').next()
}

/// Runs one load. `Create` comes first.
pub(crate) async fn run(load: Load, plane: &Plane, api: &Rc<Api>, plan: Plan) -> anyhow::Result<Measured> {
    let (clients, window, pods) = (plan.clients, plan.window, plan.pods);
    let of = api.clone();
    match load {
        Load::Create => {
            let make = move |number| (number < pods).then(|| of.creation(number));
            measure(plane, api, clients, Duration::MAX, make).await
        }
        Load::Get => {
            let make = move |number| Some(Sent::bare(Method::GET, of.path(number % pods)));
            measure(plane, api, clients, window, make).await
        }
        Load::List => {
            let make = move |_| Some(Sent::bare(Method::GET, of.pods.clone()));
            measure(plane, api, 1, window, make).await
        }
        Load::Patch => {
            measure(plane, api, clients, window, move |number| Some(of.patch("patched", number, pods))).await
        }
        Load::Watch => deliver(plane, api, plan).await,
        Load::Delete => {
            let make = move |number| (number < pods).then(|| Sent::bare(Method::DELETE, of.path(number)));
            measure(plane, api, clients, window, make).await
        }
    }
}

/// Sends what `make` gives for 0, 1, 2, … until it gives nothing or the time is over.
async fn measure(
    plane: &Plane,
    api: &Rc<Api>,
    clients: u64,
    window: Duration,
    make: impl Fn(u64) -> Option<Sent> + 'static,
) -> anyhow::Result<Measured> {
    let (make, next) = (Rc::new(make), Rc::new(Cell::new(0_u64)));
    let latencies = Rc::new(RefCell::new(Histogram::new()));
    let clock = Clock::start(plane)?;
    let mut loops = JoinSet::new();
    for client in 0..clients {
        let (api, make, next, latencies) = (api.clone(), make.clone(), next.clone(), latencies.clone());
        loops.spawn_local(async move {
            while clock.started.elapsed() < window {
                let number = next.get();
                let Some(sent) = make(number) else { break };
                next.set(number + 1);
                let begun = Instant::now();
                api.send(client, sent).await?;
                latencies.borrow_mut().record(begun.elapsed());
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = loops.join_next().await {
        ended??;
    }
    let latencies = latencies.borrow().clone();
    clock.stop(plane, latencies.total(), latencies)
}

/// Deliveries to all watches while clients patch pods, as fast as the watches follow.
async fn deliver(plane: &Plane, api: &Rc<Api>, plan: Plan) -> anyhow::Result<Measured> {
    let (delivered, version) = (Rc::new(Cell::new(0_u64)), Rc::new(api.version().await?));
    let mut watches = JoinSet::new();
    for watcher in 0..plan.watchers {
        let (api, delivered, version) = (api.clone(), delivered.clone(), version.clone());
        watches.spawn_local(async move { api.watch(watcher, &version, &delivered).await });
    }
    tokio::time::sleep(WATCHES_BEGIN).await;
    let patched = Rc::new(Cell::new(0_u64));
    let clock = Clock::start(plane)?;
    let mut loops = JoinSet::new();
    for client in 0..plan.clients {
        let (api, delivered, patched) = (api.clone(), delivered.clone(), patched.clone());
        loops.spawn_local(async move {
            while clock.started.elapsed() < plan.window {
                let number = patched.get();
                if number * plan.watchers > delivered.get() + BEHIND_MAX * plan.watchers {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    continue;
                }
                patched.set(number + 1);
                api.send(client, api.patch("watched", number, plan.pods)).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = loops.join_next().await {
        ended??;
    }
    if let Some(ended) = watches.try_join_next() {
        ended??;
    }
    clock.stop(plane, delivered.get(), Histogram::new())
}

/// What had been used when a load began.
#[derive(Clone, Copy)]
struct Clock {
    started: Instant,
    server_cpu: Duration,
    generator_cpu: Duration,
}

impl Clock {
    fn start(plane: &Plane) -> anyhow::Result<Clock> {
        let (server_cpu, generator_cpu) = (plane.cpu_time()?, machine::cpu_time(std::process::id())?);
        Ok(Clock { started: Instant::now(), server_cpu, generator_cpu })
    }

    fn stop(self, plane: &Plane, operations: u64, latencies: Histogram) -> anyhow::Result<Measured> {
        ensure!(operations > 0, "nothing was answered");
        Ok(Measured {
            operations,
            latencies,
            window: self.started.elapsed(),
            server_cpu: plane.cpu_time()?.saturating_sub(self.server_cpu),
            generator_cpu: machine::cpu_time(std::process::id())?.saturating_sub(self.generator_cpu),
        })
    }
}

/// About 3 KB once the server has added defaults and managed fields.
fn pod(number: u64) -> String {
    let variables: Vec<String> = (0..8)
        .map(|index| format!(r#"{{"name":"VARIABLE_{index}","value":"value {index} of {number}"}}"#))
        .collect();
    format!(
        r#"{{"apiVersion":"v1","kind":"Pod","metadata":{{"name":"pod-{number}","labels":{{"app":"app-{}","tier":"backend"}}}},
"spec":{{"schedulerName":"none","containers":[{{"name":"main","image":"registry.example.com/team/application:1.2.3",
"env":[{}],"ports":[{{"containerPort":8080}}],
"resources":{{"requests":{{"cpu":"100m","memory":"128Mi"}},"limits":{{"memory":"256Mi"}}}},
"readinessProbe":{{"httpGet":{{"path":"/ready","port":8080}}}}}}]}}}}"#,
        number % 50,
        variables.join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_continues_after_the_last_whole_event() {
        let event = |version: u64| {
            format!(r#"{{"type":"MODIFIED","object":{{"metadata":{{"resourceVersion":"{version}"}}}}}}"#)
        };
        let text = format!("{}\n{}\n{}", event(7), event(8), event(9));
        let mut lines = Lines::default();
        let ends: u64 = text.as_bytes().chunks(10).map(|piece| lines.read(piece)).sum();
        assert_eq!((ends, version_of(std::str::from_utf8(&lines.last).unwrap())), (2, Some("8")));
    }

    #[test]
    fn a_pod_is_json_of_its_own_name() {
        let pod: Value = serde_json::from_str(&pod(51)).unwrap();
        assert_eq!(pod["metadata"]["name"], "pod-51");
        assert_eq!(pod["metadata"]["labels"]["app"], "app-1");
        assert_eq!(pod["spec"]["containers"][0]["env"][7]["value"], "value 7 of 51");
    }
}
