//! WRK: Deployments and a StatefulSet whose size and template change all the time while members are disturbed.
//!
//! Invariants of correct controllers: once the cluster has healed, exactly the wanted pods run, all of the last
//! template; before that there are never many more. Whether each pod got one node is checked with all others
//! (placement.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use apimachinery::meta;
use kubeclient::{Api, Client, ListOptions, Patch};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::api::clients::{ApiAccess, NAMESPACE, kind};
use crate::api::history::{Change, Facts, Node};
use crate::api::truth::Truth;
use crate::workload::{PAUSE_AFTER_ERROR, Shared};

/// Simulated nodes, which the members bring. Other pods do not tolerate their taint.
pub const NODES: u16 = 2;
const TAINT: &str = "rollouts";
const WORKLOADS: [(&str, &str); 3] =
    [("deployments", "web"), ("deployments", "batch"), ("statefulsets", "db")];
const REPLICAS_MAX: u64 = 6;
/// A rollout has a quarter more pods. Sets that were just made smaller still have theirs, so twice as many may live
/// at a time; controllers that create pods without counting reach more at once.
const LIVING_MAX: usize = 20;
/// The mark of a template.
const MARK: &str = "rollout";

/// The simulated nodes as the checker of placements knows them.
pub fn nodes() -> Vec<Node> {
    let node = |number| Node {
        name: format!("node-{number}"),
        cpu_m: 8_000,
        pods: 110,
        disk: None,
        cordoned: false,
    };
    (1..=NODES).map(node).collect()
}

fn workload(plural: &str, name: &str) -> Value {
    let mut object = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": {
            "replicas": 2,
            "selector": { "matchLabels": { "app": name } },
            "template": {
                "metadata": { "labels": { "app": name }, "annotations": { MARK: "0" } },
                "spec": {
                    "nodeSelector": { "kubernetes.io/os": "linux" },
                    "tolerations": [{ "key": TAINT, "operator": "Exists" }],
                    "containers": [{
                        "name": "main", "image": "nothing", "resources": { "requests": { "cpu": "50m" } },
                    }],
                },
            },
        },
    });
    if plural == "statefulsets" {
        object["kind"] = json!("StatefulSet");
        object["spec"]["serviceName"] = json!(name);
    }
    object
}

fn api(client: &Client, plural: &str) -> Api {
    client.api("apps", "v1", plural).namespace(NAMESPACE)
}

/// Keeps the simulated nodes for the workloads, and creates these.
pub async fn prepare_workloads(client: &Client, within: Duration) -> Result<()> {
    let deadline = Instant::now() + within;
    let taint = Patch::Merge(json!({ "spec": { "taints": [{ "key": TAINT, "effect": "NoSchedule" }] } }));
    for node in nodes() {
        while let Err(error) = client.api("", "v1", "nodes").patch(&node.name, &taint).await {
            if Instant::now() > deadline {
                bail!("the simulated node {} did not come: {error}", node.name);
            }
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
    for (plural, name) in WORKLOADS {
        while let Err(error) = api(client, plural).create(&workload(plural, name)).await {
            if error.is_already_exists() {
                break;
            }
            if Instant::now() > deadline {
                bail!("cannot create {plural} {name}: {error}");
            }
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
    Ok(())
}

/// Scales and rolls the workloads through all members. Returns the number of acknowledged changes.
pub async fn roll(servers: Vec<ApiAccess>, seed: u64, shared: Arc<Shared>) -> Result<usize> {
    let clients = servers.iter().map(ApiAccess::admin).collect::<Result<Vec<Client>>>()?;
    let mut random = StdRng::seed_from_u64(seed);
    let (mut done, mut mark) = (0, 0);
    while !shared.stopped() {
        let client = &clients[random.random_range(0..clients.len())];
        let (plural, name) = WORKLOADS[random.random_range(0..WORKLOADS.len())];
        let spec = if random.random_bool(0.6) {
            json!({ "replicas": random.random_range(1..=REPLICAS_MAX) })
        } else {
            mark += 1;
            json!({ "template": { "metadata": { "annotations": { MARK: mark.to_string() } } } })
        };
        match api(client, plural).patch(name, &Patch::Merge(json!({ "spec": spec }))).await {
            Ok(_) => done += 1,
            Err(_) => tokio::time::sleep(PAUSE_AFTER_ERROR).await,
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(200..1_200))).await;
    }
    Ok(done)
}

/// Waits until every workload has the pods that it wants.
pub async fn settle(server: &ApiAccess, within: Duration) -> Result<()> {
    let (client, deadline) = (server.admin()?, Instant::now() + within);
    for (plural, name) in WORKLOADS {
        loop {
            let wanted = api(&client, plural).get(name).await;
            let options = ListOptions { label_selector: format!("app={name}"), ..ListOptions::default() };
            let pods = kind(&client, "pods").list(&options).await;
            let why = match (&wanted, &pods) {
                (Ok(wanted), Ok(pods)) => match difference(wanted, &pods.items) {
                    None => break,
                    Some(why) => why,
                },
                (Err(error), _) | (_, Err(error)) => error.to_string(),
            };
            if Instant::now() > deadline {
                bail!("{plural} {name} is not right {within:?} after the last fault: {why}");
            }
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
    Ok(())
}

/// What is wrong with the pods of a workload.
pub fn difference(wanted: &Value, pods: &[Value]) -> Option<String> {
    let replicas = wanted["spec"]["replicas"].as_u64().unwrap_or(1);
    if pods.len() as u64 != replicas {
        return Some(format!("{} pods instead of {replicas}", pods.len()));
    }
    let mark = &wanted["spec"]["template"]["metadata"]["annotations"][MARK];
    for pod in pods {
        let (meta, name) = (meta::of(pod), meta::of(pod).name());
        let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        let mut ready = conditions.filter(|known| known["type"] == "Ready" && known["status"] == "True");
        if meta.deletion_timestamp().is_some() {
            return Some(format!("{name} is being deleted"));
        } else if meta.annotation(MARK) != mark.as_str() {
            return Some(format!("{name} has template {:?} instead of {mark}", meta.annotation(MARK)));
        } else if !pod["spec"]["nodeName"].is_string() || ready.next().is_none() {
            return Some(format!("{name} does not run"));
        }
    }
    if wanted["kind"] == "StatefulSet" {
        let found: BTreeSet<String> = pods.iter().map(|pod| meta::of(pod).name().to_owned()).collect();
        let right = (0..replicas).map(|ordinal| format!("{}-{ordinal}", meta::of(wanted).name())).collect();
        return (found != right).then(|| format!("its pods are {found:?}"));
    }
    None
}

/// No workload ever has many more pods than it may want. Returns the number of its pods.
pub fn check(truth: &Truth) -> Result<usize, String> {
    let mut living: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (change, object) in truth.changes() {
        let owner = WORKLOADS
            .iter()
            .find(|(_, name)| object.name.strip_prefix(name).is_some_and(|rest| rest.starts_with('-')));
        let (Some((_, owner)), Facts::Pod { deleting, phase, .. }) = (owner, &object.facts) else { continue };
        seen.insert(object.uid.as_str());
        let pods = living.entry(owner).or_default();
        let lives = *change != Change::Deleted && !deleting && phase != "Failed";
        if lives {
            pods.insert(&object.uid)
        } else {
            pods.remove(object.uid.as_str())
        };
        if pods.len() > LIVING_MAX {
            return Err(format!("{owner} has {} pods at version {}", pods.len(), object.version));
        }
    }
    Ok(seen.len())
}
