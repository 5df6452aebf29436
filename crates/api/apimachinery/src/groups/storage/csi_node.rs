//! CSINode.

use std::collections::{BTreeMap, BTreeSet};

use crate::groups::core::volume;
use crate::printer::{AGE, Column, NAME, Now, cells, integer};
use crate::strategy::{MetadataField, Options, Status, Strategy, Subresource};
use crate::views::View;
use crate::views::storagev1::{CSINode, CSINodeAt};
use crate::{Value, names};

pub(crate) struct CSINodeStrategy;

impl<'a> Strategy<'a> for CSINodeStrategy {
    type Object = CSINode<'a>;

    const OPTIONS: Options = Options { returns_deleted_object: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        integer("Drivers", "Drivers indicates the number of CSI drivers registered on the node"),
        AGE,
    ];

    fn validate(node: CSINodeAt<'_>, _old: Option<CSINode<'_>>) {
        let mut seen = BTreeSet::new();
        let spec = node.spec();
        for driver in spec.drivers() {
            let (name, id) = (driver.name(), driver.node_id());
            volume::driver_name(&name);
            id.require("");
            if id.len() > 256 {
                id.invalid("must be 256 characters or less");
            }
            driver.allocatable().count().not_negative();
            if !seen.insert(name.text()) {
                name.duplicate();
            }
            let mut keys = BTreeSet::new();
            for key in driver.topology_keys().texts() {
                if key.is_empty() {
                    driver.required("");
                }
                if !keys.insert(key) {
                    driver.duplicate_as(key);
                }
                driver.format_of(key, names::qualified_name);
            }
        }
    }

    /// Of a driver, only the number of volumes that it supports on the node may change.
    fn validate_update(node: CSINodeAt<'_>, old: CSINode<'_>) {
        let drivers = node.spec().drivers();
        let by_name: BTreeMap<_, _> =
            old.spec().drivers().iter().map(|known| (known.name(), known)).collect();
        let may_recount = node.gates().is_on("MutableCSINodeAllocatableCount");
        for driver in drivers.view() {
            let Some(known) = by_name.get(driver.name()) else { continue };
            if known.node_id() != driver.node_id()
                || !known.topology_keys().is_same(driver.topology_keys())
                || !(may_recount || known.allocatable().is_same(driver.allocatable()))
            {
                drivers.invalid_as(driver.json().clone(), "field is immutable");
            }
        }
    }

    fn cells(node: CSINode<'_>, now: Now) -> Vec<Value> {
        cells![node.metadata().name(), node.spec().drivers().len(), now.age(node)]
    }
}

/// From 1.37 on. The gate CSIVolumeHealth removes the only field.
impl Subresource<'_, Status> for CSINodeStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(node: CSINodeAt<'_>, _old: CSINode<'_>) {
        let mut seen = BTreeSet::new();
        for driver in node.status().storage_health() {
            if !seen.insert(driver.name().text()) {
                driver.duplicate_as(driver.name().text());
            }
            volume::driver_name(&driver.name());
        }
    }
}
