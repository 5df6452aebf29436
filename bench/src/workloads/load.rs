//! The requests of `bench workloads`. Each step returns once its result is visible, with the number of its objects.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::ensure;
use http::Method;
use kubeclient::{Api, Client, DeleteOptions, ListOptions, Patch, Value};
use serde_json::json;

use super::Size;
use crate::scheduling::each;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LEASE_DURATION: Duration = Duration::from_secs(40);
/// A step has failed if it gets no nearer to its end for so long.
const STALLED_AFTER: Duration = Duration::from_secs(180);

#[derive(Clone)]
pub(crate) struct Load {
    pub(crate) client: Client,
    pub(crate) nodes: usize,
    deployments: usize,
    replicas: usize,
    services: usize,
    namespaces: usize,
    has_policies: bool,
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Load { deployments, replicas, services, namespaces, .. } = self;
        write!(
            f,
            "{deployments} Deployments of {replicas} pods, {services} Services, {namespaces} namespaces"
        )
    }
}

impl Load {
    pub(crate) fn new(client: Client, size: &Size, nodes: usize) -> Load {
        if size.envelope {
            let replicas = size.pods_per_node;
            return Load {
                client,
                nodes,
                deployments: nodes,
                replicas,
                services: 2 * nodes,
                namespaces: nodes,
                has_policies: size.policies,
            };
        }
        let deployments = nodes * size.pods_per_node / size.replicas;
        let services = size.services.unwrap_or(deployments / 2);
        let namespaces = size.namespaces;
        Load {
            client,
            nodes,
            deployments,
            replicas: size.replicas,
            services,
            namespaces,
            has_policies: size.policies,
        }
    }

    pub(crate) fn pods(&self) -> usize {
        self.deployments * self.replicas
    }

    pub(crate) async fn wait_for_nodes(&self) -> anyhow::Result<usize> {
        until_none("nodes are missing", async || Ok(self.nodes.saturating_sub(self.count("nodes").await?)))
            .await?;
        Ok(self.nodes)
    }

    /// Fails unless every node renews its Lease before it expires, and none was declared lost.
    pub(crate) async fn wait_for_leases(&self) -> anyhow::Result<usize> {
        let leases = self.client.api("coordination.k8s.io", "v1", "leases").namespace("kube-node-lease");
        let before = leases.list(&first("")).await?.resource_version.parse::<u64>()?;
        tokio::time::sleep(LEASE_DURATION).await;
        let is_renewed = |lease: &&Value| {
            let version = lease["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok());
            version > Some(before) && lease["metadata"]["ownerReferences"].is_array()
        };
        let renewed = leases
            .metadata_only()
            .list(&ListOptions::default())
            .await?
            .items
            .iter()
            .filter(is_renewed)
            .count();
        ensure!(renewed == self.nodes, "{renewed} of {} nodes have renewed their Leases", self.nodes);
        let lost = self.client.api("", "v1", "events").list(&first("reason=NodeNotReady")).await?;
        ensure!(lost.items.is_empty(), "a node was declared lost");
        Ok(self.nodes)
    }

    pub(crate) async fn create(&self) -> anyhow::Result<usize> {
        let namespaces = self.client.api("", "v1", "namespaces");
        let named = |number| json!({"metadata": {"name": self.namespace(number)}});
        each(self.namespaces, |number| create(namespaces.clone(), named(number))).await?;
        each(self.services, |number| {
            // Fewer Services than Deployments are spread evenly over them.
            let application = number * self.deployments / self.services;
            let spec = json!({"selector": {"app": format!("app-{application}")}, "ports": [{"port": 80}]});
            let service = json!({"metadata": {"name": format!("service-{number}")}, "spec": spec});
            create(self.client.api("", "v1", "services").namespace(&self.namespace(application)), service)
        })
        .await?;
        if self.has_policies {
            self.create_policies().await?;
        }
        each(self.deployments, |number| create(self.deployments_of(number), self.deployment(number))).await?;
        self.wait_for_deployments().await?;
        Ok(self.pods())
    }

    /// The autoscalers evaluate their metrics, but their bounds keep the size.
    async fn create_policies(&self) -> anyhow::Result<()> {
        let create = |group, version, plural, number, spec| {
            let api = self.client.api(group, version, plural).namespace(&self.namespace(number));
            create(api, json!({"metadata": {"name": format!("app-{number}")}, "spec": spec}))
        };
        let quota = json!({"hard": {"pods": "1M", "requests.cpu": "1M", "requests.memory": "1Pi"}});
        each(self.namespaces, |number| create("", "v1", "resourcequotas", number, quota.clone())).await?;
        each(self.deployments, |number| {
            let selector = json!({"matchLabels": {"app": format!("app-{number}")}});
            let budget = json!({"maxUnavailable": "10%", "selector": selector});
            create("policy", "v1", "poddisruptionbudgets", number, budget)
        })
        .await?;
        each(self.deployments, |number| {
            let target =
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": format!("app-{number}")});
            let scaler =
                json!({"scaleTargetRef": target, "minReplicas": self.replicas, "maxReplicas": self.replicas});
            create("autoscaling", "v2", "horizontalpodautoscalers", number, scaler)
        })
        .await?;
        Ok(())
    }

    /// Gives every tenth Deployment a new image.
    pub(crate) async fn roll(&self, round: usize) -> anyhow::Result<usize> {
        let container = json!({"name": "main", "image": format!("registry.example/app:{}", round + 2)});
        let patch = Patch::Strategic(json!({"spec": {"template": {"spec": {"containers": [container]}}}}));
        let chosen = (round % self.deployments.min(10)..self.deployments).step_by(10);
        for number in chosen.clone() {
            self.deployments_of(number).patch(&format!("app-{number}"), &patch).await?;
        }
        self.wait_for_deployments().await?;
        Ok(chosen.count() * self.replicas)
    }

    /// Deletes every tenth Node, as a cloud does whose machines are gone. Their pods are replaced 40 s later.
    pub(crate) async fn lose_nodes(&self) -> anyhow::Result<usize> {
        let pods = self.client.api("", "v1", "pods").metadata_only();
        let names = (10..=self.nodes).step_by(10).map(|number| format!("node-{number}"));
        let on = |node: &str| ListOptions { limit: 0, ..first(&format!("spec.nodeName={node}")) };
        let mut lost = 0;
        for name in names.clone() {
            lost += pods.list(&on(&name)).await?.items.len();
        }
        for name in names.clone() {
            self.client.api("", "v1", "nodes").delete(&name, &DeleteOptions::default()).await?;
        }
        for name in names {
            until_none(&format!("pods are on {name}"), async || Ok(pods.list(&on(&name)).await?.items.len()))
                .await?;
        }
        self.wait_for_deployments().await?;
        Ok(lost)
    }

    pub(crate) async fn delete(&self) -> anyhow::Result<usize> {
        let namespaces = self.client.api("", "v1", "namespaces");
        let others = self.count("namespaces").await? - self.namespaces;
        for number in 0..self.namespaces {
            namespaces.delete(&self.namespace(number), &DeleteOptions::default()).await?;
        }
        let left = async || Ok(self.count("pods").await? + self.count("namespaces").await? - others);
        until_none("pods and namespaces are left", left).await?;
        Ok(self.pods())
    }

    /// Creates CRDs, twenty in each group.
    pub(crate) async fn define(&self, count: usize) -> anyhow::Result<usize> {
        let api = self.client.api("apiextensions.k8s.io", "v1", "customresourcedefinitions");
        each(count, |number| create(api.clone(), definition(number))).await?;
        let waiting = async || {
            let is_established = |definition: &&Value| {
                let mut conditions = definition["status"]["conditions"].as_array().into_iter().flatten();
                conditions
                    .any(|condition| condition["type"] == "Established" && condition["status"] == "True")
            };
            Ok(count - api.list(&ListOptions::default()).await?.items.iter().filter(is_established).count())
        };
        until_none("CRDs are not established", waiting).await?;
        Ok(count)
    }

    pub(crate) async fn write_beside(&self) -> anyhow::Result<()> {
        let patch = json!({"metadata": {"annotations": {"at": format!("{:?}", Instant::now())}}});
        match self.client.api("", "v1", "namespaces").patch("default", &Patch::Merge(patch)).await {
            // kube-apiserver is ready before it has this namespace.
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// By the API server's metrics.
    pub(crate) async fn created_pods(&self) -> anyhow::Result<f64> {
        let metrics = self.client.get_raw("/metrics").await?;
        let parts = ["apiserver_request_total{", "code=\"201\"", ",resource=\"pods\"", "subresource=\"\""];
        let metrics = String::from_utf8_lossy(&metrics);
        let lines = metrics.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
    }

    async fn wait_for_deployments(&self) -> anyhow::Result<()> {
        // The Deployment that is looked at may be the last one to get its pods.
        let missing = async || Ok(self.pods().saturating_sub(self.count("pods").await?));
        until_none("pods are missing", missing).await?;
        // Counts old and missing pods, plus a penalty until the controller has observed the change.
        let distance = |deployment: &Value| {
            let status = &deployment["status"];
            let [all, updated, available] = ["replicas", "updatedReplicas", "availableReplicas"]
                .map(|field| status[field].as_u64().unwrap_or(0) as usize);
            let pods =
                [all.abs_diff(updated), self.replicas.abs_diff(updated), self.replicas.abs_diff(available)];
            let is_unseen = status["observedGeneration"] != deployment["metadata"]["generation"];
            pods.iter().sum::<usize>() + if is_unseen { 3 * self.replicas } else { 0 }
        };
        // One at a time, because a list of all would be a load of its own.
        for number in 0..self.deployments {
            let (api, name) = (self.deployments_of(number), format!("app-{number}"));
            until_none(&format!("pods of {name} are due"), async || Ok(distance(&api.get(&name).await?)))
                .await?;
        }
        Ok(())
    }

    async fn count(&self, plural: &str) -> anyhow::Result<usize> {
        let list = self.client.request(Method::GET, &format!("/api/v1/{plural}?limit=1"), None).await?;
        let rest = list["metadata"]["remainingItemCount"].as_u64().unwrap_or(0);
        Ok(list["items"].as_array().map_or(0, Vec::len) + usize::try_from(rest)?)
    }

    fn namespace(&self, application: usize) -> String {
        format!("team-{}", application % self.namespaces)
    }

    fn deployments_of(&self, application: usize) -> Api {
        self.client.api("apps", "v1", "deployments").namespace(&self.namespace(application))
    }

    fn deployment(&self, number: usize) -> Value {
        let (name, labels) = (format!("app-{number}"), json!({"app": format!("app-{number}")}));
        let variable =
            |key| json!({"name": format!("SETTING_{key}"), "value": format!("value-{number}-{key}")});
        let container = json!({"name": "main", "image": "registry.example/app:1", "ports": [{"containerPort": 80}],
            "env": (0..8).map(variable).collect::<Vec<_>>(),
            "resources": {"requests": {"cpu": "10m", "memory": "10Mi"}}});
        json!({"metadata": {"name": name}, "spec": {"replicas": self.replicas, "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": {"containers": [container]}}}})
    }
}

/// Asks for the first object with these fields.
fn first(fields: &str) -> ListOptions {
    ListOptions { field_selector: fields.to_owned(), limit: 1, ..ListOptions::default() }
}

fn definition(number: usize) -> Value {
    let (group, plural) = (format!("group{}.example.com", number / 20), format!("things{number}"));
    let fields = (0..20).map(|field| (format!("field{field}"), json!({"type": "string"})));
    let spec = json!({"type": "object", "properties": fields.collect::<serde_json::Map<_, _>>()});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({"metadata": {"name": format!("{plural}.{group}")}, "spec": {"group": group, "scope": "Namespaced",
        "names": {"plural": plural, "kind": format!("Thing{number}")},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}})
}

async fn create(api: Api, object: Value) -> anyhow::Result<()> {
    Ok(api.create_unread(&object).await?)
}

/// Waits until `left` is 0.
async fn until_none(what: &str, left: impl AsyncFn() -> anyhow::Result<usize>) -> anyhow::Result<()> {
    let (mut least, mut since) = (usize::MAX, Instant::now());
    loop {
        match left().await? {
            0 => return Ok(()),
            left if left < least => (least, since) = (left, Instant::now()),
            left => ensure!(
                since.elapsed() < STALLED_AFTER,
                "{left} {what} after {STALLED_AFTER:?} without progress"
            ),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
