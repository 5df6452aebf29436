//! How claims and volumes of plugins that were built into Kubernetes name the CSI driver that serves them.

use apimachinery::{Value, meta};
pub(super) use placement::migration::{driver_of, of_volume};
use reconciler::prelude::*;

/// What the names of built-in plugins begin with.
pub(super) const BUILT_IN: &str = "kubernetes.io/";
/// The annotation of claims and volumes that names the driver.
pub(super) const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";

/// The claim or volume with the driver of its provisioner in [`MIGRATED_TO`]; `None` if that is correct.
pub(super) fn annotated<'a>(object: impl Object<'a>, provisioner: &str) -> Option<Value> {
    let driver = driver_of(provisioner);
    if object.meta().annotation(MIGRATED_TO).unwrap_or_default() == driver.unwrap_or_default() {
        return None;
    }
    let mut changed = object.to_json();
    match driver {
        Some(driver) => _ = meta::of_mut(&mut changed).set_annotation(MIGRATED_TO, driver),
        None => _ = meta::of_mut(&mut changed).remove_annotation(MIGRATED_TO),
    }
    Some(changed)
}
