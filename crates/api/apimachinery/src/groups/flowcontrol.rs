//! The group `flowcontrol.apiserver.k8s.io`: API priority and fairness.

mod flow_schema;
pub mod mandatory;
mod priority_level_configuration;

pub(crate) use flow_schema::FlowSchemaStrategy;
pub(crate) use priority_level_configuration::PriorityLevelConfigurationStrategy;

use std::collections::BTreeSet;

use crate::defaulter::Defaulter;
use crate::strategy::MetadataField;
use crate::views::flowcontrolv1::FlowSchemaConditionAt;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[flow_schema::DEFAULTS, priority_level_configuration::DEFAULTS];

/// What the status of both kinds cannot change.
const KEPT_METADATA: &[MetadataField] = &[
    MetadataField::GenerateName,
    MetadataField::Labels,
    MetadataField::Annotations,
    MetadataField::Finalizers,
    MetadataField::OwnerReferences,
];

/// Only the types are checked.
fn condition_types<'a>(conditions: impl Iterator<Item = FlowSchemaConditionAt<'a>>) {
    let mut seen = BTreeSet::new();
    for condition in conditions {
        let type_ = condition.type_();
        if !seen.insert(type_.text()) {
            type_.duplicate_as(type_.text());
        }
        type_.require("");
    }
}

#[cfg(test)]
mod tests;
