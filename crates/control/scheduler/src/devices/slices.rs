//! Devices as drivers list them in ResourceSlices.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::views::{Map, View, corev1, resourcev1};
use placement::{NodeSelector, Taint};

use super::capacity::{Amounts, Capacity};
use crate::node::Node;

#[derive(Debug)]
pub(super) struct Slice {
    pub(super) name: String,
    pub(super) driver: String,
    pub(super) pool: String,
    /// Slices with an older generation than others of their pool are outdated.
    pub(super) generation: i64,
    /// Number of slices in the pool.
    pub(super) count: usize,
    pub(super) node_selection: NodeSelection,
    pub(super) devices: Vec<Device>,
    /// Amounts that devices of the pool share, by set.
    pub(super) counters: Vec<(String, Amounts)>,
}

/// Which nodes can use a device.
#[derive(Debug)]
pub(super) enum NodeSelection {
    Node(String),
    All,
    /// The selector, and the object that it was read from.
    Matching(NodeSelector, Value),
    /// `perDeviceNodeSelection`: each device has its own selection.
    ByDevice,
    Nowhere,
}

#[derive(Debug)]
pub(super) struct Device {
    pub(super) name: String,
    /// `driver/pool/device`
    pub(super) id: Arc<str>,
    /// Used only if the slice has `ByDevice`.
    pub(super) node_selection: NodeSelection,
    /// Once it is allocated, only the node of the first pod can use it.
    pub(super) binds_to_node: bool,
    pub(super) taints: Vec<Taint>,
    /// Several claims can have a part of it.
    pub(super) is_shareable: bool,
    pub(super) capacity: BTreeMap<String, Capacity>,
    /// What the device takes of the pool's counters, by set.
    pub(super) consumes: Vec<(String, Amounts)>,
    /// Conditions that the driver reports before, or instead of, a successful preparation.
    pub(super) binding_conditions: Value,
    pub(super) binding_failure_conditions: Value,
    /// By their full name, as the driver wrote them.
    attributes: BTreeMap<String, Value>,
    /// The variable `device` of expressions, or why it has no value.
    pub(super) value: Result<cel::Value<'static>, AttributeError>,
}

/// Why an attribute has no value in expressions.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum AttributeError {
    #[error("attribute {name}: parse semantic version")]
    Version { name: String },
    #[error("attribute {name}: unsupported attribute value")]
    Unsupported { name: String },
}

/// Names a device in the whole cluster. Neither drivers nor devices have a slash in their names.
pub(super) fn device_id(driver: &str, pool: &str, device: &str) -> Arc<str> {
    format!("{driver}/{pool}/{device}").into()
}

impl NodeSelection {
    /// `None` if none of the three fields, which slices and devices share, is set.
    fn parse(
        node_name: Option<&str>,
        all_nodes: Option<bool>,
        selector: corev1::NodeSelector<'_>,
    ) -> Option<NodeSelection> {
        match node_name {
            Some(node) if !node.is_empty() => Some(NodeSelection::Node(node.to_owned())),
            _ if all_nodes == Some(true) => Some(NodeSelection::All),
            _ => selector
                .option()
                .map(|set| NodeSelection::Matching(NodeSelector::of(set), set.json().clone())),
        }
    }

    pub(super) fn includes(&self, node: &Node) -> bool {
        match self {
            NodeSelection::Node(name) => **name == *node.name,
            NodeSelection::All | NodeSelection::ByDevice => true,
            NodeSelection::Matching(selector, _) => selector.matches(&node.name, &node.labels),
            NodeSelection::Nowhere => false,
        }
    }
}

impl Slice {
    pub(super) fn parse(slice: resourcev1::ResourceSlice<'_>) -> Slice {
        let spec = slice.spec();
        let (driver, pool) = (spec.driver(), spec.pool());
        let otherwise = if spec.per_device_node_selection() == Some(true) {
            NodeSelection::ByDevice
        } else {
            NodeSelection::Nowhere
        };
        let counters =
            spec.shared_counters().iter().map(|set| (set.name().to_owned(), amounts(set.counters())));
        Slice {
            name: slice.metadata().name().to_owned(),
            driver: driver.to_owned(),
            pool: pool.name().to_owned(),
            generation: pool.generation(),
            count: pool.resource_slice_count().try_into().unwrap_or(0),
            node_selection: NodeSelection::parse(spec.node_name(), spec.all_nodes(), spec.node_selector())
                .unwrap_or(otherwise),
            devices: spec.devices().iter().map(|device| Device::parse(device, driver, pool.name())).collect(),
            counters: counters.collect(),
        }
    }

    /// Whether the node can use the device, which is one of the slice.
    pub(super) fn offers(&self, device: &Device, node: &Node) -> bool {
        match self.node_selection {
            NodeSelection::ByDevice => device.node_selection.includes(node),
            _ => self.node_selection.includes(node),
        }
    }
}

fn amounts<'a>(counters: Map<'a, resourcev1::Counter<'a>>) -> Amounts {
    counters.iter().filter_map(|(name, counter)| Some((name.to_owned(), counter.value().amount()?))).collect()
}

impl Device {
    fn parse(device: resourcev1::Device<'_>, driver: &str, pool: &str) -> Device {
        let node_selection =
            NodeSelection::parse(device.node_name(), device.all_nodes(), device.node_selector());
        let capacity = device.capacity().iter();
        let capacity =
            capacity.filter_map(|(name, capacity)| Some((name.to_owned(), Capacity::parse(capacity)?)));
        let consumes = device.consumes_counters().iter();
        let attributes = device.attributes().iter().map(|(name, attribute)| {
            let (domain, id) = split(name, driver);
            (format!("{domain}/{id}"), attribute.json().clone())
        });
        Device {
            name: device.name().to_owned(),
            id: device_id(driver, pool, device.name()),
            node_selection: node_selection.unwrap_or(NodeSelection::Nowhere),
            binds_to_node: device.binds_to_node() == Some(true),
            taints: device.taints().iter().map(Taint::of_device).collect(),
            is_shareable: device.allow_multiple_allocations() == Some(true),
            capacity: capacity.collect(),
            consumes: consumes.map(|set| (set.counter_set().to_owned(), amounts(set.counters()))).collect(),
            binding_conditions: device.binding_conditions().json().clone(),
            binding_failure_conditions: device.binding_failure_conditions().json().clone(),
            attributes: attributes.collect(),
            value: variable(device, driver),
        }
    }

    /// An attribute by its full name.
    pub(super) fn attribute(&self, name: &str) -> Option<&Value> {
        self.attributes.get(name)
    }

    pub(super) fn waits_for_conditions(&self) -> bool {
        !self.binding_conditions.is_null()
    }
}

/// Domain and identifier of a name; those without a domain belong to the driver.
fn split<'n>(name: &'n str, driver: &'n str) -> (&'n str, &'n str) {
    name.split_once('/').unwrap_or((driver, name))
}

/// Members by domain. A domain that the device does not have reads as an empty one.
fn by_domain(members: Vec<(&str, &str, cel::Value<'static>)>) -> cel::Value<'static> {
    let mut domains: BTreeMap<&str, Vec<(&str, cel::Value<'static>)>> = BTreeMap::new();
    for (domain, id, value) in members {
        domains.entry(domain).or_default().push((id, value));
    }
    let domains = domains.into_iter().map(|(domain, members)| (domain, cel::Value::members(members, None)));
    cel::Value::members(domains, Some(cel::Value::members::<&str>([], None)))
}

fn variable(device: resourcev1::Device<'_>, driver: &str) -> Result<cel::Value<'static>, AttributeError> {
    let mut attributes = Vec::new();
    for (name, value) in device.attributes().iter() {
        let (domain, id) = split(name, driver);
        attributes.push((domain, id, attribute(name, value)?));
    }
    let capacity = device.capacity().iter().filter_map(|(name, capacity)| {
        let (domain, id) = split(name, driver);
        Some((domain, id, cel::Value::Quantity(capacity.value().amount()?)))
    });
    let members = [
        ("driver", cel::Value::text(driver)),
        ("allowMultipleAllocations", cel::Value::Bool(device.allow_multiple_allocations() == Some(true))),
        ("attributes", by_domain(attributes)),
        ("capacity", by_domain(capacity.collect())),
    ];
    Ok(cel::Value::members(members, None))
}

fn attribute(
    name: &str,
    attribute: resourcev1::DeviceAttribute<'_>,
) -> Result<cel::Value<'static>, AttributeError> {
    if let Some(version) = attribute.version() {
        return cel::Value::version(version).ok_or_else(|| AttributeError::Version { name: name.to_owned() });
    }
    let value = attribute.int().map(cel::Value::Int).or_else(|| attribute.bool().map(cel::Value::Bool));
    let value = value.or_else(|| attribute.string().map(cel::Value::text));
    value.ok_or_else(|| AttributeError::Unsupported { name: name.to_owned() })
}
