//! `log`, `exec`, `attach`, `portforward` of pods, and `proxy` of pods, services and nodes.
//!
//! Source: pkg/registry/core/{pod,service,node}. Invariant: a client reaches only the kubelet of the pod's node, or an
//! address that the cluster has assigned to a pod.
//! Not here: forwarding (`forward.rs`), parameters for the kubelet (`pods/parameters.rs`).

mod parameters;
mod simulated;

use apimachinery::kinds::Resource;
use apimachinery::status::{Status, quote};
use apimachinery::views::View;
use apimachinery::views::corev1::Pod;
use apimachinery::{Value, kinds, meta};
use apirequest::info::{query_pairs, query_value};
use apirequest::{Body, response};
use auth::authz::Authorized;
use http::header::{CONTENT_TYPE, HOST, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use outbound::Endpoint;
use rand::Rng as _;
use storage::object::Object;
use storage::{Cacher, group_resource, item, services};

use crate::forward::redirect_to_root;
use crate::kubelet::{self, KubeletError};
use crate::links::Route;
use crate::location::{self, Target};
use crate::websocket::answer::AnswerSession;
use crate::websocket::log::LogSession;
use crate::websocket::{Session, Streams};
use crate::{ForwardError, ForwardedRequest, Proxies};

use parameters::{container, encode, is_true, log_options};

/// Limit of what is read of a kubelet's error. Source: apiserver registry/generic/rest `maxReadLength`.
const REASON_BYTES_MAX: usize = 50_000;

/// A request for a subresource that another server answers.
pub struct Connect<'a> {
    pub cacher: &'a Cacher,
    pub proxies: &'a Proxies,
    pub request: Authorized,
    pub resource: &'a Resource,
    pub namespace: &'a str,
    /// For `proxy`, includes scheme and port.
    pub name: &'a str,
}

impl Connect<'_> {
    pub async fn serve(self, subresource: &str) -> Result<Response<Body>, Status> {
        // Another server may have bound the pod a moment ago.
        self.cacher.settle().await;
        let method = self.request.parts().method.clone();
        match (&*self.resource.plural, subresource) {
            ("pods", "log") if method == Method::GET => self.log().await,
            ("pods", "exec" | "attach" | "portforward") if matches!(method, Method::GET | Method::POST) => {
                let (node, target) = self.session(subresource)?;
                let mut forwarded = ForwardedRequest::new(&self.request, &target)?;
                if !forwarded.is_upgrade() {
                    return Err(Status::bad_request("Upgrade request required"));
                }
                let is_on = |name| is_true(self.query(), name);
                let streams = Streams {
                    stdin: is_on("stdin"),
                    stdout: is_on("stdout"),
                    stderr: is_on("stderr"),
                    tty: is_on("tty"),
                };
                if subresource == "exec"
                    && services::is_simulated(&node)
                    && let Some(answer) =
                        simulated::answer(self.cacher, &self.object(self.name)?, self.query())?
                {
                    let session = AnswerSession::new(&self.request.parts().headers, streams, answer)?;
                    return self.proxies.send_answer(&self.request, session);
                }

                let streams = (subresource != "portforward").then_some(streams);
                if let Some(session) = Session::of(&self.request.parts().headers, streams)? {
                    forwarded.translate(session);
                }
                let endpoint = self.kubelet(&node, false)?;
                let sent = forwarded.send(self.proxies, &endpoint).await;
                sent.map_err(|failure| match failure {
                    ForwardError::Refused(status) => status,
                    ForwardError::Server(error) => {
                        Status::unforeseen(format!("error dialing backend: {}", error.reason()))
                    }
                })
            }
            ("pods" | "services" | "nodes", "proxy") => self.proxy().await,
            ("pods", "log" | "exec" | "attach" | "portforward") => Err(Status::http_method_not_allowed()),
            _ => Err(Status::no_such_resource()),
        }
    }

    fn query(&self) -> &str {
        self.request.parts().uri.query().unwrap_or_default()
    }

    /// An object of the request's kind, from the cache.
    fn object(&self, name: &str) -> Result<Value, Status> {
        let found = self.cacher.cached(self.resource, &item(self.namespace, name));
        found
            .map(|object| Value::clone(object.value()))
            .ok_or_else(|| Status::not_found(group_resource(self.resource), name))
    }

    fn node(&self, name: &str) -> Result<Value, Status> {
        let nodes = kinds::find("", "v1", "nodes").ok_or_else(Status::no_such_resource)?;
        let found = self.cacher.cached(nodes, name);
        found
            .map(|object| Value::clone(object.value()))
            .ok_or_else(|| Status::not_found(group_resource(nodes), name))
    }

    fn kubelet(&self, node: &Value, insecure: bool) -> Result<Endpoint, Status> {
        self.proxies.kubelets.of_node(node, insecure).map_err(|missing| match missing {
            KubeletError::Other(status) => status,
            KubeletError::Simulated => no_containers(meta::of(node).name()),
        })
    }

    async fn log(&self) -> Result<Response<Body>, Status> {
        let query = self.query();
        let options = log_options(query, self.name)?;
        let pod = self.object(self.name)?;
        let container = container(&pod, &query_value(query, "container").unwrap_or_default())?;
        let node_name = Pod::of(&pod).spec().node_name();
        if node_name.is_empty() {
            // Nothing was logged yet.
            let mut nothing = text(response::empty());
            *nothing.status_mut() = StatusCode::NO_CONTENT;
            return Ok(nothing);
        }
        let node = self.node(node_name)?;
        let insecure = is_true(query, "insecureSkipTLSVerifyBackend");
        let endpoint = match self.proxies.kubelets.of_node(&node, insecure) {
            Ok(endpoint) => endpoint,
            Err(KubeletError::Other(status)) => return Err(status),
            Err(KubeletError::Simulated) => {
                return self.send_log(response::full(simulated::log(self.cacher, &pod, query)));
            }
        };
        let path = format!("/containerLogs/{}/{}/{container}?{options}", self.namespace, self.name);
        let request = Request::get(path).body(response::empty()).map_err(Status::internal)?;
        let response = endpoint.send(request).await.map_err(|error| Status::unforeseen(error.to_string()))?;
        let (parts, body) = response.into_parts();
        if parts.status.is_success() {
            return self.send_log(StreamBody::new(BodyStream::new(body)).boxed_unsync());
        }
        let reason =
            outbound::collect(body, REASON_BYTES_MAX).await.map(|(read, _)| read).unwrap_or_default();
        let reason = String::from_utf8_lossy(&reason).into_owned();
        Err(match parts.status {
            StatusCode::INTERNAL_SERVER_ERROR => Status::internal(reason),
            StatusCode::BAD_REQUEST => Status::bad_request(reason),
            code => Status::from_http(code.as_u16(), "get", &reason),
        })
    }

    fn send_log(&self, log: Body) -> Result<Response<Body>, Status> {
        match LogSession::of(&self.request.parts().headers)? {
            Some(session) => self.proxies.send_log(&self.request, session, log),
            None => Ok(text(log)),
        }
    }

    /// The node of a pod, and the path of the session on its kubelet.
    fn session(&self, subresource: &str) -> Result<(Value, String), Status> {
        let query = self.query();
        let pod = self.object(self.name)?;
        let mut path = format!("{}/{}", self.namespace, self.name);
        let mut parameters = Vec::new();
        if subresource == "portforward" {
            path = format!("/portForward/{path}");
            let ports: Vec<String> =
                query_pairs(query).filter(|(name, _)| name == "ports").map(|(_, port)| port).collect();
            if !ports.is_empty() {
                parameters.push(("port", ports.join(",")));
            }
        } else {
            let container = container(&pod, &query_value(query, "container").unwrap_or_default())?;
            path = format!("/{subresource}/{path}/{container}");
            parameters.extend(parameters::streams(query).map(|name| (name, "1".to_owned())));
            if subresource == "exec" {
                let words = query_pairs(query).filter(|(name, _)| name == "command");
                parameters.extend(words.map(|(_, word)| ("command", word)));
            }
        }
        match Pod::of(&pod).spec().node_name() {
            "" => Err(Status::bad_request(format!("pod {} does not have a host assigned", self.name))),
            node => Ok((self.node(node)?, format!("{path}?{}", encode(&parameters)))),
        }
    }

    async fn proxy(self) -> Result<Response<Body>, Status> {
        let endpoint = match &*self.resource.plural {
            "nodes" => self.node_location().await?,
            "services" => self.proxies.pods.at(&self.service_location()?).map_err(Status::internal)?,
            _ => self.proxies.pods.at(&self.pod_location()?).map_err(Status::internal)?,
        };
        let parts = self.request.parts();
        let path = parts.uri.path().to_owned();
        let Some((prefix, rest)) = split_path(&path, !self.namespace.is_empty()) else {
            return match redirect_to_root(&self.request) {
                Some(response) => Ok(response),
                None => self.forward(&endpoint, "/", &path).await,
            };
        };
        self.forward(&endpoint, rest, prefix).await
    }

    /// `prefix` is the client's path that corresponds to the other server's `/`.
    async fn forward(&self, endpoint: &Endpoint, path: &str, prefix: &str) -> Result<Response<Body>, Status> {
        let query = self.request.parts().uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let mut forwarded = ForwardedRequest::new(&self.request, &format!("{path}{query}"))?;
        if let Ok(uri) = HeaderValue::try_from(format!("{prefix}{path}")) {
            forwarded.headers().insert("x-forwarded-uri", uri);
        }
        let response = forwarded.send(self.proxies, endpoint).await?;
        let parts = self.request.parts();
        let in_header = || parts.headers.get(HOST)?.to_str().ok();
        let client_host = parts.uri.authority().map(|authority| authority.as_str()).or_else(in_header);
        let route = Route {
            prefix: prefix.to_owned(),
            server_host: endpoint.origin().rsplit('/').next().unwrap_or_default().to_owned(),
            client_host: client_host.unwrap_or_default().to_owned(),
        };
        self.proxies.rewriter.rewrite(route, response).await
    }

    fn pod_location(&self) -> Result<String, Status> {
        let target = Target::parse("pod", self.name)?;
        let item = item(self.namespace, target.name);
        let pod = self.cacher.cached(self.resource, &item);
        let pod = pod.ok_or_else(|| Status::not_found(group_resource(self.resource), target.name))?;
        self.refuse_simulated(&pod)?;
        pod_url(&target, pod.value())
    }

    fn refuse_simulated(&self, pod: &Object) -> Result<(), Status> {
        match services::simulated_node(self.cacher.cache(), pod) {
            None => Ok(()),
            Some(node) => Err(no_containers(&node)),
        }
    }

    /// A ready pod behind the service. Endpoints are not used, because clients can write any address into them.
    fn service_location(&self) -> Result<String, Status> {
        let target = Target::parse("service", self.name)?;
        let (cache, name) = (self.cacher.cache(), target.name);
        let service = services::find(cache, self.namespace, name)
            .ok_or_else(|| Status::not_found(group_resource(self.resource), name))?;
        let port_name = match target.port.parse::<u16>() {
            Ok(port) => services::port_name(&service, port).ok_or_else(|| {
                let why = format!("no service port {port} found for service {}", quote(name));
                Status::service_unavailable(why)
            })?,
            Err(_) => target.port.to_owned(),
        };
        let mut backends = services::backends(cache, self.namespace, name, &port_name);
        backends.retain(|backend| {
            let pod = backend.pod.as_ref();
            let pod = pod.and_then(|pod| self.cacher.core_object("pods", &item(self.namespace, pod)));
            pod.is_some_and(|pod| has_address(pod.value(), &backend.address))
                && location::check_address(&backend.address).is_ok()
        });
        if backends.is_empty() {
            let why = format!("no endpoints available for service {}", quote(self.name));
            return Err(Status::service_unavailable(why));
        }
        let chosen = backends.swap_remove(rand::rng().random_range(0..backends.len()));
        if let Some(pod) =
            chosen.pod.and_then(|pod| self.cacher.core_object("pods", &item(self.namespace, &pod)))
        {
            self.refuse_simulated(&pod)?;
        }
        Ok(location::url(target.scheme, &chosen.address, &chosen.port.to_string()))
    }

    /// The kubelet, or another port of its node.
    async fn node_location(&self) -> Result<Endpoint, Status> {
        let target = Target::parse("node", self.name)?;
        let node = self.object(target.name)?;
        let kubelet = self.kubelet(&node, false)?;
        if target.port.is_empty() || kubelet::port(&node).is_some_and(|port| port.to_string() == target.port)
        {
            return Ok(kubelet);
        }
        let found = tokio::net::lookup_host((kubelet.host(), 0)).await;
        let addresses: Vec<_> = found.map(Iterator::collect).unwrap_or_default();
        for address in &addresses {
            location::check_address(&address.ip().to_string())?;
        }
        // Uses the checked address instead of the name, which could resolve to another one later.
        let address = addresses.first().ok_or_else(|| Status::bad_request("address not allowed"))?;
        let url = location::url(target.scheme, &address.ip().to_string(), target.port);
        self.proxies.pods.at(&url).map_err(|error| Status::bad_request(error.to_string()))
    }
}

fn no_containers(node: &str) -> Status {
    Status::bad_request(format!("node {node} is simulated: it runs no containers to connect to"))
}

fn text(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// The pod's first address with the requested port, or the first port that it declares.
fn pod_url(target: &Target<'_>, pod: &Value) -> Result<String, Status> {
    let pod = Pod::of(pod);
    let mut declared = pod.spec().containers().iter().filter_map(|container| container.ports().first());
    let port = match target.port {
        "" => declared.next().map(|port| port.container_port().to_string()).unwrap_or_default(),
        port => port.to_owned(),
    };
    let address = pod.status().pod_ips().first().map_or("", |first| first.ip());
    location::check_address(address)?;
    Ok(location::url(target.scheme, address, &port))
}

fn has_address(pod: &Value, address: &str) -> bool {
    Pod::of(pod).status().pod_ips().iter().any(|known| known.ip() == address)
}

/// The path up to `/proxy`, and the rest.
fn split_path(path: &str, namespaced: bool) -> Option<(&str, &str)> {
    let segments = if namespaced { 7 } else { 5 };
    let trimmed = path.trim_start_matches('/');
    let (at, _) = trimmed.match_indices('/').nth(segments - 1)?;
    Some(path.split_at(path.len() - trimmed.len() + at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_pod_is_reached_at_its_address_and_port() {
        let pod = |address: &str| {
            json!({
                "spec": {"containers": [{"name": "a"}, {"name": "b", "ports": [{"containerPort": 8080}]}]},
                "status": {"podIPs": [{"ip": address}]},
            })
        };
        let url = |id: &str, pod: &Value| {
            pod_url(&Target::parse("pod", id).unwrap(), pod).map_err(|status| status.message)
        };
        assert_eq!(url("p", &pod("10.0.0.1")), Ok("http://10.0.0.1:8080".to_owned()));
        assert_eq!(url("https:p:9", &pod("fd00::1")), Ok("https://[fd00::1]:9".to_owned()));
        for address in ["127.0.0.1", "169.254.169.254", ""] {
            assert_eq!(url("p", &pod(address)), Err("address not allowed".to_owned()), "{address}");
        }
    }

    #[test]
    fn a_path_is_split_after_the_subresource() {
        let path = "/api/v1/namespaces/d/pods/p:80/proxy/a%20b/";
        let prefix = "/api/v1/namespaces/d/pods/p:80/proxy";
        assert_eq!(split_path(path, true), Some((prefix, "/a%20b/")));
        assert_eq!(split_path("/api/v1/nodes/n/proxy/", false), Some(("/api/v1/nodes/n/proxy", "/")));
        assert_eq!(split_path(prefix, true), None);
    }
}
