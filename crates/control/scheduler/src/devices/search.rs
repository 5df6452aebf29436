//! Chooses devices on one node for the claims of a pod.
//!
//! Requests are satisfied one after the other, in the order of the claims; the first combination of devices that fits
//! is taken, as kube-scheduler does. Requests without a solution would take it as long as its timeout allows; here the
//! search ends after `STEPS_MAX` steps on all nodes together. Source: k8s.io/dynamic-resource-allocation
//! `structured/internal/incubating/allocator_incubating.go`.

use std::collections::HashMap;

use apimachinery::quantity::Quantity;
use apimachinery::version::Release;
use apimachinery::views::View;
use apimachinery::views::resourcev1::DeviceTaintRule;
use placement::{Taint, rule_selects};

use super::allocator::Allocator;
use super::capacity::{Amounts, take};
use super::expression::ExpressionError;
use super::pools::{Offer, OfferState};
use super::requests::{AllocationMode, Alternative, Class, Rule};
use super::slices::{Device, Slice};
use crate::node::Node;

/// Devices of one claim, at most; the API takes no more.
const DEVICES_MAX: usize = 32;
/// Devices that are tried for one decision.
pub(super) const STEPS_MAX: usize = 2_000_000;

/// A device for a claim.
#[derive(Clone, Debug)]
pub(super) struct Chosen<'a> {
    pub(super) claim: usize,
    pub(super) request: usize,
    pub(super) alternative: &'a Alternative,
    pub(super) class: &'a Class,
    pub(super) slice: &'a Slice,
    pub(super) device: &'a Device,
    /// What the claim takes of a device that others can use, too.
    pub(super) taken: Option<Amounts>,
    /// Position of the device's pool.
    pool: usize,
}

/// Why no devices were found for a node.
#[derive(Clone, Debug)]
pub(super) enum AllocationFailure {
    TooFew,
    /// The data of a driver's pool is inconsistent.
    InvalidPools,
    /// An error in the claims or classes, which concerns all nodes.
    Error(AllocationError),
}

/// `claim` is `namespace/name`.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum AllocationError {
    #[error("claim {claim}: number of requested devices {count} exceeds the claim limit of {DEVICES_MAX}")]
    TooManyDevices { claim: String, count: usize },
    #[error(
        "claim {claim}, request {request}: adding {count} devices exceeds the claim limit of {DEVICES_MAX}, with \
         {before} already accounted for"
    )]
    TooManyDevicesInRequest { claim: String, request: String, count: usize, before: usize },
    #[error("claim {claim}, constraint #{index}: empty constraint (unsupported constraint type?)")]
    UnknownConstraint { claim: String, index: usize },
    #[error(
        "claim {claim}, request {request}, selector #{index}: CEL expression empty (unsupported selector type?)"
    )]
    UnknownSelector { claim: String, request: String, index: usize },
    #[error(
        "claim {claim}, request {request}: could not retrieve device class {class}: deviceclass.resource.k8s.io \
         \"{class}\" not found"
    )]
    ClassNotFound { claim: String, request: String, class: String },
    #[error("claim {claim}, request {request}: unsupported count mode {mode}")]
    UnknownMode { claim: String, request: String, mode: String },
    #[error(
        "claim {claim}, request {request}: asks for all devices, but resource pool {pool} is currently {state}"
    )]
    UnusablePool { claim: String, request: String, pool: String, state: &'static str },
    #[error(
        "claim {claim}, request {request}: cannot add device {device} because a claim constraint would not be satisfied"
    )]
    Constraint { claim: String, request: String, device: String },
    /// `owner` is a class or a claim, with its name.
    #[error("{owner}: selector #{index}: {source}")]
    Selector { owner: String, index: usize, source: ExpressionError },
    #[error("{owner}: selector #{index} on device {device}: {source}{}", source.advice())]
    SelectorOnDevice { owner: String, index: usize, device: String, source: ExpressionError },
    #[error("timed out trying to allocate devices")]
    TooManySteps,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Found,
    NotFound,
    /// A claim would get too many devices.
    TooMany,
}

/// An alternative of a request on this node.
struct RequestAlternative<'a> {
    alternative: &'a Alternative,
    class: &'a Class,
    /// Number of devices.
    count: usize,
    /// Positions of the candidates, if all are wanted.
    all: Option<Vec<usize>>,
}

/// Claim, request and alternative.
type Place = (usize, usize, usize);

struct Search<'s, 'a> {
    allocator: &'s Allocator<'a>,
    /// Devices that the node can use, each with the position of its pool.
    candidates: Vec<(usize, &'a Slice, &'a Device)>,
    /// By claim, request and alternative.
    requested: Vec<Vec<Vec<RequestAlternative<'a>>>>,
    /// Whether expressions select a candidate for an alternative.
    selected: HashMap<(Place, usize), bool>,
    /// The taints that rules give a candidate.
    ruled: HashMap<usize, Vec<Taint>>,
    chosen: Vec<Chosen<'a>>,
}

/// Devices for all claims.
pub(super) fn choose<'a>(
    allocator: &Allocator<'a>,
    node: &Node,
) -> Result<Vec<Chosen<'a>>, AllocationFailure> {
    let offers = allocator.pools.offers(node, allocator.release);
    let usable = offers.iter().filter(|offer| offer.state == OfferState::Usable);
    let candidates = usable
        .flat_map(|offer| offer.devices.iter().map(move |(slice, device)| (offer.position, *slice, *device)));
    let mut search = Search {
        allocator,
        candidates: candidates.collect(),
        requested: Vec::new(),
        selected: HashMap::new(),
        ruled: HashMap::new(),
        chosen: Vec::new(),
    };
    search.prepare(&offers).map_err(AllocationFailure::Error)?;
    match search.satisfy(0, 0).map_err(AllocationFailure::Error)? {
        Step::Found => Ok(search.chosen),
        _ if offers.iter().any(|offer| offer.state == OfferState::Invalid) => {
            Err(AllocationFailure::InvalidPools)
        }
        _ => Err(AllocationFailure::TooFew),
    }
}

impl<'a> Search<'_, 'a> {
    fn taints_of_rules(&mut self, candidate: usize) -> &[Taint] {
        let ((_, slice, device), rules) = (self.candidates[candidate], self.allocator.taint_rules);
        self.ruled.entry(candidate).or_insert_with(|| {
            let rules = rules.values().map(|rule| DeviceTaintRule::of(rule));
            let selecting =
                rules.filter(|rule| rule_selects(*rule, &slice.driver, &slice.pool, &device.name));
            selecting.map(|rule| Taint::of_device(rule.spec().taint())).collect()
        })
    }

    /// Finds out how many devices each request needs.
    fn prepare(&mut self, offers: &[Offer<'a>]) -> Result<(), AllocationError> {
        let allocator = self.allocator;
        for (position, claim) in allocator.claims.iter().enumerate() {
            self.requested.push(Vec::new());
            let mut fewest = 0;
            for (request, wanted) in claim.requests.iter().enumerate() {
                let mut requested = Vec::new();
                for (index, alternative) in wanted.alternatives.iter().enumerate() {
                    requested.push(self.request_alternative(
                        offers,
                        alternative,
                        (position, request, index),
                    )?);
                }
                let count =
                    requested.iter().map(|request_alternative| request_alternative.count).min().unwrap_or(0);
                if allocator.release >= Release(37) && count > DEVICES_MAX - fewest {
                    let (claim, request) = (claim.full_name(), wanted.name.clone());
                    return Err(AllocationError::TooManyDevicesInRequest {
                        claim,
                        request,
                        count,
                        before: fewest,
                    });
                }
                fewest = fewest.saturating_add(count);
                self.requested[position].push(requested);
            }
            if fewest > DEVICES_MAX {
                return Err(AllocationError::TooManyDevices { claim: claim.full_name(), count: fewest });
            }
            if let Some(index) =
                claim.constraints.iter().position(|constraint| constraint.rule == Rule::Unknown)
            {
                return Err(AllocationError::UnknownConstraint { claim: claim.full_name(), index });
            }
        }
        Ok(())
    }

    fn request_alternative(
        &mut self,
        offers: &[Offer<'a>],
        alternative: &'a Alternative,
        place: Place,
    ) -> Result<RequestAlternative<'a>, AllocationError> {
        let allocator = self.allocator;
        let (claim, request) = (|| allocator.claims[place.0].full_name(), || alternative.name.clone());
        if let Some(index) = alternative.selectors.iter().position(|selector| !selector.is_known()) {
            return Err(AllocationError::UnknownSelector { claim: claim(), request: request(), index });
        }
        let Some(class) = allocator.classes.get(&alternative.class) else {
            let class = alternative.class.clone();
            return Err(AllocationError::ClassNotFound { claim: claim(), request: request(), class });
        };
        match &alternative.mode {
            AllocationMode::Exactly(count) => {
                Ok(RequestAlternative { alternative, class, count: *count, all: None })
            }
            AllocationMode::Unknown(mode) => {
                Err(AllocationError::UnknownMode { claim: claim(), request: request(), mode: mode.clone() })
            }
            AllocationMode::All => {
                if let Some(offer) = offers.iter().find(|offer| offer.state != OfferState::Usable) {
                    let state = match offer.state {
                        OfferState::Invalid => "invalid",
                        _ => "being updated",
                    };
                    let pool = offer.pool.name.clone();
                    return Err(AllocationError::UnusablePool {
                        claim: claim(),
                        request: request(),
                        pool,
                        state,
                    });
                }
                let mut all = Vec::new();
                for candidate in 0..self.candidates.len() {
                    let device = self.candidates[candidate].2;
                    if self.selects(place, alternative, class, candidate)?
                        && self.take(alternative, device).is_some()
                    {
                        all.push(candidate);
                    }
                }
                Ok(RequestAlternative { alternative, class, count: all.len(), all: Some(all) })
            }
        }
    }

    /// Satisfies all requests from this one on.
    fn satisfy(&mut self, claim: usize, request: usize) -> Result<Step, AllocationError> {
        let Some(requests) = self.requested.get(claim) else { return Ok(Step::Found) };
        let Some(requested) = requests.get(request) else {
            return Ok(match self.satisfy(claim + 1, 0)? {
                // An earlier alternative of another request may need fewer devices.
                Step::TooMany => Step::NotFound,
                other => other,
            });
        };
        let alternatives = requested.len();
        if !self.allocator.claims[claim].requests[request].is_prioritized {
            return self.allocate((claim, request, 0), 0, 0);
        }
        let mut all_too_many = true;
        for alternative in 0..alternatives {
            match self.allocate((claim, request, alternative), 0, 0)? {
                Step::Found => return Ok(Step::Found),
                Step::TooMany => {}
                Step::NotFound => all_too_many = false,
            }
        }
        Ok(if all_too_many { Step::TooMany } else { Step::NotFound })
    }

    /// Allocates the next device of a request, starting with the candidate `first`, and then everything that remains.
    fn allocate(&mut self, place: Place, number: usize, first: usize) -> Result<Step, AllocationError> {
        let (claim, request, alternative) = place;
        let RequestAlternative { count, all, .. } = &self.requested[claim][request][alternative];
        let (count, of_all) = (*count, all.as_ref().map(|all| all.get(number).copied()));
        if count == 0 && of_all.is_some() {
            return Ok(Step::NotFound);
        }
        if number >= count {
            return self.satisfy(claim, request + 1);
        }
        let in_claim = self.chosen.iter().filter(|chosen| chosen.claim == claim).count();
        if in_claim + count - number > DEVICES_MAX {
            return Ok(Step::TooMany);
        }
        if let Some(candidate) = of_all.flatten() {
            if !self.add(place, candidate)? {
                return Ok(Step::NotFound);
            }
            let step = self.allocate(place, number + 1, 0)?;
            if step != Step::Found {
                self.chosen.pop();
            }
            return Ok(step);
        }
        for candidate in first..self.candidates.len() {
            if !self.allocator.count_step() {
                return Err(AllocationError::TooManySteps);
            }
            if self.add(place, candidate)? {
                match self.allocate(place, number + 1, candidate + 1)? {
                    Step::NotFound => drop(self.chosen.pop()),
                    Step::TooMany => {
                        self.chosen.pop();
                        return Ok(Step::TooMany);
                    }
                    Step::Found => return Ok(Step::Found),
                }
            }
        }
        Ok(Step::NotFound)
    }

    /// Chooses a candidate if it is free and fits.
    fn add(&mut self, place: Place, candidate: usize) -> Result<bool, AllocationError> {
        let (claim, request, index) = place;
        let RequestAlternative { alternative, class, all, .. } = &self.requested[claim][request][index];
        let (alternative, class, must) = (*alternative, *class, all.is_some());
        let (pool, slice, device) = self.candidates[candidate];
        if self.is_in_use(claim, alternative, device)
            || !self.selects(place, alternative, class, candidate)?
        {
            return Ok(false);
        }
        let Some(taken) = self.take(alternative, device) else { return Ok(false) };
        let tolerated = |taint: &Taint| {
            !taint.is_hard() || alternative.tolerations.iter().any(|toleration| toleration.tolerates(taint))
        };
        if !self.has_counters(pool, device)
            || !device.taints.iter().all(tolerated)
            || !self.taints_of_rules(candidate).iter().all(tolerated)
        {
            return Ok(false);
        }
        if !self.satisfies_constraints(claim, alternative, device) {
            if !must {
                return Ok(false);
            }
            return Err(AllocationError::Constraint {
                claim: self.allocator.claims[claim].full_name(),
                request: alternative.name.clone(),
                device: device.id.to_string(),
            });
        }
        let taken = device.is_shareable.then_some(taken);
        self.chosen.push(Chosen { claim, request, alternative, class, slice, device, taken, pool });
        Ok(true)
    }

    fn chosen_as(&self, device: &'a Device) -> impl Iterator<Item = &Chosen<'a>> {
        self.chosen.iter().filter(move |chosen| chosen.device.id == device.id)
    }

    fn is_in_use(&self, claim: usize, alternative: &Alternative, device: &'a Device) -> bool {
        let mut chosen = self.chosen_as(device).filter(|_| !device.is_shareable);
        if alternative.admin_access {
            return chosen.any(|chosen| chosen.claim == claim);
        }
        chosen.next().is_some() || self.allocator.usage.is_exclusive(&device.id)
    }

    /// Whether the class and the request select the candidate.
    fn selects(
        &mut self,
        place: Place,
        alternative: &Alternative,
        class: &Class,
        candidate: usize,
    ) -> Result<bool, AllocationError> {
        if let Some(known) = self.selected.get(&(place, candidate)) {
            return Ok(*known);
        }
        let device = self.candidates[candidate].2;
        let of_class = class.selectors.iter().enumerate().map(|(number, selector)| (true, number, selector));
        let own =
            alternative.selectors.iter().enumerate().map(|(number, selector)| (false, number, selector));
        let mut selected = true;
        for (is_of_class, index, selector) in of_class.chain(own) {
            selected = selector.selects(device).map_err(|source| {
                let owner = match is_of_class {
                    true => format!("class {}", class.name),
                    false => format!("claim {}", self.allocator.claims[place.0].full_name()),
                };
                match self.allocator.release >= Release(37) && !matches!(source, ExpressionError::Compile(_))
                {
                    true => AllocationError::SelectorOnDevice {
                        owner,
                        index,
                        device: device.id.to_string(),
                        source,
                    },
                    false => AllocationError::Selector { owner, index, source },
                }
            })?;
            if !selected {
                break;
            }
        }
        self.selected.insert((place, candidate), selected);
        Ok(selected)
    }

    /// What the request takes of the device; `None` if it has too little.
    fn take(&self, alternative: &Alternative, device: &'a Device) -> Option<Amounts> {
        take(&device.capacity, &alternative.capacity, self.allocator.release, |name| {
            let here = self.chosen_as(device).filter_map(|chosen| chosen.taken.as_ref()?.get(name).copied());
            self.allocator.usage.taken(&device.id, name) + here.sum::<Quantity>()
        })
    }

    /// Whether the pool's counters suffice for the device. A shared device takes from them once.
    fn has_counters(&self, pool: usize, device: &'a Device) -> bool {
        let is_taken = |device: &'a Device| device.is_shareable && self.allocator.usage.is_shared(&device.id);
        if device.consumes.is_empty()
            || is_taken(device)
            || device.is_shareable && self.chosen_as(device).next().is_some()
        {
            return true;
        }
        let left = self.allocator.counters_left(pool);
        device.consumes.iter().all(|(set, amounts)| {
            amounts.iter().all(|(name, amount)| {
                let others = self.chosen.iter().enumerate().filter(|(position, chosen)| {
                    let first = |earlier: &Chosen<'_>| earlier.device.id != chosen.device.id;
                    chosen.pool == pool
                        && !is_taken(chosen.device)
                        && (!chosen.device.is_shareable || self.chosen[..*position].iter().all(first))
                });
                let others = others.flat_map(|(_, chosen)| &chosen.device.consumes);
                let others = others.filter(|(known, _)| known == set);
                let others: Quantity = others.filter_map(|(_, amounts)| amounts.get(name).copied()).sum();
                let left = left.get(set).and_then(|left| left.get(name)).copied().unwrap_or(Quantity::ZERO);
                others + *amount <= left
            })
        })
    }

    fn satisfies_constraints(&self, claim: usize, alternative: &Alternative, device: &Device) -> bool {
        let constraints = self.allocator.claims[claim].constraints.iter();
        constraints.filter(|constraint| constraint.concerns(alternative)).all(|constraint| {
            let mut others = self
                .chosen
                .iter()
                .filter(|chosen| chosen.claim == claim && constraint.concerns(chosen.alternative));
            match &constraint.rule {
                Rule::SameAttribute(name) => {
                    let value = device.attribute(name);
                    value.is_some() && others.all(|other| other.device.attribute(name) == value)
                }
                Rule::DistinctAttribute(name) => {
                    let value = device.attribute(name);
                    value.is_some() && others.all(|other| other.device.attribute(name) != value)
                }
                Rule::Unknown => false,
            }
        })
    }
}
