//! Publishes the CA of the API server as a ClusterTrustBundle, and deletes other bundles of that signer.
//!
//! Source: upstream's `clustertrustbundlepublisher`.

use apimachinery::version::Release;
use apimachinery::views::certificatesv1::{ClusterTrustBundle, ClusterTrustBundleMut};
use reconciler::prelude::*;
use ring::digest::{SHA256, digest};
use serde_json::json;

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// Of the digest of the certificates, in the name.
const HASH_BYTES: usize = 12;

pub(crate) struct TrustBundlePublisher {
    /// Without it, nothing is published.
    pub(crate) pem: Option<String>,
}

impl Controller for TrustBundlePublisher {
    fn name(&self) -> &'static str {
        "kube-apiserver-serving-clustertrustbundle-publisher-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::ClusterTrustBundle, Kind::Namespace]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        // The namespace that every cluster has causes the first plan.
        if change.kind == Kind::ClusterTrustBundle || change.meta().name() == "kube-system" {
            keys.push(Key::new("", SIGNER));
        }
    }

    fn plan(&self, context: &Context<'_>, _: &Key) -> Plan {
        let (cache, mut plan) = (context.cache, Plan::default());
        let Some(pem) = self.pem.as_deref().filter(|_| cache.release >= Release(37)) else { return plan };
        let hash = digest(&SHA256, pem.as_bytes());
        let hash: String = hash.as_ref()[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
        let name = format!("{}:{hash}", SIGNER.replace('/', ":"));
        match cache.get::<ClusterTrustBundle>("", &name) {
            None => {
                let bundle = json!({"apiVersion": Kind::ClusterTrustBundle.api_version(), "kind": "ClusterTrustBundle",
                    "metadata": {"name": name}, "spec": {"signerName": SIGNER, "trustBundle": pem}});
                plan.push(Action::create(Kind::ClusterTrustBundle, bundle));
            }
            Some(bundle) if bundle.spec().trust_bundle() != pem => {
                let mut changed = bundle.to_json();
                ClusterTrustBundleMut::of(&mut changed).spec().trust_bundle().set(pem);
                plan.push(Action::update(Kind::ClusterTrustBundle, changed));
            }
            Some(_) => {}
        }
        // The cache has only the bundles of this signer.
        let is_outdated =
            |bundle: &ClusterTrustBundle<'_>| bundle.meta().name() != name && !bundle.is_terminating();
        plan.actions.extend(cache.all().filter(is_outdated).map(Action::delete));
        plan
    }
}
