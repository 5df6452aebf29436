//! What `explain` says about a change is what the cluster then does.

#![expect(clippy::unwrap_used, reason = "a test that fails")]

use std::collections::BTreeMap;

use kubeclient::{Api, Client, ListOptions, Patch};
use serde_json::{Value, json};

use crate::clusters::User;

/// The number of pods by workload and node; the node of a pending pod is empty.
type Places = BTreeMap<(String, String), usize>;

fn deployment(name: &str, replicas: u32, cpu: u32, nodes: &[&str]) -> Value {
    let on =
        |node: &&str| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    let required = json!({"nodeSelectorTerms": nodes.iter().map(on).collect::<Value>()});
    let first = json!([{"weight": 100, "preference": on(&nodes[0])}]);
    let affinity = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required,
        "preferredDuringSchedulingIgnoredDuringExecution": first}});
    let containers =
        json!([{"name": "c", "image": "c", "resources": {"requests": {"cpu": cpu.to_string()}}}]);
    // In place of the default constraints, which could outweigh the preference.
    let spread = json!([{"maxSkew": 1, "topologyKey": "none", "whenUnsatisfiable": "ScheduleAnyway"}]);
    let spec = json!({"affinity": affinity, "containers": containers, "topologySpreadConstraints": spread});
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": name}},
        "template": {"metadata": {"labels": {"app": name}}, "spec": spec}}})
}

fn api(client: &Client, group: &str, plural: &str) -> Api {
    client.api(group, "v1", plural).namespace("default")
}

async fn list(api: Api) -> Vec<Value> {
    api.list(&ListOptions::default()).await.unwrap().items
}

/// Changes `places` as a forecast says.
fn apply(places: &mut Places, forecast: &Value) {
    for pod in forecast["pods"].as_array().unwrap() {
        let app = pod["owner"].as_str().unwrap().strip_prefix("Deployment/").unwrap().to_owned();
        if let Some(from) = pod["from"].as_str() {
            *places.get_mut(&(app.clone(), from.to_owned())).unwrap() -= 1;
        }
        *places.entry((app, pod["to"].as_str().unwrap_or_default().to_owned())).or_default() += 1;
    }
    places.retain(|_, count| *count > 0);
}

/// Whether each pod is ready or was found unschedulable, in these places, and each budget has counted them.
async fn has_settled(client: &Client, expected: &Places) -> Result<(), String> {
    let (mut places, mut ready) = (Places::new(), BTreeMap::<String, u64>::new());
    for pod in list(api(client, "", "pods")).await {
        let conditions = pod["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let is_ready = conditions.iter().any(|it| it["type"] == "Ready" && it["status"] == "True");
        if !is_ready && !conditions.iter().any(|it| it["reason"] == "Unschedulable") {
            return Err(format!("{pod}"));
        }
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let app = text(&pod["metadata"]["labels"]["app"]);
        *ready.entry(app.clone()).or_default() += u64::from(is_ready);
        *places.entry((app, text(&pod["spec"]["nodeName"]))).or_default() += 1;
    }
    let budgets = list(api(client, "policy", "poddisruptionbudgets")).await;
    let has_counted = |it: &Value| {
        it["status"]["currentHealthy"].as_u64()
            == ready.get(it["metadata"]["name"].as_str().unwrap()).copied()
    };
    if places == *expected && budgets.iter().all(has_counted) { Ok(()) } else { Err(format!("{places:?}")) }
}

/// Tries to evict the pods of a node as `kubectl drain` does, and returns how many evictions were allowed.
async fn evict(client: &Client, node: &str) -> usize {
    let (pods, mut allowed) = (api(client, "", "pods"), 0);
    for pod in list(pods.clone()).await.iter().filter(|pod| pod["spec"]["nodeName"] == node) {
        let name = pod["metadata"]["name"].as_str().unwrap();
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
        allowed += usize::from(pods.create_subresource(name, "eviction", &eviction).await.is_ok());
    }
    allowed
}

async fn until_settled(client: &Client, expected: &Places, drained: &str) {
    let settled = harness::wait::until("the pods settle", async || {
        let Err(found) = has_settled(client, expected).await else { return Ok(()) };
        evict(client, drained).await;
        anyhow::bail!("expected {expected:?}, found {found}")
    });
    settled.await.unwrap();
}

#[tokio::test]
async fn workloads_and_a_drain_end_as_it_was_said() {
    let user = User::new();
    user.run("eval \"$(binnacle up --temporary --detach --nodes 3)\"; binnacle kubeconfig use");
    let client = user.client();
    let explain = |words: &str| {
        serde_json::from_str::<Value>(&user.run(&format!("binnacle explain --json {words}"))).unwrap()
    };
    // Nodes have 8 processors. Each workload has one other node, so that the order of evictions does not matter.
    let workloads = [
        deployment("web", 3, 1, &["node-1", "node-2"]),
        deployment("db", 4, 1, &["node-1", "node-3"]),
        deployment("batch", 2, 7, &["node-3"]),
    ];
    std::fs::write(user.path("all.yaml"), workloads.each_ref().map(yaml::encode).join("---\n")).unwrap();
    let mut places = Places::new();
    apply(&mut places, &explain("-f all.yaml"));
    assert_eq!(
        list(api(&client, "apps", "deployments")).await.len() + list(api(&client, "", "pods")).await.len(),
        0
    );
    for workload in &workloads {
        api(&client, "apps", "deployments").create(workload).await.unwrap();
        let name = &workload["metadata"]["name"];
        let spec = json!({"maxUnavailable": 1, "selector": {"matchLabels": {"app": name}}});
        let budget = json!({"metadata": {"name": name}, "spec": spec});
        api(&client, "policy", "poddisruptionbudgets").create(&budget).await.unwrap();
    }
    until_settled(&client, &places, "no node").await;
    let again = explain("-f all.yaml");
    assert!(again["pods"].as_array().unwrap().iter().all(|pod| pod["from"] == pod["to"]), "{again}");

    let forecast = explain("drain node-1");
    let mut fates: Vec<&str> =
        forecast["pods"].as_array().unwrap().iter().map(|pod| pod["fate"].as_str().unwrap()).collect();
    fates.sort_unstable();
    assert_eq!(fates, ["blocked", "blocked", "moves", "moves", "moves", "moves", "pending"]);
    let cordon = Patch::Merge(json!({"spec": {"unschedulable": true}}));
    client.api("", "v1", "nodes").patch("node-1", &cordon).await.unwrap();
    // The scheduler has seen the cordon once it has refused the node to a pod.
    api(&client, "apps", "deployments").create(&deployment("probe", 1, 0, &["node-1"])).await.unwrap();
    places.insert(("probe".to_owned(), String::new()), 1);
    until_settled(&client, &places, "no node").await;
    apply(&mut places, &forecast);
    until_settled(&client, &places, "node-1").await;
    assert_eq!(evict(&client, "node-1").await, 0);
}

#[tokio::test]
async fn admission_and_quotas_count_for_each_new_pod() {
    let user = User::new();
    user.run("eval \"$(binnacle up --temporary --detach)\"; binnacle kubeconfig use");
    let client = user.client();
    let limits = json!({"limits": [{"type": "Container", "defaultRequest": {"memory": "10Gi"}}]});
    api(&client, "", "limitranges")
        .create(&json!({"metadata": {"name": "l"}, "spec": limits}))
        .await
        .unwrap();
    let quota = json!({"metadata": {"name": "few"}, "spec": {"hard": {"pods": "5"}}});
    api(&client, "", "resourcequotas").create(&quota).await.unwrap();
    std::fs::write(user.path("web.json"), deployment("web", 1, 1, &["node-1"]).to_string()).unwrap();
    let first = "2 pods would be refused, 2 would stay pending, 3 would start\n";
    let said = crate::wait_for("the quota has its status", || {
        Some(user.run("binnacle explain -f web.json --replicas 7")).filter(|said| said.starts_with(first))
    });
    for part in ["exceeded quota: few, requested: pods=1", "the pod wants 10Gi memory, 2Gi of 32Gi are free"]
    {
        assert!(said.contains(part), "{said}");
    }
}
