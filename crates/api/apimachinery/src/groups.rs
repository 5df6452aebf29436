//! The rules of the built-in kinds: a folder for each API group, in it a file or folder for each kind.
//!
//! A kind's file has its defaults (`DEFAULTS`) and its strategy: what the server sets, validation, warnings, columns,
//! deletion and subresources (strategy.rs). Rules, their order and their texts are upstream's (`pkg/apis/<group>`,
//! `pkg/registry/<group>`). A group may use `core` and `checks`. Not here: names, verbs and storage (kinds/rows.rs).

pub(crate) mod admissionregistration;
pub mod apiextensions;
pub(crate) mod apiregistration;
pub mod apps;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod autoscaling;
pub(crate) mod batch;
pub(crate) mod binnacle;
pub mod certificates;
pub(crate) mod coordination;
pub mod core;
pub(crate) mod discovery;
pub(crate) mod events;
pub mod flowcontrol;
pub(crate) mod networking;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod rbac;
pub(crate) mod resource;
pub(crate) mod scheduling;
pub(crate) mod storage;
pub(crate) mod storagemigration;

use std::sync::LazyLock;

use crate::defaulter::Defaulter;
use crate::defaulter::Defaulters;
use crate::version::Release;

const DEFAULTS: &[&[&[Defaulter]]] = &[
    admissionregistration::DEFAULTS,
    apiextensions::DEFAULTS,
    apiregistration::DEFAULTS,
    apps::DEFAULTS,
    authentication::DEFAULTS,
    autoscaling::DEFAULTS,
    batch::DEFAULTS,
    certificates::DEFAULTS,
    core::DEFAULTS,
    discovery::DEFAULTS,
    flowcontrol::DEFAULTS,
    networking::DEFAULTS,
    policy::DEFAULTS,
    rbac::DEFAULTS,
    resource::DEFAULTS,
    scheduling::DEFAULTS,
    storage::DEFAULTS,
];

/// They replace the defaults of their types.
const DEFAULTS_SINCE_37: &[&[Defaulter]] =
    &[apps::STATEFUL_SET_DEFAULTS_SINCE_37, core::pod::DEFAULTS_SINCE_37, storage::DEFAULTS_SINCE_37];

pub(crate) fn defaulters(release: Release) -> &'static Defaulters {
    static ALL: LazyLock<Defaulters> =
        LazyLock::new(|| Defaulters::new(DEFAULTS.iter().copied().flatten().copied().flatten()));
    static SINCE_37: LazyLock<Defaulters> =
        LazyLock::new(|| ALL.replacing(Defaulters::new(DEFAULTS_SINCE_37.iter().copied().flatten())));
    if release >= Release(37) { &SINCE_37 } else { &ALL }
}
