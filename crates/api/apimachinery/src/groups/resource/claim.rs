//! ResourceClaim and ResourceClaimTemplate.

use std::collections::BTreeMap;

use super::parts::{CONFIGURATIONS_MAX, TAINT_EFFECTS, list, set};
use super::{claim_status, parts};
use crate::amounts::Amounts;
use crate::checks::metadata;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Context, MetadataField, Options, Status, Strategy, Subresource};
use crate::views::resourcev1::{
    DeviceAllocationMode, DeviceConstraintAt, DeviceRequest, DeviceRequestAt, DeviceSelector,
    DeviceSubRequestMut, DeviceToleration, DeviceTolerationMut, ExactDeviceRequestMut, ResourceClaim,
    ResourceClaimAt, ResourceClaimMut, ResourceClaimSpecAt, ResourceClaimTemplate, ResourceClaimTemplateAt,
};
use crate::views::{Cursor, List, ListAt, TextsAt, View, ViewMut};
use crate::{Value, names, printer};

const ALTERNATIVES_MAX: usize = 8;
const CONSTRAINTS_MAX: usize = 32;

/// In the name of a quota, after the device class.
pub(crate) const BY_DEVICE_CLASS: &str = ".deviceclass.resource.k8s.io/devices";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut request: ExactDeviceRequestMut<'_>| {
        request.allocation_mode().set_default("ExactCount");
        if request.view().allocation_mode_enum() == DeviceAllocationMode::ExactCount {
            request.count().set_default(1);
        }
    },
    |mut request: DeviceSubRequestMut<'_>| {
        request.allocation_mode().set_default("ExactCount");
        if request.view().allocation_mode_enum() == DeviceAllocationMode::ExactCount {
            request.count().set_default(1);
        }
    },
    |mut toleration: DeviceTolerationMut<'_>| toleration.operator().set_default("Equal"),
];

pub(crate) struct ResourceClaimStrategy;

impl<'a> Strategy<'a> for ResourceClaimStrategy {
    type Object = ResourceClaim<'a>;

    const OPTIONS: Options = Options { returns_deleted_object: true, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("State", "A summary of the current state (allocated, pending, reserved, etc.)."), AGE];

    fn validate(claim: ResourceClaimAt<'_>, old: Option<ResourceClaim<'_>>) {
        // An update can change nothing that these rules read.
        if old.is_none() {
            spec(claim.spec());
        }
    }

    fn validate_update(claim: ResourceClaimAt<'_>, old: ResourceClaim<'_>) {
        claim.spec().require_unchanged_generated_since(37, old.spec());
    }

    fn device_selectors(claim: ResourceClaimAt<'a>) -> Vec<ListAt<'a, DeviceSelector<'a>>> {
        selectors_of(claim.spec())
    }

    fn cells(claim: ResourceClaim<'_>, now: Now) -> Vec<Value> {
        let (deleted, allocated) =
            (claim.metadata().deletion_timestamp().is_some(), claim.status().allocation().is_set());
        let states = [
            deleted.then_some("deleted"),
            (!allocated && !deleted).then_some("pending"),
            allocated.then_some("allocated"),
            (allocated && !claim.status().reserved_for().is_empty()).then_some("reserved"),
        ];
        cells![claim.metadata().name(), printer::join(states.into_iter().flatten(), ","), now.age(claim)]
    }

    fn quota_usage(claim: ResourceClaim<'_>, _now_s: i64, used: &mut Amounts) {
        let count = |mode: &str, count: i64| match mode {
            "All" => ALLOCATED_DEVICES_MAX,
            "ExactCount" | "" if count == 0 => 1,
            "ExactCount" | "" => count,
            _ => 0,
        };
        for request in claim.spec().devices().requests() {
            // Only one of the alternatives is allocated, so the highest number of each class counts.
            let mut most: BTreeMap<&str, i64> = BTreeMap::new();
            for choice in request.first_available() {
                let known = most.entry(choice.device_class_name()).or_default();
                *known = count(choice.allocation_mode(), choice.count()).max(*known);
            }
            if let Some(exactly) = request.exactly().option().filter(|_| most.is_empty()) {
                most.insert(exactly.device_class_name(), count(exactly.allocation_mode(), exactly.count()));
            }
            let mut devices = Amounts::default();
            most.into_iter()
                .for_each(|(class, count)| devices.set_count(format!("{class}{BY_DEVICE_CLASS}"), count));
            used.add(&devices);
        }
    }
}

impl Subresource<'_, Status> for ResourceClaimStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn prepare(claim: ResourceClaimMut<'_>, old: ResourceClaim<'_>, _context: &Context<'_>) {
        claim_status::drop_deallocated(claim, old);
    }

    fn validate(claim: ResourceClaimAt<'_>, old: ResourceClaim<'_>) {
        claim_status::validate(claim, old);
    }
}

pub(crate) struct ResourceClaimTemplateStrategy;

impl<'a> Strategy<'a> for ResourceClaimTemplateStrategy {
    type Object = ResourceClaimTemplate<'a>;

    const OPTIONS: Options = Options { returns_deleted_object: true, ..Options::DEFAULT };

    fn validate(template: ResourceClaimTemplateAt<'_>, _old: Option<ResourceClaimTemplate<'_>>) {
        let outer = template.spec();
        metadata::of_claim_template(outer.metadata());
        spec(outer.spec());
    }

    fn validate_update(template: ResourceClaimTemplateAt<'_>, old: ResourceClaimTemplate<'_>) {
        template.spec().require_unchanged(old.spec());
    }

    fn device_selectors(template: ResourceClaimTemplateAt<'a>) -> Vec<ListAt<'a, DeviceSelector<'a>>> {
        selectors_of(template.spec().spec())
    }
}

pub(super) const REQUESTS_MAX: usize = 32;

/// The highest number of devices allocated to a request for all devices. Source: resource/v1
/// `AllocationResultsMaxSize`.
const ALLOCATED_DEVICES_MAX: i64 = 32;

/// The selectors of those requests that are valid apart from them.
fn selectors_of(spec: ResourceClaimSpecAt<'_>) -> Vec<ListAt<'_, DeviceSelector<'_>>> {
    let (requests, mut all) = (spec.devices().requests(), Vec::new());
    for request in requests.iter().filter(|_| requests.len() <= REQUESTS_MAX) {
        let (exactly, alternatives) = (request.exactly(), request.first_available());
        match (exactly.is_set(), alternatives.len()) {
            (true, 0) => all.push(exactly.selectors()),
            (false, ..=ALTERNATIVES_MAX) => all.extend(alternatives.iter().map(|one| one.selectors())),
            _ => {}
        }
    }
    all
}

fn spec(spec: ResourceClaimSpecAt<'_>) {
    let devices = spec.devices();
    let requests = devices.requests();
    set(requests, REQUESTS_MAX, |one| one.name().text(), request);
    list(devices.constraints(), CONSTRAINTS_MAX, |one| constraint(one, requests.view()));
    list(devices.config(), CONFIGURATIONS_MAX, |one| {
        references(one.requests(), requests.view());
        parts::opaque_configuration(one.opaque());
    });
}

fn request(request: DeviceRequestAt<'_>) {
    const ONE: &str = "exactly one of `exactly` or `firstAvailable` is required";
    request.name().format_even_empty(names::dns1123_label);
    let (exactly, alternatives) = (request.exactly(), request.first_available());
    match (exactly.is_set(), !alternatives.is_empty()) {
        (false, false) => request.required(ONE),
        (true, true) => request.invalid_as(Value::Null, format!("{ONE}, but multiple fields are set")),
        (true, false) => {
            selection(
                &exactly.device_class_name(),
                exactly.selectors(),
                &exactly.allocation_mode(),
                &exactly.count(),
            );
            tolerations(exactly.tolerations());
        }
        (false, true) => set(
            alternatives,
            ALTERNATIVES_MAX,
            |one| one.name().text(),
            |one| {
                one.name().format_even_empty(names::dns1123_label);
                selection(&one.device_class_name(), one.selectors(), &one.allocation_mode(), &one.count());
                tolerations(one.tolerations());
            },
        ),
    }
}

fn selection(class: &Cursor<'_>, cel: ListAt<'_, DeviceSelector<'_>>, mode: &Cursor<'_>, count: &Cursor<'_>) {
    class.require_format(names::dns1123_subdomain);
    parts::selectors(cel);
    match mode.text() {
        "All" if count.int() != 0 => count.invalid("must not be specified when allocationMode is 'All'"),
        "ExactCount" if count.int() <= 0 => count.invalid_as(count.int(), "must be greater than zero"),
        _ => mode.one_of_even_empty(&["All", "ExactCount"]),
    }
}

pub(super) fn tolerations(tolerations: ListAt<'_, DeviceToleration<'_>>) {
    for toleration in tolerations {
        toleration.key().format(names::qualified_name);
        let (operator, value) = (toleration.operator(), toleration.value());
        match operator.text() {
            "Exists" if !value.is_empty() => value.invalid("must be empty for operator `Exists`"),
            "Equal" => value.format(names::label_value),
            _ => operator.require_one_of(&["Equal", "Exists"]),
        }
        toleration.effect().one_of(TAINT_EFFECTS);
    }
}

fn constraint(constraint: DeviceConstraintAt<'_>, requests: List<'_, DeviceRequest<'_>>) {
    references(constraint.requests(), requests);
    let attributes = [constraint.match_attribute(), constraint.distinct_attribute()];
    let Some(attribute) = attributes.iter().find(|attribute| attribute.is_set()) else {
        if !constraint.gates().is_on("DRAConsumableCapacity") {
            return constraint.match_attribute().required("");
        }
        return constraint.required(r#"exactly one of "matchAttribute" or "distinctAttribute" is required, but multiple fields are set"#);
    };
    parts::qualified_name(attribute, attribute.text());
    if !attribute.text().contains('/') {
        attribute.invalid("a fully qualified name must be a domain and a name separated by a slash");
    }
}

pub(super) fn references(names: TextsAt<'_>, requests: List<'_, DeviceRequest<'_>>) {
    set(names, REQUESTS_MAX, |name| name.text(), |name| reference(&name, requests));
}

/// `request`, or `request/alternative`.
pub(super) fn reference(name: &Cursor<'_>, requests: List<'_, DeviceRequest<'_>>) {
    let named = |name: &str| requests.iter().rfind(|request| request.name() == name);
    let parts: Vec<&str> = name.text().split('/').collect();
    for part in parts.iter().filter(|_| parts.len() <= 2) {
        name.format_of(part, names::dns1123_label);
    }
    let is_known = match parts[..] {
        [request] => named(request).is_some(),
        [request, alternative] => named(request)
            .is_some_and(|one| one.first_available().iter().any(|one| one.name() == alternative)),
        _ => false,
    };
    if !is_known {
        name.invalid_as(
            name.text(),
            "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'",
        );
    }
}
