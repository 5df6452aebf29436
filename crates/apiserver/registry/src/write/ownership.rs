//! Records the owners of fields in `metadata.managedFields`.
//!
//! A manager owns fields in the version of its request, whatever the stored version is.
//! Not here: computing ownership (apimachinery), the apply request (endpoints).

use apimachinery::kinds::{from_storage, to_storage};
use apimachinery::patch::apply::{self, Versions};
use apimachinery::rest::scale;
use apimachinery::{Value, managed_fields, meta};
use storage::ownership::of_write;
use storage::webhooks::Webhooks;

use crate::Write;

impl Write<'_> {
    /// This write in the form that the computation of ownership needs.
    pub fn ownership<'a>(&'a self, api_version: &'a str) -> apply::Write<'a> {
        of_write(self.resource, api_version, self.subresource, &self.manager)
    }

    /// Calls `compute` with the versions of the kind. With a conversion webhook, this must happen inside of
    /// `Conversions::complete`.
    pub fn with_versions<T>(&self, compute: impl FnOnce(Versions<'_>) -> T) -> T {
        compute(Versions::of(self.resource, &|object, to| self.conversions.get(object, to)))
    }

    /// Like `record_update`, where no manager can have another version: for a creation, whose `old` is null, or for a
    /// kind with one version. Both objects are in the client's version.
    pub fn record(&self, old: &Value, new: &mut Value) {
        if !self.applies {
            let defaults = self.empty_fields.lock().take_defaults(new);
            self.convert_there_and_back(new);
            apply::record_update(self.ownership(&self.resource.api_version()), old, new);
            defaults.put_back(new);
        }
        self.forget_empty_lists(new);
    }

    /// Records in `new` which fields this write changes. Both objects are in the client's version.
    pub async fn record_update(&self, webhooks: &Webhooks, old: &Value, new: &mut Value) {
        if !self.applies {
            let defaults = self.empty_fields.lock().take_defaults(new);
            self.record_across_versions(webhooks, old, new).await;
            defaults.put_back(new);
        }
        self.forget_empty_lists(new);
    }

    async fn record_across_versions(&self, webhooks: &Webhooks, old: &Value, new: &mut Value) {
        self.convert_there_and_back(new);
        // A Scale contains only the owner of the replicas; without one it has no managed fields.
        let tracked = self.subresource != "scale"
            || self.with_versions(|versions| {
                apply::replicas_are_owned(versions, old, &scale::replicas_path(self.resource))
            });
        if !tracked {
            meta::of_mut(new).set("managedFields", meta::of(old).field("managedFields").cloned());
            return;
        }
        let api_version = self.resource.api_version();
        let record = || {
            self.with_versions(|versions| {
                apply::record_update_across(self.ownership(&api_version), versions, old, new)
            })
            .map_err(|error| error.to_status())
        };
        if let Err(status) = self.conversions.complete(webhooks, self.resource, record).await {
            // As upstream, the write goes on.
            tracing::warn!(error = %status.message, "failed to convert an object for its field managers");
            apply::record_update(self.ownership(&api_version), old, new);
        }
    }

    /// An empty list that the client has sent can have an owner, but a built-in kind stores it as null.
    fn forget_empty_lists(&self, new: &mut Value) {
        if self.resource.custom.is_none() && has_empty_list(new) {
            let fields = managed_fields::take(new);
            // Cannot fail, because the object has been read before.
            _ = self.resource.read(new);
            managed_fields::put_back(new, fields);
        }
    }

    fn convert_there_and_back(&self, new: &mut Value) {
        if self.resource.options().is_owned_as_converted {
            let fields = managed_fields::take(new);
            *new = from_storage(self.resource, to_storage(self.resource, new.take()));
            managed_fields::put_back(new, fields);
        }
    }
}

fn has_empty_list(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty() || items.iter().any(has_empty_list),
        Value::Object(members) => members.values().any(has_empty_list),
        _ => false,
    }
}
