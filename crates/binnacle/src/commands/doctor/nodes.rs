//! The real nodes, and their DNS servers. No finding is a problem: a node endangers neither data nor quorum.

use anyhow::Result;
use apimachinery::meta;
use apimachinery::time;
use apimachinery::views::View as _;
use apimachinery::views::appsv1::DaemonSet;
use apimachinery::views::corev1::Node;
use kubeclient::{Client, ListOptions};
use machines::nodes::{self, Report};
use serde_json::Value;

use super::Finding::{self, Fine, Warning};

/// Of a thousand nodes that are lost, the first ones say enough.
const WARNINGS_MAX: usize = 10;

pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let unread =
        |error| Warning(format!("cannot read the nodes: {error:#}"), "ask again in a moment".to_owned());
    read_and_check(client).await.unwrap_or_else(|error| vec![unread(error)])
}

async fn read_and_check(client: &Client) -> Result<Vec<Finding>> {
    let mut real = client.api("", "v1", "nodes").list(&ListOptions::default()).await?.items;
    real.retain(|node| {
        let node = Node::of(node);
        !simulator::is_simulated(node) && !node.status().node_info().kubelet_version().is_empty()
    });
    if real.is_empty() {
        return Ok(Vec::new());
    }

    let mut findings = of_nodes(&real, client.release().await?.0, jiff::Timestamp::now().as_second());
    let dns = client.api("apps", "v1", "daemonsets").namespace("kube-system").get_opt("coredns").await?;
    findings.extend(dns.as_ref().map(DaemonSet::of).map(of_dns));
    Ok(findings)
}

fn of_nodes(real: &[Value], release: u32, now_s: i64) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        real.iter().flat_map(|node| of_node(Node::of(node), release, now_s)).collect();
    let ready = real.iter().filter(|node| nodes::is_ready(Node::of(node))).count();
    let summary = format!("{ready} of {} nodes are Ready", real.len());

    if findings.is_empty() {
        findings.push(Fine(summary));
    } else if findings.len() > WARNINGS_MAX {
        let more = findings.split_off(WARNINGS_MAX).len();
        findings
            .push(Warning(format!("{summary}; {more} more warnings"), "see `kubectl get nodes`".to_owned()));
    }
    findings
}

fn of_node(node: Node<'_>, release: u32, now_s: i64) -> Vec<Finding> {
    let name = meta::of(node.json()).name();
    let report = meta::of(node.json())
        .annotation(nodes::REPORT)
        .and_then(|text| serde_json::from_str::<Report>(text).ok());
    let mut findings = Vec::new();

    if let Some(ends_s) =
        report.as_ref().map(|report| report.certificate_ends_s).filter(|ends_s| *ends_s < now_s)
    {
        return vec![Warning(
            format!("the certificate of the node {name} has expired at {}", time::format_s(ends_s)),
            "type on it the command that this prints: binnacle node token".to_owned(),
        )];
    }

    if !nodes::is_ready(node) {
        let why = nodes::readiness(node).map_or("it has not reported", |condition| condition.message());
        let remedy =
            if report.is_some() { "on it: binnacle node check" } else { "see the log of its kubelet" };
        findings.push(Warning(
            format!("the node {name} is not Ready: {why}"),
            format!("{remedy}. If it is gone for good: kubectl delete node {name}"),
        ));
    }

    let own = nodes::major_and_minor(node.status().node_info().kubelet_version());
    if let Some(what) = own.and_then(|(_, own)| nodes::skew("its kubelet", own, release)) {
        findings.push(Warning(
            format!("the node {name}: {what}"),
            "install another, and restart the node".to_owned(),
        ));
    }

    let problems = report.into_iter().flat_map(|report| report.problems);
    findings.extend(problems.map(|problem| {
        Warning(format!("the node {name} says: {problem}"), "it tries again by itself".to_owned())
    }));
    findings
}

fn of_dns(servers: DaemonSet<'_>) -> Finding {
    let ready = servers.status().number_ready();
    let wanted = servers.status().desired_number_scheduled();
    let what = format!("CoreDNS is ready on {ready} of {wanted} nodes");

    if ready > 0 && ready >= wanted {
        Fine(what)
    } else {
        Warning(what, "see why: kubectl -n kube-system describe pods -l k8s-app=kube-dns".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::objections;
    use super::*;

    fn node(ready: &str, version: &str, report: &Value) -> Value {
        json!({
            "metadata": {"name": "a", "annotations": {nodes::REPORT: report.to_string()}},
            "status": {
                "conditions": [{"type": "Ready", "status": ready, "message": "why"}],
                "nodeInfo": {"kubeletVersion": version},
            },
        })
    }

    #[test]
    fn a_node_is_fine_only_if_it_is_ready_in_time_and_reports_nothing() {
        let valid = json!({"certificateEndsS": 200});
        let found = |node: Value| objections(of_nodes(&[node], 36, 100));

        assert!(found(node("True", "v1.34.3", &valid)).is_empty());
        assert_eq!(found(node("Unknown", "v1.36.0", &valid)), ["warning the node a is not Ready: why"]);
        assert_eq!(
            found(node("True", "v1.37.0", &valid)),
            ["warning the node a: its kubelet is of Kubernetes 1.37, and this cluster takes 1.33 to 1.36"]
        );
        assert_eq!(
            found(node("True", "v1.36.0", &json!({"certificateEndsS": 200, "problems": ["no route"]}))),
            ["warning the node a says: no route"]
        );
        assert_eq!(
            found(node("Unknown", "v1.36.0", &json!({"certificateEndsS": 0}))),
            ["warning the certificate of the node a has expired at 1970-01-01T00:00:00Z"]
        );
        assert_eq!(of_nodes(&vec![node("False", "v1.36.0", &valid); 50], 36, 100).len(), WARNINGS_MAX + 1);
    }
}
