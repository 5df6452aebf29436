//! The removal of a pod from a deleted node lets the scheduler retry the pods that it has kept out of its zone.

use std::time::Duration;

use anyhow::Result;
use apiserver::User;
use histories::{on_virtual_time, start_servers};
use kubeclient::{Client, DeleteOptions, Patch, Transport};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

#[test]
fn a_pod_takes_the_zone_of_one_whose_node_is_gone() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || async {
        let stop = CancellationToken::new();
        let (_store, server) = start_servers(&stop).await?;
        let admin = server.local(User::new("admin", &["system:masters", "system:authenticated"]));
        let client = Client::new(Transport::local(admin), "test");
        tokio::spawn(scheduler::run(client.clone(), scheduler::Config::default(), stop));
        let (nodes, pods) =
            (client.api("", "v1", "nodes"), client.api("", "v1", "pods").namespace("default"));
        for name in ["lost", "left"] {
            let meta = json!({"name": name, "labels": {"zone": "a"}});
            nodes.create(&json!({"metadata": meta, "status": {"allocatable": {"pods": "10"}}})).await?;
            nodes.patch(name, &Patch::Merge(json!({"spec": {"taints": null}}))).await?;
        }
        for (name, node) in [("first", "lost"), ("second", "")] {
            let term = json!({"labelSelector": {"matchLabels": {"app": "db"}}, "topologyKey": "zone"});
            let spec = json!({"nodeName": node, "containers": [{"name": "a", "image": "a"}],
                "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
            pods.create(&json!({"metadata": {"name": name, "labels": {"app": "db"}}, "spec": spec})).await?;
        }
        // Both pauses together are shorter than the five minutes after which every waiting pod is tried.
        sleep(Duration::from_secs(30)).await;
        assert_eq!(pods.get("second").await?["status"]["conditions"][0]["reason"], "Unschedulable");

        let at_once = DeleteOptions { grace_period_s: Some(0), ..DeleteOptions::default() };
        nodes.delete("lost", &at_once).await?;
        sleep(Duration::from_secs(1)).await;
        pods.delete("first", &at_once).await?;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(pods.get("second").await?["spec"]["nodeName"], "left");
        Ok(())
    })
}
