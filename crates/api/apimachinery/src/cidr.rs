//! Ranges of IP addresses, such as `10.0.0.0/24`, for the allocators of cluster IPs and pod CIDRs.
//!
//! Not here: which notations the API accepts in a field (checks/ip.rs).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub fn of(address: IpAddr) -> Family {
        if address.is_ipv4() { Family::V4 } else { Family::V6 }
    }

    pub fn named(name: &str) -> Option<Family> {
        [Family::V4, Family::V6].into_iter().find(|family| family.name() == name)
    }

    /// As in `ipFamilies` and `addressType`
    pub fn name(self) -> &'static str {
        match self {
            Family::V4 => "IPv4",
            Family::V6 => "IPv6",
        }
    }

    pub(crate) fn other(self) -> Family {
        if self == Family::V4 { Family::V6 } else { Family::V4 }
    }

    /// The inverse of [`number`]. Bits beyond the length of an address are dropped.
    pub fn address(self, number: u128) -> IpAddr {
        let bytes = number.to_be_bytes();
        match self {
            Family::V4 => Ipv4Addr::new(bytes[12], bytes[13], bytes[14], bytes[15]).into(),
            Family::V6 => Ipv6Addr::from(bytes).into(),
        }
    }

    fn bits(self) -> u32 {
        if self == Family::V6 { 128 } else { 32 }
    }
}

pub fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    }
}

/// A number with all bits of the host part set.
fn hosts(bits: u32) -> u128 {
    if bits == 0 { 0 } else { u128::MAX >> (128 - bits) }
}

/// The first and the last address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    first: u128,
    last: u128,
    family: Family,
}

impl Range {
    /// Ignores bits that are set beyond the prefix.
    pub fn parse(text: &str) -> Option<Range> {
        let (address, length) = text.split_once('/')?;
        let (address, length) = (address.parse::<IpAddr>().ok()?, length.parse::<u32>().ok()?);
        let family = Family::of(address);
        let free = family.bits().checked_sub(length)?;
        let first = number(address) & !hosts(free);
        Some(Range { first, last: first | hosts(free), family })
    }

    pub fn family(self) -> Family {
        self.family
    }

    /// The bits after the prefix
    pub fn host_bits(self) -> u32 {
        (self.last - self.first).count_ones()
    }

    /// The address of the network is number 0.
    pub fn address(self, offset: u8) -> IpAddr {
        self.family.address(self.first.saturating_add(offset.into()))
    }

    /// The numbers of the addresses that can be handed out: not that of the network, nor IPv4's broadcast address.
    pub fn usable(self) -> std::ops::Range<u128> {
        self.first.saturating_add(1)..self.last.saturating_add((self.family == Family::V6).into())
    }

    pub fn is_usable(self, address: IpAddr) -> bool {
        Family::of(address) == self.family && self.usable().contains(&number(address))
    }

    pub fn overlaps(self, other: Range) -> bool {
        self.family == other.family && other.first <= self.last && self.first <= other.last
    }

    /// Whether the range contains at least one subrange with this prefix length.
    pub fn has_parts(self, length: u32) -> bool {
        self.family.bits().checked_sub(length).is_some_and(|free| free <= self.host_bits())
    }

    /// Which subranges with this prefix length overlap another range.
    pub fn parts_of(self, other: Range, length: u32) -> Option<(u128, u128)> {
        let size = hosts(self.family.bits().checked_sub(length)?).checked_add(1)?;
        let part = |address: u128| (address.clamp(self.first, self.last) - self.first) / size;
        self.overlaps(other).then(|| (part(other.first), part(other.last)))
    }

    /// The subrange with this number, as text.
    pub fn part(self, length: u32, number: u128) -> Option<String> {
        let size = hosts(self.family.bits().checked_sub(length)?).checked_add(1)?;
        let first = self.first.checked_add(number.checked_mul(size)?).filter(|first| *first <= self.last)?;
        Some(format!("{}/{length}", self.family.address(first)))
    }
}

impl fmt::Display for Range {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.address(0), self.family.bits() - self.host_bits())
    }
}

/// The value of `--service-cluster-ip-range`: one range, or one of each family. The first gives the default family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRanges(Vec<Range>);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServiceRangesError {
    #[error("{0:?} is not a range like 10.0.0.0/16 or fd00::/108")]
    Invalid(String),
    #[error("{0} must have at least 4 addresses")]
    TooSmall(Range),
    #[error("must be one CIDR, or two of different IP families")]
    RepeatedFamily,
}

impl ServiceRanges {
    pub fn all(&self) -> &[Range] {
        &self.0
    }

    /// Of the Service `kubernetes`
    pub fn first_address(&self) -> IpAddr {
        self.0[0].address(1)
    }
}

impl FromStr for ServiceRanges {
    type Err = ServiceRangesError;

    fn from_str(text: &str) -> Result<ServiceRanges, ServiceRangesError> {
        let mut ranges: Vec<Range> = Vec::new();
        for part in text.split(',').map(str::trim) {
            let range = Range::parse(part).ok_or_else(|| ServiceRangesError::Invalid(part.to_owned()))?;
            if range.host_bits() < 2 {
                return Err(ServiceRangesError::TooSmall(range));
            }
            if ranges.iter().any(|known| known.family == range.family) {
                return Err(ServiceRangesError::RepeatedFamily);
            }
            ranges.push(range);
        }
        Ok(ServiceRanges(ranges))
    }
}

impl fmt::Display for ServiceRanges {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0.iter().map(Range::to_string).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_knows_its_parts() {
        let range = Range::parse("10.244.0.0/16").unwrap();
        assert_eq!(range.part(24, 3).as_deref(), Some("10.244.3.0/24"));
        assert_eq!(range.part(24, 256), None);
        assert_eq!(range.parts_of(Range::parse("10.244.4.0/23").unwrap(), 24), Some((4, 5)));
        assert_eq!(range.parts_of(Range::parse("10.64.1.0/24").unwrap(), 24), None);
        let wide = Range::parse("fd00::/48").unwrap();
        assert_eq!(wide.part(64, 2).as_deref(), Some("fd00:0:0:2::/64"));
        for text in ["", "10.0.0.0", "10.0.0.0/33", "x/8"] {
            assert_eq!(Range::parse(text), None, "{text}");
        }
    }

    #[test]
    fn the_ends_of_a_range_are_not_handed_out() {
        for (range, address, is_usable) in [
            ("10.96.0.7/24", "10.96.0.0", false),
            ("10.96.0.7/24", "10.96.0.1", true),
            ("10.96.0.7/24", "10.96.0.254", true),
            ("10.96.0.7/24", "10.96.0.255", false),
            ("10.96.0.7/32", "10.96.0.7", false),
            ("0.0.0.0/0", "::1", false),
            ("fd00::/112", "fd00::", false),
            ("fd00::/112", "fd00::ffff", true),
            ("::/0", "ffff::1", true),
        ] {
            let found = Range::parse(range).unwrap().is_usable(address.parse().unwrap());
            assert_eq!(found, is_usable, "{address} in {range}");
        }
    }

    #[test]
    fn services_have_one_range_of_each_family() {
        let ranges: ServiceRanges = "FD00:0::/108, 10.96.0.7/12".parse().unwrap();
        assert_eq!(ranges.to_string(), "fd00::/108,10.96.0.0/12");
        assert_eq!(ranges.first_address().to_string(), "fd00::1");
        for text in ["", "10.0.0.0", "10.0.0.0/31", "10.0.0.0/16,10.1.0.0/16", "10.0.0.0/16,"] {
            assert!(text.parse::<ServiceRanges>().is_err(), "{text}");
        }
    }
}
