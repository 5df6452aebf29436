//! PersistentVolume. Its sources are in volume/.

use serde_json::json;

use super::{persistent_volume_claim, shown};
use crate::checks::go;
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod::{placement, warnings};
use crate::groups::core::volume::persistent;
use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::strategy::{Context, Options, Status, Strategy, Subresource, UpdateWarnings};
use crate::views::corev1::{
    PersistentVolume, PersistentVolumeAt, PersistentVolumeMut, PersistentVolumeSpecAt,
    PersistentVolumeStatusMut, VolumeNodeAffinity, VolumeNodeAffinityMut,
};
use crate::views::{Fill, View, ViewMut};
use crate::{Value, names, printer, time};

const MOUNT_ANNOTATION: &str = "volume.beta.kubernetes.io/mount-options";
const RENAMED_LABELS: [(&str, &str); 5] = [
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
    ("beta.kubernetes.io/instance-type", "node.kubernetes.io/instance-type"),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
];

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    // Not a defaulter of the spec: a VolumeAttachment's inline volume gets no defaults.
    |mut volume: PersistentVolumeMut<'_>| {
        volume.status().set_default(json!({}));
        if !volume.view().spec().is_set() {
            return;
        }
        let mut spec = volume.spec();
        spec.persistent_volume_reclaim_policy().set_default("Retain");
        spec.volume_mode().set_default("Filesystem");
    },
    |mut status: PersistentVolumeStatusMut<'_>| status.phase().set_default("Pending")
];

pub(crate) struct PersistentVolumeStrategy;

impl<'a> Strategy<'a> for PersistentVolumeStrategy {
    type Object = PersistentVolume<'a>;

    const OPTIONS: Options =
        Options { returns_deleted_object: true, update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Capacity", "The persistent volume's resources and capacity."),
        column("Access Modes", "All ways in which the volume can be mounted."),
        column("Reclaim Policy", "What happens to a persistent volume when released from its claim."),
        column("Status", "Whether the volume is available, bound to a claim, or released by a claim."),
        column("Claim", "The claim that the volume is bound to."),
        column("StorageClass", "StorageClass of the pv"),
        column("VolumeAttributesClass", "VolumeAttributesClass of the pv"),
        column("Reason", "Why the volume is in this state."),
        AGE,
        wide("VolumeMode", "Whether the volume is used with a file system or as a raw block device."),
    ];

    fn initial_status(_volume: PersistentVolume<'_>, status: &mut Value) {
        PersistentVolumeStatusMut::of(status).phase().set("Pending");
    }

    fn prepare_create(mut volume: PersistentVolumeMut<'_>, _context: &Context<'_>) {
        let created = volume.view().metadata().creation_timestamp().to_owned();
        volume.status().last_phase_transition_time().set(created);
    }

    fn validate(volume: PersistentVolumeAt<'_>, _old: Option<PersistentVolume<'_>>) {
        let spec = volume.spec();
        persistent_volume_claim::access_modes(spec.access_modes(), "");
        let capacity = spec.capacity();
        capacity.require("");
        if capacity.len() != 1 || !capacity.key("storage").is_set() {
            capacity.unsupported_as(capacity.sorted(), &["storage"]);
        }
        for (_, amount) in capacity.entries() {
            persistent_volume_claim::not_negative(&amount);
            persistent_volume_claim::positive(&amount);
        }
        spec.persistent_volume_reclaim_policy().one_of(&["Delete", "Recycle", "Retain"]);
        let affinity = spec.node_affinity();
        if affinity.required().is_set() {
            placement::node_selector(affinity.required());
        } else if affinity.is_set() {
            affinity.required().required("must specify required node constraints");
        }
        source(spec, Some(volume.metadata().name().text()));
        spec.storage_class_name().format(names::dns1123_subdomain);
        spec.volume_mode().one_of_if_set(&["Block", "Filesystem"]);
        attributes_class(spec);
        let annotations = volume.metadata().annotations();
        if annotations.key(MOUNT_ANNOTATION).is_set() && !persistent::takes_mount_annotation(spec.view()) {
            annotations
                .child(MOUNT_ANNOTATION)
                .forbidden("may not specify mount options for this volume type");
        }
    }

    fn validate_update(volume: PersistentVolumeAt<'_>, old: PersistentVolume<'_>) {
        let (spec, old) = (volume.spec(), old.spec());
        if !persistent::is_same_source(spec.view(), old) {
            spec.child("persistentvolumesource")
                .forbidden("spec.persistentvolumesource is immutable after creation");
        }
        spec.volume_mode().reported_in(&volume).require_unchanged(old.volume_mode());
        let affinity = spec.node_affinity().reported_in(&volume);
        if old.node_affinity().is_set() && !selects_same_nodes(affinity.view(), old.node_affinity()) {
            let why = "field is immutable, except for updating from beta label to GA";
            affinity.invalid_as(go::shown(affinity.json(), shown::VOLUME_NODE_AFFINITY), why);
        }
        if old.volume_attributes_class_name().is_some() && !spec.volume_attributes_class_name().is_set() {
            spec.volume_attributes_class_name().forbidden("update from non-nil value to nil is forbidden");
        }
    }

    fn warnings(volume: PersistentVolumeAt<'_>) {
        let (annotations, spec) = (volume.metadata().annotations(), volume.spec());
        persistent_volume_claim::warn_of_class_annotation(annotations);
        if annotations.key(MOUNT_ANNOTATION).is_set() {
            annotations
                .key(MOUNT_ANNOTATION)
                .warn(r#"deprecated since v1.31; use "mountOptions" attribute instead"#);
        }
        let policy = spec.persistent_volume_reclaim_policy();
        if policy.text() == "Recycle" {
            policy.warn(
                "The Recycle reclaim policy is deprecated. Instead, the recommended approach is to use dynamic \
                 provisioning.",
            );
        }
        spec.node_affinity().required().node_selector_terms().iter().for_each(warnings::of_node_term);
        for (source, why) in [
            (*spec.cephfs(), "deprecated in v1.28, non-functional in v1.31+"),
            (*spec.photon_persistent_disk(), "deprecated in v1.11, non-functional in v1.16+"),
            (*spec.scale_io(), "deprecated in v1.16, non-functional in v1.22+"),
            (
                *spec.storageos().reported_as(&spec, "storageOS"),
                "deprecated in v1.22, non-functional in v1.25+",
            ),
            (*spec.glusterfs(), "deprecated in v1.25, non-functional in v1.26+"),
            (*spec.rbd(), "deprecated in v1.28, non-functional in v1.31+"),
        ] {
            if source.is_set() {
                source.warn(why);
            }
        }
    }

    fn cells(volume: PersistentVolume<'_>, now: Now) -> Vec<Value> {
        let (metadata, spec, status) = (volume.metadata(), volume.spec(), volume.status());
        let claim = spec.claim_ref().option().map(|claim| format!("{}/{}", claim.namespace(), claim.name()));
        cells![
            metadata.name(),
            printer::amount(spec.capacity().get("storage"), "0"),
            persistent_volume_claim::access_modes_text(spec.access_modes()),
            spec.persistent_volume_reclaim_policy(),
            metadata.deletion_timestamp().map_or(status.phase(), |_| "Terminating"),
            claim.unwrap_or_default(),
            metadata
                .annotation(persistent_volume_claim::CLASS_ANNOTATION)
                .unwrap_or(spec.storage_class_name()),
            printer::or(spec.volume_attributes_class_name(), "<unset>"),
            status.reason(),
            now.age(volume),
            printer::or(spec.volume_mode(), "<unset>"),
        ]
    }
}

impl Subresource<'_, Status> for PersistentVolumeStrategy {
    /// Sets the time of the last change of phase, unless the client gives a new one.
    fn prepare(mut volume: PersistentVolumeMut<'_>, old: PersistentVolume<'_>, context: &Context<'_>) {
        let (mut status, known) = (volume.status(), old.status().last_phase_transition_time());
        let sent = status.view().last_phase_transition_time().option().map(|time| time.is_same(known));
        match (status.view().phase() == old.status().phase(), sent) {
            (true, None) => status.last_phase_transition_time().copy_from(known),
            (false, None | Some(true)) => {
                status.last_phase_transition_time().set(time::format_s(context.now_s))
            }
            _ => {}
        }
    }

    /// Upstream validates only the metadata.
    fn validate(_new: PersistentVolumeAt<'_>, _old: PersistentVolume<'_>) {}
}

/// The spec of a volume that exists only in an attachment.
pub(crate) fn inline_spec(spec: PersistentVolumeSpecAt<'_>) {
    const NOT_INLINE: &str = "may not be specified in the context of inline volumes";
    spec.claim_ref().forbid_if_set(NOT_INLINE);
    spec.capacity().forbid_if_set(NOT_INLINE);
    if !spec.csi().is_set() {
        spec.csi().required("has to be specified in the context of inline volumes");
    }
    persistent_volume_claim::access_modes(spec.access_modes(), "");
    let policy = spec.persistent_volume_reclaim_policy();
    if !matches!(policy.text(), "" | "Retain") {
        policy.forbidden("may only be Retain in the context of inline volumes");
    }
    spec.node_affinity().forbid_if_set(NOT_INLINE);
    source(spec, None);
    if !spec.storage_class_name().is_empty() {
        spec.storage_class_name().forbidden(NOT_INLINE);
    }
    let mode = spec.volume_mode();
    if mode.is_set() && mode.text() != "Filesystem" {
        mode.forbidden("may not specify volumeMode other than Filesystem in the context of inline volumes");
    }
}

fn source(spec: PersistentVolumeSpecAt<'_>, name: Option<&str>) {
    persistent::one_source(spec, name);
    let (path, policy) = (spec.host_path().path().text(), spec.persistent_volume_reclaim_policy());
    let depth = path.split('/').fold(0_usize, |depth, step| match step {
        "" | "." => depth,
        ".." => depth.saturating_sub(1),
        _ => depth + 1,
    });
    if path.starts_with('/') && depth == 0 && policy.text() == "Recycle" {
        policy.forbidden("may not be 'recycle' for a hostPath mount of '/'");
    }
}

fn attributes_class(spec: PersistentVolumeSpecAt<'_>) {
    let class = spec.volume_attributes_class_name();
    if class.is_set() {
        class.require("an empty string is disallowed");
        class.format(names::dns1123_subdomain);
        if !spec.csi().is_set() {
            spec.csi().required("has to be specified when using volumeAttributesClassName");
        }
    }
}

/// Whether the affinities are equal, except that labels of a beta version have got their final names.
fn selects_same_nodes(new: VolumeNodeAffinity<'_>, old: VolumeNodeAffinity<'_>) -> bool {
    let mut renamed = old.json().clone();
    let mut affinity = VolumeNodeAffinityMut::of(&mut renamed);
    for (mut term, sent) in
        affinity.required().node_selector_terms().items().zip(new.required().node_selector_terms())
    {
        for (mut requirement, sent) in term.match_expressions().items().zip(sent.match_expressions()) {
            // Upstream gives any other label the empty name, which validation refuses anyway.
            let rename = RENAMED_LABELS.iter().find(|(beta, _)| *beta == requirement.view().key());
            if rename.map_or("", |(_, name)| name) == sent.key() {
                requirement.key().set(sent.key());
            }
        }
    }
    new.is_same(&renamed)
}
