//! PodNodeSelector: adds the node selector of a namespace to its pods, and restricts their own selectors.
//!
//! Texts are upstream's (`plugin/pkg/admission/podnodeselector`).

use std::collections::BTreeMap;

use apimachinery::status::{Status, quote};
use apimachinery::views::corev1::{Pod, PodMut};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta, names};
use storage::resources::{NAMESPACES, PODS};

use super::ConfigError;
use crate::Attributes;
use crate::configuration::only_fields;

const NODE_SELECTOR: &str = "scheduler.alpha.kubernetes.io/node-selector";
const CLUSTER_DEFAULT: &str = "clusterDefaultNodeSelector";

type Labels = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
pub enum SelectorError {
    #[error("invalid selector: [{}]", .0.replace('=', " "))]
    NotAPair(String),
    #[error("{path}: Invalid value: {}: {}", quote(.text), .details.join("; "))]
    InvalidLabel { path: String, text: String, details: Vec<String> },
}

/// The labels that pods may select, by namespace, and the default selector.
#[derive(Default)]
pub(crate) struct NodeSelectors(BTreeMap<String, Labels>);

impl NodeSelectors {
    pub(crate) fn new(configuration: Option<&Value>) -> Result<NodeSelectors, ConfigError> {
        let Some(configuration) = configuration else { return Ok(NodeSelectors::default()) };
        only_fields(configuration, &["podNodeSelectorPluginConfig"])?;
        let selectors = configuration["podNodeSelectorPluginConfig"].as_object().into_iter().flatten();
        let selectors = selectors
            .map(|(name, selector)| Ok((name.clone(), labels(selector.as_str().unwrap_or_default())?)));
        selectors.collect::<Result<_, ConfigError>>().map(NodeSelectors)
    }

    pub(crate) async fn admit(&self, attributes: &Attributes<'_>, pod: &mut Value) -> Result<(), Status> {
        if !attributes.creates(PODS) || !Pod::of(pod).spec().is_set() {
            return Ok(());
        }
        let wanted = self.of_namespace(attributes, pod).await?;
        if !wanted.is_empty() {
            let own = Pod::of(pod).spec().node_selector().iter();
            let merged =
                wanted.iter().map(|(key, value)| (key.as_str(), value.as_str())).chain(own).collect();
            PodMut::of(pod).spec().node_selector().set_json(merged);
        }
        self.check(attributes, pod).await
    }

    pub(crate) async fn check(&self, attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
        if !attributes.creates(PODS) {
            return Ok(());
        }
        self.of_namespace(attributes, pod).await?;
        let Some(allowed) = self.0.get(attributes.namespace).filter(|allowed| !allowed.is_empty()) else {
            return Ok(());
        };
        let mut own = Pod::of(pod).spec().node_selector().iter();
        let is_allowed = own.all(|(key, value)| allowed.get(key).is_some_and(|allowed| value == allowed));
        require(is_allowed, pod, "pod node label selector labels conflict with its namespace whitelist")
    }

    /// The node selector of the namespace, if it does not conflict with the pod's.
    async fn of_namespace(&self, attributes: &Attributes<'_>, pod: &Value) -> Result<Labels, Status> {
        let namespace = attributes.look_up(NAMESPACES, attributes.namespace).await?;
        let annotation =
            namespace.as_ref().and_then(|namespace| meta::of(namespace.value()).annotation(NODE_SELECTOR));
        let wanted = match annotation {
            Some(selector) => labels(selector).map_err(|error| Status::unforeseen(error.to_string()))?,
            None => self.0.get(CLUSTER_DEFAULT).cloned().unwrap_or_default(),
        };
        let own = Pod::of(pod).spec().node_selector();
        let agrees = wanted.iter().all(|(key, value)| own.get(key).is_none_or(|own| own == value));
        require(agrees, pod, "pod node label selector conflicts with its namespace node label selector")?;
        Ok(wanted)
    }
}

/// Unlike other plugins, this one does not name a pod by its `generateName`.
fn require(is_allowed: bool, pod: &Value, why: &str) -> Result<(), Status> {
    if is_allowed { Ok(()) } else { Err(Status::forbidden(PODS.into(), meta::of(pod).name(), why)) }
}

/// `a=b,c=d`
fn labels(selector: &str) -> Result<Labels, SelectorError> {
    let mut labels = Labels::new();
    for part in selector.split(',').filter(|_| !selector.is_empty()) {
        let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
        let (key, value) = pair.ok_or_else(|| SelectorError::NotAPair(part.to_owned()))?;
        let (key, value) = (key.trim(), value.trim());
        for (path, text, details) in [
            ("<nil>".to_owned(), key, names::qualified_name(key)),
            (format!("[{key}]"), value, names::label_value(value)),
        ] {
            if !details.is_empty() {
                return Err(SelectorError::InvalidLabel { path, text: text.to_owned(), details });
            }
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_selector_is_a_list_of_labels() {
        let pairs = |selector: &str| labels(selector).map(|labels| labels.into_iter().collect::<Vec<_>>());
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(pairs("b=c, a/d=").unwrap(), [pair("a/d", ""), pair("b", "c")]);
        assert_eq!(pairs("").unwrap(), []);
        for selector in ["a", "a=b=c", "-=b", "a=/"] {
            assert!(labels(selector).is_err(), "{selector}");
        }
    }
}
