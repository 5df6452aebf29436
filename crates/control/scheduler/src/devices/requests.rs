//! Requests of a ResourceClaim, and device classes.

use apimachinery::Value;
use apimachinery::views::{List, View, resourcev1};
use placement::Toleration;

use super::capacity::{Amounts, amounts};
use super::expression::Expression;

/// A class of devices, chosen by expressions.
#[derive(Debug)]
pub(super) struct Class {
    pub(super) name: String,
    pub(super) selectors: Vec<Expression>,
    /// Settings for the driver.
    pub(super) config: Vec<Value>,
    /// Containers can ask for its devices by this name; empty if they cannot.
    pub(super) extended_resource: String,
    pub(super) created: String,
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) name: String,
    /// One, or several of which the first that can be satisfied is taken.
    pub(super) alternatives: Vec<Alternative>,
    pub(super) is_prioritized: bool,
}

#[derive(Debug)]
pub(super) struct Alternative {
    pub(super) name: String,
    /// `request`, or `request/alternative`.
    pub(super) full_name: String,
    pub(super) class: String,
    pub(super) selectors: Vec<Expression>,
    pub(super) mode: AllocationMode,
    /// The devices stay usable for others.
    pub(super) admin_access: bool,
    pub(super) tolerations: Vec<Toleration>,
    /// They are copied into the allocation.
    pub(super) tolerations_object: Value,
    /// How much of the devices' capacity is needed.
    pub(super) capacity: Amounts,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum AllocationMode {
    Exactly(usize),
    /// All devices that fit, at least one.
    All,
    /// A mode of a later Kubernetes version.
    Unknown(String),
}

/// What the devices of these requests (all if empty) must have in common, or must not.
#[derive(Debug)]
pub(super) struct Constraint {
    requests: Vec<String>,
    pub(super) rule: Rule,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Rule {
    SameAttribute(String),
    DistinctAttribute(String),
    /// A kind of constraint of a later Kubernetes version.
    Unknown,
}

impl Class {
    pub(super) fn parse(class: resourcev1::DeviceClass<'_>) -> Class {
        let (meta, spec) = (class.metadata(), class.spec());
        Class {
            name: meta.name().to_owned(),
            selectors: selectors(spec.selectors()),
            config: spec.config().as_slice().to_vec(),
            extended_resource: spec.extended_resource_name().unwrap_or("").to_owned(),
            created: meta.creation_timestamp().to_owned(),
        }
    }
}

impl Request {
    pub(super) fn parse(request: resourcev1::DeviceRequest<'_>) -> Request {
        let (name, subrequests) = (request.name(), request.first_available());
        let alternatives = match request.exactly().option() {
            Some(exactly) => vec![Alternative::parse(exactly, name, name.to_owned())],
            // A subrequest has the fields of an exact request, except `adminAccess`.
            None => subrequests
                .iter()
                .map(|sub| {
                    Alternative::parse(View::of(sub.json()), sub.name(), format!("{name}/{}", sub.name()))
                })
                .collect(),
        };
        Request { name: name.to_owned(), alternatives, is_prioritized: !subrequests.is_empty() }
    }
}

impl Alternative {
    fn parse(request: resourcev1::ExactDeviceRequest<'_>, name: &str, full_name: String) -> Alternative {
        Alternative {
            name: name.to_owned(),
            full_name,
            class: request.device_class_name().to_owned(),
            selectors: selectors(request.selectors()),
            mode: match request.allocation_mode() {
                "ExactCount" | "" => {
                    AllocationMode::Exactly(usize::try_from(request.count()).unwrap_or(0).max(1))
                }
                "All" => AllocationMode::All,
                other => AllocationMode::Unknown(other.to_owned()),
            },
            admin_access: request.admin_access() == Some(true),
            tolerations: request.tolerations().iter().map(Toleration::of_device).collect(),
            tolerations_object: request.tolerations().json().clone(),
            capacity: amounts(request.capacity().requests()),
        }
    }
}

impl Constraint {
    pub(super) fn parse(constraint: resourcev1::DeviceConstraint<'_>) -> Constraint {
        let rule = match (constraint.match_attribute(), constraint.distinct_attribute()) {
            (Some(name), _) => Rule::SameAttribute(name.to_owned()),
            (None, Some(name)) => Rule::DistinctAttribute(name.to_owned()),
            (None, None) => Rule::Unknown,
        };
        Constraint { requests: constraint.requests().iter().map(str::to_owned).collect(), rule }
    }

    pub(super) fn concerns(&self, alternative: &Alternative) -> bool {
        let whole = alternative.full_name.split('/').next().unwrap_or_default();
        self.requests.is_empty()
            || self.requests.iter().any(|name| *name == alternative.full_name || name == whole)
    }
}

fn selectors<'a>(selectors: List<'a, resourcev1::DeviceSelector<'a>>) -> Vec<Expression> {
    let sources = selectors.iter().map(|selector| selector.cel().option().map(|cel| cel.expression()));
    sources.map(Expression::new).collect()
}
