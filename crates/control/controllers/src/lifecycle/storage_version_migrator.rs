//! StorageVersionMigrations: writes every object of a resource again, unchanged. The API server then stores it in
//! today's version, and encrypts it with today's key.
//!
//! Invariants: one migration of a resource runs at a time, the oldest first. A definition loses its former
//! `storedVersions` only after a migration has succeeded during which it has not changed. Source of conditions and
//! texts: upstream's `pkg/controller/storageversionmigrator`.

use std::time::Duration;

use apimachinery::views::apiextensionsv1::{ConditionStatus, CustomResourceDefinition};
use apimachinery::views::metav1::{Condition, ConditionMut};
use apimachinery::views::storagemigrationv1::{StorageVersionMigration, StorageVersionMigrationMut};
use apimachinery::{Value, meta};
use futures_util::{StreamExt as _, stream};
use kubeclient::{Api, ApiResource, Client, Error, ListOptions, Patch};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "storage-version-migrator-controller",
    watches: &[Kind::StorageVersionMigration],
    affected: |cache, change, keys| {
        let Some(changed) = change.of::<StorageVersionMigration>() else { return };
        keys.extend(of_same_resource(cache, changed.latest).map(|migration| migration.key()));
    },
    plan,
};

const RUNNING: &str = "Running";
const RUNNING_REASON: &str = "MigrationRunning";
const RUNNING_TEXT: &str = "The migration is running";
const COMPLETED_TEXT: &str = "Migration completed";
/// The condition of a CustomResourceDefinition.
const MIGRATING: &str = "StorageMigrating";
const VERBS: [&str; 3] = ["update", "patch", "list"];
/// How long after its creation a migration waits for its resource, and how often it looks.
const DISCOVERY_WAIT_S: i64 = 60;
const DISCOVERY_PAUSE: Duration = Duration::from_secs(2);
const PAGE_ITEMS: u32 = 500;
const PATCHES_AT_ONCE: usize = 8;

fn of_same_resource<'a>(
    cache: &'a Cache,
    migration: StorageVersionMigration<'a>,
) -> impl Iterator<Item = StorageVersionMigration<'a>> {
    let resource = migration.spec().resource();
    cache.all::<StorageVersionMigration>().filter(move |other| other.spec().resource().is_same(resource))
}

fn has_ended(migration: StorageVersionMigration<'_>) -> bool {
    migration.is_true("Succeeded") || migration.is_true("Failed")
}

fn is_next(cache: &Cache, migration: StorageVersionMigration<'_>) -> bool {
    let waiting = of_same_resource(cache, migration).filter(|other| !has_ended(*other));
    let oldest = waiting.min_by_key(|other| (other.meta().creation_timestamp(), other.meta().name()));
    oldest.is_some_and(|oldest| oldest.is(migration))
        && !of_same_resource(cache, migration).any(|other| other.is_true(RUNNING))
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let Some(known) = context.cache.get::<StorageVersionMigration>("", &key.name) else {
        return Plan::default();
    };
    let (object, now) = (known.to_json(), context.now);
    let with = move |client| Migration { client, object, now };
    let step = match (known.is_true(RUNNING), has_ended(known)) {
        (true, true) => Action::live("end migration", |client| with(client).end()),
        (true, false) => Action::live("migrate", |client| with(client).run()),
        (false, false) if is_next(context.cache, known) => {
            Action::live("begin migration", |client| with(client).begin())
        }
        (false, _) => return Plan::default(),
    };
    step.into()
}

/// Each step ends with a write of the status, whose change causes the next one.
struct Migration {
    client: Client,
    object: Value,
    now: Now,
}

/// An object to write again.
struct Listed {
    key: Key,
    version: String,
}

impl Migration {
    fn view(&self) -> StorageVersionMigration<'_> {
        View::of(&self.object)
    }

    fn set(&mut self, kind: &str, status: &str, reason: &str, message: &str) {
        let mut known = self.view().copy_conditions();
        conditions::set(&mut known, conditions::condition(kind, status, reason, message, self.now));
        StorageVersionMigrationMut::of(&mut self.object).status().conditions().set_json(known.into());
    }

    async fn write(self) -> Result<After, Error> {
        match Kind::StorageVersionMigration.api(&self.client).update_status(&self.object).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(After::Change),
        }
    }

    async fn fail(mut self, message: &str) -> Result<After, Error> {
        self.set("Failed", "True", "StorageVersionMigrationFailed", message);
        self.write().await
    }

    async fn begin(mut self) -> Result<After, Error> {
        if let Some(definition) = self.definition().await? {
            let message = format!("Migration {} is running", self.view().meta().name());
            self.mark(&definition, ("True", RUNNING_REASON, &message), None).await?;
        }
        self.set(RUNNING, "True", RUNNING_REASON, RUNNING_TEXT);
        self.write().await
    }

    async fn run(mut self) -> Result<After, Error> {
        let served = self.client.served().await?;
        let wanted = self.view().spec().resource();
        let versions = served.resources.iter();
        let versions =
            versions.filter(|known| known.group == wanted.group() && known.plural == wanted.resource());
        let Some(resource) = versions.min_by_key(|known| !known.preferred) else {
            let created_s = self.view().object_meta().creation_timestamp().unix_s().unwrap_or(0);
            return match self.now.wall_s < created_s + DISCOVERY_WAIT_S {
                true => Ok(After::Time(DISCOVERY_PAUSE)),
                false => self.fail("resource does not exist in discovery").await,
            };
        };
        let ApiResource { group, version, plural, .. } = resource;
        if !VERBS.iter().all(|verb| resource.has(verb)) {
            let (name, verbs) = (format!("{group}/{version}, Resource={plural}"), VERBS.join(" "));
            return self
                .fail(&format!("resource {name:?} does not support discovery operations: [{verbs}]"))
                .await;
        }
        let api = self.client.api(group, version, plural).metadata_only();
        if self.view().status().resource_version().is_empty() {
            let first = api.list(&ListOptions { limit: 1, ..ListOptions::default() }).await?;
            StorageVersionMigrationMut::of(&mut self.object)
                .status()
                .resource_version()
                .set(first.resource_version);
            return self.write().await;
        }
        self.migrate(&api, resource).await
    }

    async fn migrate(mut self, api: &Api, resource: &ApiResource) -> Result<After, Error> {
        let mut objects = list(api).await?;
        let total = objects.len();
        // Later versions were written after the migration began.
        let number = |version: &str| version.parse::<u64>().ok();
        let began = number(self.view().status().resource_version()).unwrap_or(u64::MAX);
        objects.retain(|object| number(&object.version).is_none_or(|version| version <= began));
        let Err((left, error)) = write_again(api, resource, objects).await else {
            self.set("Succeeded", "True", "StorageVersionMigrationSucceeded", COMPLETED_TEXT);
            return self.write().await;
        };
        if !error.is_transient() {
            return (self.fail(&format!(
                "{left}/{total} not yet migrated. migration encountered unhandled error: {error}"
            )))
            .await;
        }
        let message =
            format!("{RUNNING_TEXT}, {left}/{total} objects not yet migrated; transient error: {error}");
        self.set(RUNNING, "True", RUNNING_REASON, &message);
        self.write().await.and(Err(error))
    }

    async fn end(mut self) -> Result<After, Error> {
        if let Some(object) = self.definition().await? {
            let definition = CustomResourceDefinition::of(&object);
            let marked = definition.status().conditions().iter().find(|known| known.type_() == MIGRATING);
            let is_unchanged = marked
                .is_some_and(|marked| marked.observed_generation() == definition.metadata().generation());
            let stored = definition.spec().versions().iter().find(|version| version.storage());
            let (reason, rest, stored) = match (self.view().is_true("Succeeded"), is_unchanged) {
                (true, true) => {
                    ("MigrationSucceeded", "succeeded and the stored versions have been updated", stored)
                }
                (true, false) => (
                    "MigrationSucceeded",
                    "succeeded but the stored versions have not been updated due to a generation mismatch",
                    None,
                ),
                (false, _) => ("MigrationFailed", "failed", None),
            };
            // A repeated step must not take its own mark for that of the beginning.
            if marked.is_some_and(|marked| marked.status_enum() == ConditionStatus::True) {
                let message = format!("The migration has {rest}");
                self.mark(&object, ("False", reason, &message), stored.map(|version| version.name())).await?;
            }
        }
        self.set(RUNNING, "False", "MigrationCompleted", COMPLETED_TEXT);
        self.write().await
    }

    fn definitions(&self) -> Api {
        self.client.api("apiextensions.k8s.io", "v1", "customresourcedefinitions")
    }

    /// `None` for a built-in resource.
    async fn definition(&self) -> Result<Option<Value>, Error> {
        let resource = self.view().spec().resource();
        self.definitions().get_opt(&format!("{}.{}", resource.resource(), resource.group())).await
    }

    /// Sets the definition's condition, with status, reason and message, and perhaps its only stored version.
    async fn mark(
        &self,
        definition: &Value,
        (status, reason, message): (&str, &str, &str),
        stored: Option<&str>,
    ) -> Result<(), Error> {
        let definition = CustomResourceDefinition::of(definition);
        let mut condition = conditions::condition(MIGRATING, status, reason, message, self.now);
        ConditionMut::of(&mut condition).observed_generation().set(definition.metadata().generation());
        let mut known = definition.status().conditions().as_slice().to_vec();
        known.retain(|known| Condition::of(known).type_() != MIGRATING);
        known.push(condition);
        let status = match stored {
            Some(version) => json!({"conditions": known, "storedVersions": [version]}),
            None => json!({"conditions": known}),
        };
        let patch = json!({"metadata": {"resourceVersion": definition.metadata().resource_version()}, "status": status});
        self.definitions().patch_status(definition.metadata().name(), &Patch::Merge(patch)).await.map(drop)
    }
}

/// All pages first, because the writes may take longer than a continue token lasts.
async fn list(api: &Api) -> Result<Vec<Listed>, Error> {
    let (mut listed, mut options) = (Vec::new(), ListOptions { limit: PAGE_ITEMS, ..ListOptions::default() });
    loop {
        let page = api.list(&options).await?;
        let of_item =
            |item| Listed { key: Key::of(item), version: meta::of(item).resource_version().to_owned() };
        listed.extend(page.items.iter().map(of_item));
        let Some(token) = page.continue_token else { return Ok(listed) };
        options.continue_token = token;
    }
}

/// The error comes with the number of objects that are left.
async fn write_again(api: &Api, resource: &ApiResource, objects: Vec<Listed>) -> Result<(), (usize, Error)> {
    let mut left = objects.len();
    let write = |Listed { key, version }| {
        let patch = json!({"apiVersion": resource.api_version(), "kind": resource.kind,
            "metadata": {"resourceVersion": version}});
        let api = if resource.namespaced { api.namespace(&key.namespace) } else { api.clone() };
        async move { api.patch(&key.name, &Patch::Merge(patch)).await }
    };
    let mut results = stream::iter(objects).map(write).buffered(PATCHES_AT_ONCE);
    while let Some(result) = results.next().await {
        match result {
            // Otherwise another client has written or deleted the object, which has the same effect.
            Err(error) if !error.is_conflict() && !error.is_not_found() => return Err((left, error)),
            _ => left -= 1,
        }
    }
    Ok(())
}
