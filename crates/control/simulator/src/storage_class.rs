//! The default StorageClass of a cluster with simulated nodes.
//!
//! Not here: creating its volumes (the PersistentVolume controller).

use reconciler::prelude::*;
use rehearsal::nodes::is_simulated;
use serde_json::json;

/// The provisioner of volumes that exist only in the API.
pub const PROVISIONER: &str = "simulation.binnacle.dev/volumes";
const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Creates a default class in a cluster that has none, so that claims without a class are bound. It runs with the
/// simulated nodes, because the role of the binder does not allow it.
pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "simulated-storage-class",
    watches: &[Kind::Node, Kind::StorageClass],
    affected: |_, change, keys| {
        if change.of().is_some_and(|node| is_simulated(node.latest) && !node.old.is_some_and(is_simulated)) {
            keys.push(Key::new("", ""));
        }
    },
    plan: |context, _| {
        if context.cache.count(Kind::StorageClass) > 0 {
            return Plan::default();
        }
        let class = json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": {"name": "standard", "annotations": {DEFAULT_CLASS: "true"}},
            "provisioner": PROVISIONER, "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate",
            "allowVolumeExpansion": true});
        Action::create(Kind::StorageClass, class).into()
    },
};
