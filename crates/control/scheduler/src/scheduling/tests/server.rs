//! A scripted API server: it answers watches, and passes every request that places a pod to the test.

use apimachinery::version::Release;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use kubeclient::{Body, BoxError, LocalService, Transport, full_body};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::*;
use crate::watches::SOURCES;

pub(super) type Answer = Result<(u16, Value), BoxError>;
pub(super) type Frames = mpsc::UnboundedSender<Value>;

pub(super) struct HeldRequest {
    pub(super) what: String,
    pub(super) body: Value,
    pub(super) answer: oneshot::Sender<Answer>,
}

impl HeldRequest {
    pub(super) fn answer(self, code: u16, body: Value) {
        self.answer.send(Ok((code, body))).expect("the request was cancelled");
    }

    pub(super) fn break_connection(self) {
        self.answer.send(Err("injected fault".into())).expect("the request was cancelled");
    }

    pub(super) fn conflict(self) {
        let status = json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "Conflict",
            "code": 409, "message": "pod is already assigned to a node"});
        self.answer(409, status);
    }
}

pub(super) struct Server {
    pub(super) client: Client,
    /// Plural name of the watched resource, and the sender for its events.
    watches: mpsc::UnboundedReceiver<(String, Frames)>,
    pub(super) requests: mpsc::UnboundedReceiver<HeldRequest>,
    /// Of watches that the test does not use; an ended watch would be opened again.
    others: Vec<Frames>,
}

pub(super) struct Running {
    pub(super) end: CancellationToken,
    pub(super) task: JoinHandle<Handover>,
}

impl Running {
    pub(super) async fn end(self) -> Handover {
        self.end.cancel();
        self.task.await.unwrap()
    }
}

impl Server {
    pub(super) fn start() -> Server {
        let (watches_sender, watches) = mpsc::unbounded_channel();
        let (asked_sender, requests) = mpsc::unbounded_channel();
        let service =
            tower::service_fn(move |request| serve(request, watches_sender.clone(), asked_sender.clone()));
        let client = Client::new(Transport::local(LocalService::new(service)), "test/1.0");
        Server { client, watches, requests, others: Vec::new() }
    }

    pub(super) fn term(&self, pending: &PendingBindings) -> Running {
        self.term_with(pending, Config::default())
    }

    pub(super) fn term_with(&self, pending: &PendingBindings, config: Config) -> Running {
        let end = CancellationToken::new();
        let term = Term::unlimited(end.clone());
        let task = tokio::spawn(run(self.client.clone(), config, pending.clone(), term));
        Running { end, task }
    }

    /// Sends the initial lists to all watches of a term. Returns the senders for later node and pod events.
    pub(super) async fn answer_watches(&mut self, nodes: &[Value], pods: &[Value]) -> (Frames, Frames) {
        let mut frames = self.answer_all(&[("nodes", nodes), ("pods", pods)]).await;
        let pods = frames.remove(1);
        (frames.remove(0), pods)
    }

    /// The same for these kinds, by plural name; the others have no objects.
    pub(super) async fn answer_all(&mut self, lists: &[(&str, &[Value])]) -> Vec<Frames> {
        let mut frames = BTreeMap::new();
        for _ in SOURCES.iter().filter(|(source, ..)| source.is_served_in(Release::DEFAULT)) {
            let (plural, into) = self.watches.recv().await.unwrap();
            let objects =
                lists.iter().find(|(known, _)| *known == plural).map_or(&[][..], |(_, objects)| *objects);
            for object in objects {
                into.send(event("ADDED", object.clone())).unwrap();
            }
            into.send(json!({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "9",
                "annotations": {"k8s.io/initial-events-end": "true"}}}}))
                .unwrap();
            frames.insert(plural, into);
        }
        let wanted = lists.iter().map(|(plural, _)| frames.remove(*plural).unwrap()).collect();
        self.others.extend(frames.into_values());
        wanted
    }

    pub(super) async fn expect_request(&mut self, what: &str) -> HeldRequest {
        let request = tokio::time::timeout(Duration::from_secs(300), self.requests.recv()).await;
        let request = request.unwrap_or_else(|_| panic!("no request: {what}")).unwrap();
        assert_eq!(request.what, what);
        request
    }

    /// Requests of independent tasks, in any order.
    pub(super) async fn expect_requests(&mut self, expected: &[&str]) -> Vec<HeldRequest> {
        let mut requests = Vec::new();
        for _ in expected {
            let request = tokio::time::timeout(Duration::from_secs(300), self.requests.recv()).await;
            requests.push(request.unwrap_or_else(|_| panic!("no request of {expected:?}")).unwrap());
        }
        requests.sort_by_key(|request| expected.iter().position(|what| *what == request.what));
        assert_eq!(requests.iter().map(|request| &*request.what).collect::<Vec<_>>(), expected);
        requests
    }

    pub(super) async fn expect_no_request(&mut self) {
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(self.requests.try_recv().ok().map(|request| request.what), None);
    }
}

async fn serve(
    request: Request<Body>,
    watches: mpsc::UnboundedSender<(String, Frames)>,
    requests: mpsc::UnboundedSender<HeldRequest>,
) -> Result<Response<Body>, BoxError> {
    let (parts, body) = request.into_parts();
    let body: Value = serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
    let path: Vec<&str> = parts.uri.path().trim_start_matches('/').split('/').collect();
    if parts.uri.query().is_some_and(|query| query.contains("watch=true")) {
        let (into, frames) = mpsc::unbounded_channel::<Value>();
        watches.send((path.last().unwrap().to_string(), into))?;
        let stream = futures_util::stream::unfold(frames, |mut frames| async move {
            let frame = format!("{}\n", frames.recv().await?);
            Some((Ok::<_, BoxError>(http_body::Frame::data(frame.into())), frames))
        });
        return Ok(Response::new(StreamBody::new(stream).boxed_unsync()));
    }
    if path == ["version"] {
        return Ok(Response::new(full_body(json!({"minor": "36"}).to_string())));
    }
    let name = path.get(5).copied().unwrap_or_default();
    let what = match (&parts.method, path.last().copied()) {
        (&Method::POST, Some("binding")) => {
            format!("bind {name} to {}", body["target"]["name"].as_str().unwrap())
        }
        (&Method::PATCH, Some("status")) => {
            let condition = body["status"]["conditions"][0]["message"].as_str();
            let condition = condition.map(|message| format!("condition of {name}: {message}"));
            let nominated = body["status"].get("nominatedNodeName").map(|node| match node.as_str() {
                Some(node) => format!("{name} gets room on {node}"),
                None => format!("{name} has no room any more"),
            });
            condition.into_iter().chain(nominated).collect::<Vec<_>>().join("; ")
        }
        (&Method::PUT, _) if name == "claim" => {
            let node = body["metadata"]["annotations"]["volume.kubernetes.io/selected-node"].as_str();
            format!("claim is for {}", node.unwrap())
        }
        (&Method::DELETE, _) => format!("delete {name}"),
        (&Method::GET, _) => format!("read {name}"),
        _ => return Ok(Response::new(full_body(body.to_string()))),
    };
    let (answer, answered) = oneshot::channel();
    requests.send(HeldRequest { what, body, answer })?;
    let (code, body) = match answered.await {
        Ok(answer) => answer?,
        Err(_) => std::future::pending().await, // the test dropped the request: it gets no response
    };
    let mut response = Response::new(full_body(body.to_string()));
    *response.status_mut() = StatusCode::from_u16(code)?;
    Ok(response)
}
