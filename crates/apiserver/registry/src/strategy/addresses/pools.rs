//! The ranges from which Services get addresses: those of the ServiceCIDRs that are ready.
//!
//! Source of the rules and texts: upstream's `pkg/registry/core/service/ipallocator`.

use std::net::IpAddr;

use apimachinery::cidr::{self, Family, Range, ServiceRanges};
use apimachinery::views::View;
use apimachinery::views::metav1::ConditionStatus;
use apimachinery::views::networkingv1::ServiceCIDR;
use storage::Cacher;

use super::{DEFAULT_NAME, GROUP};
use crate::strategy::holdings::{Taken, bands, objects};

/// A larger range of IPv6 gives no addresses.
pub const HOST_BITS_MAX: u32 = 64;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("range is full")]
    Full,
    #[error("provided IP is already allocated")]
    Allocated,
    #[error("the provided network does not match the current range")]
    NoRange,
    #[error("allocator not ready")]
    NotReady,
    #[error("the provided IP ({0}) is not in the valid range. The range of valid IPs is {1}")]
    Outside(IpAddr, Range),
}

/// Of one family; that of the default ServiceCIDR is the first.
pub(super) struct Pools(Vec<Range>);

impl Pools {
    /// The ranges of the flag count while there is no default ServiceCIDR, which the server is going to make of them.
    pub(super) fn ready(cacher: &Cacher, flag: &ServiceRanges, family: Family) -> Pools {
        let all = objects(cacher, GROUP, "servicecidrs");
        let mut ranges = if all.record(DEFAULT_NAME).is_none() { flag.all().to_vec() } else { Vec::new() };
        for object in all.values() {
            let cidr = ServiceCIDR::of(object.value());
            // Without the condition, which a controller sets, it is ready.
            let ready = cidr.status().conditions().iter().find(|condition| condition.type_() == "Ready");
            if ready.is_none_or(|ready| ready.status_enum() == ConditionStatus::True)
                && cidr.metadata().deletion_timestamp().is_none()
            {
                let at = if cidr.metadata().name() == DEFAULT_NAME { 0 } else { ranges.len() };
                ranges.splice(at..at, cidr.spec().cidrs().iter().filter_map(Range::parse));
            }
        }
        ranges.retain(|range| range.family() == family && range.host_bits() <= HOST_BITS_MAX);
        Pools(ranges)
    }

    pub(super) fn any(&self, taken: &Taken) -> Result<IpAddr, Refusal> {
        let pick = |band: usize, range: &Range| {
            let size = 1 << range.host_bits();
            let band = bands(range.usable(), size, (size / 16).min(256))[band].clone();
            taken.pick(band, |_| true).map(|number| range.family().address(number))
        };
        (0..2).find_map(|band| self.0.iter().find_map(|range| pick(band, range))).ok_or(Refusal::Full)
    }

    pub(super) fn named(&self, address: IpAddr, taken: &Taken) -> Result<IpAddr, Refusal> {
        match self.0.iter().any(|range| range.is_usable(address)) {
            false => Err(Refusal::NoRange),
            true if taken.contains(cidr::number(address)) => Err(Refusal::Allocated),
            true => Ok(address),
        }
    }

    /// As upstream, a dry run gets the address of the network, and may name an address that is taken.
    pub(super) fn for_dry_run(&self, wanted: Option<IpAddr>) -> Result<IpAddr, Refusal> {
        let first = *self.0.first().ok_or(Refusal::NotReady)?;
        match wanted {
            None => Ok(first.address(0)),
            Some(address) if self.0.iter().any(|range| range.is_usable(address)) => Ok(address),
            Some(address) => Err(Refusal::Outside(address, first)),
        }
    }
}
