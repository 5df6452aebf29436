//! An autoscaler measures the pods of the target that it names now, unless another one selects them too.

use std::time::Duration;

use anyhow::Result;
use apiserver::User;
use histories::{on_virtual_time, start_servers};
use kubeclient::{Client, Patch, Transport, Value};
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::start_controllers;

#[test]
fn an_autoscaler_follows_its_target() -> Result<()> {
    on_virtual_time(1_800_000_000, 1, || async {
        let stop = CancellationToken::new();
        let (_store, server) = start_servers(&stop).await?;
        let admin = server.local(User::new("admin", &["system:masters", "system:authenticated"]));
        let client = Client::new(Transport::local(admin), "test");
        start_controllers("horizontal-pod-autoscaler-controller", client.clone(), stop).await?;
        create_target(&client, "small", "1Mi").await?;
        create_target(&client, "large", "5Mi").await?;

        let scalers = client.api("autoscaling", "v2", "horizontalpodautoscalers").namespace("default");
        let target = json!({"type": "AverageValue", "averageValue": "10Mi"});
        let spec = json!({"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "small"},
            "maxReplicas": 3, "metrics": [{"type": "Resource", "resource": {"name": "memory", "target": target}}]});
        // Less than a period, so an evaluation with the wrong pods would still show.
        let seen = async |name: &str| -> Result<[Value; 2]> {
            sleep(Duration::from_secs(2)).await;
            let status = &scalers.get(name).await?["status"];
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let active = conditions.find(|condition| condition["type"] == "ScalingActive");
            let used = &status["currentMetrics"][0]["resource"]["current"]["averageValue"];
            Ok([active.map_or(Value::Null, |active| active["reason"].clone()), used.clone()])
        };
        scalers.create(&json!({"metadata": {"name": "first"}, "spec": spec})).await?;
        assert_eq!(seen("first").await?, ["ValidMetricFound", "1Mi"]);
        scalers.create(&json!({"metadata": {"name": "second"}, "spec": spec})).await?;
        assert_eq!(seen("second").await?[0], "AmbiguousSelector");
        scalers
            .patch("second", &Patch::Merge(json!({"spec": {"scaleTargetRef": {"name": "large"}}})))
            .await?;
        assert_eq!(seen("second").await?, ["ValidMetricFound", "5Mi"]);
        Ok(())
    })
}

/// A ReplicaSet with one running pod.
async fn create_target(client: &Client, name: &str, memory: &str) -> Result<()> {
    let labels = json!({"app": name});
    let meta =
        json!({"name": name, "labels": labels, "annotations": {"simulation.binnacle.dev/memory": memory}});
    let pod = json!({"metadata": meta, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    let set =
        json!({"metadata": {"name": name}, "spec": {"selector": {"matchLabels": labels}, "template": pod}});
    client.api("apps", "v1", "replicasets").namespace("default").create(&set).await?;
    let pods = client.api("", "v1", "pods").namespace("default");
    let mut pod = pods.create(&pod).await?;
    pod["status"]["phase"] = json!("Running");
    pods.update_status(&pod).await?;
    Ok(())
}
