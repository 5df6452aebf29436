//! Adds tolerations: the default ones, those that the namespace configures, and those for extended resources.
//!
//! Plugins: DefaultTolerationSeconds, PodTolerationRestriction, ExtendedResourceToleration. Source: upstream
//! plugin/pkg/admission/{defaulttolerationseconds,podtolerationrestriction,extendedresourcetoleration}.

pub(super) mod coverage;

use std::collections::BTreeSet;

use apimachinery::schema::Schema;
use apimachinery::status::Status;
use apimachinery::views::corev1::{Pod, PodMut};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, defaults, json, meta, quota};
use serde_json::json;
use storage::resources::{NAMESPACES, PODS};

use super::ConfigError;
use super::node_taint::NOT_READY;
use crate::configuration::{check_type, only_fields};
use crate::{Attributes, Operation};

const VERSIONS: &[&str] = &["podtolerationrestriction.admission.k8s.io/v1alpha1"];
const DEFAULT: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const ALLOWED: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";

/// Defaults for namespaces without configuration.
#[derive(Default)]
pub(crate) struct Restriction {
    default: Vec<Value>,
    allowed: Vec<Value>,
}

impl Restriction {
    pub(crate) fn new(configuration: Option<&Value>) -> Result<Restriction, ConfigError> {
        let Some(configuration) = configuration else { return Ok(Restriction::default()) };
        check_type(configuration, VERSIONS, &["Configuration"])?;
        only_fields(configuration, &["apiVersion", "kind", "default", "whitelist"])?;
        let list = |field: &str| configuration[field].as_array().cloned().unwrap_or_default();
        Ok(Restriction { default: list("default"), allowed: list("whitelist") })
    }

    pub(crate) async fn admit(&self, attributes: &Attributes<'_>, pod: &mut Value) -> Result<(), Status> {
        if !attributes.creates_or_updates(PODS) || !Pod::of(pod).spec().is_set() {
            return Ok(());
        }
        let mut added = Vec::new();
        if attributes.operation == Operation::Create {
            let own = of_namespace(attributes, DEFAULT).await?;
            added = own.unwrap_or_else(|| self.default.clone());
        }
        if defaults::qos_class(Pod::of(pod).spec().json()) != "BestEffort" {
            added.push(json!({"key": MEMORY_PRESSURE, "operator": "Exists", "effect": "NoSchedule"}));
        }
        if !added.is_empty() {
            coverage::merge(&mut PodMut::of(pod).spec(), &added);
        }
        self.check(attributes, pod).await
    }

    pub(crate) async fn check(&self, attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
        let tolerations = Pod::of(pod).spec().tolerations().as_slice();
        if !attributes.creates_or_updates(PODS) || tolerations.is_empty() {
            return Ok(());
        }
        let own = of_namespace(attributes, ALLOWED).await?;
        let (allowed, whose) = match &own {
            Some(own) => (own, "namespace"),
            None => (&self.allowed, "cluster"),
        };
        if allowed.is_empty() || coverage::covers_all(allowed, tolerations) {
            return Ok(());
        }
        Err(Status::unforeseen(format!(
            "pod tolerations (possibly merged with namespace default tolerations) conflict with its {whose} whitelist"
        )))
    }
}

/// `None`: the namespace has no configuration.
async fn of_namespace(attributes: &Attributes<'_>, annotation: &str) -> Result<Option<Vec<Value>>, Status> {
    let found = attributes.look_up(NAMESPACES, attributes.namespace).await?;
    let text = found.as_ref().and_then(|namespace| meta::of(namespace.value()).annotation(annotation));
    match text {
        None => Ok(None),
        Some("") => Ok(Some(Vec::new())),
        Some(text) => parse(text).map(Some).map_err(Status::unforeseen),
    }
}

/// The error has the text of Go's JSON decoder.
fn parse(text: &str) -> Result<Vec<Value>, String> {
    let mut tolerations = match json::decode(text.as_bytes()).map_err(|error| error.to_string())?.0 {
        Value::Null => Vec::new(),
        Value::Array(tolerations) => tolerations,
        other => return Err(json::cannot_unmarshal(&other, "[]v1.Toleration")),
    };
    for toleration in &mut tolerations {
        json::prune(Schema::builtin(), "core.v1.Toleration", toleration)
            .map_err(|error| error.to_string())?;
    }
    Ok(tolerations)
}

/// By default, a pod tolerates a node that is not ready or unreachable for a limited time.
pub(crate) fn add_default_tolerations(attributes: &Attributes<'_>, pod: &mut Value) {
    if !attributes.creates_or_updates(PODS) || !Pod::of(pod).spec().is_set() {
        return;
    }
    let config = &attributes.environment.config;
    for (key, seconds) in
        [(NOT_READY, config.not_ready_toleration_s), (UNREACHABLE, config.unreachable_toleration_s)]
    {
        let is_tolerated = Pod::of(pod).spec().tolerations().iter().any(|toleration| {
            (toleration.key() == key || toleration.key().is_empty())
                && matches!(toleration.effect(), "NoExecute" | "")
        });
        if !is_tolerated {
            let toleration = json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds});
            PodMut::of(pod).spec().tolerations().push(toleration);
        }
    }
}

/// Nodes with extended resources have taints with their names. Pods that request such a resource tolerate its taint.
pub(crate) fn tolerate_extended_resources(attributes: &Attributes<'_>, pod: &mut Value) {
    if !attributes.creates_or_updates(PODS) {
        return;
    }
    let spec = Pod::of(pod).spec();
    let containers = spec.containers().iter().chain(spec.init_containers());
    let names = containers.flat_map(|container| container.resources().requests().keys());
    let names: BTreeSet<String> = names.filter(|name| quota::is_extended(name)).map(str::to_owned).collect();
    if names.is_empty() {
        return;
    }
    let (mut pod, mut missing) = (PodMut::of(pod), names.clone());
    let mut spec = pod.spec();
    for mut toleration in spec.tolerations().items() {
        let own = toleration.view();
        if names.contains(own.key())
            && (own.operator(), own.value(), own.effect()) == ("Exists", "", "NoSchedule")
        {
            missing.remove(own.key());
            toleration.toleration_seconds().remove();
        }
    }
    for name in missing {
        spec.tolerations().push(json!({"key": name, "operator": "Exists", "effect": "NoSchedule"}));
    }
}
