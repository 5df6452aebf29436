//! PersistentVolumeClaim. Not here: protecting claims in use (admission).

use serde_json::json;

use super::{resource_quota, resources};
use crate::amounts::Amounts;
use crate::checks::labels;
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::shown;
use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::quantity::{Format, Quantity};
use crate::strategy::{Context, Options, Status, Strategy, Subresource, UpdateWarnings};
use crate::views::corev1::{
    PersistentVolumeClaim, PersistentVolumeClaimAt, PersistentVolumeClaimMut, PersistentVolumeClaimPhase,
    PersistentVolumeClaimSpec, PersistentVolumeClaimSpecAt, PersistentVolumeClaimSpecMut,
    PersistentVolumeClaimStatusMut, ResourceQuotaScope, ScopedResourceSelectorRequirement,
    TypedLocalObjectReferenceAt, TypedLocalObjectReferenceMut,
};
use crate::views::{Cursor, Fill, List, Map, TextMapAt, TextsAt, View, ViewMut};
use crate::{Value, names, printer, views};

const MODES: &[&str] = &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];

pub(super) const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
/// In the name of a quota, between the class and the resource.
pub(crate) const BY_STORAGE_CLASS: &str = ".storageclass.storage.k8s.io/";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut claim: PersistentVolumeClaimMut<'_>| claim.status().set_default(json!({})),
    |mut spec: PersistentVolumeClaimSpecMut<'_>| spec.volume_mode().set_default("Filesystem"),
    |mut status: PersistentVolumeClaimStatusMut<'_>| status.phase().set_default("Pending")
];

pub(crate) struct PersistentVolumeClaimStrategy;

impl<'a> Strategy<'a> for PersistentVolumeClaimStrategy {
    type Object = PersistentVolumeClaim<'a>;

    const OPTIONS: Options =
        Options { returns_deleted_object: true, update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Status", "The current phase of the claim."),
        column("Volume", "The volume that backs the claim."),
        column("Capacity", "The actual resources of the volume."),
        column("Access Modes", "The actual access modes of the volume."),
        column("StorageClass", "StorageClass of the pvc"),
        column("VolumeAttributesClass", "VolumeAttributesClass of the pvc"),
        AGE,
        wide("VolumeMode", "What kind of volume the claim needs."),
    ];

    fn initial_status(_claim: PersistentVolumeClaim<'_>, status: &mut Value) {
        PersistentVolumeClaimStatusMut::of(status).phase().set("Pending");
    }

    fn prepare_create(mut claim: PersistentVolumeClaimMut<'_>, _context: &Context<'_>) {
        match_data_sources(claim.spec(), false);
    }

    fn validate(claim: PersistentVolumeClaimAt<'_>, old: Option<PersistentVolumeClaim<'_>>) {
        let groups =
            old.map(|old| [old.spec().data_source().api_group(), old.spec().data_source_ref().api_group()]);
        spec_with_sources(claim.spec(), groups.is_none_or(|groups| groups == [None, None]));
    }

    fn prepare_update(
        mut claim: PersistentVolumeClaimMut<'_>,
        old: PersistentVolumeClaim<'_>,
        _context: &Context<'_>,
    ) {
        match_data_sources(
            claim.spec(),
            old.spec().data_source().is_set() || old.spec().data_source_ref().is_set(),
        );
    }

    fn validate_update(claim: PersistentVolumeClaimAt<'_>, old: PersistentVolumeClaim<'_>) {
        let spec = claim.spec();
        let annotations = claim.metadata().annotations();
        let (annotated, was_annotated) =
            (annotations.view().get(CLASS_ANNOTATION), old.metadata().annotation(CLASS_ANNOTATION));
        let class = spec.storage_class_name().view();
        // A claim without the field may get it, with the value of its annotation if it has one.
        let gets_class = old.spec().storage_class_name().is_none()
            && class.is_some()
            && was_annotated.is_none_or(|was| class == Some(was));
        let moves_to_field = gets_class && was_annotated.is_some() && annotated.is_none();
        if !moves_to_field && annotated.unwrap_or("") != was_annotated.unwrap_or("") {
            annotations.child(CLASS_ANNOTATION).invalid_as(annotated.unwrap_or(""), "field is immutable");
        }
        let changes = forbidden_changes(claim.view(), old.spec(), gets_class);
        if !changes.is_empty() {
            spec.forbidden(format!(
                "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound \
                 claims\n{changes}"
            ));
        }
        let size =
            |amounts: Map<'_, views::Quantity<'_>>| Amounts::of(amounts).get("storage").unwrap_or_default();
        let requests = spec.resources().requests();
        let requested = size(requests.view());
        if requested < size(old.spec().resources().requests()) && requested <= size(old.status().capacity()) {
            requests.child("storage").forbidden("field can not be less than status.capacity");
        }
        spec.volume_mode().reported_in(&claim).require_unchanged(old.spec().volume_mode());
        let attributes = spec.volume_attributes_class_name();
        if attributes.is_empty()
            && attributes.differs_from(old.spec().volume_attributes_class_name())
            && old.status().current_volume_attributes_class_name().is_some()
        {
            let to = if attributes.is_set() { "empty string" } else { "nil" };
            attributes.forbidden(format!(
                "update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil"
            ));
        }
    }

    fn warnings(claim: PersistentVolumeClaimAt<'_>) {
        warn_of_class_annotation(claim.metadata().annotations());
        spec_warnings(claim.spec());
    }

    fn cells(claim: PersistentVolumeClaim<'_>, now: Now) -> Vec<Value> {
        let (metadata, spec, status) = (claim.metadata(), claim.spec(), claim.status());
        let (size, modes) = match spec.volume_name() {
            "" => Default::default(),
            _ => (
                printer::amount(status.capacity().get("storage"), "0"),
                access_modes_text(status.access_modes()),
            ),
        };
        cells![
            metadata.name(),
            metadata.deletion_timestamp().map_or(status.phase(), |_| "Terminating"),
            spec.volume_name(),
            size,
            modes,
            storage_class(claim),
            printer::or(spec.volume_attributes_class_name(), "<unset>"),
            now.age(claim),
            printer::or(spec.volume_mode(), "<unset>"),
        ]
    }

    fn quota_usage(claim: PersistentVolumeClaim<'_>, _now_s: i64, used: &mut Amounts) {
        let class = storage_class(claim);
        let mut set = |name: &str, amount: Quantity| {
            used.set(name, amount);
            if !class.is_empty() {
                used.set(format!("{class}{BY_STORAGE_CLASS}{name}"), amount);
            }
        };
        set("persistentvolumeclaims", Quantity::from_units(1, Format::DecimalSi));
        let Some(requested) = Amounts::of(claim.spec().resources().requests()).get("storage") else {
            return;
        };
        // After a failed expansion, the claim still has the larger allocation.
        let allocated = Amounts::of(claim.status().allocated_resources()).get("storage");
        let held = allocated.filter(|allocated| *allocated > requested).unwrap_or(requested);
        set("requests.storage", Quantity::from_units(held.to_units(), held.format()));
    }

    fn matches_quota_scope(
        claim: PersistentVolumeClaim<'_>,
        scope: ScopedResourceSelectorRequirement<'_>,
    ) -> bool {
        let classes = [
            claim.spec().volume_attributes_class_name(),
            claim.status().current_volume_attributes_class_name(),
            Some(claim.status().modify_volume_status().target_volume_attributes_class_name()),
        ];
        scope.scope_name_enum() == ResourceQuotaScope::VolumeAttributesClass
            && resource_quota::selects(scope, classes.into_iter().flatten())
    }
}

impl Subresource<'_, Status> for PersistentVolumeClaimStrategy {
    fn validate(claim: PersistentVolumeClaimAt<'_>, _old: PersistentVolumeClaim<'_>) {
        const STATES: &[&str] = &[
            "ControllerResizeInProgress",
            "ControllerResizeInfeasible",
            "NodeResizeInProgress",
            "NodeResizeInfeasible",
            "NodeResizePending",
        ];
        let status = claim.status();
        let is_resource = |map: &Cursor<'_>, name: &str| {
            let before = map.error_count();
            map.format_of(name, names::qualified_name);
            if map.error_count() == before && resources::is_native(name) && name != "storage" {
                map.unsupported_as(name, &["storage"]);
            }
            map.error_count() == before
        };
        status.capacity().entries().for_each(|(_, amount)| not_negative(&amount));
        let (states, allocated) = (status.allocated_resource_statuses(), status.allocated_resources());
        for (name, state) in states.entries() {
            is_resource(&states, name);
            if !STATES.contains(&state.text()) {
                states.unsupported_as(name, STATES);
            }
        }
        for (name, amount) in allocated.entries() {
            if is_resource(&allocated, name) {
                not_negative(&amount);
            }
        }
    }
}

/// What differs in the spec although it must not; empty if nothing does.
fn forbidden_changes(
    claim: PersistentVolumeClaim<'_>,
    old: PersistentVolumeClaimSpec<'_>,
    gets_class: bool,
) -> String {
    // Undo the allowed changes in a copy.
    let mut rest = claim.spec().json().clone();
    let mut undone = PersistentVolumeClaimSpecMut::of(&mut rest);
    if claim.status().phase_enum() == PersistentVolumeClaimPhase::Bound {
        undone.volume_attributes_class_name().set_json(old.volume_attributes_class_name().into());
        if let Some(size) =
            old.resources().requests().get("storage").filter(|_| undone.resources().requests().is_set())
        {
            undone.resources().requests().insert("storage", size.json().clone());
        }
    }
    // The binder sets the volume's name once.
    if old.volume_name().is_empty() {
        undone.volume_name().remove();
    }
    if gets_class {
        undone.storage_class_name().remove();
    }
    shown::describe_changes("spec.", PersistentVolumeClaimSpec::of(&rest), old)
}

pub(super) fn warn_of_class_annotation(annotations: TextMapAt<'_>) {
    let class = annotations.key(CLASS_ANNOTATION);
    if class.is_set() {
        class.warn(r#"deprecated since v1.8; use "storageClassName" attribute instead"#);
    }
}

pub(crate) fn spec_warnings(spec: PersistentVolumeClaimSpecAt<'_>) {
    resources::warn_of_fraction(&spec.resources().requests().key("storage"));
    resources::warn_of_fraction(&spec.resources().limits().key("storage"));
}

/// The annotation is older than the field and takes precedence.
pub(crate) fn storage_class(claim: PersistentVolumeClaim<'_>) -> &str {
    claim.metadata().annotation(CLASS_ANNOTATION).or(claim.spec().storage_class_name()).unwrap_or("")
}

/// `dataSource` can refer to a few kinds in the claim's namespace, `dataSourceRef` to any object. Source: upstream's
/// `pkg/api/persistentvolumeclaim/util.go`.
fn match_data_sources(mut spec: PersistentVolumeClaimSpecMut<'_>, had_source: bool) {
    let sent = spec.view();
    match (sent.data_source().option(), sent.data_source_ref().option()) {
        (Some(source), None) => {
            let is_known = matches!(
                (source.api_group().unwrap_or(""), source.kind()),
                ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
            );
            let source = source.json().clone();
            match is_known || had_source {
                true => spec.data_source_ref().set_json(source),
                // Kinds that no version has ever accepted here are ignored, as upstream does.
                false => drop(spec.data_source().remove()),
            }
        }
        (None, Some(source)) if source.namespace().is_none_or(str::is_empty) => {
            let mut local =
                json!({"apiGroup": source.api_group(), "kind": source.kind(), "name": source.name()});
            if source.json().get("apiGroup").is_none() {
                TypedLocalObjectReferenceMut::of(&mut local).api_group().remove();
            }
            spec.data_source().set_json(local);
        }
        _ => {}
    }
}

pub(crate) fn validate_spec(spec: PersistentVolumeClaimSpecAt<'_>) {
    spec_with_sources(spec, true);
}

/// Upstream does not check the API groups of the sources in an update of a claim that has one.
fn spec_with_sources(spec: PersistentVolumeClaimSpecAt<'_>, checks_groups: bool) {
    access_modes(spec.access_modes(), "at least 1 access mode is required");
    labels::selector(spec.selector());
    // Upstream omits `requests` in this path.
    let storage = spec.resources().requests().reported_at(&spec.resources()).key("storage");
    if storage.is_set() {
        positive(&storage);
    } else {
        storage.required("");
    }
    spec.storage_class_name().format(names::dns1123_subdomain);
    spec.volume_mode().one_of_if_set(&["Block", "Filesystem"]);
    let (source, reference) = (spec.data_source(), spec.data_source_ref());
    data_source(source, checks_groups);
    data_source(reference.cast(), checks_groups);
    reference.namespace().format(names::dns1123_label);
    let (local, any) = (source.view(), reference.view());
    let is_same =
        (local.api_group(), local.kind(), local.name()) == (any.api_group(), any.kind(), any.name());
    if source.is_set() && !reference.namespace().is_empty() {
        spec.invalid_as(json!({}), "may not be specified when dataSourceRef.namespace is specified");
    } else if source.is_set() && reference.is_set() && !is_same {
        spec.invalid_as(json!({}), "must match dataSourceRef");
    }
    spec.volume_attributes_class_name().format(names::dns1123_subdomain);
}

fn data_source(source: TypedLocalObjectReferenceAt<'_>, checks_group: bool) {
    if !source.is_set() {
        return;
    }
    source.name().require("");
    source.kind().require("");
    if source.api_group().is_empty() && source.kind().text() != "PersistentVolumeClaim" {
        let why = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        source.invalid_as(source.kind().text(), why);
    }
    if checks_group {
        source.api_group().format(names::dns1123_subdomain);
    }
}

pub(super) fn access_modes(modes: TextsAt<'_>, missing: &str) {
    modes.require(missing);
    for mode in modes.texts().filter(|mode| !MODES.contains(mode)) {
        modes.unsupported_as(mode, MODES);
    }
    let has_other = modes.texts().any(|mode| mode != "ReadWriteOncePod" && MODES.contains(&mode));
    if has_other && modes.view().contains("ReadWriteOncePod") {
        modes.forbidden("may not use ReadWriteOncePod with other access modes");
    }
}

pub(super) fn not_negative(at: &Cursor<'_>) {
    if let Some(negative) = at.quantity().filter(|amount| amount.is_negative()) {
        at.invalid_as(negative.to_units(), "must be a valid resource quantity");
    }
}

pub(super) fn positive(at: &Cursor<'_>) {
    if at.quantity().is_some_and(|amount| amount <= Quantity::ZERO) {
        at.invalid("must be greater than zero");
    }
}

/// `RWO,ROX,RWX,RWOP` in upstream's fixed order.
pub(super) fn access_modes_text(modes: List<'_, &str>) -> String {
    let known = [
        ("ReadWriteOnce", "RWO"),
        ("ReadOnlyMany", "ROX"),
        ("ReadWriteMany", "RWX"),
        ("ReadWriteOncePod", "RWOP"),
    ];
    let short = known.into_iter().filter(|(mode, _)| modes.contains(mode)).map(|(_, short)| short);
    short.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_fields_of_a_claims_source_say_the_same() {
        let source = json!({"kind": "PersistentVolumeClaim", "name": "a"});
        for (mut spec, expected) in [
            (json!({"dataSource": source}), json!({"dataSource": source, "dataSourceRef": source})),
            (json!({"dataSourceRef": source}), json!({"dataSourceRef": source, "dataSource": source})),
            (json!({"dataSource": {"kind": "Other", "name": "a"}}), json!({})),
            (json!({}), json!({})),
        ] {
            match_data_sources(ViewMut::of(&mut spec), false);
            assert_eq!(spec, expected);
        }
    }
}
