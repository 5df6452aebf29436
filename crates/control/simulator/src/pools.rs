//! Pools: groups of equal simulated nodes, described in a file.
//!
//! Invariant: after `apply`, the nodes that a file has made are those of this file. A node whose description has not
//! changed is not touched.

use std::collections::{BTreeMap, BTreeSet};

use apimachinery::quantity::Quantity;
use apimachinery::status::aggregate;
use apimachinery::views::corev1::{Node, NodeMut};
use apimachinery::{Value, meta, validate, yaml};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use kubeclient::{Client, DeleteOptions, Error};
use reconciler::prelude::*;
use rehearsal::nodes::{POOL, SIMULATED};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::addresses::Addresses;
use crate::nodes::{self, NODES_MAX, REQUESTS_AT_ONCE};

/// The annotation with the description from which a node was made.
const DESCRIPTION: &str = "simulation.binnacle.dev/made-from";
const ZONE: &str = "topology.kubernetes.io/zone";
const GPU: &str = "nvidia.com/gpu";

#[derive(Clone, Debug)]
pub struct Pools(Vec<Pool>);

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pool {
    name: String,
    count: u32,
    cpu: Option<Value>,
    memory: Option<Value>,
    pods: Option<Value>,
    gpus: Option<Value>,
    #[serde(default)]
    resources: BTreeMap<String, Value>,
    #[serde(default)]
    zones: Vec<Value>,
    #[serde(default)]
    labels: BTreeMap<String, Value>,
    #[serde(default)]
    taints: Vec<Value>,
}

/// How one node differs from the usual one.
#[derive(Serialize)]
struct Description {
    labels: BTreeMap<String, String>,
    amounts: BTreeMap<String, String>,
    taints: Vec<Value>,
}

#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    #[error(transparent)]
    Yaml(#[from] yaml::DecodeError),
    #[error("expected `pools:` with a list of pools, each with name and count")]
    NoPools,
    #[error("{0}")]
    Duplicate(String),
    #[error("pool {pool}: {why}")]
    Invalid { pool: String, why: String },
    #[error("the pools have more than {NODES_MAX} nodes")]
    TooMany,
}

/// Labels and quantities are text, also where YAML reads a number or a boolean.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// `KEY=VALUE:EFFECT` as for `kubectl taint`, or a taint as in a Node.
fn taint(given: &Value) -> Value {
    let Some(given) = given.as_str() else { return given.clone() };
    let (pair, effect) = given.rsplit_once(':').unwrap_or((given, ""));
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    json!({"key": key, "value": value, "effect": effect})
}

impl Description {
    fn text(&self) -> String {
        json!(self).to_string()
    }
}

impl Pool {
    fn node_name(&self, number: u32) -> String {
        format!("{}-{number}", self.name)
    }

    /// The nodes go to the zones in turn.
    fn describe(&self, number: u32) -> Description {
        let zone =
            (number as usize - 1).checked_rem(self.zones.len()).map(|index| (ZONE, &self.zones[index]));
        let labels = self.labels.iter().map(|(key, value)| (key.as_str(), value)).chain(zone);
        let named = [("cpu", &self.cpu), ("memory", &self.memory), ("pods", &self.pods), (GPU, &self.gpus)];
        let named = named.into_iter().filter_map(|(name, amount)| Some((name, amount.as_ref()?)));
        let amounts = self.resources.iter().map(|(name, amount)| (name.as_str(), amount)).chain(named);
        let as_text = |(key, value): (&str, &Value)| (key.to_owned(), text(value));
        Description {
            labels: labels.map(as_text).chain([(POOL.to_owned(), self.name.clone())]).collect(),
            amounts: amounts.map(as_text).collect(),
            taints: self.taints.iter().map(taint).collect(),
        }
    }

    fn node(&self, number: u32, addresses: &Addresses) -> Value {
        let (mut node, description) =
            (nodes::new_node(&self.node_name(number), addresses, nodes::now()), self.describe(number));
        let mut meta = meta::of_mut(&mut node);
        meta.set_annotation(SIMULATED, "true").set_annotation(DESCRIPTION, &description.text());
        for (key, value) in &description.labels {
            meta.set_label(key, value);
        }
        let mut new = NodeMut::of(&mut node);
        for (name, amount) in &description.amounts {
            new.status().capacity().insert(name, amount.as_str());
            new.status().allocatable().insert(name, amount.as_str());
        }
        new.spec().taints().set_json(description.taints.into());
        node
    }

    /// Checks the last node of each zone as the API server would.
    fn check(&self) -> Result<(), PoolError> {
        let invalid = |why: String| PoolError::Invalid { pool: self.name.clone(), why };
        if self.name == "node" {
            return Err(invalid(
                "the names node-1, node-2 and so on are for the nodes of --nodes".to_owned(),
            ));
        }
        for (name, amount) in self.describe(1).amounts {
            Quantity::parse(&amount)
                .map_err(|_| invalid(format!("{name}: {amount:?} is no quantity such as 8, 500m or 32Gi")))?;
        }
        let Some(resource) = apimachinery::kinds::find("", "v1", "nodes") else { return Ok(()) };
        for number in (self.count.max(1)..).take(self.zones.len().max(1)) {
            let mut node = self.node(number, &Addresses { own: Vec::new(), of_pods: Vec::new() });
            let unknown = resource.read(&mut node).map_err(|error| invalid(error.to_string()))?;
            let errors = validate::create(resource, &node);
            if let Some(why) = unknown.into_iter().next().or((!errors.is_empty()).then(|| aggregate(&errors)))
            {
                return Err(invalid(why));
            }
        }
        Ok(())
    }
}

impl Pools {
    /// From YAML or JSON.
    pub fn read(file: &[u8]) -> Result<Pools, PoolError> {
        let (file, duplicates) = yaml::decode(file)?;
        if let Some(duplicate) = duplicates.into_iter().next() {
            return Err(PoolError::Duplicate(duplicate));
        }
        let listed =
            file["pools"].as_array().filter(|_| file.as_object().is_some_and(|file| file.len() == 1));
        let (mut pools, mut names, mut total) = (Vec::new(), BTreeSet::new(), 0_u32);
        for (index, given) in listed.ok_or(PoolError::NoPools)?.iter().enumerate() {
            let name = given["name"].as_str().map_or_else(|| (index + 1).to_string(), str::to_owned);
            let invalid = |why: String| PoolError::Invalid { pool: name.clone(), why };
            let pool = Pool::deserialize(given).map_err(|error| invalid(error.to_string()))?;
            if !names.insert(name.clone()) {
                return Err(invalid("another pool has this name".to_owned()));
            }
            total = total
                .checked_add(pool.count)
                .filter(|total| *total <= NODES_MAX)
                .ok_or(PoolError::TooMany)?;
            pool.check()?;
            pools.push(pool);
        }
        Ok(Pools(pools))
    }

    /// Creates, replaces and deletes nodes. `numbered` is the number of the nodes `node-N`, whose addresses stay free.
    pub async fn apply(&self, client: &Client, numbered: u32) -> Result<(), Error> {
        let made_from = |node: Node<'_>| node.meta().annotation(DESCRIPTION).map(str::to_owned);
        let (mut allocator, mut existing) = nodes::survey(client, numbered, made_from).await?;
        let mut missing = Vec::new();
        for pool in &self.0 {
            for number in 1..=pool.count {
                let name = pool.node_name(number);
                let is_outdated = |made_from: &String| *made_from != pool.describe(number).text();
                match existing.get(&name) {
                    Some(made_from) if !made_from.as_ref().is_some_and(is_outdated) => {
                        drop(existing.remove(&name))
                    }
                    _ => missing.push((pool, number)),
                }
            }
        }
        let (api, options) = (&Kind::Node.api(client), &DeleteOptions::default());
        let outdated = existing.into_iter().filter_map(|(name, made_from)| made_from.map(|_| Ok(name)));
        let delete = |name: String| async move { api.delete(&name, options).await.map(drop) };
        stream::iter(outdated).try_for_each_concurrent(REQUESTS_AT_ONCE, delete).await?;
        let nodes =
            stream::iter(missing).map(|(pool, number)| Ok(pool.node(number, &allocator.allocate(None))));
        nodes
            .try_for_each_concurrent(
                REQUESTS_AT_ONCE,
                |node| async move { nodes::register(client, &node).await },
            )
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_of_a_pool_have_its_size_and_go_to_its_zones_in_turn() {
        let file = "pools: [{name: gpu, count: 3, cpu: 1.5, gpus: 4, zones: [a, b], labels: {spot: true}, taints: ['gpu:NoSchedule']}]";
        let pool = &Pools::read(file.as_bytes()).unwrap().0[0];
        let node = pool.node(3, &Addresses { own: Vec::new(), of_pods: Vec::new() });
        let (node, amounts) = (Node::of(&node), &node["status"]["allocatable"]);
        assert_eq!([ZONE, POOL, "spot"].map(|key| node.meta().label(key).unwrap()), ["a", "gpu", "true"]);
        assert_eq!([&amounts["cpu"], &amounts[GPU], &amounts["memory"]], ["1.5", "4", "32Gi"]);
        assert_eq!(
            (node.meta().name(), node.spec().taints().first().unwrap().effect()),
            ("gpu-3", "NoSchedule")
        );
    }

    #[test]
    fn a_mistake_is_named() {
        for (file, error) in [
            ("- {name: a, count: 1}", "expected `pools:`"),
            ("pools: [{name: a}]", "pool a: missing field `count`"),
            ("pools: [{name: a, count: 1, cpus: 1}]", "pool a: unknown field `cpus`"),
            ("pools: [{name: a, count: 1, memory: 1GB}]", "pool a: memory: \"1GB\" is no quantity"),
            ("pools: [{name: a, count: 1, taints: [k=v]}]", "effect: Required value"),
            ("pools: [{name: a, count: 1, zones: [a, b c]}]", "Invalid value: \"b c\""),
            ("pools: [{name: A, count: 1}]", "metadata.name: Invalid value"),
            ("pools: [{name: a, count: 1}, {name: a, count: 1}]", "another pool has this name"),
            ("pools: [{name: a, count: 100001}]", "more than 100000 nodes"),
        ] {
            let found = Pools::read(file.as_bytes()).unwrap_err().to_string();
            assert!(found.contains(error), "{found}");
        }
    }
}
