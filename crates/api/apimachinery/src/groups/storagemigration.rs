//! The group `storagemigration.k8s.io`. A StorageVersionMigration asks that all objects of a resource be written again.

use crate::checks::conditions;
use crate::printer::{Column, NAME, Now, cells, column};
use crate::strategy::{MetadataField, Status, Strategy, Subresource};
use crate::views::metav1::ConditionStatus;
use crate::views::storagemigrationv1::{StorageVersionMigration, StorageVersionMigrationAt};
use crate::{Value, names};

const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";

pub(crate) struct StorageVersionMigrationStrategy;

impl<'a> Strategy<'a> for StorageVersionMigrationStrategy {
    type Object = StorageVersionMigration<'a>;

    const COLUMNS: &'static [Column<'static>] = &[
        Column { format: "", ..NAME },
        column("Resource", "The resource that is migrated."),
        column("Status", "The state of the migration."),
    ];

    fn validate(migration: StorageVersionMigrationAt<'_>, _old: Option<StorageVersionMigration<'_>>) {
        let target = migration.spec().resource();
        target.resource().require("resource is required to be set");
        let of_plural = names::dns1035_label(target.resource().text());
        let of_group = names::dns1123_subdomain(target.group().text());
        for (name, reasons) in [(target.resource(), of_plural), (target.group(), of_group)] {
            if !name.is_empty() && !reasons.is_empty() {
                name.invalid(reasons.join(","));
            }
        }
    }

    fn validate_update(migration: StorageVersionMigrationAt<'_>, old: StorageVersionMigration<'_>) {
        migration.spec().require_unchanged(old.spec());
    }

    fn cells(migration: StorageVersionMigration<'_>, _now: Now) -> Vec<Value> {
        let target = migration.spec().resource();
        let resource = match target.group() {
            "" => target.resource().to_owned(),
            group => format!("{}.{group}", target.resource()),
        };
        let holding =
            migration.status().conditions().iter().filter(|each| each.status_enum() == ConditionStatus::True);
        let state =
            holding.map(|each| each.type_()).rfind(|each| ["Running", FAILED, SUCCEEDED].contains(each));
        cells![migration.metadata().name(), resource, state.unwrap_or("Unknown")]
    }
}

impl Subresource<'_, Status> for StorageVersionMigrationStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(migration: StorageVersionMigrationAt<'_>, old: StorageVersionMigration<'_>) {
        let (version, all) = (migration.status().resource_version(), migration.status().conditions());
        let text = version.text();
        if text.starts_with('0') || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            version.invalid(format!("resource version is not well formed: {text}"));
        }
        conditions::standard(all);
        if !["", text].contains(&old.status().resource_version()) {
            version.invalid_as(text, "field is immutable");
        }
        let new = migration.view();
        if holds(new, SUCCEEDED) && holds(new, FAILED) {
            all.invalid("Both success and failed conditions cannot be true at the same time");
        }
        for (type_, noun) in [(SUCCEEDED, "Success"), (FAILED, FAILED)] {
            if holds(old, type_) && !holds(new, type_) {
                all.invalid(format!("{noun} condition cannot be set to false once it is true"));
            }
        }
    }
}

fn holds(migration: StorageVersionMigration<'_>, type_: &str) -> bool {
    let found = migration.status().conditions().iter().find(|each| each.type_() == type_);
    found.is_some_and(|condition| condition.status_enum() == ConditionStatus::True)
}
