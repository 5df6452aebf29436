//! CustomResourceDefinition.
//!
//! Its validation compiles CEL rules and can take seconds, so the API server calls it apart from these steps, on a
//! thread of its own (structural/definition.rs).

use serde_json::json;

use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{Column, NAME_AND_CREATED_AT, Now};
use crate::status::quote;
use crate::strategy::{Context, Options, Status, Strategy, Subresource};
use crate::structural::definition::compound_set_items;
use crate::structural::definition::unknown_formats;
use crate::views::apiextensionsv1::{
    ConditionStatus, CustomResourceDefinition, CustomResourceDefinitionAt,
    CustomResourceDefinitionConditionType, CustomResourceDefinitionMut, CustomResourceDefinitionStatusMut,
};
use crate::views::{View, ViewMut};
use crate::{Value, printer, structural, time};

/// Holds a definition until its objects are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut definition: CustomResourceDefinitionMut<'_>| {
    structural::definition::complete(definition.place().object())
}];

pub(crate) struct CustomResourceDefinitionStrategy;

impl<'a> Strategy<'a> for CustomResourceDefinitionStrategy {
    type Object = CustomResourceDefinition<'a>;

    const OPTIONS: Options = Options {
        deletion_sets_only_timestamp: true,
        deletion_finalizer: Some(CLEANUP_FINALIZER),
        has_plain_finalizers: true,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = NAME_AND_CREATED_AT;

    fn initial_status(definition: CustomResourceDefinition<'_>, status: &mut Value) {
        if let Some(version) = storage_version(definition) {
            CustomResourceDefinitionStatusMut::of(status).stored_versions().set_json(json!([version]));
        }
    }

    fn validate(_new: CustomResourceDefinitionAt<'_>, _old: Option<CustomResourceDefinition<'_>>) {}

    /// The status lists every version in which objects may be stored.
    fn prepare_update(
        mut definition: CustomResourceDefinitionMut<'_>,
        _old: CustomResourceDefinition<'_>,
        _context: &Context<'_>,
    ) {
        let Some(version) = storage_version(definition.view()).map(Value::from) else { return };
        if !definition.view().status().stored_versions().as_slice().contains(&version) {
            definition.status().stored_versions().push(version);
        }
    }

    fn validate_update(_new: CustomResourceDefinitionAt<'_>, _old: CustomResourceDefinition<'_>) {}

    fn create_warnings(new: CustomResourceDefinitionAt<'_>) {
        warn_of_schemas(new, &Value::Null);
    }

    fn update_warnings(new: CustomResourceDefinitionAt<'_>, old: CustomResourceDefinition<'_>) {
        warn_of_schemas(new, old.json());
    }

    fn cells(definition: CustomResourceDefinition<'_>, _now: Now) -> Vec<Value> {
        printer::name_and_created_at(definition)
    }

    fn prepare_delete(mut definition: CustomResourceDefinitionMut<'_>, now_s: i64) {
        let conditions = definition.view().status().conditions();
        let index = conditions.iter().position(|condition| {
            condition.type_enum() == CustomResourceDefinitionConditionType::Terminating
        });
        let known = index
            .and_then(|index| conditions.get(index))
            .filter(|known| known.status_enum() == ConditionStatus::True);
        let since = known.map_or_else(
            || time::format_s(now_s).into(),
            |known| known.last_transition_time().json().clone(),
        );
        let condition = json!({
            "type": "Terminating", "status": "True", "lastTransitionTime": since, "reason": "InstanceDeletionPending",
            "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon",
        });
        match index {
            Some(index) => definition.status().conditions().into_vec()[index] = condition,
            None => drop(definition.status().conditions().push(condition)),
        }
    }
}

impl Subresource<'_, Status> for CustomResourceDefinitionStrategy {
    fn validate(_new: CustomResourceDefinitionAt<'_>, _old: CustomResourceDefinition<'_>) {}
}

fn warn_of_schemas(new: CustomResourceDefinitionAt<'_>, old: &Value) {
    for format in unknown_formats(new.json()).difference(&unknown_formats(old)) {
        new.warn(format!("unrecognized format {}", quote(format)));
    }
    if new.is_since(37) {
        for type_ in compound_set_items(new.json()).difference(&compound_set_items(old)) {
            new.warn(format!(
                "x-kubernetes-list-type: set for items of type {type_:?} is not supported by server-side apply or CEL \
                 validation rules"
            ));
        }
    }
}

pub(crate) fn storage_version(definition: CustomResourceDefinition<'_>) -> Option<&str> {
    definition.spec().versions().iter().find(|version| version.storage()).map(|version| version.name())
}
