//! Creates the service account `default` in every namespace, and the ConfigMap with the CA certificate with which pods
//! verify the API server.

use apimachinery::meta;
use apimachinery::views::corev1::{ConfigMapMut, Namespace, ServiceAccount};
use reconciler::object::RootCaConfigMap;
use reconciler::prelude::*;
use serde_json::json;

const ACCOUNT: &str = "default";
const ROOT_CA: &str = "kube-root-ca.crt";
const DESCRIPTION_KEY: &str = "kubernetes.io/description";
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters.";

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "serviceaccount-controller",
    watches: &[Kind::Namespace, Kind::ServiceAccount],
    affected,
    plan: plan_account,
};

pub(crate) struct RootCaPublisher {
    /// Without it, nothing is published.
    pub(crate) pem: Option<String>,
}

impl Controller for RootCaPublisher {
    fn name(&self) -> &'static str {
        "root-ca-certificate-publisher-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Namespace, Kind::RootCaConfigMap]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        affected(cache, change, keys);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        self.pem.as_ref().map(|pem| plan_root_certificate(pem, context, key)).unwrap_or_default()
    }
}

/// Keys are namespaces.
fn affected(_: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    let meta = change.meta();
    match change.kind {
        Kind::Namespace => keys.push(Key::new("", meta.name())),
        _ => keys.push(Key::new("", meta.namespace())),
    }
}

fn active_namespace<'a>(context: &Context<'a>, name: &str) -> Option<Namespace<'a>> {
    let namespace = context.cache.get::<Namespace>("", name)?;
    namespace.meta().deletion_timestamp().is_none().then_some(namespace)
}

fn plan_account(context: &Context<'_>, key: &Key) -> Plan {
    let known = context.cache.get::<ServiceAccount>(&key.name, ACCOUNT);
    if active_namespace(context, &key.name).is_none() || known.is_some() {
        return Plan::default();
    }
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": ACCOUNT, "namespace": *key.name}});
    Action::create(Kind::ServiceAccount, account).into()
}

fn plan_root_certificate(pem: &str, context: &Context<'_>, key: &Key) -> Plan {
    if active_namespace(context, &key.name).is_none() {
        return Plan::default();
    }
    let data = json!({"ca.crt": pem});
    let is_described = |known: RootCaConfigMap<'_>| {
        known.meta().annotation(DESCRIPTION_KEY).is_some_and(|text| !text.is_empty())
    };
    match context.cache.get::<RootCaConfigMap>(&key.name, ROOT_CA) {
        Some(known) if *known.data().json() == data && is_described(known) => Plan::default(),
        Some(known) => {
            let mut changed = known.to_json();
            ConfigMapMut::of(&mut changed).data().set_json(data);
            meta::of_mut(&mut changed).set_annotation(DESCRIPTION_KEY, DESCRIPTION);
            Action::update(Kind::RootCaConfigMap, changed).into()
        }
        None => {
            let metadata = json!({"name": ROOT_CA, "namespace": *key.name,
                                  "annotations": {DESCRIPTION_KEY: DESCRIPTION}});
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
            Action::create(Kind::RootCaConfigMap, map).into()
        }
    }
}
