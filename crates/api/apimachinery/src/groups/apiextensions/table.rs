//! The columns of CustomResourceDefinitions from 1.37 on.

use crate::Value;
use crate::printer::{self, Column, NAME, NAME_AND_CREATED_AT, boolean, cells, column, wide};
use crate::strategy::erased::Table;
use crate::views::View;
use crate::views::apiextensionsv1::{
    ConditionStatus, CustomResourceDefinition, CustomResourceDefinitionConditionType,
};

const COLUMNS: &[Column<'static>] = &[
    NAME,
    column("Scope", "Cluster or Namespaced."),
    column("Versions", "The versions that are served."),
    NAME_AND_CREATED_AT[1],
    wide("Group", "The API group."),
    wide("Kind", "The kind of the objects."),
    wide("ShortNames", "The short names of the resource."),
    Column { priority: 1, ..boolean("Established", "Whether the resource is served.") },
];

pub(crate) const DETAILED_TABLE: Table = (COLUMNS, row);

fn row(definition: &Value) -> Vec<Value> {
    let definition = CustomResourceDefinition::of(definition);
    let spec = definition.spec();
    let served = spec.versions().iter().filter(|version| version.served());
    let mut versions: Vec<String> = served
        .map(|each| format!("{}{}", each.name(), if each.storage() { "(storage)" } else { "" }))
        .collect();
    versions.sort();
    cells![
        definition.metadata().name(),
        spec.scope(),
        versions.join(","),
        definition.metadata().creation_timestamp(),
        spec.group(),
        spec.names().kind(),
        printer::join(spec.names().short_names(), ","),
        definition
            .status()
            .conditions()
            .iter()
            .any(|each| each.type_enum() == CustomResourceDefinitionConditionType::Established
                && each.status_enum() == ConditionStatus::True),
    ]
}
