//! What members and the nodes of `binnacle node` tell each other. Not here: the node's side (crate `node`).

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use apimachinery::cidr::Range;
use apimachinery::version::Release;
use apimachinery::views::corev1::{Node, NodeCondition};
use http::Method;
use kubeclient::Client;
use serde::{Deserialize, Serialize};

pub(crate) const PATH: &str = "/binnacle/v1/node";
/// Of each such Node.
pub const LABEL: &str = "node.binnacle.dev/managed";
/// The annotation with a [`Report`].
pub const REPORT: &str = "node.binnacle.dev/report";
/// For those nodes, if the cluster has no `cluster-cidr`. flannel expects this one.
pub const POD_RANGE: &str = "10.244.0.0/16";
pub const DOMAIN: &str = "cluster.local";
/// Of the Service `kube-dns` in the range of Services, as with kubeadm.
const DNS_OFFSET: u8 = 10;
/// Source: kubernetes.io, "Version Skew Policy".
const SKEW_MAX: u32 = 3;

/// The answer to `GET node`. It holds no secret.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Description {
    /// The uid of the namespace `kube-system`, which outlasts rotations, recoveries and restores.
    pub id: String,
    /// The URLs of their API servers.
    pub members: Vec<String>,
    /// The lineages that this cluster has superseded.
    pub ancestors: Vec<String>,
    pub trusted_pem: String,
    /// The CA that signs new certificates.
    pub signing_pem: String,
    /// The 36 of 1.36.
    pub release: u32,
    pub service_ranges: Vec<String>,
    pub pod_ranges: Vec<String>,
    pub features: Features,
}

/// The section `nodes` of `up --config`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Features {
    pub network: bool,
    pub kube_proxy: bool,
    pub dns: bool,
}

/// What a node says of itself, for `doctor`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub certificate_ends_s: i64,
    pub problems: Vec<String>,
}

impl Default for Features {
    fn default() -> Features {
        Features { network: true, kube_proxy: true, dns: true }
    }
}

impl Description {
    /// A cluster of which nothing else is known.
    pub fn of_release(release: Release) -> Description {
        Description { release: release.0, ..Description::default() }
    }

    pub fn service_ranges(&self) -> Vec<Range> {
        self.service_ranges.iter().filter_map(|text| Range::parse(text)).collect()
    }

    pub fn pod_ranges(&self) -> Vec<Range> {
        self.pod_ranges.iter().filter_map(|text| Range::parse(text)).collect()
    }

    pub fn dns_address(&self) -> Option<IpAddr> {
        self.service_ranges().first().copied().map(dns_address)
    }
}

pub async fn describe(client: &Client) -> Result<Description> {
    let answer = client.request(Method::GET, PATH, None).await?;
    serde_json::from_value(answer).context("cannot read the description of the cluster")
}

pub fn dns_address(services: Range) -> IpAddr {
    services.address(DNS_OFFSET)
}

pub fn is_ready(node: Node<'_>) -> bool {
    readiness(node).is_some_and(|condition| condition.status() == "True")
}

pub fn readiness(node: Node<'_>) -> Option<NodeCondition<'_>> {
    node.status().conditions().iter().find(|condition| condition.type_() == "Ready")
}

/// Of a word such as `v1.36.3` or `1.6.20~ds1`.
pub fn major_and_minor(word: &str) -> Option<(u32, u32)> {
    let mut numbers = word.trim_start_matches('v').split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Why a program of the release `own` does not fit the cluster.
pub fn skew(program: &str, own: u32, of_cluster: u32) -> Option<String> {
    let oldest = of_cluster.saturating_sub(SKEW_MAX);
    let fits = (oldest..=of_cluster).contains(&own);
    (!fits).then(|| {
        format!("{program} is of Kubernetes 1.{own}, and this cluster takes 1.{oldest} to 1.{of_cluster}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kubelet_may_be_three_releases_older_and_none_newer() {
        let fitting: Vec<u32> = (30..40).filter(|own| skew("kubelet", *own, 36).is_none()).collect();
        assert_eq!(fitting, [33, 34, 35, 36]);

        let words = ["v1.36.3-rc.1", "1.6.20~ds1", "github.com/containerd/containerd"];
        assert_eq!(words.map(major_and_minor), [Some((1, 36)), Some((1, 6)), None]);
    }
}
