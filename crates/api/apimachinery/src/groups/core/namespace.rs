//! Namespace: its phase, the finalizers in its spec, and the label with its name.

use serde_json::json;

use crate::checks::metadata;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Context, Finalize, Options, Status, Strategy, Subresource};
use crate::views::corev1::{Namespace, NamespaceAt, NamespaceMut, NamespaceStatusMut};
use crate::views::{Cursor, Fill, View, ViewMut};
use crate::{Value, names};

const FINALIZER: &str = "kubernetes";
const NAME_LABEL: &str = "kubernetes.io/metadata.name";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut namespace: NamespaceMut<'_>| {
        namespace.status().set_default(json!({}));
        set_name_label(namespace);
    },
    |mut status: NamespaceStatusMut<'_>| status.phase().set_default("Active")
];

pub(crate) struct NamespaceStrategy;

impl<'a> Strategy<'a> for NamespaceStrategy {
    type Object = Namespace<'a>;

    const OPTIONS: Options = Options {
        name_format: names::dns1123_label,
        configures_admission: true,
        deletion_sets_only_timestamp: true,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[NAME, column("Status", "The status of the namespace"), AGE];

    fn initial_status(_namespace: Namespace<'_>, status: &mut Value) {
        NamespaceStatusMut::of(status).phase().set("Active");
    }

    fn prepare_create(mut namespace: NamespaceMut<'_>, _context: &Context<'_>) {
        if !namespace.view().spec().finalizers().contains(FINALIZER) {
            namespace.spec().finalizers().push(FINALIZER);
        }
        set_name_label(namespace);
    }

    fn validate(namespace: NamespaceAt<'_>, _old: Option<Namespace<'_>>) {
        let finalizers = namespace.spec().finalizers();
        // Here upstream does not say which one is wrong.
        finalizers.iter().for_each(|one| finalizer(&one.reported_at(&finalizers)));
    }

    /// The finalizers in the spec can only be changed through `/finalize`.
    fn prepare_update(mut namespace: NamespaceMut<'_>, old: Namespace<'_>, _context: &Context<'_>) {
        let finalizers = old.spec().finalizers();
        namespace.spec().finalizers().copy_from(if finalizers.is_empty() {
            &Value::Null
        } else {
            finalizers.json()
        });
        set_name_label(namespace);
    }

    fn validate_update(_new: NamespaceAt<'_>, _old: Namespace<'_>) {}

    fn cells(namespace: Namespace<'_>, now: Now) -> Vec<Value> {
        cells![namespace.metadata().name(), namespace.status().phase(), now.age(namespace)]
    }

    fn prepare_delete(mut namespace: NamespaceMut<'_>, _now_s: i64) {
        namespace.status().phase().set("Terminating");
    }

    fn delays_deletion(namespace: Namespace<'_>) -> bool {
        !namespace.spec().finalizers().is_empty()
    }
}

impl Subresource<'_, Status> for NamespaceStrategy {
    fn prepare(namespace: NamespaceMut<'_>, _old: Namespace<'_>, _context: &Context<'_>) {
        set_name_label(namespace);
    }

    fn validate(namespace: NamespaceAt<'_>, _old: Namespace<'_>) {
        let status = namespace.status();
        let phase = status.phase().reported_as(&status, "Phase");
        let (expected, state) = match namespace.metadata().deletion_timestamp().is_set() {
            true => ("Terminating", "not empty"),
            false => ("Active", "empty"),
        };
        if phase.text() != expected {
            phase.invalid(format!("may only be '{expected}' if `deletionTimestamp` is {state}"));
        }
    }
}

impl Subresource<'_, Finalize> for NamespaceStrategy {
    fn prepare(namespace: NamespaceMut<'_>, _old: Namespace<'_>, _context: &Context<'_>) {
        set_name_label(namespace);
    }

    fn validate(namespace: NamespaceAt<'_>, _old: Namespace<'_>) {
        namespace.spec().finalizers().iter().for_each(|one| finalizer(&one));
    }
}

/// Selectors of network policies and webhooks trust this label, so no write can change it.
fn set_name_label(mut namespace: NamespaceMut<'_>) {
    let name = namespace.view().metadata().name().to_owned();
    if !name.is_empty() {
        namespace.metadata().set_label(NAME_LABEL, &name);
    }
}

fn finalizer(name: &Cursor<'_>) {
    name.format_even_empty(names::qualified_name);
    metadata::known_finalizer(name);
}
