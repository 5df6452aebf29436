//! CSIStorageCapacity.

use crate::checks::labels;
use crate::groups::core::pod::warnings::deprecated_label;
use crate::printer::{Column, Now};
use crate::strategy::{Options, Strategy, UpdateWarnings};
use crate::views::storagev1::{CSIStorageCapacity, CSIStorageCapacityAt};
use crate::{Value, names, printer};

pub(crate) struct CSIStorageCapacityStrategy;

impl<'a> Strategy<'a> for CSIStorageCapacityStrategy {
    type Object = CSIStorageCapacity<'a>;

    const OPTIONS: Options = Options { update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = printer::NAME_AND_CREATED_AT;

    fn validate(capacity: CSIStorageCapacityAt<'_>, _old: Option<CSIStorageCapacity<'_>>) {
        labels::selector(capacity.node_topology());
        capacity.storage_class_name().format_even_empty(names::dns1123_subdomain);
        capacity.capacity().amount_not_negative();
    }

    fn validate_update(capacity: CSIStorageCapacityAt<'_>, old: CSIStorageCapacity<'_>) {
        capacity.node_topology().require_unchanged(old.node_topology());
        capacity.storage_class_name().require_unchanged(old.storage_class_name());
    }

    fn warnings(capacity: CSIStorageCapacityAt<'_>) {
        let nodes = capacity.node_topology();
        for key in nodes.match_expressions().iter().map(|requirement| requirement.key()) {
            if let Some(why) = deprecated_label(key.text()) {
                key.warn(format!("{} is {why}", key.text()));
            }
        }
        for (label, at) in nodes.match_labels().members() {
            if let Some(why) = deprecated_label(label) {
                at.warn(why);
            }
        }
    }

    fn cells(capacity: CSIStorageCapacity<'_>, _now: Now) -> Vec<Value> {
        printer::name_and_created_at(capacity)
    }
}
