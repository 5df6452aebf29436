//! What `top` keeps of a cluster: a few texts and amounts for each node and pod, and the latest changes.
//!
//! Statuses are those of `kubectl get`, and requests are counted as the scheduler counts them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use apimachinery::amounts::{Amounts, Side, of_pod};
use apimachinery::kinds::{self, Resource};
use apimachinery::{meta, table};
use kubeclient::InformerEvent;
use serde_json::Value;

const CHANGES_MAX: usize = 50;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Node,
    Pod,
}

impl Kind {
    fn resource(self) -> Option<&'static Arc<Resource>> {
        let plural = match self {
            Kind::Node => "nodes",
            Kind::Pod => "pods",
        };
        kinds::find("", "v1", plural)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Node {
    pub(crate) status: String,
    pub(crate) allocatable: Amounts,
    /// Requests of its pods.
    pub(crate) requested: Amounts,
    pub(crate) pods: usize,
}

#[derive(Debug)]
pub(crate) struct Pod {
    pub(crate) ready: String,
    pub(crate) status: String,
    pub(crate) restarts: String,
    pub(crate) created: String,
    /// Empty as long as it has none.
    pub(crate) node: String,
    pub(crate) phase: String,
    requests: Amounts,
}

impl Pod {
    /// A pod that has ended leaves its place to others.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.phase.as_str(), "Succeeded" | "Failed")
    }

    /// False if it waits, fails or restarts.
    pub(crate) fn is_fine(&self) -> bool {
        matches!(self.status.as_str(), "Running" | "Completed" | "Succeeded")
    }
}

/// One member of the store, as statuspage describes it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) role: &'static str,
    pub(crate) term: u64,
    pub(crate) applied: u64,
    /// Log entries that it has to apply until it is where the most advanced member is.
    pub(crate) behind: u64,
    pub(crate) bytes: u64,
    pub(crate) quota: u64,
    pub(crate) version: String,
    /// Why it does not answer, and its alarms.
    pub(crate) trouble: String,
}

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    nodes: BTreeMap<String, Node>,
    pods: BTreeMap<String, Pod>,
    pub(crate) members: Vec<Member>,
    /// Why there are no members to show.
    pub(crate) members_error: Option<String>,
    pub(crate) revision: u64,
    /// The newest is the first.
    pub(crate) changes: VecDeque<String>,
    /// False while the objects come that existed before: they are no changes.
    pub(crate) is_complete: bool,
    /// Why the API server does not answer.
    pub(crate) link: Option<String>,
}

impl Cluster {
    pub(crate) fn apply(&mut self, kind: Kind, event: InformerEvent) {
        let (object, is_deleted) = match event {
            InformerEvent::Applied { object, .. } => (object, false),
            InformerEvent::Deleted { object } => (object, true),
            InformerEvent::Synced => return,
        };
        let about = meta::of(&object);
        let name = match about.namespace() {
            "" => about.name().to_owned(),
            namespace => format!("{namespace}/{}", about.name()),
        };
        let revision = about.resource_version().parse().unwrap_or(0);
        self.revision = self.revision.max(revision);
        let change = match kind {
            Kind::Node => self.apply_node(&name, &object, is_deleted),
            Kind::Pod => self.apply_pod(&name, &object, is_deleted),
        };
        if let Some(change) = change.filter(|_| self.is_complete) {
            let kind = if kind == Kind::Node { "node" } else { "pod" };
            self.changes.push_front(format!("{revision}  {kind} {name} {change}"));
            self.changes.truncate(CHANGES_MAX);
        }
    }

    fn apply_node(&mut self, name: &str, object: &Value, is_deleted: bool) -> Option<String> {
        if is_deleted {
            self.nodes.remove(name);
            return Some("deleted".to_owned());
        }
        let node = Node {
            status: cell(Kind::Node, object, "Status"),
            allocatable: Amounts::read(&object["status"]["allocatable"]),
            ..Node::default()
        };
        let status = node.status.clone();
        match self.nodes.insert(name.to_owned(), node) {
            None => Some(format!("created, {status}")),
            Some(old) => (old.status != status).then(|| format!("is {status}")),
        }
    }

    fn apply_pod(&mut self, name: &str, object: &Value, is_deleted: bool) -> Option<String> {
        if is_deleted {
            self.pods.remove(name);
            return Some("deleted".to_owned());
        }
        let text = |path| object.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
        let pod = Pod {
            ready: cell(Kind::Pod, object, "Ready"),
            status: cell(Kind::Pod, object, "Status"),
            restarts: cell(Kind::Pod, object, "Restarts"),
            created: meta::of(object).creation_timestamp().to_owned(),
            node: text("/spec/nodeName"),
            phase: text("/status/phase"),
            requests: of_pod(object, Side::Requests),
        };
        let (node, status) = (pod.node.clone(), pod.status.clone());
        match self.pods.insert(name.to_owned(), pod) {
            None => Some("created".to_owned()),
            Some(old) if old.node != node => Some(format!("bound to {node}")),
            Some(old) => (old.status != status).then(|| format!("is {status}")),
        }
    }

    pub(crate) fn set_members(&mut self, described: &Value) {
        self.members_error = described["error"].as_str().map(str::to_owned);
        let rows = described["members"].as_array().map(Vec::as_slice).unwrap_or_default();
        let last = rows.iter().filter_map(|row| row["index"].as_u64()).max().unwrap_or(0);
        self.members = rows.iter().map(|row| member(row, last)).collect();
        let revisions = rows.iter().filter_map(|row| row["revision"].as_u64());
        self.revision = revisions.fold(self.revision, u64::max);
    }

    pub(crate) fn pods(&self) -> usize {
        self.pods.len()
    }

    /// By name, each with what its pods ask for.
    pub(crate) fn nodes_filled(&self) -> Vec<(&str, Node)> {
        let empty = |(name, node): (&String, &Node)| {
            let (status, allocatable) = (node.status.clone(), node.allocatable.clone());
            (name.clone(), Node { status, allocatable, ..Node::default() })
        };
        let mut filled: BTreeMap<String, Node> = self.nodes.iter().map(empty).collect();
        for pod in self.pods.values().filter(|pod| !pod.has_ended()) {
            if let Some(node) = filled.get_mut(&pod.node) {
                node.requested.add(&pod.requests);
                node.pods += 1;
            }
        }
        self.nodes.keys().zip(filled.into_values()).map(|(name, node)| (name.as_str(), node)).collect()
    }

    /// First the pods that are not fine, then the newest.
    pub(crate) fn pods_sorted(&self) -> Vec<(&str, &Pod)> {
        let mut pods: Vec<_> = self.pods.iter().map(|(name, pod)| (name.as_str(), pod)).collect();
        pods.sort_by(|(_, a), (_, b)| a.is_fine().cmp(&b.is_fine()).then_with(|| b.created.cmp(&a.created)));
        pods
    }
}

/// A cell of the table that `kubectl get` shows.
fn cell(kind: Kind, object: &Value, column: &str) -> String {
    let Some(resource) = kind.resource() else { return String::new() };
    let position = table::columns(resource).iter().position(|found| found.name == column);
    let cells = table::cells(resource, object, 0);
    match position.and_then(|position| cells.get(position)) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => String::new(),
    }
}

fn member(row: &Value, last: u64) -> Member {
    let text = |field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let number = |field: &str| row[field].as_u64().unwrap_or(0);
    let is = |field: &str| row[field].as_bool().unwrap_or(false);
    let alarms = row["alarms"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut trouble: Vec<&str> = alarms.iter().filter_map(Value::as_str).collect();
    trouble.extend(row["error"].as_str());
    let role = if row["error"].is_string() {
        "no answer"
    } else if is("leader") {
        "leader"
    } else if is("learner") {
        "learner"
    } else if is("hasLeader") {
        "follower"
    } else {
        "no leader"
    };
    Member {
        name: if text("name").is_empty() { text("id") } else { text("name") },
        role,
        term: number("term"),
        applied: number("applied"),
        behind: last.saturating_sub(number("applied")),
        bytes: number("bytesInUse"),
        quota: number("quota"),
        version: text("version"),
        trouble: trouble.join("; "),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn applied(object: &Value) -> InformerEvent {
        let object = Arc::new(object.clone());
        InformerEvent::Applied { text: kubeclient::ObjectText::of(&object), object, old: None }
    }

    #[test]
    fn requests_count_on_the_node_until_the_pod_has_ended() {
        let mut cluster = Cluster::default();
        let node = json!({
            "metadata": {"name": "n1", "resourceVersion": "3"},
            "status": {"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}]},
        });
        let pod = |name: &str, phase: &str| {
            json!({
                "metadata": {"name": name, "namespace": "a", "resourceVersion": "7"},
                "spec": {"nodeName": "n1", "containers": [{"resources": {"requests": {"cpu": "1500m"}}}]},
                "status": {"phase": phase},
            })
        };
        cluster.apply(Kind::Node, applied(&node));
        for object in [pod("x", "Running"), pod("y", "Succeeded")] {
            cluster.apply(Kind::Pod, applied(&object));
        }
        let nodes = cluster.nodes_filled();
        let (name, node) = &nodes[0];
        assert_eq!((*name, node.status.as_str(), node.pods), ("n1", "Ready", 1));
        assert_eq!(node.requested.get("cpu").unwrap().to_millis(), 1500);
        assert_eq!((cluster.revision, cluster.changes.len()), (7, 0));

        cluster.is_complete = true;
        cluster.apply(Kind::Pod, applied(&pod("x", "Failed")));
        cluster.apply(Kind::Pod, InformerEvent::Deleted { object: Arc::new(pod("y", "Succeeded")) });
        assert_eq!(cluster.changes, ["7  pod a/y deleted", "7  pod a/x is Failed"]);
        assert_eq!(cluster.pods_sorted()[0].0, "a/x");
    }

    #[test]
    fn members_are_compared_with_the_most_advanced_one() {
        let mut cluster = Cluster::default();
        cluster.set_members(&json!({"members": [
            {"name": "m1", "leader": true, "hasLeader": true, "index": 90, "applied": 90, "revision": 12},
            {"name": "m2", "hasLeader": true, "index": 80, "applied": 70, "alarms": ["NOSPACE"]},
            {"name": "m3", "error": "refused"},
        ]}));
        let rows: Vec<_> = cluster
            .members
            .iter()
            .map(|member| (member.role, member.behind, member.trouble.as_str()))
            .collect();
        assert_eq!(rows, [("leader", 0, ""), ("follower", 20, "NOSPACE"), ("no answer", 90, "refused")]);
        assert_eq!(cluster.revision, 12);
    }
}
