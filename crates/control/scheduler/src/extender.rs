//! Extenders: HTTP servers that filter and score nodes, check preemption, or bind pods.
//!
//! Invariants: extenders run after the plugins, in the order of the configuration, one call at a time, and only for
//! pods that request one of their resources. If one that is marked as ignorable fails, it is skipped; otherwise its
//! failure ends the attempt, and the pod is retried. Source: Kubernetes 1.36 scheduler `extender.go`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use apimachinery::views::{List, View, corev1};
use apimachinery::{Value, meta};
use kubeclient::Client;
use serde_json::{Map, json};
use tracing::warn;

use crate::cycle::Attempt;
use crate::node::Node;
use crate::pod::Pod;
use crate::preemption::Candidate;
use crate::rejection::{Rejection, RejectionKind};

/// Scores of extenders go up to 10, those of plugins up to 100.
const SCORE_FACTOR: i64 = 10;

#[derive(Clone, Debug)]
pub(crate) struct Extender {
    /// For messages and the names of scores.
    pub(crate) url: String,
    /// Path of the URL, without a slash at its end.
    pub(crate) path: String,
    pub(crate) client: Client,
    /// Empty verbs are not supported by the extender.
    pub(crate) filter_verb: String,
    pub(crate) prioritize_verb: String,
    pub(crate) preempt_verb: String,
    pub(crate) bind_verb: String,
    pub(crate) weight: i64,
    /// The extender knows the nodes, so it gets only their names.
    pub(crate) node_cache_capable: bool,
    /// Only pods that request one of these resources are sent. Empty: all pods.
    pub(crate) resources: Vec<String>,
    pub(crate) ignorable: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExtenderError {
    #[error("extender {url}: {source}")]
    Request { url: String, source: kubeclient::Error },
    /// The field `Error` of the response.
    #[error("{message}")]
    Reported { message: String },
}

impl Extender {
    fn is_interested(&self, pod: &Pod) -> bool {
        let spec = pod.view().spec();
        let asks = |container: corev1::Container<'_>| {
            let (requests, limits) = (container.resources().requests(), container.resources().limits());
            self.resources.iter().any(|name| requests.contains_key(name) || limits.contains_key(name))
        };
        self.resources.is_empty() || spec.containers().iter().chain(spec.init_containers()).any(asks)
    }

    async fn call(&self, verb: &str, body: &Value) -> Result<Value, ExtenderError> {
        let path = format!("{}/{verb}", self.path);
        let answer = self.client.request(http::Method::POST, &path, Some(body)).await;
        let answer = answer.map_err(|source| ExtenderError::Request { url: self.url.clone(), source })?;
        match field(&answer, "Error").as_str() {
            None | Some("") => Ok(answer),
            Some(message) => Err(ExtenderError::Reported { message: message.to_owned() }),
        }
    }

    /// Nodes that the extender rejects.
    async fn filter(&self, pod: &Pod, nodes: &[&Node]) -> Result<BTreeMap<String, Rejection>, ExtenderError> {
        let answer = self.call(&self.filter_verb, &self.arguments(pod, nodes)).await?;
        let names = field(&answer, "NodeNames");
        let kept: Vec<&str> = match self.node_cache_capable && names.is_array() {
            true => items(names).filter_map(Value::as_str).collect(),
            false => {
                items(field(field(&answer, "Nodes"), "items")).map(|node| meta::of(node).name()).collect()
            }
        };
        let failed = |list: &str, name: &str| Some(field(&answer, list).get(name)?.as_str()?.to_owned());
        let rejected = nodes.iter().filter(|node| !kept.contains(&&*node.name));
        let rejected = rejected.map(|node| {
            let final_reason = failed("FailedAndUnresolvableNodes", &node.name);
            let (reason, kind) = match final_reason {
                Some(reason) => (Some(reason), RejectionKind::Unresolvable),
                None => (failed("FailedNodes", &node.name), RejectionKind::Resolvable),
            };
            (node.name.to_string(), Rejection { reasons: reason.map(Cow::Owned).into_iter().collect(), kind })
        });
        Ok(rejected.collect())
    }

    fn arguments(&self, pod: &Pod, nodes: &[&Node]) -> Value {
        let names: Vec<&str> = nodes.iter().map(|node| &*node.name).collect();
        match self.node_cache_capable {
            true => json!({"Pod": **pod.object, "Nodes": null, "NodeNames": names}),
            false => {
                let objects: Vec<&Value> = nodes.iter().map(|node| &***node.object).collect();
                json!({"Pod": **pod.object, "Nodes": {"metadata": {}, "items": objects}, "NodeNames": null})
            }
        }
    }

    /// Binds the pod in place of the scheduler.
    pub(crate) async fn bind(&self, pod: &Pod, node: &str) -> Result<(), ExtenderError> {
        let body =
            json!({"PodName": pod.name, "PodNamespace": pod.namespace, "PodUID": &*pod.uid, "Node": node});
        self.call(&self.bind_verb, &body).await.map(drop)
    }
}

/// Removes the feasible nodes that an extender rejects.
pub(crate) async fn filter(extenders: &[Extender], attempt: &mut Attempt<'_>) -> Result<(), ExtenderError> {
    for extender in extenders.iter().filter(|extender| !extender.filter_verb.is_empty()) {
        if attempt.feasible.is_empty() {
            break;
        }
        if !extender.is_interested(attempt.pod) {
            continue;
        }
        match extender.filter(attempt.pod, &attempt.feasible).await {
            Ok(rejected) => attempt.reject(rejected),
            Err(error) if extender.ignorable => warn!(%error, "skipping an ignorable extender that failed"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Adds the scores of extenders; one that fails is ignored.
pub(crate) async fn score(extenders: &[Extender], attempt: &mut Attempt<'_>) {
    for extender in extenders.iter().filter(|extender| !extender.prioritize_verb.is_empty()) {
        if !extender.is_interested(attempt.pod) || attempt.feasible.len() < 2 {
            continue;
        }
        let arguments = extender.arguments(attempt.pod, &attempt.feasible);
        match extender.call(&extender.prioritize_verb, &arguments).await {
            Ok(answer) => {
                let of = |node: &&Node| {
                    let line = items(&answer).find(|line| field(line, "Host") == &*node.name);
                    line.and_then(|line| field(line, "Score").as_i64()).unwrap_or(0)
                };
                let scores: Vec<i64> = attempt.feasible.iter().map(of).collect();
                attempt.scores.add(&extender.url, extender.weight * SCORE_FACTOR, scores.clone(), scores);
            }
            Err(error) => warn!(%error, "failed to get scores from an extender"),
        }
    }
}

/// Lets extenders change or refuse the candidates for preemption.
pub(crate) async fn preempt(
    extenders: &[Extender],
    attempt: &Attempt<'_>,
    mut candidates: Vec<Candidate>,
) -> Result<Vec<Candidate>, ExtenderError> {
    for extender in extenders.iter().filter(|extender| !extender.preempt_verb.is_empty()) {
        if candidates.is_empty() || !extender.is_interested(attempt.pod) {
            continue;
        }
        let victims = |candidate: &Candidate| -> Vec<Value> {
            let pods = candidate.victims.iter();
            let whole = !extender.node_cache_capable;
            pods.map(|pod| if whole { Value::clone(&pod.whole()) } else { json!({"UID": &*pod.uid}) })
                .collect()
        };
        let by_node: Map<String, Value> = candidates
            .iter()
            .map(|candidate| {
                let value = json!({"Pods": victims(candidate), "NumPDBViolations": candidate.violations});
                (candidate.node.clone(), value)
            })
            .collect();
        let key = if extender.node_cache_capable { "NodeNameToMetaVictims" } else { "NodeNameToVictims" };
        let arguments = json!({"Pod": **attempt.pod.object, key: by_node});
        let answer = match extender.call(&extender.preempt_verb, &arguments).await {
            Ok(answer) => answer,
            Err(error) if extender.ignorable => {
                warn!(%error, "skipping an ignorable extender that failed");
                continue;
            }
            Err(error) => return Err(error),
        };
        let left = field(&answer, "NodeNameToMetaVictims").as_object().into_iter().flatten();
        candidates = left.filter_map(|(node, victims)| candidate(attempt, node, victims)).collect();
    }
    Ok(candidates)
}

fn candidate(attempt: &Attempt<'_>, node: &str, victims: &Value) -> Option<Candidate> {
    let uids: Vec<&str> =
        items(field(victims, "Pods")).filter_map(|pod| field(pod, "UID").as_str()).collect();
    let pods = attempt.cluster.node(node)?.pods().iter();
    let victims_there: Vec<_> = pods.filter(|pod| uids.contains(&&*pod.uid)).cloned().collect();
    let violations = field(victims, "NumPDBViolations").as_i64().unwrap_or(0);
    (!victims_there.is_empty()).then(|| Candidate {
        node: node.to_owned(),
        victims: victims_there,
        violations,
    })
}

/// The extender that binds pods like this one, if any.
pub(crate) fn binder<'e>(extenders: &'e [Extender], pod: &Pod) -> Option<&'e Extender> {
    extenders.iter().find(|extender| !extender.bind_verb.is_empty() && extender.is_interested(pod))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    List::<&Value>::of(list).iter()
}

/// A member of a response. Go ignores the case of its name, which serde cannot do.
fn field<'v>(value: &'v Value, name: &str) -> &'v Value {
    let members = value.as_object().into_iter().flatten();
    members
        .into_iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map_or(&Value::Null, |(_, value)| value)
}
