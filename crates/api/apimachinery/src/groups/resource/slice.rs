//! ResourceSlice: the devices that a driver publishes, and the nodes that can reach them.

use std::collections::BTreeMap;

use super::parts::{TAINT_EFFECTS, list, set};
use super::{attribute, capacity, parts};
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod::placement;
use crate::groups::core::{resources, volume};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Context, Options, PrefixCheck, Strategy, UpdateWarnings};
use crate::views::corev1::NodeSelectorAt;
use crate::views::resourcev1::{
    Counter, Device, DeviceAt, DeviceTaintAt, NodeAllocatableResourceMappingMut, ResourceSlice,
    ResourceSliceAt, ResourceSliceMut, ResourceSliceSpecAt,
};
use crate::views::{At, Cursor, Fill, MapAt, View};
use crate::{Value, names, time};

/// If any device has taints, consumes counters, or has a list as an attribute.
const COMPLEX_DEVICES_MAX: usize = 64;
const DEVICES_MAX: usize = 128;
const COUNTER_SETS_MAX: usize = 8;
const ATTRIBUTES_AND_CAPACITIES_MAX: usize = 32;
const ATTRIBUTE_VALUES_MAX: usize = 48;
const TAINTS_MAX: usize = 16;
const CONSUMED_COUNTER_SETS_MAX: usize = 2;
const COUNTERS_MAX: usize = 32;
const PER_DEVICE: &str = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut mapping: NodeAllocatableResourceMappingMut<
    '_,
>| mapping.allocation_multiplier().set_default("1")];

pub(crate) struct ResourceSliceStrategy;

impl<'a> Strategy<'a> for ResourceSliceStrategy {
    type Object = ResourceSlice<'a>;

    const OPTIONS: Options = Options {
        update_warnings: UpdateWarnings::Always,
        returns_deleted_object: true,
        counts_dropped_fields: true,
        prefix_check: PrefixCheck::OnCreate,
        unknown_selector: |field| {
            format!("field label not supported for resource.k8s.io/v1, Kind=ResourceSlice: {field}")
        },
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Node", "The node that the devices belong to."),
        column("Driver", "The driver that offers the devices."),
        column("Pool", "The pool that the devices belong to."),
        AGE,
    ];

    fn prepare_create(slice: ResourceSliceMut<'_>, context: &Context<'_>) {
        date_taints(slice, context.now_s);
    }

    fn validate(slice: ResourceSliceAt<'_>, old: Option<ResourceSlice<'_>>) {
        let spec = slice.spec();
        volume::driver_name(&spec.driver());
        let pool = spec.pool();
        parts::pool_name(&pool.name());
        let count = pool.resource_slice_count();
        if count.int() <= 0 {
            count.invalid_as(count.int(), "must be greater than zero");
        }
        if pool.generation().int() < 0 {
            pool.generation().invalid("must be greater than or equal to zero");
        }
        nodes_of_slice(spec);
        let (devices, counters) = (spec.devices(), spec.shared_counters());
        if devices.is_set() && counters.is_set() {
            spec.invalid_as("", "only one of `sharedCounters` or `devices` is allowed");
        }
        let is_complex = devices.view().iter().any(|one| {
            let has_lists = one.attributes().iter().any(|(_, value)| attribute::list_items(value) > 0);
            has_lists || !one.taints().is_empty() || !one.consumes_counters().is_empty()
        });
        let per_device = spec.per_device_node_selection().is_true();
        let known: BTreeMap<_, _> = old
            .iter()
            .filter(|_| spec.is_since(37))
            .flat_map(|old| old.spec().devices())
            .map(|one| (one.name(), one))
            .collect();
        set(
            devices,
            if is_complex { COMPLEX_DEVICES_MAX } else { DEVICES_MAX },
            |one| one.name().text(),
            |one| device(one, known.get(one.name().text()).copied(), per_device),
        );
        set(
            counters,
            COUNTER_SETS_MAX,
            |one| one.name().text(),
            |one| counter_set(&one.name(), one.counters()),
        );
    }

    fn prepare_update(slice: ResourceSliceMut<'_>, _old: ResourceSlice<'_>, context: &Context<'_>) {
        date_taints(slice, context.now_s);
    }

    /// A kubelet may update the slices of its node, so these rules keep it from giving them to others.
    fn validate_update(slice: ResourceSliceAt<'_>, old: ResourceSlice<'_>) {
        let (spec, old) = (slice.spec(), old.spec());
        spec.pool().name().require_unchanged(old.pool().name());
        spec.driver().require_unchanged(old.driver());
        spec.node_name().require_unchanged(old.node_name());
    }

    fn warnings(slice: ResourceSliceAt<'_>) {
        let driver = slice.spec().driver();
        if driver.text() != driver.text().to_lowercase() {
            driver.warn(format!(
                "driver names should be lowercase; {} contains uppercase characters",
                driver.json()
            ));
        }
    }

    fn cells(slice: ResourceSlice<'_>, now: Now) -> Vec<Value> {
        let spec = slice.spec();
        cells![
            slice.metadata().name(),
            spec.node_name().unwrap_or(""),
            spec.driver(),
            spec.pool().name(),
            now.age(slice)
        ]
    }
}

/// Tolerations count their seconds from the time at which a taint was added.
fn date_taints(mut slice: ResourceSliceMut<'_>, now_s: i64) {
    for mut device in slice.spec().devices().items() {
        device.taints().items().for_each(|mut taint| taint.time_added().set_default(time::format_s(now_s)));
    }
}

pub(super) fn taint(taint: DeviceTaintAt<'_>) {
    taint.key().format_even_empty(names::qualified_name);
    taint.value().format(names::label_value);
    taint.effect().require_one_of(TAINT_EFFECTS);
}

fn nodes_of_slice(spec: ResourceSliceSpecAt<'_>) {
    const ONE: &str =
        "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut given = node_fields(
        spec.node_name(),
        spec.node_selector(),
        spec.all_nodes(),
        "must be either unset or set to a non-empty string",
    );
    given.extend(is_switched_on(spec.per_device_node_selection()).then_some("`perDeviceNodeSelection`"));
    let selector = spec.node_selector();
    if selector.is_set() && selector.node_selector_terms().len() != 1 {
        selector.node_selector_terms().invalid("must have exactly one node selector term");
    }
    match given.len() {
        0 => spec.required(ONE),
        1 => {}
        _ => spec
            .invalid_as(format!("{{{}}}", given.join(", ")), format!("{ONE}, but multiple fields are set")),
    }
}

fn nodes_of_device(device: DeviceAt<'_>, per_device: bool) {
    if !per_device {
        if device.node_name().is_set() || device.node_selector().is_set() || device.all_nodes().is_set() {
            let why = format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {PER_DEVICE}");
            device.invalid_as(Value::Null, why);
        }
        return;
    }
    let why =
        format!("exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {PER_DEVICE}");
    let given =
        node_fields(device.node_name(), device.node_selector(), device.all_nodes(), "must not be empty");
    match given.len() {
        0 => device.required(&why),
        1 => {}
        _ => device.invalid_as(format!("{{{}}}", given.join(", ")), why),
    }
}

/// Validates the fields that select nodes, and returns the quoted names of those that do.
fn node_fields(
    name: At<'_, Option<&str>>,
    selector: NodeSelectorAt<'_>,
    all: At<'_, Option<bool>>,
    if_name_is_empty: &str,
) -> Vec<&'static str> {
    if name.view() == Some("") {
        name.invalid(if_name_is_empty);
    }
    name.format(names::dns1123_subdomain);
    if selector.is_set() {
        placement::node_selector(selector);
    }
    let given = [
        (!name.is_empty(), "`nodeName`"),
        (selector.is_set(), "`nodeSelector`"),
        (is_switched_on(all), "`allNodes`"),
    ];
    given.into_iter().filter_map(|(is_given, field)| is_given.then_some(field)).collect()
}

/// Refuses `false`.
fn is_switched_on(flag: At<'_, Option<bool>>) -> bool {
    if flag.view() == Some(false) {
        flag.invalid("must be either unset or set to true");
    }
    flag.is_true()
}

fn device(device: DeviceAt<'_>, old: Option<Device<'_>>, per_device: bool) {
    device.name().format_even_empty(names::dns1123_label);
    let (attributes, capacities) = (device.attributes(), device.capacity());
    let values = attributes.view().iter().map(|(_, value)| attribute::list_items(value).max(1)).sum();
    for (count, count_max, what) in [
        (attributes.len() + capacities.len(), ATTRIBUTES_AND_CAPACITIES_MAX, "attributes and capacities"),
        (values, ATTRIBUTE_VALUES_MAX, "attribute values"),
    ] {
        if count > count_max {
            device.invalid_as(count, format!("the total number of {what} must not exceed {count_max}"));
        }
    }
    for (name, value) in attributes.entries() {
        parts::qualified_name(&attributes, name);
        attribute::validate(value.reported_at(&attributes.key(&shortened(name))));
    }
    // Capacities that have not changed keep their policies, also if the device stops being shared.
    let is_new = old.is_none_or(|old| !capacities.view().is_same(old.capacity()));
    for (name, value) in capacities.entries().filter(|_| is_new) {
        parts::qualified_name(&capacities, name);
        let key = shortened(name);
        let value = value.reported_at(&capacities.key(&key));
        capacity::request_policy(value, device.allow_multiple_allocations().is_true());
    }
    list(device.taints(), TAINTS_MAX, taint);
    let consumed = device.consumes_counters();
    set(
        consumed,
        CONSUMED_COUNTER_SETS_MAX,
        |one| one.counter_set().text(),
        |one| counter_set(&one.counter_set(), one.counters()),
    );
    nodes_of_device(device, per_device);
    parts::binding_conditions(device.binding_conditions(), device.binding_failure_conditions());
    node_resources(device);
}

/// A name as upstream shows it in the path of an error.
fn shortened(name: &str) -> String {
    const BYTES_MAX: usize = 96;
    match name.as_bytes() {
        bytes if bytes.len() > BYTES_MAX => {
            String::from_utf8_lossy(&[&bytes[..47], b"...", &bytes[bytes.len() - 46..]].concat()).into_owned()
        }
        _ => name.to_owned(),
    }
}

/// The resources of its node that a device stands for.
fn node_resources(device: DeviceAt<'_>) {
    for (resource, mapping) in device.node_allocatable_resource_mappings().entries() {
        if !resources::is_native(resource) {
            mapping.invalid_as(resource, "must be a node allocatable resource name");
        }
        let (multiplier, key) = (mapping.allocation_multiplier(), mapping.capacity_key());
        if multiplier.quantity().is_some_and(|amount| amount.is_zero() || amount.is_negative()) {
            multiplier.invalid("must be positive");
        }
        match key.view() {
            Some("") => key.invalid("capacityKey must not be an empty string"),
            Some(name) if !device.capacity().view().contains_key(name) => key.not_found(""),
            _ => {}
        }
    }
}

/// Counters that a slice offers or that a device consumes.
fn counter_set(name: &Cursor<'_>, counters: MapAt<'_, Counter<'_>>) {
    name.require_format(names::dns1123_label);
    counters.require("");
    counters.max_items(COUNTERS_MAX);
    for (name, _) in counters.entries().filter(|_| counters.len() <= COUNTERS_MAX) {
        counters.format_of(name, names::dns1123_label);
    }
}
