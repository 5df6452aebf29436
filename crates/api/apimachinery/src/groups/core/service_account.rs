//! ServiceAccount. Upstream validates only its metadata.

use serde_json::json;

use crate::strategy::{Context, Options, Strategy, UpdateWarnings};
use crate::views::ViewMut;
use crate::views::corev1::{ObjectReferenceMut, ServiceAccount, ServiceAccountAt, ServiceAccountMut};

const ENFORCE_MOUNTABLE: &str = "kubernetes.io/enforce-mountable-secrets";

pub(crate) struct ServiceAccountStrategy;

impl<'a> Strategy<'a> for ServiceAccountStrategy {
    type Object = ServiceAccount<'a>;

    const OPTIONS: Options =
        Options { returns_deleted_object: true, update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };

    fn prepare_create(account: ServiceAccountMut<'_>, _context: &Context<'_>) {
        prepare(account);
    }

    fn validate(_new: ServiceAccountAt<'_>, _old: Option<ServiceAccount<'_>>) {}

    fn prepare_update(account: ServiceAccountMut<'_>, _old: ServiceAccount<'_>, _context: &Context<'_>) {
        prepare(account);
    }

    fn validate_update(_new: ServiceAccountAt<'_>, _old: ServiceAccount<'_>) {}

    fn warnings(account: ServiceAccountAt<'_>) {
        let annotation = account.metadata().annotations().key(ENFORCE_MOUNTABLE);
        if annotation.is_set() {
            annotation.warn(
                "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets",
            );
        }
    }

    fn update_warnings(account: ServiceAccountAt<'a>, old: ServiceAccount<'a>) {
        if old.metadata().annotation(ENFORCE_MOUNTABLE).is_none() {
            Self::warnings(account);
        }
    }
}

fn prepare(mut account: ServiceAccountMut<'_>) {
    account.secrets().items().for_each(keep_only_name);
    // An item without its key can have no owner, and upstream then forgets all owners.
    if account.view().secrets().iter().any(|secret| secret.name().is_empty()) {
        account.metadata().remove("managedFields");
    }
}

/// The secrets of an account are in its own namespace.
fn keep_only_name(mut secret: ObjectReferenceMut<'_>) {
    let name = secret.view().name().to_owned();
    secret.set_json(json!({}));
    secret.name().set(name);
}
