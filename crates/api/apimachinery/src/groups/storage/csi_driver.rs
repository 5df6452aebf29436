//! CSIDriver.

use std::collections::BTreeSet;

use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::volume;
use crate::printer::{AGE, Column, NAME, Now, boolean, cells, column};
use crate::strategy::{Generation, Options, PrefixCheck, Strategy};
use crate::views::storagev1::{CSIDriver, CSIDriverAt, CSIDriverSpecMut};
use crate::views::{View, ViewMut};
use crate::{Value, printer};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![default_spec];

pub(crate) const DEFAULTS_SINCE_37: &[Defaulter] = defaulters![|mut spec: CSIDriverSpecMut<'_>| {
    spec.prevent_pod_scheduling_if_missing().set_default(false);
    default_spec(spec);
}];

fn default_spec(mut spec: CSIDriverSpecMut<'_>) {
    spec.attach_required().set_default(true);
    spec.fs_group_policy().set_default("ReadWriteOnceWithFSType");
    spec.pod_info_on_mount().set_default(false);
    spec.requires_republish().set_default(false);
    spec.se_linux_mount().set_default(false);
    spec.storage_capacity().set_default(false);
    default_lifecycle_modes(spec);
}

pub(crate) struct CSIDriverStrategy;

impl<'a> Strategy<'a> for CSIDriverStrategy {
    type Object = CSIDriver<'a>;

    const OPTIONS: Options = Options {
        generation: Generation::SpecFromZero,
        returns_deleted_object: true,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        boolean("AttachRequired", "Whether the driver needs an attach operation."),
        boolean("PodInfoOnMount", "Whether the driver needs information about the pod."),
        boolean("StorageCapacity", "Whether the driver publishes storage capacity."),
        column("TokenRequests", "Audiences of the tokens that the driver needs."),
        boolean("RequiresRepublish", "Whether the driver wants to be called again and again."),
        column("Modes", "Kinds of volumes that the driver supports."),
        AGE,
    ];

    fn validate(driver: CSIDriverAt<'_>, _old: Option<CSIDriver<'_>>) {
        let spec = driver.spec();
        let tokens = spec.token_requests();
        spec.fs_group_policy().one_of_if_set(&["File", "None", "ReadWriteOnceWithFSType"]);
        let mut seen = BTreeSet::new();
        for token in tokens {
            let audience = token.audience();
            if seen.insert(audience.text()) {
                volume::token_lifetime(&token.expiration_seconds());
            } else {
                audience.duplicate();
            }
        }
        let modes = spec.volume_lifecycle_modes();
        for mode in modes.texts().filter(|mode| !matches!(*mode, "Persistent" | "Ephemeral")) {
            modes.unsupported_as(mode, &["Persistent", "Ephemeral"]);
        }
        let period = spec.node_allocatable_update_period_seconds();
        if period.number().is_some_and(|seconds| seconds < 10) {
            period.invalid("must be greater than or equal to 10 seconds");
        }
        let secrets = spec.service_account_token_in_secrets();
        if secrets.is_set() && tokens.is_empty() {
            secrets.invalid("serviceAccountTokenInSecrets is set but no tokenRequests are specified");
        }
    }

    fn validate_update(driver: CSIDriverAt<'_>, old: CSIDriver<'_>) {
        let spec = driver.spec();
        spec.volume_lifecycle_modes().require_unchanged(old.spec().volume_lifecycle_modes());
        spec.attach_required()
            .reported_as(&spec, "attachedRequired")
            .require_unchanged(old.spec().attach_required());
    }

    fn warnings(driver: CSIDriverAt<'_>) {
        let spec = driver.spec();
        let is_unset = !spec.token_requests().is_empty() && !spec.service_account_token_in_secrets().is_set();
        if is_unset && driver.gates().is_on("CSIServiceAccountTokenSecrets") {
            driver.warn(
                "spec.serviceAccountTokenInSecrets is unset; if supported by this CSI driver, set to true to prevent \
                 possible logging of tokens in volume attributes",
            );
        }
    }

    fn update_warnings(driver: CSIDriverAt<'_>, old: CSIDriver<'_>) {
        if driver.spec().token_requests().differs_from(old.spec().token_requests()) {
            Self::warnings(driver);
        }
    }

    fn cells(driver: CSIDriver<'_>, now: Now) -> Vec<Value> {
        let spec = driver.spec();
        let audiences = spec
            .token_requests()
            .option()
            .map(|all| printer::join(all.iter().map(|one| one.audience()), ","));
        cells![
            driver.metadata().name(),
            spec.attach_required() != Some(false),
            spec.pod_info_on_mount() == Some(true),
            spec.storage_capacity() == Some(true),
            audiences.as_deref().unwrap_or("<unset>"),
            spec.requires_republish() == Some(true),
            printer::or(&*printer::join(spec.volume_lifecycle_modes(), ","), "<none>"),
            now.age(driver),
        ]
    }
}

fn default_lifecycle_modes(mut spec: CSIDriverSpecMut<'_>) {
    if spec.view().volume_lifecycle_modes().is_empty() {
        spec.volume_lifecycle_modes().push("Persistent");
    }
}
