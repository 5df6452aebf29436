//! Settings of the stores that hold some resources instead of the main one.

use std::sync::Arc;

use apimachinery::kinds::{self, Resource};

use crate::ConfigError;

/// Their writes are transactions together with other keys of the main store.
const INSEPARABLE: &[&str] = &["services", "ipaddresses", "customresourcedefinitions"];

/// A store for some built-in resources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreOverride {
    /// `GROUP/RESOURCE`, such as `/events` and `coordination.k8s.io/leases`.
    pub resources: Vec<String>,
    /// Client URLs; the TLS settings are those of the main store.
    pub servers: Vec<String>,
}

impl StoreOverride {
    pub fn stored_resources(&self) -> Result<Vec<&'static Arc<Resource>>, ConfigError> {
        let find = |name: &String| {
            let invalid = |why: &str| ConfigError::Value {
                flag: "etcd-servers-overrides",
                value: name.clone(),
                why: why.to_owned(),
            };
            StoreOverride::stored_resource(name).map_err(invalid)
        };
        self.resources.iter().map(find).collect()
    }

    /// The resource in whose form the objects of `GROUP/RESOURCE` are stored, or why they cannot have another store.
    pub fn stored_resource(name: &str) -> Result<&'static Arc<Resource>, &'static str> {
        let is_named =
            |resource: &&Arc<Resource>| name.split_once('/') == Some((&resource.group, &resource.plural));
        match kinds::Catalog::newest()
            .resources()
            .iter()
            .filter(|resource| resource.verbs.watch)
            .find(is_named)
        {
            None => Err("no built-in resource of this name is stored"),
            Some(resource) if INSEPARABLE.contains(&&*resource.plural) => {
                Err("the resource stays in --etcd-servers, because it is written in transactions with others")
            }
            Some(resource) => Ok(resource.stored()),
        }
    }
}
