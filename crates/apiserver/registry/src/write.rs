//! A write: who makes it, to which resource, and with which options.

mod ownership;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use apimachinery::gates::Gates;
use apimachinery::json::RemovedFields;
use apimachinery::kinds::Resource;
use apimachinery::rest::{Caller, Context};
use apimachinery::status::{FieldError, Status};
use apimachinery::views::View;
use apimachinery::views::metav1::PartialObjectMetadata;
use apimachinery::{Value, meta};
use apirequest::options::WriteOptions;
use apirequest::{User, now_s};
use parking_lot::Mutex;
use storage::conversion::Conversions;
use storage::ownership::SERVER_MANAGER;
use storage::{group_kind, item};
use tokio::time::Instant;

/// For writes without a waiting client.
pub(crate) const SERVER_TIMEOUT: Duration = Duration::from_secs(30);

/// A write with its author, object and options.
pub struct Write<'a> {
    pub caller: &'a User,
    /// The version used by the client; `stored()` is the stored one.
    pub resource: &'a Arc<Resource>,
    pub namespace: &'a str,
    pub subresource: &'a str,
    pub options: WriteOptions,
    /// The manager that will own the written fields.
    pub manager: String,
    /// Whether the value is an applied configuration that includes its field owners.
    pub applies: bool,
    /// Whether the request names a collection. Admission then gets no name for its items.
    pub is_of_collection: bool,
    pub conversions: Conversions,
    /// The lists and maps that the client has sent empty. Each attempt of a patch sets them anew.
    pub empty_fields: Mutex<RemovedFields>,
    pub deadline: Instant,
    /// The audit record for warnings and annotations; `None` for writes without a request.
    pub notes: Option<&'a audit::Context>,
}

impl<'a> Write<'a> {
    /// A write by the server itself.
    pub fn by_server(
        caller: &'a User,
        resource: &'a Arc<Resource>,
        namespace: &'a str,
        subresource: &'a str,
    ) -> Write<'a> {
        Write {
            caller,
            resource,
            namespace,
            subresource,
            options: WriteOptions::default(),
            manager: SERVER_MANAGER.to_owned(),
            applies: false,
            is_of_collection: false,
            conversions: Conversions::default(),
            empty_fields: Mutex::default(),
            deadline: Instant::now() + SERVER_TIMEOUT,
            notes: None,
        }
    }
}

impl Write<'_> {
    pub fn stored(&self) -> &Arc<Resource> {
        self.resource.stored()
    }

    /// The resource with the effective settings, because versions of a custom kind can differ.
    pub fn ruled_by(&self) -> &Arc<Resource> {
        if self.resource.custom.is_some() { self.resource } else { self.stored() }
    }

    /// Whether the server itself writes. Some restrictions apply only to clients: the server's endpoints may have
    /// loopback addresses.
    pub fn is_own(&self) -> bool {
        self.caller.is_server
    }

    /// The object with the empty fields that validation may refuse; `None` if it has none.
    pub(crate) fn with_empty_fields(&self, gates: &Gates, new: &Value, old: Option<&Value>) -> Option<Value> {
        let mut sent = self.empty_fields.lock().restored(new)?;
        crate::disabled_fields::drop_disabled(gates, self.stored(), &mut sent, old);
        Some(sent)
    }

    /// The refusal of an invalid object.
    pub(crate) fn invalid(&self, name: &str, mut errors: Vec<FieldError>) -> Status {
        self.empty_fields.lock().quote_in(&mut errors);
        Status::invalid(group_kind(self.stored()), name, &errors)
    }

    /// Sends warnings to the client, if there is one.
    pub(crate) fn warn(&self, warnings: impl FnOnce() -> Vec<String>) {
        if let Some(notes) = self.notes {
            warnings().into_iter().for_each(|warning| notes.warn(warning));
        }
    }

    /// Keeps the first of equal owner references, and warns of the others.
    pub(crate) fn drop_repeated_owners(&self, object: &mut Value, stage: Stage) {
        let owners = PartialObjectMetadata::of(object).metadata().owner_references();
        if owners.len() < 2 {
            return;
        }
        let mut seen = HashSet::new();
        let (kept, repeated): (Vec<_>, Vec<_>) = owners.iter().partition(|owner| {
            let flags = (owner.controller(), owner.block_owner_deletion());
            seen.insert((owner.api_version(), owner.kind(), owner.name(), owner.uid(), flags))
        });
        if repeated.is_empty() {
            return;
        }
        let when = if stage == Stage::Admitted { " after mutating admission happens" } else { "" };
        let uids = repeated.iter().map(|owner| owner.uid()).collect::<Vec<_>>().join(", ");
        self.warn(|| {
            vec![format!(
                ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in \
                 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) \
                 observed: {uids}"
            )]
        });
        let kept = kept.iter().map(|owner| owner.json().clone()).collect();
        meta::of_mut(object).set("ownerReferences", Some(kept));
    }

    /// For the steps of strategies.
    pub(crate) fn context(&self) -> Context<'_> {
        let User { name, uid, groups, extra, .. } = self.caller;
        Context { now_s: now_s(), user: Caller { name, uid, groups, extra } }
    }

    pub fn item(&self, name: &str) -> String {
        item(self.namespace, name)
    }
}

/// Before or after mutating admission.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Sent,
    Admitted,
}

/// Source of the new object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Sent completely by the client. Without a resource version it replaces any existing object, for kinds that allow
    /// this.
    Whole,
    /// Derived from the current object, so it has the same resource version unless the client set another one.
    Patch,
}
