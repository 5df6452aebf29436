//! CoreDNS, from the first node of `binnacle node` on. A cluster that has another Service `kube-dns` keeps that.

use std::sync::Arc;

use apimachinery::meta;
use kubeclient::{Client, Informer, InformerEvent, InformerOptions};
use machines::nodes;
use serde_json::Value;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{ANNOTATION, Manifest};
use crate::member::Plan;

const TEXT: &str = include_str!("dns.yaml");
/// In place of the time of a file, and before that of any. Raise it with each change of `TEXT`.
const VERSION: i64 = 1;

pub(super) struct Dns {
    client: Client,
    plan: watch::Receiver<Arc<Plan>>,
    /// Until the first node is seen.
    nodes: Option<Informer>,
    is_needed: bool,
}

impl Dns {
    pub(super) fn new(client: &Client, plan: watch::Receiver<Arc<Plan>>) -> Dns {
        Dns { client: client.clone(), plan, nodes: None, is_needed: false }
    }

    /// Returns only once. Cancel safe.
    pub(super) async fn becomes_needed(&mut self) {
        let may_have_nodes = |plan: &Plan| plan.parts.nodes.dns && plan.advertised.is_some();
        if !self.is_needed && may_have_nodes(&self.plan.borrow()) {
            let informer = self.nodes.get_or_insert_with(|| {
                let options =
                    InformerOptions { label_selector: nodes::LABEL.to_owned(), ..Default::default() };
                Informer::start(
                    self.client.api("", "v1", "nodes").metadata_only(),
                    options,
                    CancellationToken::new(),
                )
            });

            while let Some(event) = informer.next().await {
                if matches!(event, InformerEvent::Applied { .. }) {
                    self.nodes = None;
                    self.is_needed = true;
                    return;
                }
            }
        }
        std::future::pending().await
    }

    /// Without the objects that a user or a file has made.
    pub(super) async fn manifests(&self) -> Vec<Manifest> {
        if !self.is_needed {
            return Vec::new();
        }

        let address = nodes::dns_address(self.plan.borrow().service_ranges.all()[0]);
        let mut manifests = Vec::new();
        for object in objects(&address.to_string()) {
            match self.is_replaced(&object).await {
                Ok(false) => {
                    manifests.push(Manifest { source: "CoreDNS".to_owned(), time_ms: VERSION, object })
                }
                Ok(true) if meta::of(&object).kind() != "Service" => {}
                // After an error, the next pass looks again.
                Ok(true) | Err(_) => return Vec::new(),
            }
        }
        manifests
    }

    async fn is_replaced(&self, object: &Value) -> Result<bool, kubeclient::Error> {
        let meta = meta::of(object);
        let mut api = self.client.api_of(meta.api_version(), &format!("{}s", meta.kind().to_lowercase()));
        if !meta.namespace().is_empty() {
            api = api.namespace(meta.namespace());
        }

        let Some(live) = api.get_opt(meta.name()).await? else { return Ok(false) };
        let time = meta::of(&live)
            .annotation(ANNOTATION)
            .and_then(|text| text.split_once(' ')?.1.parse::<i64>().ok());
        Ok(time.is_none_or(|time| time > VERSION))
    }
}

fn objects(address: &str) -> Vec<Value> {
    let text =
        TEXT.replace("$ADDRESS", address).replace("$DOMAIN", nodes::DOMAIN).replace("$LABEL", nodes::LABEL);
    text.split("\n---\n").filter_map(|document| Some(yaml::decode(document.as_bytes()).ok()?.0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_document_is_an_object() {
        let objects = objects("fd00::a");
        let kinds: Vec<&str> = objects.iter().map(|object| meta::of(object).kind()).collect();
        assert_eq!(
            kinds,
            ["Service", "ServiceAccount", "ClusterRole", "ClusterRoleBinding", "ConfigMap", "DaemonSet"]
        );
        assert_eq!(objects[0]["spec"]["clusterIP"], "fd00::a");
    }
}
